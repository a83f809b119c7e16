//! The master's list of the processes that report to it. Assigns ids, and collects the wanted changes.
//!
//! Invariants:
//! - An id goes to another machine only if its place is vacant, or its node does not answer.
//! - Ids of nodes that left are used again, because snapshots and peers remember every id for good.
//! - A node that keeps failing waits twice as long before each return.
//! - A node whose disk takes no writes gets no partitions.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tako_types::{
    NodeId,
    config::{Bucket, Claim, Deployment, Published, VACANT},
};
use tokio::time::Instant;

use super::{
    layout::Changes,
    report::{Machine, Reply, Report, Usage, Wish},
    watch::Sighting,
};

/// A process that has not reported for this long is gone. It reports every two seconds at least.
const REPORT_LASTS: Duration = Duration::from_secs(4);
/// Time for which the id and the failures of a process are remembered.
const REMEMBERED: Duration = Duration::from_secs(3_600);
const PROCESSES_MAX: usize = 8_192;
/// Wait for more nodes after the first one, so that nodes that start or stop together share a move.
const GATHER: Duration = Duration::from_millis(500);
/// Time for which a node that wants to leave waits for a move that is not possible now.
const LEAVE_PATIENCE: Duration = Duration::from_secs(5);
/// Wait before a node's second return. It doubles with each further one.
const PENALTY_MIN: Duration = Duration::from_secs(20);
const PENALTY_MAX: Duration = Duration::from_secs(600);

#[derive(Debug)]
struct Process {
    report: Report,
    /// Time since which it has reported this wish without a gap.
    since: Instant,
    /// Time since which it has reported that it listens.
    started_since: Option<Instant>,
    last: Instant,
    refusal: Option<String>,
}

impl Process {
    fn is_reporting(&self) -> bool {
        self.last.elapsed() < REPORT_LASTS
    }

    fn disk_fault(&self) -> Option<&str> {
        self.report.started.as_ref()?.disk_fault.as_deref()
    }

    fn is(&self, machine: &Machine) -> bool {
        self.report.machine.as_ref().is_some_and(|known| known.token == machine.token)
    }
}

/// The times that a node was replaced, or failed to join.
#[derive(Debug)]
struct Failures {
    count: u32,
    last: Instant,
    /// The reason, if a move to the node was given up although it ran. Then even the first failure costs a
    /// wait, because the next attempt would delay other moves again.
    cause: Option<String>,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Roster {
    nodes: BTreeMap<NodeId, Process>,
    failures: BTreeMap<NodeId, Failures>,
    /// Requests that were reported since the last call of [`Self::take_requests`].
    requests: Usage,
    pub(crate) sighting: Sighting,
    /// The reason why a wanted move does not begin.
    pub(crate) blocked: Option<String>,
    /// Automatic moves that this process began.
    pub(crate) moves: u64,
}

impl Roster {
    /// Records a report, and answers it.
    pub(crate) fn on_report(&mut self, in_force: &Published, report: Report) -> Reply {
        if let Some(Usage { has_requests, latencies, .. }) = &report.usage {
            self.requests.has_requests |= has_requests;
            self.requests.latencies.resize(tako_types::BOUNDS_MICROS.len() + 1, 0);
            for (sum, count) in self.requests.latencies.iter_mut().zip(latencies) {
                *sum = sum.saturating_add(*count);
            }
        }
        self.nodes.retain(|_, it| it.last.elapsed() < REMEMBERED);
        let Some(machine) = &report.machine else {
            let is_known = |id: &NodeId| is_configured(in_force, id);
            if let Some(id) =
                report.id.clone().filter(|id| report.wish == Wish::Serve && is_known(id))
            {
                self.record(id, report);
            }
            return Reply::default();
        };
        let id = match self.id_for(in_force, &report, machine) {
            Ok(id) => id,
            Err(refusal) => return Reply { refusal: Some(refusal), ..Reply::default() },
        };
        self.nodes.retain(|known, it| *known == id || !it.is(machine));
        Reply {
            master: None,
            is_placed: in_force.grants(&machine.claim(&id)),
            inherits: in_force.token_of(&id).is_some_and(|token| token != machine.token),
            wakes: in_force.woken_by.as_ref() == Some(&machine.token),
            id: Some(id.clone()),
            refusal: self.record(id, report),
        }
    }

    fn record(&mut self, id: NodeId, report: Report) -> Option<String> {
        let now = Instant::now();
        let continues = |it: &Process| {
            it.is_reporting()
                && (it.report.wish, &it.report.machine) == (report.wish, &report.machine)
        };
        let before = self.nodes.remove(&id);
        let address =
            |report: &Report| report.machine.as_ref().map(|it| (it.host.clone(), it.rpc_port));
        if before.as_ref().is_some_and(|it| address(&it.report) != address(&report))
            && self.failures.get(&id).is_some_and(|it| it.cause.is_some())
        {
            // The operator has corrected the address.
            self.failures.remove(&id);
        }
        let before = before.filter(continues);
        let started_since = before.as_ref().and_then(|it| it.started_since).unwrap_or(now);
        let started_since = report.started.as_ref().map(|_| started_since);
        let (since, refusal) = before.map_or((now, None), |it| (it.since, it.refusal));
        self.nodes.insert(
            id,
            Process { report, since, started_since, last: now, refusal: refusal.clone() },
        );
        refusal
    }

    fn id_for(
        &self,
        in_force: &Published,
        report: &Report,
        machine: &Machine,
    ) -> Result<NodeId, String> {
        let remembered = self.nodes.iter().find(|(_, it)| it.is(machine));
        let has_vacated = remembered.is_some_and(|(_, it)| it.report.wish == Wish::Vacate);
        if machine.token == VACANT || has_vacated && report.wish != Wish::Vacate {
            return Err("this machine has given up its place".to_owned());
        }
        let mut joined = in_force.deployments_in_use().flat_map(|it| &it.automatic.joined);
        if let Some((id, _)) = joined.find(|(_, token)| **token == machine.token) {
            return match in_force.node(id) {
                None => Err(format!(
                    "{id} was detached; to join again, start with an empty data folder"
                )),
                Some(_)
                    if in_force.grants(&machine.claim(id)) || self.sighting.is_unreachable(id) =>
                {
                    Ok(id.clone())
                }
                Some(node) => Err(format!(
                    "{id} has the same data folder, and answers at {}",
                    node.rpc_address()
                )),
            };
        }
        if report.wish == Wish::Serve
            && let Some(id) = self.place_to_inherit(in_force, machine)?
        {
            return Ok(id);
        }
        if remembered.is_none() && PROCESSES_MAX <= self.nodes.len() {
            return Err(format!("more than {PROCESSES_MAX} nodes have asked within an hour"));
        }
        let is_free = |id: &NodeId| {
            in_force.token_of(id).is_none()
                && !is_configured(in_force, id)
                && self.nodes.get(id).is_none_or(|it| it.is(machine))
        };
        let own = remembered.map(|(id, _)| id.clone()).into_iter().chain(report.id.clone());
        let new = (1_u32..).map(|number| NodeId::new(&format!("j{number}")));
        let new = new.take(if report.wish == Wish::Serve { usize::MAX } else { 0 });
        own.chain(new).find(is_free).ok_or_else(|| "this machine has no place".to_owned())
    }

    /// The place of another joined node that this machine takes as it is: one with the same address, a vacant
    /// one, or one that the operator gives up.
    fn place_to_inherit(
        &self,
        in_force: &Published,
        machine: &Machine,
    ) -> Result<Option<NodeId>, String> {
        let is_open = |id: &NodeId| {
            let is_claimed = self.nodes.get(id).is_some_and(|it| {
                it.is_reporting() && it.report.wish != Wish::Vacate && !it.is(machine)
            });
            !is_claimed
                && (in_force.token_of(id) == Some(VACANT) || self.sighting.is_unreachable(id))
        };
        let joined = || in_force.nodes().filter(|node| in_force.token_of(&node.id).is_some());
        if let Some(node) =
            joined().find(|it| (&it.host, it.rpc_port) == (&machine.host, machine.rpc_port))
        {
            return match is_open(&node.id) {
                true => Ok(Some(node.id.clone())),
                false => Err(format!(
                    "{} has the address {}, and was alive a moment ago",
                    node.id,
                    node.rpc_address()
                )),
            };
        }
        let may_take = |id: &&NodeId| machine.accept_loss || in_force.token_of(id) == Some(VACANT);
        Ok(joined().map(|node| &node.id).filter(may_take).find(|id| is_open(id)).cloned())
    }

    pub(crate) fn is_reporting(&self, id: &NodeId) -> bool {
        self.nodes.get(id).is_some_and(Process::is_reporting)
    }

    /// True if the node has reported for at least this long that it listens.
    pub(crate) fn has_listened(&self, id: &NodeId, least: Duration) -> bool {
        let since =
            self.nodes.get(id).filter(|it| it.is_reporting()).and_then(|it| it.started_since);
        since.is_some_and(|since| least <= since.elapsed())
    }

    /// The active nodes that are due to be replaced.
    pub(crate) fn failed(&self, in_force: &Published) -> BTreeSet<NodeId> {
        let after = in_force.config.cluster.auto_replace;
        let mut failed = after.map(|after| self.sighting.failed_for(after)).unwrap_or_default();
        failed.retain(|id| in_force.config.active_deployment().node(id).is_some());
        failed
    }

    fn reporting(&self) -> impl Iterator<Item = (&NodeId, &Process)> {
        self.nodes.iter().filter(|(_, it)| it.is_reporting())
    }

    /// Places that get another machine or address, or become vacant.
    pub(crate) fn hand_overs(&self, in_force: &Published) -> Vec<Claim> {
        let wanted = |(id, process): (&NodeId, &Process)| {
            let claim = process.report.machine.as_ref()?.claim(id);
            in_force.node(id).and(in_force.token_of(id))?;
            match (process.report.wish, in_force.grants(&claim)) {
                (Wish::Serve, false) => Some(claim),
                (Wish::Vacate, true) => Some(Claim { token: VACANT.to_owned(), ..claim }),
                _ => None,
            }
        };
        self.reporting().filter_map(wanted).collect()
    }

    /// The changes that are due.
    pub(crate) fn changes(&self, in_force: &Published) -> Changes {
        let active = in_force.config.active_deployment();
        let mut changes = Changes { silent: self.failed(in_force), ..Changes::default() };
        let is_urgent = !changes.silent.is_empty();
        let mut is_due = is_urgent;
        for (id, process) in self.reporting() {
            let claim = process.report.machine.as_ref().map(|machine| machine.claim(id));
            match (process.report.wish, claim) {
                (Wish::Leave, _) if active.node(id).is_some() && process.refusal.is_none() => {
                    changes.leaving.insert(id.clone());
                }
                (Wish::Serve, _) if self.reason_to_wait(id, process, is_urgent).is_some() => {
                    continue;
                }
                (Wish::Serve, Some(claim)) if wants_move(active, &claim) => {
                    changes.joining.push(claim)
                }
                (Wish::Serve, None) if active.away().any(|it| it.id == *id) => {
                    changes.returning.insert(id.clone());
                }
                _ => continue,
            }
            is_due |= GATHER <= process.since.elapsed();
        }
        if is_due { changes } else { Changes::default() }
    }

    /// The reason why a node gets no partitions yet. One that failed repeatedly must show that it stays up.
    fn reason_to_wait(&self, id: &NodeId, process: &Process, is_urgent: bool) -> Option<String> {
        if let Some(fault) = process.disk_fault() {
            return Some(format!("{id} takes no writes: {fault}"));
        }
        let Failures { count, last, cause } =
            self.failures.get(id).filter(|it| it.last.elapsed() < REMEMBERED)?;
        let repeats = count.checked_sub(if cause.is_some() { 1 } else { 2 })?;
        let most = if is_urgent { PENALTY_MIN } else { PENALTY_MAX };
        let lasts = PENALTY_MIN.saturating_mul(2_u32.saturating_pow(repeats)).min(most);
        let seconds = lasts.as_secs();
        (process.since.max(*last).elapsed() < lasts).then(|| match cause {
            Some(cause) => format!("{cause}; the next attempt follows after {seconds} s"),
            None => format!(
                "{id} has failed {count} times within an hour; keep it running, and it gets partitions after \
                 {seconds} s"
            ),
        })
    }

    /// Nodes that ask for partitions and get none yet, with the reason.
    pub(crate) fn held_back(&self, in_force: &Published) -> Vec<(NodeId, String)> {
        let asks = |(id, process): &(&NodeId, &Process)| {
            process.report.wish == Wish::Serve && in_force.node(id).is_none()
        };
        let reason = |(id, process): (&NodeId, &Process)| {
            Some((id.clone(), self.reason_to_wait(id, process, false)?))
        };
        self.reporting().filter(asks).filter_map(reason).collect()
    }

    /// Notes that a node was replaced, or failed to join. `cause` is the reason if it runs.
    pub(crate) fn on_failure(&mut self, id: &NodeId, cause: Option<String>) {
        self.failures.retain(|_, it| it.last.elapsed() < REMEMBERED);
        let count = self.failures.get(id).map_or(0, |it| it.count).saturating_add(1);
        self.failures.insert(id.clone(), Failures { count, last: Instant::now(), cause });
    }

    /// Sets the reason that a node gets with the next reply. One that wanted to leave then stops as it is.
    pub(crate) fn refuse(&mut self, id: &NodeId, reason: &str) {
        if let Some(process) = self.nodes.get_mut(id) {
            process.refusal = Some(reason.to_owned());
        }
    }

    /// [`Self::refuse`] for a reason that may pass, such as one late answer of a busy node.
    pub(crate) fn refuse_for_now(&mut self, id: &NodeId, reason: &str) {
        let may_wait =
            |it: &Process| it.report.wish == Wish::Leave && it.since.elapsed() < LEAVE_PATIENCE;
        if !self.nodes.get(id).is_some_and(may_wait) {
            self.refuse(id, reason);
        }
    }

    /// True for a node that is about to stop with its partitions. No move may rely on it.
    pub(crate) fn is_stopping(&self, id: &NodeId) -> bool {
        self.nodes.get(id).is_some_and(|it| it.report.wish == Wish::Leave && it.refusal.is_some())
    }

    /// The latest usage of a node that still reports.
    pub(crate) fn usage(&self, id: &NodeId) -> Option<&Usage> {
        self.nodes.get(id).filter(|it| it.is_reporting())?.report.usage.as_ref()
    }

    /// The requests of all processes since the last call.
    pub(crate) fn take_requests(&mut self) -> Usage {
        std::mem::take(&mut self.requests)
    }
}

/// True if the operator has given this id to a node, in any deployment.
fn is_configured(in_force: &Published, id: &NodeId) -> bool {
    let has = |it: &Deployment| {
        !it.automatic.joined.contains_key(id)
            && it.nodes().chain(it.away()).any(|node| node.id == *id)
    };
    in_force.config.deployments.values().any(has)
}

/// True for a new node, and for a joined one with another zone or weight.
fn wants_move(active: &Deployment, claim: &Claim) -> bool {
    let Some(token) = active.automatic.joined.get(&claim.node.id) else {
        return active.node(&claim.node.id).is_none();
    };
    let differs = |bucket: &Bucket| {
        let node = bucket.nodes.iter().find(|node| node.id == claim.node.id);
        node.is_some_and(|node| (&node.zone, bucket.weight) != (&claim.node.zone, claim.weight))
    };
    *token == claim.token && active.buckets.iter().any(differs)
}
