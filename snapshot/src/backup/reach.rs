//! Brings a past state close to its time, and finds out how close it is.
//!
//! ```text
//! ──── last flush ──────── the time ──────── next flush ────►
//!                  a    b            b    c
//! ```
//! The next flush has `a`, whose version shows that it belongs to the state. Of `b` it has only the second write, so the
//! first one is lost. Such a key may be as old as the last flush, or as the start of the wait for the next one.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use tako_types::PartitionId;

use super::{AT_ONCE, BackupError, Backups, PastState};
use crate::{LogRow, SnapshotError};

/// Flushes and steps up to this long after a time are always searched. One of them may have lacked a replica.
const SEARCHED_MICROS: u64 = 30_000_000;

/// A flush or step gets its time after it has gathered its records. That takes up to this long if a replica is silent.
const GATHER_MICROS: u64 = 4_000_000;

/// Selects stored keys.
pub type KeyFilter<'a> = &'a (dyn Fn(&[u8]) -> bool + Sync);

impl Backups {
    /// The time of a record's write, if that was up to the time of a state.
    pub(super) fn time_within(&self, state: &PastState, (_, record): &LogRow) -> Option<u64> {
        (self.written_at)(record).filter(|micros| *micros <= state.at_micros)
    }

    /// Keeps those of the later flushes and steps that may have writes of the state.
    pub(super) async fn search_later(
        &self,
        p: PartitionId,
        state: &mut PastState,
    ) -> Result<(), SnapshotError> {
        let shared = &self.snapshots.shared;
        let (mut kept, mut is_past) = (Vec::new(), false);
        for mut later in std::mem::take(&mut state.later) {
            if is_past && state.at_micros.saturating_add(SEARCHED_MICROS) < later.micros {
                break;
            }
            let follows_loss = state.loss_micros.is_some_and(|micros| micros <= later.micros);
            state.is_damaged_later |= follows_loss && !is_past;
            let rows = match shared.rows_at(&later.place).await {
                // Damage after a time must not prevent its restore.
                Err(SnapshotError::Corrupt(_) | SnapshotError::Gone) => {
                    state.is_damaged_later |= !is_past;
                    break;
                }
                rows => rows?,
            };
            let within = rows.iter().filter(|row| self.time_within(state, row).is_some()).count();
            later.has_earlier_writes = 0 < within;
            if !is_past && within < rows.len() {
                // A key waits in the order of its last write. So any key that a step leaves out may hide a write of the state.
                is_past =
                    shared.left_out_since(p, &later.place.path, later.micros).await?.is_none();
            }
            kept.push(later);
        }
        // The step that accepts a loss may have no records.
        state.is_damaged_later |= state.loss_micros.is_some() && !is_past;
        state.later = kept;
        Ok(())
    }

    /// The time up to which these states have all writes of the selected keys that ever reached the store; `None` without
    /// a state. `late_after` is [`crate::late_after`] for the cluster.
    ///
    /// # Errors
    /// [`BackupError`] if the store fails.
    pub async fn reached(
        &self,
        states: &BTreeMap<PartitionId, PastState>,
        late_after: Duration,
        is_selected: KeyFilter<'_>,
    ) -> Result<Option<u64>, BackupError> {
        let all = stream::iter(states).map(|(p, state)| async move {
            self.reached_by(*p, state, late_after, is_selected).await.map_err(BackupError::of(*p))
        });
        let all: Vec<u64> = all.buffer_unordered(AT_ONCE).try_collect().await?;
        Ok(all.into_iter().min())
    }

    async fn reached_by(
        &self,
        p: PartitionId,
        state: &PastState,
        late_after: Duration,
        is_selected: KeyFilter<'_>,
    ) -> Result<u64, SnapshotError> {
        let shared = &self.snapshots.shared;
        let mut since = if state.is_damaged_later { 0 } else { state.at_micros };
        for later in &state.later {
            let rows = shared.rows_at(&later.place).await?;
            let may_hide_a_write =
                |row: &LogRow| is_selected(&row.0) && self.time_within(state, row).is_none();
            if !rows.iter().any(may_hide_a_write) {
                continue;
            }
            let noted = shared.late_since(p, &later.place.path, later.micros).await?;
            let usual = later.micros.saturating_sub(late_after.as_micros() as u64);
            // Earlier releases wrote no notes, but the other writes may show the wait.
            let times = rows.iter().filter_map(|row| self.time_within(state, row));
            let oldest = times.filter(|micros| state.stored_micros < *micros).min();
            since = [noted, oldest].into_iter().flatten().fold(since.min(usual), u64::min);
        }
        if since == state.at_micros {
            return Ok(since);
        }
        let gathered = Box::pin(shared.whole_micros(p, state)).await?.saturating_sub(GATHER_MICROS);
        Ok(since.max(gathered).min(state.at_micros))
    }
}
