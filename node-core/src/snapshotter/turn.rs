//! Decides which node takes a step and when: by rank in rendezvous order, interval and bytes.

use std::{sync::Arc, time::Duration};

use tako_flatbuf::PartitionGossip;
use tako_snapshot::{Chores, DueRow, PartitionWriter, Rest};
use tako_types::{NodeId, PartitionId, config::Phase};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::{Slot, Snapshotter, hurry::LATE_MIN};
use crate::membership::PeerStatus;

/// Number of missed intervals after which the next replica takes over.
const MISSED_INTERVALS: u32 = 3;
/// Longest wait for another node that is writing a step; longer than all deadlines of a step
/// together.
const STEP_LASTS_MAX: Duration = Duration::from_secs(5 * 60);
/// Longest time that a slow move postpones a step. The move forces steps of its own, with pauses between them.
pub(super) const POSTPONED_MAX: Duration = Duration::from_secs(10);
/// Shortest interval between two searches for due rows.
const DUE_EVERY: Duration = Duration::from_secs(60);
/// Longest wait after a failed step; the wait doubles up to this.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// Failed steps in a row that count as a fault. Single ones fail whenever two nodes compete.
const FAILURES_LASTING: u32 = 3;

/// Times of one partition's steps, as this node observed them.
#[derive(Debug, Default)]
pub(super) struct Timing {
    /// Time since which uncovered entries wait for a step.
    waiting_since: Option<Instant>,
    /// Time of the oldest unstored entry when that wait began.
    oldest_before: Option<Instant>,
    last_due_look: Option<Instant>,
    /// Earliest known time at which a row is due, in microseconds since the Unix epoch; 0 until this node's
    /// writer has looked for due rows.
    first_due_micros: Option<u64>,
    last_tidying: Option<Instant>,
    /// Work that a survey has found, until a step hands it to a writer. It is empty if only a purge is due.
    chores: Option<Chores>,
    failures: u32,
    last_error: String,
    not_before: Option<Instant>,
    last_step_seen: u64,
}

impl Timing {
    pub(super) fn on_step(&mut self) {
        self.waiting_since = None;
        self.failures = 0;
        self.not_before = None;
    }

    pub(super) fn on_failure(&mut self, error: String) {
        self.last_error = error;
        self.failures = self.failures.saturating_add(1);
        let wait = Duration::from_secs(1 << self.failures.min(5)).min(BACKOFF_MAX);
        self.not_before = Some(Instant::now() + wait);
    }

    /// Makes a new writer look for due rows, because others may have written some. Without this, nobody would
    /// purge them until the next write.
    pub(super) fn on_new_writer(&mut self) {
        self.first_due_micros = Some(0);
        self.last_due_look = None;
    }

    pub(super) fn on_chores(&mut self, chores: Chores) {
        self.chores = Some(chores);
    }

    pub(super) fn take_chores(&mut self) -> Option<Chores> {
        self.chores.take()
    }

    pub(super) fn on_tidying(&mut self) {
        self.last_tidying = Some(Instant::now());
    }

    pub(super) fn looks_for_due(&mut self, grace: Duration) -> bool {
        let now = Instant::now();
        let every = DUE_EVERY.min(grace);
        let due = self.last_due_look.is_none_or(|last| now - last >= every);
        if due {
            self.last_due_look = Some(now);
        }
        due
    }

    /// `first` is the earliest due row of all. `more` is true if further due rows were not checked.
    pub(super) fn on_due_look(&mut self, first: Option<&DueRow>, more: bool) {
        self.first_due_micros = first.map(|row| row.at_micros);
        if more {
            self.last_due_look = None;
            self.last_tidying = None;
        }
    }

    /// Notes the due rows that a step writes.
    pub(super) fn on_due_rows(&mut self, rows: &[DueRow]) {
        let first = rows.iter().map(|row| row.at_micros).min();
        self.first_due_micros = self.first_due_micros.into_iter().chain(first).min();
    }

    /// True if records can be purged, even if nothing else needs a step.
    fn is_purge_due(&self, now_micros: u64, grace: Duration) -> bool {
        let pause = DUE_EVERY.min(grace);
        self.first_due_micros.is_some_and(|at| at <= now_micros)
            && self.last_tidying.is_none_or(|last| last.elapsed() >= pause)
    }
}

/// Replicas in the order in which they become the snapshotter.
#[must_use]
pub fn rendezvous(p: PartitionId, replicas: &[NodeId]) -> Vec<&NodeId> {
    let mut order: Vec<&NodeId> = replicas.iter().collect();
    order.sort_by_key(|node| {
        let mut bytes = p.0.to_be_bytes().to_vec();
        bytes.extend_from_slice(node.as_str().as_bytes());
        xxh3_64(&bytes)
    });
    order
}

impl Snapshotter {
    /// True if this node should flush the partition now, or take a step of it.
    pub(super) fn is_due(&self, p: PartitionId) -> bool {
        let current = self.replica_client.config.current();
        let status = self.engine.partition_status(p);
        let newest_step = self.newest_step_known(p).max(status.step.0);
        let slot = self.slot(p);
        let mut timing = slot.timing.lock();
        if newest_step > timing.last_step_seen {
            timing.last_step_seen = newest_step;
            timing.on_step();
        }
        if !self.has_news(p) {
            timing.waiting_since = None;
            return false;
        }
        let now = Instant::now();
        if timing.not_before.is_some_and(|until| now < until) {
            return false;
        }
        let interval = current.config.cluster.snapshot.interval;
        let rank = self.rank(p, &current.placement(p).snapshotters);
        if timing.waiting_since.is_none() {
            // After a slow or partial step, the rest has waited long enough. A step without progress is not repeated at once.
            let oldest = self.engine.unstored_since(p);
            let has_moved = std::mem::replace(&mut timing.oldest_before, oldest) != oldest;
            timing.waiting_since =
                oldest.filter(|since| rank == 0 && has_moved && interval + LATE_MIN < now - *since);
        }
        let waited = now - *timing.waiting_since.get_or_insert(now);
        // A step must not wait for the interval while the journal or the memory fills up.
        let full = status.uncovered_bytes > current.config.cluster.snapshot.bytes
            || self.engine.needs_room_of(status.uncovered_bytes);
        let mut patience = interval + interval * MISSED_INTERVALS * rank;
        let forces_steps = current.migration.as_ref().is_some_and(|it| it.phase != Phase::Join);
        if forces_steps
            && current.moves_slowly()
            && self.has_all_copies(&current.placement(p).read.nodes)
        {
            patience += interval.min(POSTPONED_MAX);
        }
        if self.another_steps(p) {
            return waited >= patience + STEP_LASTS_MAX;
        }
        waited >= patience || (rank == 0 && full)
    }

    /// Ends the pauses after failed steps, because the object store answers again.
    pub(crate) fn retry_at_once(&self) {
        self.slots.lock().values().for_each(|slot| slot.timing.lock().not_before = None);
    }

    /// True if entries of this node or of another one wait for a flush or a step.
    pub(super) fn has_news(&self, p: PartitionId) -> bool {
        self.engine.partition_status(p).is_waiting() || self.peers_hold_more(p)
    }

    fn has_all_copies(&self, replicas: &[NodeId]) -> bool {
        let membership = &self.replica_client.membership;
        replicas.iter().all(|node| node == self.engine.node() || membership.is_live(node))
    }

    /// True if this node has work in a partition without new writes. Deleted values use
    /// space until they are purged, compacted and collected.
    pub(super) fn is_tidying_due(&self, p: PartitionId) -> bool {
        let slot = self.slot(p);
        // During writes, regular steps do this work.
        if self.engine.partition_status(p).uncovered > 0 || self.peers_hold_more(p) {
            return false;
        }
        if slot.timing.lock().chores.is_some() {
            return true;
        }
        let Ok(writer) = slot.writer.try_lock() else { return false };
        let newest = self.newest_step_known(p).max(self.engine.step(p).0);
        writer.as_ref().is_some_and(|writer| {
            // Otherwise another node has a newer writer.
            newest <= writer.meta().step.0 && self.tidying(&slot, writer) != Rest::Nothing
        })
    }

    /// Work that is due in a partition without new writes.
    pub(super) fn tidying(&self, slot: &Slot, writer: &PartitionWriter) -> Rest {
        let grace = self.replica_client.config.current().config.cluster.tombstone_grace;
        let now = self.engine.clock().now_micros();
        if slot.timing.lock().is_purge_due(now, grace) { Rest::Step } else { writer.at_rest() }
    }

    /// Number of live, serving replicas before this node.
    fn rank(&self, p: PartitionId, replicas: &[NodeId]) -> u32 {
        let me = self.engine.node();
        let before = rendezvous(p, replicas)
            .into_iter()
            .take_while(|node| *node != me)
            .filter(|node| self.replica_client.membership.read_rank(node) == 0)
            .count();
        u32::try_from(before).unwrap_or(u32::MAX)
    }

    /// The first live replica in line. This node counts as live, and is also the answer if no
    /// replica is live.
    #[must_use]
    pub fn first_in_line(&self, p: PartitionId) -> NodeId {
        let current = self.replica_client.config.current();
        let me = self.engine.node();
        rendezvous(p, &current.placement(p).snapshotters)
            .into_iter()
            .find(|node| *node == me || self.replica_client.membership.read_rank(node) == 0)
            .unwrap_or(me)
            .clone()
    }

    /// Longest time that uncovered entries of a partition on this node have waited for a step; zero
    /// if none wait.
    #[must_use]
    pub fn longest_wait(&self) -> Duration {
        let mine = self.replica_client.config.current().partitions_of(self.engine.node());
        let slots = self.slots.lock();
        let since = |p: &PartitionId| slots.get(p)?.timing.lock().waiting_since;
        let first = mine.iter().filter(|p| self.may_step(**p)).filter_map(since).min();
        first.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// The error of a partition whose records wait, because its steps keep failing.
    pub(crate) fn lasting_failure(&self) -> Option<String> {
        let failure = |(p, slot): (&PartitionId, &Arc<Slot>)| {
            let timing = slot.timing.lock();
            (FAILURES_LASTING <= timing.failures && timing.waiting_since.is_some())
                .then(|| (*p, timing.last_error.clone()))
        };
        let failures: Vec<_> = self.slots.lock().iter().filter_map(failure).collect();
        let (p, error) = failures.into_iter().filter(|(p, _)| self.may_step(*p)).min()?;
        Some(format!("snapshots of partition {p} fail: {error}"))
    }

    pub(super) fn newest_step_known(&self, p: PartitionId) -> u64 {
        let current = self.replica_client.config.current();
        current
            .placement(p)
            .holders
            .iter()
            .filter_map(|node| {
                self.replica_client
                    .membership
                    .with(node, |peer| peer.partitions.get(&p).map_or(0, |p| p.step.0))
            })
            .max()
            .unwrap_or(0)
    }

    /// True if a live node reported uncovered entries of the partition.
    fn peers_hold_more(&self, p: PartitionId) -> bool {
        let current = self.replica_client.config.current();
        current.placement(p).holders.iter().any(|node| self.holds_more(node, p))
            || !self.left_behind(p).is_empty()
    }

    /// Live nodes that no longer hold the partition but reported uncovered entries of it.
    pub(super) fn left_behind(&self, p: PartitionId) -> Vec<NodeId> {
        let current = self.replica_client.config.current();
        let holders = &current.placement(p).holders;
        let mut nodes = self.replica_client.membership.with_uncovered(p);
        nodes.retain(|node| {
            !holders.contains(node) && current.node(node).is_some() && self.holds_more(node, p)
        });
        nodes
    }

    fn holds_more(&self, node: &NodeId, p: PartitionId) -> bool {
        self.told(node, p, |gossip| !gossip.covered)
    }

    /// True if another live node reported that it is writing a step of the partition.
    fn another_steps(&self, p: PartitionId) -> bool {
        let current = self.replica_client.config.current();
        let me = self.engine.node();
        let mut others = current.placement(p).snapshotters.iter().filter(|node| *node != me);
        others.any(|node| self.told(node, p, |gossip| gossip.stepping))
    }

    fn told(&self, node: &NodeId, p: PartitionId, what: impl Fn(&PartitionGossip) -> bool) -> bool {
        let of_it = |peer: &PeerStatus| peer.partitions.get(&p).is_some_and(what);
        let membership = &self.replica_client.membership;
        membership.is_live(node) && membership.with(node, of_it).unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_writer_looks_for_the_due_rows_of_others() {
        let grace = Duration::from_secs(3_600);
        let mut timing = Timing::default();
        assert!(!timing.is_purge_due(1, grace), "nothing is known to be due");
        timing.on_new_writer();
        assert!(timing.is_purge_due(1, grace) && timing.looks_for_due(grace));
        timing.on_due_look(None, false);
        assert!(!timing.is_purge_due(1, grace), "it found none");
    }
}
