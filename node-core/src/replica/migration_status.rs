//! A node's status in a migration: the LSNs that it noted for the epoch, and the data that it holds.
//!
//! L(e) of a partition is the LSN of its last uncovered entry when this node begins epoch *e*.
//!
//! Invariants:
//! - L(e) is noted after *e* is in force, and after all writes admitted under lower epochs have ended;
//! - it is noted only for partitions that this data folder has recovered, because a barrier may
//!   have to cover an entry that was lost;
//! - it is on disk before it is reported.

use std::collections::BTreeMap;

use tako_flatbuf::{PartitionStanding, Standing};
use tako_journal::{Adopted, IdentityError};
use tako_types::{Lsn, PartitionId, config::Phase};

use super::Replica;

/// Limit of coverage entries in one answer. The answer ends with the partition that reaches it.
const COVERAGE_MAX: usize = 1 << 16;

impl Replica {
    /// Notes L(e) of the partitions held here while two replica sets are written. Returns `false`
    /// if some partitions are not recovered yet; then the caller must call it again.
    ///
    /// # Errors
    /// [`IdentityError`]; then nothing is noted.
    pub(crate) async fn note_adopted(&self) -> Result<bool, IdentityError> {
        let current = self.config.current();
        let held = self.identity.held().await.adopted;
        let phase = current.migration.as_ref().map(|migration| migration.phase);
        let incarnation = self.engine.incarnation();
        let held = held.filter(|adopted| adopted.incarnation == incarnation);
        let epoch = match (phase, &held) {
            (Some(Phase::WriteBoth), _) | (Some(Phase::ReadNew), None) => current.epoch.number,
            (Some(Phase::ReadNew), Some(adopted)) => adopted.epoch,
            _ => {
                self.identity.change(|identity| identity.adopted = None).await?;
                return Ok(true);
            }
        };
        self.admissions.ended_below(epoch).await;
        let noted = held.filter(|adopted| adopted.epoch == epoch);
        let mut lsns: BTreeMap<PartitionId, Lsn> = noted.map_or_else(BTreeMap::new, |it| it.lsns);
        let mut whole = true;
        for p in current.partitions_of(self.engine.node()) {
            if !self.engine.is_recovered(p) {
                whole = false;
            } else {
                lsns.entry(p).or_insert_with(|| self.engine.partition_status(p).last_lsn);
            }
        }
        let adopted = Adopted { epoch, incarnation, lsns };
        self.identity.change(|identity| identity.adopted = Some(adopted)).await?;
        Ok(whole)
    }

    /// The status that the driver of a migration needs, from partition `from` on.
    pub(super) async fn standing(&self, from: PartitionId) -> Standing {
        let current = self.config.current();
        let incarnation = self.engine.incarnation();
        let noted = self.identity.held().await.adopted;
        let noted = noted.filter(|adopted| adopted.incarnation == incarnation);
        let mut standing = Standing {
            cluster: Some(self.identity.cluster()),
            epoch: current.epoch.number,
            noted: noted.as_ref().map_or(0, |adopted| adopted.epoch),
            state: self.state(),
            incarnation,
            partitions: Vec::new(),
            more: false,
            disk_fault: self.disk_fault(),
            store_fault: self.store_fault(),
            generation: tako_types::GENERATION,
            ahead_micros: self.engine.ahead_micros(),
        };
        let mut entries = 0;
        for p in self.engine.held(&current).into_iter().filter(|p| from <= *p) {
            if COVERAGE_MAX <= entries {
                standing.more = true;
                break;
            }
            let status = self.engine.partition_status(p);
            let view = self.engine.view(p);
            let coverage = view.iter().flat_map(|view| view.meta.coverage.iter());
            let coverage: Vec<_> =
                coverage.map(|(node, (folder, lsn))| (node.clone(), *folder, *lsn)).collect();
            entries += coverage.len();
            let noted = noted.as_ref().and_then(|adopted| adopted.lsns.get(&p).copied());
            standing.partitions.push(PartitionStanding {
                partition: p,
                holder: current.placement(p).holders.contains(self.engine.node()),
                adopted_lsn: noted,
                last_lsn: status.last_lsn,
                step: status.step,
                uncovered: status.uncovered as u64,
                recovered: self.engine.is_recovered(p),
                voting: self.engine.is_voting(p),
                has_log: view.is_some_and(|view| view.meta.open_log().is_some()),
                is_crowded: self.engine.is_crowded_by(status.uncovered_bytes),
                coverage,
            });
        }
        standing
    }
}
