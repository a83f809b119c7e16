//! Measures what an idle cluster of some size costs each node, and what a new configuration does: `tako sim --size`.
//!
//! Messages and bytes are exact. Processor time and memory are this process's, divided by the nodes. They include the
//! simulated network and store, but no system calls.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use serde::Serialize;
use tako_types::config::Config;
use tokio::time::{Instant, sleep};

use crate::{
    chance::Chance,
    entropy,
    plan::{Fault, NewFile},
    scenario::{Scenario, USUAL},
    settings::Settings,
    watchdog::processor_time,
    world::World,
};

const SETTLE_MAX: Duration = Duration::from_secs(900);
/// Time between the starts of two nodes. At once, the first calls of 600 nodes take more than 24 GB.
const START_PAUSE: Duration = Duration::from_millis(5);
/// Time for which an idle cluster is watched. Gossip calls every node within it.
const WATCHED: Duration = Duration::from_secs(60);
/// Time within which the traffic after a start or a new configuration has ended.
const AFTER_CHANGE: Duration = Duration::from_secs(10);

/// The costs of one node, on average.
#[derive(Debug, Serialize)]
pub struct Costs {
    nodes: usize,
    partitions: u32,
    /// Messages that it sends each second, and their bytes.
    idle_messages: f64,
    idle_bytes: f64,
    /// Percent of a core.
    idle_processor: f64,
    /// Ends of open connections.
    connections: f64,
    memory_kib: f64,
    /// Seconds until all nodes have a new configuration.
    change_seconds: f64,
    /// Messages and bytes that it causes besides the idle ones.
    change_messages: f64,
    change_bytes: f64,
}

/// The traffic of all processes so far.
#[derive(Debug, Clone, Copy, Default)]
struct Traffic {
    messages: f64,
    bytes: f64,
}

impl Traffic {
    /// Counts a line of the network's trace: `TIME us: FROM > TO: N bytes WHAT (DELAY us)`.
    fn count(&mut self, line: &str) {
        let words: Vec<&str> = line.split(' ').collect();
        if let [_, _, _, _, _, bytes, _, "sent", ..] = words[..] {
            self.messages += 1.0;
            self.bytes += bytes.parse().unwrap_or(0.0);
        }
    }
}

/// Runs a cluster with three copies of each key, and a partition for each node.
///
/// # Errors
/// The cluster did not start or settle.
pub fn measure(nodes: usize) -> Result<Costs, String> {
    entropy::arm(1);
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.map_err(|error| format!("no runtime: {error}"))?;
    let partitions = u32::try_from(nodes.next_power_of_two().max(32)).unwrap_or(u32::MAX);
    let snapshot_interval = Duration::from_secs(10);
    let scenario = Scenario {
        nodes,
        buckets: nodes,
        buckets_per_key: 3,
        partitions,
        snapshot_interval,
        ..USUAL
    };
    let costs = runtime.block_on(watch(&scenario));
    runtime.shutdown_background();
    costs
}

async fn watch(scenario: &Scenario) -> Result<Costs, String> {
    let config = Config::parse(&scenario.configuration()).map_err(|error| error.to_string())?;
    let published =
        tako_ring::publish(Arc::new(config), 1, None).map_err(|error| error.to_string())?;
    let mut chance = Chance::new(1);
    let world = World::new(scenario, published, &chance);
    let traffic = Arc::new(Mutex::new(Traffic::default()));
    let counted = traffic.clone();
    world.network().set_trace(Some(Arc::new(move |line| counted.lock().count(line))));
    world.start_in_turn(START_PAUSE, SETTLE_MAX).await?;
    world.quiet(SETTLE_MAX).await?;
    sleep(AFTER_CHANGE).await;

    let before = *traffic.lock();
    sleep(WATCHED).await;
    let (idle, began) = (*traffic.lock(), Instant::now());
    let file = NewFile::Good(Settings::draw(scenario, &mut chance));
    world.inject(&Fault::Configure { file, half: None, lasts: Duration::ZERO });
    while world.nodes().iter().any(|(_, node)| node.config.current().epoch.number == 1) {
        if SETTLE_MAX < began.elapsed() {
            return Err("some nodes never got the new configuration".into());
        }
        sleep(Duration::from_millis(100)).await;
    }
    let change_seconds = began.elapsed().as_secs_f64();
    sleep(AFTER_CHANGE).await;
    let (changed, share) = (*traffic.lock(), began.elapsed().div_duration_f64(WATCHED));

    // Without the trace, which costs more than the messages.
    world.network().set_trace(None);
    let used = || processor_time(std::process::id()).unwrap_or_default();
    let used_before = used();
    sleep(WATCHED).await;
    let (nodes, seconds) = (scenario.nodes as f64, WATCHED.as_secs_f64());
    let (messages, bytes) = (idle.messages - before.messages, idle.bytes - before.bytes);
    Ok(Costs {
        nodes: scenario.nodes,
        partitions: scenario.partitions,
        idle_messages: messages / nodes / seconds,
        idle_bytes: bytes / nodes / seconds,
        idle_processor: 100.0 * (used() - used_before).as_secs_f64() / nodes / seconds,
        connections: 2.0 * world.network().open_connections() as f64 / nodes,
        memory_kib: resident_kib().unwrap_or(f64::NAN) / nodes,
        change_seconds,
        change_messages: (changed.messages - idle.messages - share * messages) / nodes,
        change_bytes: (changed.bytes - idle.bytes - share * bytes) / nodes,
    })
}

fn resident_kib() -> Option<f64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}
