//! Computes the wanted number of nodes from their load, and passes it to whatever starts machines.
//!
//! Each target asks for the number at which the present load would meet it, and the highest one counts. The
//! number rises if the need has lasted for [`RISE_AFTER`], and falls if it was lower for a whole cool-down.
//! Bounds, sleep and waking up do not wait for the cool-down.

use std::{collections::VecDeque, time::Duration};

use async_trait::async_trait;
use serde::Serialize;
use tako_types::{
    BOUNDS_MICROS,
    config::{Autoscale, Published},
};
use tokio::time::Instant;

use super::{report::Resources, roster::Roster};

const RISE_AFTER: Duration = Duration::from_secs(30);
/// A load within this share of its target changes nothing.
const TOLERANCE: f64 = 0.1;
/// Fewer requests in a round say nothing about the 99th percentile.
const REQUESTS_MIN: u64 = 100;

/// Starts and stops machines, whose nodes join by themselves.
#[async_trait]
pub trait NodeGroup: Send + Sync {
    /// Sets the number of these machines.
    ///
    /// # Errors
    /// The reason in words. The call is repeated later.
    async fn resize(&self, machines: usize) -> Result<(), String>;
}

/// The load of the cluster in one round.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Load {
    /// Nodes that answer.
    pub(crate) nodes: usize,
    /// The configured ones among them.
    pub(crate) configured: usize,
    /// The mean of all nodes; `None` during a move, and if a report is missing.
    pub(crate) usage: Option<Resources>,
    pub(crate) p99_seconds: Option<f64>,
    pub(crate) has_requests: bool,
    pub(crate) asleep: bool,
}

/// The result of a round, as `/status` shows it.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Advice {
    pub(crate) wanted: usize,
    /// The cause of the last change.
    pub(crate) reason: &'static str,
    /// True if this coordinator sets the number.
    pub(crate) sets: bool,
    #[serde(flatten)]
    pub(crate) load: Load,
}

/// The state between rounds.
pub(crate) struct Scaler {
    pub(crate) wanted: usize,
    pub(super) reason: &'static str,
    changed: Instant,
    last_request: Instant,
    was_asleep: bool,
    /// The needs of the last cool-down, with their causes.
    needs: VecDeque<(Instant, (usize, &'static str))>,
}

impl Scaler {
    pub(crate) fn new(load: &Load) -> Self {
        let now = Instant::now();
        Self {
            wanted: load.nodes,
            reason: "initial size",
            changed: now,
            last_request: now,
            was_asleep: load.asleep,
            needs: VecDeque::new(),
        }
    }

    pub(crate) fn update(&mut self, rule: &Autoscale, load: &Load) {
        let now = Instant::now();
        let is_used = load.has_requests || self.was_asleep && !load.asleep;
        self.was_asleep = load.asleep;
        if is_used {
            self.last_request = now;
        }
        self.needs.push_back((now, need(rule, load).unwrap_or((self.wanted, self.reason))));
        self.needs.retain(|(at, _)| now - *at <= rule.cooldown);
        let within = |time| {
            self.needs.iter().filter(move |(at, _)| now - *at <= time).map(|(_, need)| *need)
        };
        let rise = within(RISE_AFTER).min().filter(|(need, _)| self.wanted < *need);
        let fall = within(rule.cooldown).max().filter(|(need, _)| *need < self.wanted);
        let stays_asleep = load.asleep && self.wanted == 0 && !is_used;
        let (wanted, reason) = if rule
            .sleep_after
            .is_some_and(|after| stays_asleep || after <= now - self.last_request)
        {
            (0, "no requests")
        } else {
            let change = rise.or(fall).filter(|_| rule.cooldown <= now - self.changed);
            let (wanted, reason) = change.unwrap_or((self.wanted, "bounds"));
            (wanted.clamp(rule.min, rule.max), reason)
        };
        if wanted != self.wanted {
            tracing::info!(reason, "autoscale wants {wanted} nodes instead of {}", self.wanted);
            (self.wanted, self.reason, self.changed) = (wanted, reason, now);
        }
    }
}

/// The number of nodes that meets all targets, and the target that asks for it.
fn need(rule: &Autoscale, load: &Load) -> Option<(usize, &'static str)> {
    let (usage, nodes) = (load.usage?, load.nodes);
    let by_share = |used: f64, target: Option<u8>| {
        let ratio = 100.0 * used / f64::from(target?);
        Some(if (ratio - 1.0).abs() <= TOLERANCE {
            nodes
        } else {
            (ratio * nodes as f64).ceil() as usize
        })
    };
    // Latency is not proportional to the load. So it asks for a quarter more, or only prevents a fall.
    let by_latency =
        load.p99_seconds.zip(rule.latency).map(|(p99, target)| match p99 / target.as_secs_f64() {
            1.0.. => nodes + nodes.div_ceil(4),
            0.5.. => nodes,
            _ => 0,
        });
    let needs = [
        (by_share(usage.cpu, Some(rule.cpu)), "cpu"),
        (by_share(usage.memory, rule.memory), "memory"),
        (by_share(usage.disk, rule.disk), "disk"),
        (by_latency, "latency"),
    ];
    needs.into_iter().filter_map(|(need, cause)| Some((need?, cause))).max()
}

/// The 99th percentile in seconds, interpolated within its bucket.
pub(crate) fn p99(counts: &[u64]) -> Option<f64> {
    let all = counts.iter().copied().fold(0, u64::saturating_add);
    if all < REQUESTS_MIN {
        return None;
    }
    let (mut left, mut low) = (0.99 * all as f64, 0.0);
    for (count, bound) in counts.iter().zip(BOUNDS_MICROS) {
        let (count, high) = (*count as f64, bound as f64 / 1e6);
        if left <= count {
            return Some(low + (high - low) * left / count);
        }
        (left, low) = (left - count, high);
    }
    Some(low)
}

pub(super) fn load(document: &Published, roster: &mut Roster) -> Load {
    let requests = roster.take_requests();
    let (asleep, down) = (document.is_asleep(), roster.sighting.down());
    let active = document.config.active_deployment();
    let nodes: Vec<_> =
        active.nodes().map(|node| &node.id).filter(|id| !asleep && !down.contains(id)).collect();
    let all: Option<Vec<Resources>> = nodes.iter().map(|id| roster.usage(id)?.resources).collect();
    let usage = all.filter(|all| !all.is_empty() && document.migration.is_none()).map(|all| {
        let mean = |of: fn(&Resources) -> f64| all.iter().map(of).sum::<f64>() / all.len() as f64;
        Resources { cpu: mean(|it| it.cpu), memory: mean(|it| it.memory), disk: mean(|it| it.disk) }
    });
    // A node that only restarts needs no substitute.
    let lost = document
        .config
        .cluster
        .auto_replace
        .map(|after| roster.sighting.silent_for(after))
        .unwrap_or_default();
    let configured = active
        .nodes()
        .filter(|it| document.token_of(&it.id).is_none() && !lost.contains(&it.id))
        .count();
    Load {
        nodes: nodes.len(),
        configured,
        usage,
        p99_seconds: p99(&requests.latencies),
        has_requests: requests.has_requests,
        asleep,
    }
}
