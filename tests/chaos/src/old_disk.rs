//! `old-disk`: keys are deleted while a node is down, and the node returns with its old folder.
//!
//! If a store forgets a delete while some disk still holds the value, the value comes back. There are two
//! cases:
//! - `away`: the node is not replaced, so no delete may be forgotten.
//! - `replaced`: the node runs with a new folder until all replicas have forgotten every delete. Then the
//!   old folder returns.
//!
//! Half of the keys are in no snapshot when the folder is copied, so only its journal holds their values.

use std::{path::Path, process::Command, time::Duration};

use anyhow::{Context as _, bail, ensure};
use serde_json::{Value, json};
use tako_checkers::Answer;
use tako_types::{Clock as _, SystemClock};
use tokio::time::{Instant, sleep};

use crate::{
    client::number,
    cluster::{self, Cluster, Member},
    http::Http,
    replicas::{self, Replica},
};

/// Time for which tombstones are kept.
pub const GRACE: Duration = Duration::from_secs(3);
const KEYS: usize = 20;
const OTHERS: usize = 200;
const PATIENCE: Duration = Duration::from_secs(12);
const SETTLE: Duration = Duration::from_secs(120);
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Result of one case.
#[derive(Debug)]
pub struct Case {
    name: &'static str,
    /// Deletes that no replica remembered when the old folder came back.
    forgotten: usize,
    /// Entries of the old folder that no snapshot covered when it was copied.
    uncovered: u64,
    /// Deleted keys with a value at any replica or process. Counted when the node serves, when the cluster
    /// is idle, and after a rebuild from the store.
    revived: [usize; 3],
    /// Other keys that lacked their value at any of these times.
    lost: usize,
    /// Time from the start with the old folder until the node serves.
    serves_after: Duration,
}

impl Case {
    /// True if no value came back and none was lost.
    #[must_use]
    pub fn is_good(&self) -> bool {
        self.revived == [0; 3] && self.lost == 0
    }

    /// Formats the case as JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        json!({
            "case": self.name,
            "deleted": KEYS,
            "uncovered_in_old_folder": self.uncovered,
            "deletes_forgotten": self.forgotten,
            "revived_when_serving": self.revived[0],
            "revived_when_quiet": self.revived[1],
            "revived_from_store": self.revived[2],
            "others": OTHERS,
            "others_lost": self.lost,
            "serves_after_ms": u64::try_from(self.serves_after.as_millis()).unwrap_or(u64::MAX),
        })
    }

    /// Header of the table of [`Self::line`]s.
    pub const HEAD: &'static str = "case      deleted  in old journal  forgotten  revived  quiet  \
                                    store  others lost  serves after";

    /// Formats the case as a line of the table.
    #[must_use]
    pub fn line(&self) -> String {
        let [serving, quiet, store] = self.revived;
        format!(
            "{:<9} {KEYS:>7}  {:>14}  {:>9}  {serving:>7}  {quiet:>5}  {store:>5}  {:>11}  {:>9} ms",
            self.name,
            self.uncovered,
            self.forgotten,
            self.lost,
            self.serves_after.as_millis()
        )
    }
}

/// Runs both cases on a cluster that has not been started yet.
///
/// # Errors
/// The cluster does not reach the state that the next step of a case needs.
pub async fn run(cluster: &Cluster) -> anyhow::Result<Vec<Case>> {
    cluster.start_all().await?;
    cluster.ready(SETTLE).await?;
    Ok(vec![case(cluster, "away", false).await?, case(cluster, "replaced", true).await?])
}

async fn case(cluster: &Cluster, name: &'static str, replaced: bool) -> anyhow::Result<Case> {
    let node = cluster.nodes.last().context("there are nodes")?;
    let mut proxy = Http::new(&cluster.proxy.http);
    let all = format!("?w={}", cluster.nodes.len());
    let keys: Vec<String> = (0..KEYS).map(|n| format!("{name}-{n}")).collect();
    let others: Vec<String> = (0..OTHERS).map(|n| format!("{name}-other-{n}")).collect();
    let old = cluster.settings.folder.join(format!("old-{name}"));

    cluster.say(format_args!("{name}: {KEYS} keys and {OTHERS} others are written"));
    for key in others.iter().chain(&keys[..KEYS / 2]) {
        write(&mut proxy, "PUT", key, &all).await?;
    }
    cluster.quiet(SETTLE).await?;
    let uncovered = write_uncovered(cluster, node, &mut proxy, &keys[KEYS / 2..]).await?;
    copy(&node.var, &old)?;
    cluster.say(format_args!("{name}: {} is gone with {uncovered} uncovered; deleting", node.id));
    for key in &keys {
        write(&mut proxy, "DELETE", key, "").await?;
    }
    if replaced {
        cluster::empty(&node.var)?;
        cluster.start(node).await?;
        cluster.serving(node, SETTLE).await?;
        cluster.say(format_args!("{name}: {} runs with a new folder", node.id));
        forget(cluster, &mut proxy, &keys).await?;
        cluster.kill(node).await;
    } else {
        // Long enough to forget the deletes, if that were permitted.
        let until = Instant::now() + 3 * GRACE;
        while Instant::now() < until {
            touch(&mut proxy).await?;
            sleep(LOOK_EVERY).await;
        }
    }
    let others_up: Vec<&Member> = cluster.nodes.iter().filter(|it| it.id != node.id).collect();
    for other in &others_up {
        // Restarted, because its record cache may have a delete that its snapshot no longer has.
        cluster.kill(other).await;
        cluster.start(other).await?;
        cluster.serving(other, SETTLE).await?;
    }
    let mut forgotten = 0;
    for key in &keys {
        let mut held = false;
        for other in &others_up {
            held |= Replica::new(other).vote(key).await?.is_some();
        }
        forgotten += usize::from(!held);
    }
    cluster.say(format_args!("{name}: {forgotten} deletes forgotten; the old folder is back"));
    cluster::empty(&node.var)?;
    copy(&old, &node.var)?;
    let started = Instant::now();
    cluster.start(node).await?;
    cluster.serving(node, SETTLE).await?;
    let serves_after = started.elapsed();
    cluster.ready(SETTLE).await?;
    let (first, lost_first) = look(cluster, &keys, &others).await?;
    cluster.quiet(SETTLE).await?;
    let (second, lost_second) = look(cluster, &keys, &others).await?;
    cluster.rebuild(SETTLE).await?;
    let (third, lost_third) = look(cluster, &keys, &others).await?;
    let lost = lost_first.max(lost_second).max(lost_third);
    Ok(Case { name, forgotten, uncovered, revived: [first, second, third], lost, serves_after })
}

/// Writes keys to all replicas and kills one of them before a step covers the keys. Returns the number of
/// its uncovered entries. If a step comes too early, the keys are written again.
async fn write_uncovered(
    cluster: &Cluster,
    node: &Member,
    proxy: &mut Http,
    keys: &[String],
) -> anyhow::Result<u64> {
    let all = format!("?w={}", cluster.nodes.len());
    for _ in 0..20 {
        for key in keys {
            write(proxy, "PUT", key, &all).await?;
        }
        let status = cluster.own_status(node).await.context("the node reports what it holds")?;
        let held = status["held"].as_array().cloned().unwrap_or_default();
        let uncovered = held.iter().filter_map(|p| p["uncovered"].as_u64()).sum();
        if uncovered == keys.len() as u64 {
            cluster.kill(node).await;
            return Ok(uncovered);
        }
    }
    bail!("{} writes were never uncovered together", keys.len())
}

/// Runs until no replica remembers the deletes of the keys. Nodes are restarted before each check, because
/// a check leaves the records that it finds in their caches.
async fn forget(cluster: &Cluster, proxy: &mut Http, keys: &[String]) -> anyhow::Result<()> {
    let until = Instant::now() + SETTLE;
    while Instant::now() < until {
        let next = Instant::now() + 4 * GRACE;
        while Instant::now() < next {
            // A partition makes a step only after a write.
            touch(proxy).await?;
            sleep(LOOK_EVERY).await;
        }
        for node in &cluster.nodes {
            cluster.kill(node).await;
        }
        cluster.start_all().await?;
        cluster.ready(SETTLE).await?;
        let mut remembered = 0;
        for node in &cluster.nodes {
            let replica = Replica::new(node);
            for key in keys {
                remembered += usize::from(replica.vote(key).await?.is_some());
            }
        }
        if remembered == 0 {
            return Ok(());
        }
        cluster.say(format_args!("{remembered} votes still name a delete"));
    }
    bail!("deletes are remembered longer than {SETTLE:?}")
}

/// Writes a key to every partition.
async fn touch(proxy: &mut Http) -> anyhow::Result<()> {
    for n in 0..16 {
        write(proxy, "PUT", &format!("touch-{n}"), "").await?;
    }
    Ok(())
}

/// Repeats a write until it succeeds.
async fn write(line: &mut Http, method: &str, key: &str, query: &str) -> anyhow::Result<()> {
    let body: &[u8] = if method == "PUT" { b"1:" } else { b"" };
    let until = Instant::now() + SETTLE;
    loop {
        let answer = line.ask(method, &format!("/values/{key}{query}"), &[], body, PATIENCE).await;
        if matches!(&answer, Ok(answer) if matches!(answer.status, 200 | 204)) {
            return Ok(());
        }
        ensure!(Instant::now() < until, "{method} {key}: {answer:?}");
        sleep(LOOK_EVERY).await;
    }
}

/// Counts keys that have a value anywhere, and other keys that lack theirs somewhere. Queries every process
/// over HTTP, at R and at one replica, and every replica by RPC.
async fn look(
    cluster: &Cluster,
    keys: &[String],
    others: &[String],
) -> anyhow::Result<(usize, usize)> {
    let mut revived = vec![false; keys.len()];
    let mut lost = vec![false; others.len()];
    for node in &cluster.nodes {
        let replica = Replica::new(node);
        for (key, revived) in keys.iter().zip(&mut revived) {
            let answer =
                replicas::answer(replica.vote(key).await?.as_ref(), SystemClock.now_micros());
            *revived |= matches!(answer, Answer::Found { .. });
        }
        for (key, lost) in others.iter().zip(&mut lost) {
            let answer =
                replicas::answer(replica.vote(key).await?.as_ref(), SystemClock.now_micros());
            *lost |= !matches!(answer, Answer::Found { value: 1, .. });
        }
    }
    for member in cluster.nodes.iter().chain([&cluster.proxy]) {
        let mut line = Http::new(&member.http);
        for query in ["", "?r=1"] {
            for (key, revived) in keys.iter().zip(&mut revived) {
                *revived |= read(&mut line, key, query).await?.is_some();
            }
            for (key, lost) in others.iter().zip(&mut lost) {
                *lost |= read(&mut line, key, query).await? != Some(1);
            }
        }
    }
    let count = |flags: Vec<bool>| flags.into_iter().filter(|flag| *flag).count();
    Ok((count(revived), count(lost)))
}

async fn read(line: &mut Http, key: &str, query: &str) -> anyhow::Result<Option<u64>> {
    let until = Instant::now() + SETTLE;
    loop {
        let path = format!("/values/{key}{query}");
        match line.ask("GET", &path, &[], b"", PATIENCE).await {
            Ok(answer) if answer.status == 200 => return Ok(Some(number(&answer.body))),
            Ok(answer) if answer.status == 404 => return Ok(None),
            other => ensure!(Instant::now() < until, "GET {path}: {other:?}"),
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Copies the contents of a folder, with all attributes.
fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(to)?;
    let done = Command::new("cp").arg("-a").arg(from.join(".")).arg(to).output()?;
    ensure!(done.status.success(), "cp: {}", String::from_utf8_lossy(&done.stderr).trim());
    Ok(())
}
