//! Tells the history when writes have waited long for the store, so that no revert takes an outage for a quiet time.
//!
//! Invariant: the store has all writes of a partition from before `Slot::stored_micros`, as far as this node can see.

use std::sync::atomic::Ordering;

use futures::future::try_join_all;
use tako_flatbuf::NodeState;
use tako_snapshot::{Late, SnapshotError, late_after};
use tako_types::PartitionId;

use super::Snapshotter;
use crate::membership::PeerStatus;

impl Snapshotter {
    fn keeps_history(&self) -> bool {
        self.replica_client.history().is_some()
    }

    /// Notes the partitions in which nothing waits for the store now.
    pub(super) fn note_idle(&self, own: &[PartitionId]) {
        if self.keeps_history() {
            let now = self.engine.clock().now_micros();
            let idle: Vec<_> = own.iter().copied().filter(|p| !self.has_news(*p)).collect();
            self.note_stored(&idle, now);
        }
    }

    /// Notes the idle ones among the partitions whose steps a move may pass to this node. Otherwise its first step would
    /// turn all the quiet time before it into a gap.
    pub(super) fn note_idle_in_move(&self, held: &[PartitionId]) {
        if !self.keeps_history() {
            return;
        }
        for p in held.iter().copied().filter(|p| !self.may_step(*p) && !self.has_news(*p)) {
            if let Some(micros) = self.reported_idle_micros(p) {
                self.note_stored(&[p], micros);
            }
        }
    }

    /// A time before which the store has all acknowledged writes, by the gossip of the active replicas. This node may
    /// not have got those writes, so it needs a report from a member of each write quorum.
    fn reported_idle_micros(&self, p: PartitionId) -> Option<u64> {
        let current = self.replica_client.config.current();
        let placement = current.placement(p);
        let active = placement.write_sets().find(|set| set.nodes == placement.snapshotters)?;
        let idle_at = |peer: &PeerStatus| {
            let is_idle = peer.is_live()
                && peer.epoch == current.epoch
                && matches!(peer.state, NodeState::Serving | NodeState::Draining)
                && peer.partitions.get(&p).is_some_and(|told| told.covered);
            is_idle.then_some(peer.clock_micros)
        };
        let membership = &self.replica_client.membership;
        let times: Vec<u64> = active
            .nodes
            .iter()
            .filter_map(|node| membership.with(node, idle_at).flatten())
            .collect();
        let earliest = times.iter().copied().fold(self.engine.clock().now_micros(), u64::min);
        (active.quorum.covering() <= times.len()).then_some(earliest)
    }

    /// Notes that the store has all writes of these partitions up to a time.
    pub(super) fn note_stored(&self, partitions: &[PartitionId], micros: u64) {
        for p in partitions {
            self.slot(*p).stored_micros.store(micros, Ordering::Relaxed);
        }
    }

    /// Writes the notes for a step of this time. `stores_all` is false if the step leaves writes out.
    pub(super) async fn write_notes_of_step(
        &self,
        partition: PartitionId,
        micros: u64,
        stores_all: bool,
    ) -> Result<(), SnapshotError> {
        if !stores_all && self.keeps_history() {
            let since_micros = self.slot(partition).stored_micros.load(Ordering::Relaxed);
            let late = Late { partition, since_micros, micros };
            self.snapshots.note_partial(&self.log.writer, late).await?;
        }
        self.note_late(&[partition], micros).await
    }

    /// Writes a note for each of these partitions whose flush or step of this time comes late.
    pub(super) async fn note_late(
        &self,
        partitions: &[PartitionId],
        micros: u64,
    ) -> Result<(), SnapshotError> {
        if !self.keeps_history() {
            return Ok(());
        }
        let interval = self.replica_client.config.current().config.cluster.snapshot.interval;
        let in_time = micros.saturating_sub(late_after(interval).as_micros() as u64);
        let notes = partitions.iter().filter_map(|&partition| {
            let since_micros = self.slot(partition).stored_micros.load(Ordering::Relaxed);
            let late = Late { partition, since_micros, micros };
            (since_micros < in_time).then(|| self.snapshots.note_late(&self.log.writer, late))
        });
        try_join_all(notes.collect::<Vec<_>>()).await.map(drop)
    }
}
