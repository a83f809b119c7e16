//! One run of a seed and a scenario, from the start of the cluster to the verdicts of the checkers.
//!
//! Each run needs a fresh process (`command.rs` starts it), because libraries keep counters per process.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tako_checkers::{Dump, Options, check_all, listings_are_whole, transactions_are_linearizable};
use tako_types::config::Config;
use tokio::time::{Instant, sleep, sleep_until};
use tracing_subscriber::fmt::{format::Writer, time::FormatTime};

use crate::{
    archive::{Evidence, Rotten},
    bad_disk,
    chance::Chance,
    client::Client,
    drawn::drawn,
    dump, entropy,
    last_writes::LastWrites,
    listings::{Lister, steady_keys},
    load,
    mirror::{self, Mirror},
    notes::Notes,
    past::PastClient,
    plan::{Fault, Kind, plan},
    scenario::Scenario,
    siblings::{self, SiblingsClient},
    sql::SqlClient,
    world::{World, rollback},
};

/// Longest time until all processes serve, and until the cluster is quiet after the last fault.
const SETTLE_MAX: Duration = Duration::from_secs(900);
/// Longest time that a late frame needs to arrive and to take effect.
const LATE_MAX: Duration = Duration::from_secs(3);

/// The run to execute.
#[derive(Debug, Clone)]
pub struct Order {
    /// Kind of run.
    pub scenario: Scenario,
    /// Seed that decides everything else.
    pub seed: u64,
    /// Indexes of the plan's faults that are left out.
    pub without: Vec<usize>,
    /// True if the run prints its events.
    pub verbose: bool,
}

/// Result of a run.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RunOutcome {
    /// Name of the scenario.
    pub scenario: String,
    /// Seed of the run.
    pub seed: u64,
    /// The plan, each fault with its time.
    pub plan: Vec<String>,
    /// Faults that happened, by kind.
    pub faults: BTreeMap<String, u64>,
    /// Requests of clients, by kind and by the way they were sent: over HTTP or directly.
    #[serde(default)]
    pub asked: BTreeMap<String, u64>,
    /// Outcomes of client requests, by kind.
    pub answers: BTreeMap<String, u64>,
    /// Number of items that each check examined.
    pub considered: BTreeMap<String, usize>,
    /// Violations that were found. The run is good if there are none.
    pub wrong: Vec<String>,
    /// Number of requests that failed although only orders were given. One line of `wrong` reports them.
    #[serde(default)]
    pub failed_by_orders: u64,
    /// Simulated duration in seconds.
    pub simulated_seconds: f64,
    /// Hash of the run's events. It differs between runs that went different ways.
    pub trace: u64,
}

impl RunOutcome {
    /// True if the only finding is that requests failed because of orders.
    pub fn is_only_failed_by_orders(&self) -> bool {
        self.failed_by_orders > 0 && self.wrong.len() == 1
    }
}

/// Executes a run on this thread.
///
/// # Errors
/// The runtime or the log cannot be set up, or the scenario's configuration is invalid.
pub fn run(order: &Order) -> Result<RunOutcome, String> {
    entropy::arm(order.seed);
    if order.verbose {
        // Set up on another thread, because each hash map made on this one changes the order of all
        // later ones. A verbose run would then differ from a silent one.
        let told = std::thread::spawn(tell).join();
        told.map_err(|_| "the log cannot be set up".to_owned())?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .map_err(|error| format!("no runtime: {error}"))?;
    let chance = Chance::new(order.seed).part(order.scenario.name);
    let mut order = order.clone();
    order.scenario = drawn(&order.scenario, &chance);
    let text = order.scenario.configuration();
    let outcome = runtime.block_on(simulate(&order, &text));
    runtime.shutdown_background();
    outcome
}

/// Writes the nodes' own log with simulated times, if `TAKO_LOG` asks for it.
fn tell() {
    let filter = tracing_subscriber::EnvFilter::from_env("TAKO_LOG");
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .with_timer(Simulated);
    // A process has one subscriber. If another one is set already, it stays.
    let _ = subscriber.try_init();
}

/// Log timer that shows the seconds since the first line.
struct Simulated;

impl FormatTime for Simulated {
    fn format_time(&self, to: &mut Writer<'_>) -> std::fmt::Result {
        static FIRST: OnceLock<Instant> = OnceLock::new();
        let since = FIRST.get_or_init(Instant::now).elapsed();
        write!(to, "{:>10.3}", since.as_secs_f64())
    }
}

async fn simulate(order: &Order, text: &str) -> Result<RunOutcome, String> {
    let scenario = &order.scenario;
    let config = Config::parse(text).map_err(|error| error.to_string())?;
    let published =
        tako_ring::publish(Arc::new(config), 1, None).map_err(|error| error.to_string())?;
    let chance = Chance::new(order.seed).part(scenario.name);
    let planned = plan(scenario, &chance);
    let mut outcome = RunOutcome {
        scenario: scenario.name.to_owned(),
        seed: order.seed,
        plan: planned.iter().map(|p| format!("{:.3} s: {}", p.at.as_secs_f64(), p.fault)).collect(),
        ..RunOutcome::default()
    };
    let began = Instant::now();
    let world = World::new(scenario, published, &chance);
    if order.verbose {
        world.on_line(|line| eprintln!("{line}"));
    }
    let notes = Notes::default();
    if let Err(wrong) = go(order, &world, &notes, &chance, planned, &mut outcome).await {
        outcome.wrong.push(wrong);
    }
    let (seen, wrong) = world.coordinators().epochs().verdict();
    let removed = seen.get(crate::epochs::REMOVED).copied().unwrap_or(0);
    if let Some((least, most)) = scenario.schedule.map(|it| it.removed)
        && !(least..=most).contains(&removed)
    {
        outcome
            .wrong
            .push(format!("automatic moves removed {removed} nodes, not {least} to {most}"));
    }
    outcome.considered.extend(seen.into_iter().map(|(kind, n)| (kind.to_owned(), n)));
    outcome.wrong.extend(wrong);
    outcome.faults =
        world.counts().all().into_iter().map(|(kind, n)| (kind.to_owned(), n)).collect();
    outcome.wrong.extend(notes.all_wrong());
    outcome.wrong.extend(world.mixed());
    outcome.wrong.extend(world.false_alarms());
    outcome.wrong.extend(world.wrong_alarms());
    outcome.asked = notes.asked();
    if !scenario.faults.is_empty() && scenario.faults.iter().all(|kind| *kind == Kind::Order) {
        let failed = |kind| outcome.asked.get(kind).copied().unwrap_or(0);
        let failed = failed("http 503") + failed("failed directly");
        if failed > 0 {
            let text = format!("{failed} requests failed although only orders were given");
            outcome.wrong.push(text);
            outcome.failed_by_orders = failed;
        }
    }
    for operation in &notes.history().operations {
        let kind = format!("{:?}", operation.outcome);
        let kind = kind.split([' ', '{']).next().unwrap_or_default().to_owned();
        *outcome.answers.entry(kind).or_default() += 1;
    }
    outcome.simulated_seconds = began.elapsed().as_secs_f64();
    outcome.trace = world.trace_hash();
    Ok(outcome)
}

async fn go(
    order: &Order,
    world: &World,
    notes: &Notes,
    chance: &Chance,
    planned: Vec<crate::plan::Planned>,
    outcome: &mut RunOutcome,
) -> Result<(), String> {
    if let Some(ended) = world.tell_story(chance).await {
        return ended;
    }
    let scenario = &order.scenario;
    if scenario.name == rollback::SCENARIO.name {
        return world.roll_back(chance).await;
    }
    if scenario.name == crate::two_disks::SCENARIO.name {
        return crate::two_disks::run(world, notes, chance).await;
    }
    if scenario.name == crate::undo::NAME {
        return crate::undo::run(order, world, notes, chance, planned).await;
    }
    let keys = load::keys(scenario.keys, load::keeps_tombstones(chance));
    let asked: Vec<_> = keys.iter().cloned().chain(load::edited_keys()).collect();
    let all: Vec<_> = asked.iter().cloned().chain(steady_keys()).collect();
    world.start_all(SETTLE_MAX).await?;
    let mut first = Client::new(world, notes, 1_001, chance.part("steady keys"));
    first.lay_out(&steady_keys()).await;
    drop(first);
    world.quiet(SETTLE_MAX).await?;
    let others = scenario.clients;
    let lister =
        |world: &World| Lister::new(world, notes, others + 2, &all, chance.part("listings"));
    let began = Instant::now();
    let until = began + scenario.load;
    world.follow_autoscale();
    let clients: Vec<_> = (0..scenario.clients)
        .map(|n| {
            let client = Client::new(world, notes, n, chance.part(&format!("client {n}")));
            tokio::spawn(client.run(asked.clone(), scenario.think, until))
        })
        .collect();
    let of_siblings = (others..others + 2).map(|n| {
        let chance = chance.part(&format!("client of siblings {n}"));
        let client = SiblingsClient::new(world, notes, n, chance);
        tokio::spawn(client.run(scenario.think, until))
    });
    let of_siblings: Vec<_> = of_siblings.collect();
    let listing = tokio::spawn(lister(world).run(until));
    let of_sql = (others + 3..others + 5).map(|n| {
        let client = SqlClient::new(world, notes, n, chance.part(&format!("client of SQL {n}")));
        tokio::spawn(client.run(scenario.think, until))
    });
    let of_sql: Vec<_> = of_sql.collect();
    let has_bad_disk =
        scenario.schedule.is_some_and(|it| it.has_bad_disk()) && order.without.is_empty();
    let operator = has_bad_disk.then(|| tokio::spawn(bad_disk::watch(world.clone())));
    let clocks = planned.iter().any(|planned| matches!(planned.fault, Fault::Clock { .. }));
    let of_past =
        PastClient::new(world, notes, others + 5, chance.part("client of the past"), clocks);
    let of_past = tokio::spawn(of_past.run(scenario.think, until));
    let of_mirrored = chance.part("mirrored keys");
    let mirrored =
        tokio::spawn(mirror::write(world.clone(), notes.clone(), others + 6, of_mirrored, until));
    let mirrors = [0, 3, 40].map(|seconds| {
        let mirror =
            Mirror::new(world, notes, others + 7, chance.part(&format!("mirror {seconds}")));
        tokio::spawn(mirror.run(Duration::from_millis(50 + 1_000 * seconds), until))
    });
    for (at, planned) in planned.into_iter().enumerate() {
        sleep_until(began + planned.at).await;
        if !order.without.contains(&at) {
            world.inject(&planned.fault);
        }
    }
    for client in clients.into_iter().chain(of_siblings).chain([listing]) {
        client.await.map_err(|error| format!("a client: {error}"))?;
    }
    if let Some(operator) = operator {
        outcome
            .wrong
            .extend(operator.await.map_err(|error| format!("the operator: {error}"))?.err());
    }
    let mut bank = Vec::new();
    for client in of_sql {
        bank.push(client.await.map_err(|error| format!("a client of SQL: {error}"))?);
    }
    let mut of_past = of_past.await.map_err(|error| format!("the client of the past: {error}"))?;
    world.settle(SETTLE_MAX).await?;
    mirrored.await.map_err(|error| format!("the writer of mirrored keys: {error}"))?;
    world.archive().ended().await?;
    // Frames that a cut held back until it healed have arrived after this time.
    sleep(LATE_MAX).await;
    let mut reader = Client::new(world, notes, 1_000, chance.part("reader"));
    reader.read_everywhere(&all).await;
    drop(reader);
    lister(world).list_everywhere().await;
    let chance_of_siblings = chance.part("reader of siblings");
    SiblingsClient::new(world, notes, others, chance_of_siblings).read_everywhere().await;
    for client in &mut bank {
        client.check().await;
    }
    of_past.check().await;
    // The reads may have repaired a record, and its step would replace a rotten one.
    world.quiet(SETTLE_MAX).await?;
    world.rot_and_heal(&keys, chance).await?;
    world.quiet(SETTLE_MAX).await?;
    for mirror in mirrors {
        mirror.await.map_err(|error| format!("a mirror: {error}"))?.check().await;
    }
    world.check_damage().await?;
    world.coordinators().look_at_store().await?;
    let mut dumps = dump::dumps(world, &all).await?;
    if dumps.iter().any(|dump| dump.uncovered > 0) {
        // A scrub may write a segment's head again at any time, also after the cluster was quiet.
        world.quiet(SETTLE_MAX).await?;
        dumps = dump::dumps(world, &all).await?;
    }
    siblings::held(world, notes).await?;
    let covered_at = world.micros();
    let (at, last) = ((world, notes, others + 6), chance.part("last writes"));
    let last = LastWrites::make(at, &mut bank, last, SETTLE_MAX).await?;
    world.rebuild(SETTLE_MAX).await?;
    outcome.wrong.extend(last.check().await.err());
    let rebuilt = dump::dumps(world, &all).await?;
    siblings::held(world, notes).await?;
    for client in &mut bank {
        client.check().await;
    }
    for dumps in [&dumps, &rebuilt] {
        dump::note_edited(dumps, &all, notes);
    }
    let rebuilt = Dump::of_store(&rebuilt);
    let (records, wrong) = world.healed();
    if scenario.healing.is_some() {
        outcome.considered.insert("records_read_by_healing".to_owned(), records);
    }
    outcome.wrong.extend(wrong);
    let options = Options {
        clock_slack_micros: if clocks { 4_000_000_000 } else { 1_000_000 },
        // A rare history needs more than the default, as that of seed 517148151 does.
        states_max: 20_000_000,
        ..Options::default()
    };
    let history = notes.history();
    let report = check_all(&history, &dumps, Some((&rebuilt, covered_at)), &options);
    outcome.considered.extend(report.considered());
    outcome.wrong.extend(report.wrong());
    let listed = listings_are_whole(&history, &notes.listings());
    outcome.considered.insert("listings_are_whole".to_owned(), listed.considered);
    let found = listed.violations.iter().map(|it| format!("listings_are_whole: {it}"));
    outcome.wrong.extend(found);
    for (segment, all) in notes.transactions() {
        let verdict = transactions_are_linearizable(&segment, &all);
        *outcome.considered.entry("transactions_are_linearizable".to_owned()).or_default() +=
            verdict.considered;
        outcome.wrong.extend(
            verdict.violations.iter().map(|it| format!("transactions_are_linearizable: {it}")),
        );
    }
    if scenario.backups {
        world.end_all();
        let clock_slack_micros = options.clock_slack_micros;
        let rotten = world.rotten_at().map(|(p, since)| Rotten { p, since, healed_by: covered_at });
        let history = &history;
        let evidence = Evidence { scenario, history, keys: &all, rotten, clock_slack_micros };
        let (seen, wrong) = world.archive().judge(&evidence, chance).await?;
        outcome.considered.extend(seen.into_iter().map(|(kind, n)| (kind.to_owned(), n)));
        outcome.wrong.extend(wrong);
    }
    Ok(())
}
