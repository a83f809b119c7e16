//! Finds the states that a restore reads, holds them if it may, and judges the gaps in their log.
//!
//! Invariant: a restore with a gap is refused, unless the caller accepts the loss. Then each partition ends before its gap.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tako_types::{PartitionId, StepNumber};

use super::{
    AT_ONCE, BackupError, Backups, HeldStep, Method, Observer, PastState, RestoreOptions,
    create::NewCheckpoint,
};
use crate::SnapshotError;

/// Lifetime of the checkpoints that hold the newest steps during a restore. It is longer than any restore
/// takes.
const HOLD: Duration = Duration::from_secs(7 * 86_400);
const HOLD_NAME: &str = "restore";

impl Backups {
    /// Lets restores from this root go on without the damaged part of the log.
    #[must_use]
    pub fn accepting_loss(mut self, accepts: bool) -> Self {
        self.accepts_loss = accepts;
        self
    }

    /// The newest steps. Checkpoints hold them for a clone, and for a copy of the present if the source takes writes. A
    /// copy of the past writes nothing, because the history keeps what it reads.
    pub(super) async fn newest_steps(
        &self,
        options: &RestoreOptions,
        observe: Observer<'_>,
    ) -> Result<BTreeMap<PartitionId, HeldStep>, BackupError> {
        if options.method == Method::Clone || (options.past.is_none() && self.takes_writes().await)
        {
            let mark = NewCheckpoint { name: HOLD_NAME, lifetime: Some(HOLD), known: None };
            return Ok(self.mark_all(mark, observe).await.map_err(|(error, _)| error)?.partitions);
        }
        let find = |p: PartitionId| async move {
            let found = self.snapshots.reader_unheld(p).await.map_err(BackupError::of(p))?;
            let Some(reader) = found else { return Ok(None) };
            let held = HeldStep { checkpoint: reader.checkpoint(), step: reader.meta().step };
            reader.close().await;
            Ok::<_, BackupError>(Some((p, held)))
        };
        let found = stream::iter(self.existing().await?).map(find).buffer_unordered(AT_ONCE);
        Ok(found.try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
    }

    async fn takes_writes(&self) -> bool {
        let path = self.store().path("probe/restore");
        if let Err(error) = self.store().overwrite(&path, Bytes::from_static(b"1")).await {
            tracing::info!(%error, "the source takes no writes, so the restore only reads it");
            return false;
        }
        if let Err(error) = self.store().delete(&path).await {
            tracing::warn!(%error, "a probe of the source was not deleted");
        }
        true
    }

    /// The partitions that have had a step and were not `found`, if their loss is accepted. `stepped` must be read first,
    /// because a partition may get its first step at any time.
    pub(super) fn accepted_losses<T>(
        &self,
        stepped: BTreeSet<PartitionId>,
        found: &BTreeMap<PartitionId, T>,
    ) -> Result<BTreeMap<PartitionId, String>, BackupError> {
        let lost = stepped.into_iter().filter(|p| !found.contains_key(p));
        let lost: BTreeMap<_, _> =
            lost.map(|p| (p, "all snapshots are missing below partitions/".to_owned())).collect();
        if lost.is_empty() || self.accepts_loss { Ok(lost) } else { Err(BackupError::Lost(lost)) }
    }

    /// Fails unless the store has these steps, which running nodes have seen, or later ones.
    ///
    /// # Errors
    /// [`BackupError::Invalid`] for an older copy of the store, and errors of the store.
    pub async fn refuse_older_copy(
        &self,
        steps: BTreeMap<PartitionId, StepNumber>,
    ) -> Result<(), BackupError> {
        let check = |(p, step): (PartitionId, StepNumber)| async move {
            let mut found = StepNumber(0);
            if let Some(reader) =
                self.snapshots.reader_unheld(p).await.map_err(BackupError::of(p))?
            {
                found = reader.meta().step;
                reader.close().await;
            }
            if step <= found {
                return Ok(());
            }
            Err(BackupError::Invalid(format!(
                "{} is an older copy of the store that the nodes use, or has lost objects: it has snapshot {found} of \
                 partition {p}, and they have snapshot {step}; name their store, put the objects back, or give \
                 --store-only for a backup of this copy",
                self.store().url()
            )))
        };
        stream::iter(steps).map(check).buffer_unordered(AT_ONCE).try_collect().await
    }

    /// The gaps in the log of these states, if their loss is accepted. The states then end before them. Otherwise damaged
    /// records show only when they are read.
    ///
    /// # Errors
    /// [`BackupError::Gaps`] for a known gap that is not accepted, and errors of the store.
    pub async fn accepted_gaps(
        &self,
        states: &mut BTreeMap<PartitionId, PastState>,
    ) -> Result<BTreeMap<PartitionId, String>, BackupError> {
        match self.accepts_loss {
            true => self.end_at_damage(states).await?,
            false => refuse_gaps(states)?,
        }
        Ok(gaps_of(states))
    }

    /// Reads all records that these states have in the log, for a caller that must not fail halfway.
    ///
    /// # Errors
    /// [`BackupError::Gaps`] for missing or damaged ones, and errors of the store.
    pub async fn verify_log(
        &self,
        states: &mut BTreeMap<PartitionId, PastState>,
    ) -> Result<(), BackupError> {
        self.end_at_damage(states).await?;
        refuse_gaps(states)
    }

    /// Ends each state before its first damaged section.
    async fn end_at_damage(
        &self,
        states: &mut BTreeMap<PartitionId, PastState>,
    ) -> Result<(), BackupError> {
        for (p, state) in states {
            let read = |place| async move { self.snapshots.shared.rows_at(&place).await.map(drop) };
            let mut all =
                stream::iter(state.places.clone()).map(read).buffered(AT_ONCE).enumerate();
            while let Some((at, outcome)) = all.next().await {
                if let Err(SnapshotError::Corrupt(what)) = outcome {
                    state.end_at_damage(at, what);
                    break;
                }
                outcome.map_err(BackupError::of(*p))?;
            }
        }
        Ok(())
    }
}

fn gaps_of(states: &BTreeMap<PartitionId, PastState>) -> BTreeMap<PartitionId, String> {
    states.iter().filter_map(|(p, state)| Some((*p, state.gap.clone()?))).collect()
}

/// Fails if the log of any state has a gap.
pub(super) fn refuse_gaps(states: &BTreeMap<PartitionId, PastState>) -> Result<(), BackupError> {
    let gaps = gaps_of(states);
    if gaps.is_empty() { Ok(()) } else { Err(BackupError::Gaps(gaps)) }
}

/// Describes gaps of the log: each one once, with the partitions that it concerns.
#[must_use]
pub fn describe_gaps(gaps: &BTreeMap<PartitionId, String>) -> String {
    let mut by_gap = BTreeMap::<&str, Vec<String>>::new();
    for (p, gap) in gaps {
        by_gap.entry(gap).or_default().push(p.to_string());
    }
    let told = by_gap.into_iter().map(|(gap, partitions)| match &partitions[..] {
        [one] => format!("partition {one}: {gap}"),
        all => format!("partitions {}: {gap}", all.join(", ")),
    });
    told.collect::<Vec<_>>().join("; ")
}
