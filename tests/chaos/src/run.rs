//! One run: load under the faults of a seed, then an idle cluster, dumps, a rebuild from the store, and
//! verdicts.

use std::{collections::BTreeMap, fs, path::PathBuf, sync::Arc, time::Duration};

use anyhow::Context as _;
use fastrand::Rng;
use tako_checkers::{Dump, Options, check_all};
use tokio::time::Instant;

use crate::{
    client::{self, Habits},
    cluster::{Cluster, Settings, our_host},
    fault::{Kind, plan},
    http::Http,
    nemesis::Nemesis,
    notes::Notes,
    porcupine::Porcupine,
    replicas,
    sandbox::Sandbox,
    store::ObjectStore,
};

/// Longest time for the cluster to start, and to become idle after the last fault.
const SETTLE: Duration = Duration::from_secs(120);
/// Time for which tombstones are kept. It exceeds the sum of the longest stop of a process, the request
/// deadline and the largest age of a client's timestamp.
const GRACE: Duration = Duration::from_secs(40);
/// Largest delay between a write with a time to live and its version. A process may be stopped in the
/// middle of the write.
const STAMP_SLACK: Duration = Duration::from_secs(30);
const CLIENTS: u32 = 8;
const KEYS: usize = 24;
/// Few keys, so that clients often write the same one.
const CHANGED: usize = 4;

/// Settings of a run.
#[derive(Debug, Clone)]
pub struct Order {
    /// Path of the `tako` program.
    pub tako: PathBuf,
    /// Folder for all files of the run.
    pub folder: PathBuf,
    /// Number of nodes.
    pub nodes: usize,
    /// Seed of the faults and the requests.
    pub seed: u64,
    /// How long clients send requests.
    pub load: Duration,
    /// Kinds of faults.
    pub faults: Vec<Kind>,
    /// Path of `tako-porcupine`, if its clients run too.
    pub porcupine: Option<PathBuf>,
    /// Prints events as they happen.
    pub verbose: bool,
}

/// Result of a run.
#[derive(Debug, Clone, Default)]
pub struct Outcome {
    /// Substitutes for features that the machine does not permit, and skipped faults.
    pub remarks: Vec<String>,
    /// Injected faults, by kind.
    pub faults: BTreeMap<String, u64>,
    /// Answers to clients, by kind.
    pub answers: BTreeMap<String, u64>,
    /// Number of items that each check examined.
    pub considered: BTreeMap<String, usize>,
    /// Errors; empty if all is well.
    pub wrong: Vec<String>,
}

/// Selects the faults that this machine permits. Also returns remarks about skipped faults and substitutes,
/// with the reason.
#[must_use]
pub fn permitted(faults: &[Kind], sandbox: &Sandbox) -> (Vec<Kind>, Vec<String>) {
    let mut remarks = Vec::new();
    let mut permitted = faults.to_vec();
    if let Sandbox::Denied(why) = sandbox {
        remarks.push(format!("no namespaces: {why}"));
        if permitted.contains(&Kind::Disk) {
            remarks.push("SKIPPED: fault `disk`, because a small disk needs a mount".to_owned());
            permitted.retain(|kind| *kind != Kind::Disk);
        }
    }
    if permitted.contains(&Kind::Cut) {
        remarks.push(match sandbox {
            Sandbox::Inside => "cuts: a network for each process, packets dropped".to_owned(),
            Sandbox::Denied(_) => "cuts: forwarders between the nodes, bytes held back".to_owned(),
        });
    }
    (permitted, remarks)
}

/// Executes a run.
///
/// # Errors
/// Something that the run needs is missing. Errors of the cluster are in the outcome instead.
pub async fn run(order: &Order, sandbox: &Sandbox) -> anyhow::Result<Outcome> {
    let (faults, remarks) = permitted(&order.faults, sandbox);
    let mut outcome = Outcome { remarks, ..Outcome::default() };
    let networks = *sandbox == Sandbox::Inside;
    let folder = ObjectStore::folder(&order.folder.join("store"));
    let store = if faults.contains(&Kind::Store) {
        ObjectStore::s3(our_host(networks)).await?.unwrap_or(folder)
    } else {
        folder
    };
    outcome.remarks.push(format!("store: {}", store.kind()));
    if faults.contains(&Kind::Disk) {
        outcome.remarks.push("disks: tmpfs of 192 MiB for each node, filled by a file".to_owned());
    }
    let settings = Settings {
        tako: order.tako.clone(),
        folder: order.folder.clone(),
        nodes: order.nodes,
        networks,
        small_disks: faults.contains(&Kind::Disk),
        tombstone_grace: GRACE,
    };
    let cluster = Arc::new(Cluster::new(settings, store)?);
    if order.verbose {
        cluster.verbose();
    }
    let notes = Notes::default();
    let watch = tokio::spawn({
        let cluster = cluster.clone();
        async move { cluster.watch().await }
    });
    let went = go(order, &faults, &cluster, &notes, &mut outcome).await;
    watch.abort();
    if let Err(error) = went {
        outcome.wrong.push(format!("{error:#}"));
    }
    let (story, counts, wrong) = cluster.events();
    outcome.faults = counts;
    outcome.wrong.extend(wrong);
    outcome.wrong.extend(cluster.panics());
    outcome.wrong.extend(notes.odds());
    let history = notes.history();
    for operation in &history.operations {
        let kind = format!("{:?}", operation.outcome);
        let kind = kind.split([' ', '{']).next().unwrap_or_default().to_owned();
        *outcome.answers.entry(kind).or_default() += 1;
    }
    history.write(fs::File::create(order.folder.join("history.jsonl"))?)?;
    fs::write(order.folder.join("story.txt"), story.join("\n") + "\n")?;
    Ok(outcome)
}

async fn go(
    order: &Order,
    faults: &[Kind],
    cluster: &Arc<Cluster>,
    notes: &Notes,
    outcome: &mut Outcome,
) -> anyhow::Result<()> {
    let (plain, changed) = (client::key_names(KEYS), client::changed_names(CHANGED));
    let keys = [plain.clone(), changed.clone()].concat();
    cluster.start_all().await?;
    cluster.ready(SETTLE).await.context("at the start")?;
    let habits = Habits {
        // Half of the requests go to the proxy.
        targets: cluster
            .nodes
            .iter()
            .flat_map(|node| [node.http.clone(), cluster.proxy.http.clone()])
            .collect(),
        keys: plain,
        changed,
        n: order.nodes,
        r: cluster.r(),
        w: cluster.w(),
        w_of_one: !faults.contains(&Kind::Empty),
    };
    let start = |program| Porcupine::start(program, &order.folder, &habits.targets);
    let mut porcupine = order.porcupine.as_deref().map(start).transpose()?;
    let until = Instant::now() + order.load;
    let mut chance = Rng::with_seed(!order.seed);
    let clients: Vec<_> = (0..CLIENTS)
        .map(|id| {
            let chance = chance.fork();
            tokio::spawn(client::run(habits.clone(), notes.clone(), id, chance, until))
        })
        .collect();
    let nemesis = Nemesis::new(cluster.clone());
    nemesis.run(plan(order.seed, faults, order.nodes, order.load)).await;
    for client in clients {
        client.await.context("a client")?;
    }
    if let Some(porcupine) = &mut porcupine {
        porcupine.stop().await?;
    }
    cluster.say(format_args!("the load is over, and so are the faults"));
    cluster.start_all().await?;
    cluster.ready(SETTLE).await.context("after the last fault")?;
    for member in cluster.nodes.iter().chain([&cluster.proxy]) {
        let mut line = Http::new(&member.http);
        for key in &keys {
            let path = format!("/values/{key}");
            client::read(notes, 1_000, order.nodes, cluster.r(), key, &mut line, &path).await;
        }
    }
    cluster.quiet(SETTLE).await.context("after the last fault")?;
    let dumps = replicas::dumps(cluster, notes, &keys).await?;
    let covered_at = notes.micros();
    cluster.say(format_args!("all nodes are emptied: the store alone is left"));
    cluster.rebuild(SETTLE).await.context("from the store alone")?;
    let rebuilt = Dump::of_store(&replicas::dumps(cluster, notes, &keys).await?);
    let options = Options {
        clock_slack_micros: u64::try_from(STAMP_SLACK.as_micros()).unwrap_or(u64::MAX),
        ..Options::default()
    };
    let report = check_all(&notes.history(), &dumps, Some((&rebuilt, covered_at)), &options);
    outcome.considered.extend(report.considered());
    outcome.wrong.extend(report.wrong());
    if let Some(porcupine) = porcupine {
        porcupine.judge(outcome).await?;
    }
    Ok(())
}
