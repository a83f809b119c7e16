//! Applies a new configuration to a running node: joins partitions, leaves others, and notes the
//! journal's position.
//!
//! ```text
//! configuration ─► (before it is in force) Engine::follow: decides which answers count
//!               ─► note L(e), the journal's end ─► open missing views ─► leave covered partitions
//! ```
//! Each pass does what it can, and passes repeat until none is needed. Invariants:
//! - A node leaves a partition only when all its records are covered and the mark is on disk.
//! - If no configuration places a partition here any more, its uncovered records are kept. Gossip
//!   and Standing report them, and the snapshotter pulls them, as long as a configuration names
//!   this node.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::{Stream, StreamExt, stream};
use tako_types::{Lsn, NodeId, PartitionId};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Node;

/// Views opened at the same time.
const AT_ONCE: usize = 4;
/// Longest pause after a view is opened. It is three times as long as the opening, so that requests get
/// the processor. An opening that took longer mostly waited for the store.
const REST_MAX: Duration = Duration::from_millis(60);
/// In a slow move, a node spreads the opening of its views over this time, because all nodes open theirs at once.
const OPENINGS_SPREAD: Duration = Duration::from_secs(3);
/// Interval at which the node checks if a step closed its folder.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// Pause before a pass is repeated.
const AGAIN_AFTER: Duration = Duration::from_millis(250);
/// Longest wait of one pass for writes of earlier epochs to end.
const NOTE_PATIENCE: Duration = Duration::from_secs(1);

impl Node {
    /// Applies new configurations until the shutdown; call this once coverage is trusted.
    pub(super) async fn follow_documents(self: Arc<Self>) {
        let mut documents = self.config.subscribe();
        let mut said = BTreeSet::new();
        let mut address = self.address.clone();
        let mut named = Vec::new();
        loop {
            // Pauses compaction during a migration, whose steps and views need the processor.
            let is_moving = documents.borrow_and_update().migration.is_some();
            self.replica.engine().snapshots().hold_compaction(is_moving);
            self.look_at_address(&mut address);
            let pass = async {
                let settled = self.settle(&mut said).await;
                let merged = self.open_steps_of_returned(&mut named).await;
                self.follow_its_folder().await && settled && merged
            };
            let settled = tokio::select! {
                () = self.background.cancelled() => return,
                settled = pass => settled,
            };
            tokio::select! {
                () = self.background.cancelled() => return,
                changed = documents.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
                () = sleep(if settled { LOOK_EVERY } else { AGAIN_AFTER }) => {}
            }
        }
    }

    /// With `consistency: available`, a node that was cut off may have written steps that no other node knows.
    /// Opens them once it is back. `named` are the nodes at the last call; `false` if this must be tried again.
    async fn open_steps_of_returned(&self, named: &mut Vec<NodeId>) -> bool {
        let current = self.config.current();
        if !current.config.prefers_availability() {
            return true;
        }
        let now: Vec<NodeId> =
            current.config.active_deployment().nodes().map(|node| node.id.clone()).collect();
        if !named.is_empty() && now.iter().any(|node| !named.contains(node)) {
            for p in self.replica.held() {
                if !self.enter(p).await {
                    return false;
                }
            }
        }
        *named = now;
        true
    }

    /// Logs an error if the configuration changed this node's address, because other nodes cannot
    /// reach it there until it restarts. `known` is the address that was last checked.
    fn look_at_address(&self, known: &mut String) {
        let current = self.config.current();
        let Some(node) = current.node(self.replica.engine().node()) else { return };
        let now = node.rpc_address().to_string();
        if now != *known && now != self.address {
            tracing::error!(
                epoch = %current.epoch,
                "the configuration now has this node at {now}, but it serves as {}: restart it, or \
                 stop it if another machine has replaced it",
                self.address
            );
        }
        *known = now;
    }

    /// Runs one pass; `false` if work is left.
    async fn settle(&self, said: &mut BTreeSet<PartitionId>) -> bool {
        let (noted, entered) = tokio::join!(self.note(), self.enter_all());
        let left = self.leave_all(said).await;
        noted && entered && left
    }

    async fn note(&self) -> bool {
        match timeout(NOTE_PATIENCE, self.replica.note_adopted()).await {
            Ok(Ok(whole)) => whole,
            Ok(Err(error)) => {
                tracing::error!("cannot store the journal's position: {error}");
                false
            }
            Err(_) => false,
        }
    }

    /// Yields partitions when their views may be opened. They come slowly only while no request needs them here,
    /// and no copy is missing.
    pub(super) fn paced(&self, partitions: Vec<PartitionId>) -> impl Stream<Item = PartitionId> {
        let (current, me) = (self.config.current(), self.replica.engine().node());
        let is_unused = |p: &PartitionId| !current.placement(*p).takes_writes(me);
        // The configuration does not tell a joined node that has died from one that leaves.
        let membership = &self.serving.replica_client().membership;
        let stays = |id: &NodeId| current.deployments_in_use().all(|it| it.node(id).is_some());
        let mut old = current.config.active_deployment().nodes().map(|node| &node.id);
        let is_whole = old.all(|id| id == me || stays(id) || membership.is_live(id));
        let is_slowed = current.moves_slowly() && is_whole && partitions.iter().all(is_unused);
        let (begun, count) = (Instant::now(), partitions.len() as u32);
        stream::iter(partitions.into_iter().zip(0..)).then(move |(p, before)| async move {
            if is_slowed {
                sleep_until(begun + OPENINGS_SPREAD * before / count).await;
            }
            p
        })
    }

    async fn enter_all(&self) -> bool {
        let engine = self.replica.engine();
        let mut wanted = self.config.current().partitions_of(engine.node());
        wanted.retain(|p| engine.view(*p).is_none() || engine.wants_view(*p));
        let opened = self
            .paced(wanted)
            .map(|p| async move {
                let begun = Instant::now();
                let entered = self.enter(p).await;
                sleep((3 * begun.elapsed()).min(REST_MAX)).await;
                entered
            })
            .buffer_unordered(AT_ONCE)
            .collect::<Vec<_>>();
        opened.await.into_iter().all(|opened| opened)
    }

    /// Opens the newest step; `false` if this must be tried again.
    pub(super) async fn enter(&self, p: PartitionId) -> bool {
        let engine = self.replica.engine();
        if let Err(error) = engine.enter(p).await {
            tracing::warn!(partition = p.0, "snapshot not readable yet: {error}");
            return false;
        }
        true
    }

    async fn leave_all(&self, said: &mut BTreeSet<PartitionId>) -> bool {
        let (engine, current) = (self.replica.engine(), self.config.current());
        let is_holder = |p: &PartitionId| current.placement(*p).holders.contains(engine.node());
        let mut kept: BTreeSet<_> =
            current.partitions().filter(|p| engine.holds_any(*p) && !is_holder(p)).collect();
        for (p, upto) in self.mark_as_left(&kept).await {
            if self.leave(p, upto).await {
                kept.remove(&p);
            }
        }
        for p in kept.difference(said) {
            tracing::warn!(
                partition = p.0,
                uncovered = engine.partition_status(*p).uncovered,
                "the configuration no longer places this partition here; its records are kept \
                 until they are in a snapshot"
            );
        }
        *said = kept;
        said.is_empty()
    }

    /// Marks those of the partitions that have no uncovered records, and returns their marks. All share one write,
    /// because each sync delays the journal's.
    async fn mark_as_left(&self, partitions: &BTreeSet<PartitionId>) -> Vec<(PartitionId, Lsn)> {
        let engine = self.replica.engine();
        let marks: Vec<_> =
            partitions.iter().filter_map(|p| Some((*p, engine.may_leave(*p)?))).collect();
        if !marks.is_empty()
            && let Err(error) = self.identity.change(|it| it.left.extend(marks.clone())).await
        {
            tracing::error!("cannot mark partitions as left: {error}");
            return Vec::new();
        }
        marks
    }

    /// Leaves a partition whose mark is on disk; `false` if records came since.
    async fn leave(&self, p: PartitionId, upto: Lsn) -> bool {
        let engine = self.replica.engine();
        if self.config.current().placement(p).holders.contains(engine.node()) {
            // The partition came back meanwhile. The mark stays valid, because no entry below it is
            // needed.
            return true;
        }
        let left = engine.leave(p, upto);
        if left {
            self.snapshotter.forget(p).await;
            tracing::info!(partition = p.0, upto = upto.0, "partition left");
        }
        left
    }
}
