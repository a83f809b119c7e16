//! Handles a node that a configuration names again after others did not.
//!
//! While no configuration names a node, no other node asks for its records. So a step that purges
//! closes the node's folder: its coverage names a higher incarnation ([`crate::snapshotter`]). The node sees that when
//! it opens that partition, which may be many moves after its return.
//!
//! Invariant: no record from before the absence counts in a partition that has closed the folder, because it could
//! revive a purged key. A node without such records continues under a new incarnation, and keeps its journal. Any other
//! node ends its process, and the next start refills.

use tako_types::{Incarnation, Lsn, PartitionId};

use super::{Node, NodeError, startup::remember_incarnation};

impl Node {
    /// The partitions here whose coverage names a higher incarnation of this node, each with that coverage.
    fn higher_incarnations(&self) -> Vec<(PartitionId, (Incarnation, Lsn))> {
        let engine = self.replica.engine();
        let coverage = |p| Some((p, *engine.view(p)?.meta.coverage.get(engine.node())?));
        let named = self.replica.held().into_iter().filter_map(coverage);
        named.filter(|(_, (named, _))| engine.incarnation() < *named).collect()
    }

    /// True if the views show no later folder, and the partitions that have closed this one have no old records here.
    ///
    /// A node that is only joining does not qualify. A step from before its return may still close another partition,
    /// which a new incarnation would hide. No write depends on the journal of such a node yet.
    pub(super) fn may_keep_its_journal(&self) -> bool {
        let (engine, current) = (self.replica.engine(), self.config.current());
        current.config.active_deployment().node(engine.node()).is_some()
            && self.higher_incarnations().into_iter().all(|(p, coverage)| {
                engine.incarnation().is_closed_by(coverage)
                    && !engine.has_entries_from_before_absence(p)
            })
    }

    /// Opens the newest step of each partition with old records, to see if it has closed the folder too.
    async fn check_old_records(&self) -> bool {
        for p in self.replica.held() {
            if self.replica.engine().has_entries_from_before_absence(p) && !self.enter(p).await {
                return false;
            }
        }
        true
    }

    /// Continues as a new folder if a step closed this one; `false` if this must be tried again.
    pub(super) async fn follow_its_folder(&self) -> bool {
        let (engine, current) = (self.replica.engine(), self.config.current());
        if current.node(engine.node()).is_none() || self.higher_incarnations().is_empty() {
            return true;
        }
        let was_empty_at = engine.came_back_empty_at();
        if was_empty_at.is_none() {
            if !self.check_old_records().await {
                return false;
            }
            if !self.may_keep_its_journal() {
                let mine = self.config.current().partitions_of(engine.node());
                mine.into_iter().for_each(|p| engine.set_recovered(p, false));
                self.replaced.cancel();
                return true;
            }
        }
        match self.renew_incarnation(was_empty_at.unwrap_or_default()).await {
            Ok(next) => {
                tracing::info!(folder = %next, "this node was removed once, and goes on as a new folder");
                true
            }
            Err(error) => {
                tracing::error!("cannot switch to a new data folder, trying again: {error}");
                false
            }
        }
    }

    /// Entries up to `forgotten` no longer count.
    async fn renew_incarnation(&self, forgotten: Lsn) -> Result<Incarnation, NodeError> {
        let engine = self.replica.engine();
        let higher = self.higher_incarnations().into_iter().map(|(_, (named, _))| named);
        let newest = higher.fold(engine.incarnation(), Incarnation::max);
        let next = newest.successor(engine.clock().now_micros());
        self.identity
            .change(|identity| {
                remember_incarnation(identity, engine.applied_lsn());
                identity.incarnation = next;
                identity.forgotten = identity.forgotten.max(forgotten);
            })
            .await?;
        engine.adopt(next).await?;
        Ok(next)
    }
}
