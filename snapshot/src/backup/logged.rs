//! The part of a backup that comes from the log: the sections on top of steps that were not taken for it.
//!
//! ```text
//! backups/<name>/log-<time>-<partition>    a copy of the partition's sections, as one
//! backups/<name>/log                       the partitions that have such a copy, and the gaps that their log had
//! ```
//! They are copied, because the log is swept. They are not in the document, which earlier releases must be able to read.
//!
//! Invariant: they are written before the document, and count only for the backup with their time. The document has a
//! mark if the list was written, so a lost list is never taken for an empty one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use tako_types::{PartitionId, limits::STORE_DEADLINE};

use super::{AT_ONCE, Backup, BackupError, BackupName, Backups, FOLDER, HeldStep, PastState};
use crate::{
    Flush, SnapshotError,
    log::{OUTSIDE, SectionPlace},
};

/// The name of the list, and the start of the names of the copies.
const LOGGED: &str = "log";
const FORMAT: u32 = 1;

/// The writes that a backup has on top of its steps.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Logged {
    /// The partitions that have such writes.
    pub partitions: BTreeSet<PartitionId>,
    /// The partitions whose log was damaged, each with the damage. The backup has their writes before it.
    pub gaps: BTreeMap<PartitionId, String>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct LoggedForm {
    format: u32,
    created_micros: u64,
    partitions: Vec<u16>,
    gaps: Vec<(u16, String)>,
}

/// The path of a copy, as one of the log.
fn copy_path(backup: &Backup, p: PartitionId) -> String {
    format!("{OUTSIDE}{FOLDER}/{}/{LOGGED}-{}-{}", backup.name, backup.created_micros, p.0)
}

/// The result for a backup whose list is not in the store. If it had one, any partition may lack writes.
fn without_list(backup: &Backup, had_list: bool) -> Logged {
    if !had_list {
        return Logged::default();
    }
    let gap = format!("{FOLDER}/{}/{LOGGED} is missing, or belongs to another backup", backup.name);
    let gaps = backup.partitions.keys().map(|p| (*p, gap.clone())).collect();
    Logged { partitions: BTreeSet::new(), gaps }
}

impl Backups {
    /// Copies the sections on top of the backup's steps. With `has_stepped`, only for those in `not_stepped`.
    pub(super) async fn copy_log(
        &self,
        backup: &Backup,
        has_stepped: bool,
    ) -> Result<Logged, BackupError> {
        let mut wanted = backup.partitions.clone();
        wanted.retain(|p, _| !has_stepped || backup.not_stepped.contains(p));
        let copy = |(p, held): (PartitionId, HeldStep)| async move {
            self.copy_sections(backup, p, held).await.map_err(BackupError::of(p))
        };
        let mut copies = stream::iter(wanted).map(copy).buffer_unordered(AT_ONCE);
        let mut logged = Logged::default();
        while let Some(one) = copies.try_next().await? {
            logged.partitions.extend(one.partitions);
            logged.gaps.extend(one.gaps);
        }
        if logged != Logged::default() {
            let form = LoggedForm {
                format: FORMAT,
                created_micros: backup.created_micros,
                partitions: logged.partitions.iter().map(|p| p.0).collect(),
                gaps: logged.gaps.iter().map(|(p, gap)| (p.0, gap.clone())).collect(),
            };
            let text = serde_json::to_vec(&form).expect("numbers and texts have a JSON form");
            self.store().overwrite(&self.object(&backup.name, LOGGED), text.into()).await?;
        }
        Ok(logged)
    }

    async fn copy_sections(
        &self,
        backup: &Backup,
        p: PartitionId,
        held: HeldStep,
    ) -> Result<Logged, SnapshotError> {
        let reader = self.snapshots.reader_at(p, held.checkpoint).await?;
        let meta = reader.meta().clone();
        reader.close().await;
        let (rows, gap) = self.snapshots.logged(p, &meta).await?;
        let has_rows = !rows.is_empty();
        if has_rows {
            let (mut copy, path, shared) =
                (Flush::default(), copy_path(backup, p), &self.snapshots.shared);
            copy.add(p, held.step, 0, rows.iter().map(|(key, record)| (key, record)));
            drop(rows);
            let deadline = shared.options.step_deadline.max(STORE_DEADLINE);
            shared.put_to_log(&path, copy.encode(&path, &[]), deadline).await?;
        }
        Ok(Logged {
            partitions: has_rows.then_some(p).into_iter().collect(),
            gaps: gap.map(|gap| (p, gap)).into_iter().collect(),
        })
    }

    /// Reads the list that [`Self::copy_log`] wrote for exactly this backup. `objects` are the paths below the folder of
    /// backups. `had_list` is true if the document has the mark.
    pub(super) async fn logged_of(
        &self,
        backup: &Backup,
        had_list: bool,
        objects: &[String],
    ) -> Result<Logged, BackupError> {
        let path = self.object(&backup.name, LOGGED);
        let Some(bytes) = self.store().read(&path).await? else {
            let copies = format!("{}/{LOGGED}-{}-", backup.name, backup.created_micros);
            return match objects.iter().find(|object| object.starts_with(&copies)) {
                Some(copy) => Err(BackupError::Invalid(format!(
                    "{path} is missing, although {FOLDER}/{copy} shows that the backup had it; put it back"
                ))),
                None => Ok(without_list(backup, had_list)),
            };
        };
        let damaged = |what: String| BackupError::Invalid(format!("{path} is damaged: {what}"));
        let form: LoggedForm =
            serde_json::from_slice(&bytes).map_err(|error| damaged(error.to_string()))?;
        if form.format != FORMAT {
            return Err(damaged(format!(
                "it has format {}, this program knows {FORMAT}",
                form.format
            )));
        }
        // An earlier release leaves the list when it deletes a backup, and may make another of that name.
        if form.created_micros != backup.created_micros {
            return Ok(without_list(backup, had_list));
        }
        Ok(Logged {
            partitions: form.partitions.into_iter().map(PartitionId).collect(),
            gaps: form.gaps.into_iter().map(|(p, gap)| (PartitionId(p), gap)).collect(),
        })
    }

    /// One partition of a backup: its step, and the writes on top of it.
    ///
    /// # Errors
    /// [`BackupError::Damaged`] if the copy of these writes is missing or damaged, and errors of the store.
    pub async fn state_of(
        &self,
        backup: &Backup,
        p: PartitionId,
    ) -> Result<PastState, BackupError> {
        let mut places = Vec::new();
        if backup.logged.partitions.contains(&p) {
            let path = copy_path(backup, p);
            let head = self.snapshots.shared.head_at(&path).await.map_err(BackupError::of(p))?;
            places.extend(SectionPlace::all_of(&path, &head));
        }
        Ok(PastState {
            base: backup.partitions.get(&p).map(|held| (held.checkpoint, held.step)),
            places,
            gap: backup.logged.gaps.get(&p).cloned(),
            ..PastState::default()
        })
    }

    /// The newest record of each stored key among the writes that a partition of a backup has from the log.
    ///
    /// # Errors
    /// [`BackupError::Gaps`] if the log had a gap there, and as [`Self::state_of`].
    pub async fn logged_records(
        &self,
        backup: &Backup,
        p: PartitionId,
    ) -> Result<BTreeMap<Bytes, Bytes>, BackupError> {
        let (state, mut records) = (self.state_of(backup, p).await?, BTreeMap::new());
        if let Some(gap) = &state.gap {
            return Err(BackupError::Gaps(BTreeMap::from([(p, gap.clone())])));
        }
        let mut batches = self.rows_of(p, &state);
        while let Some(batch) = batches.try_next().await? {
            for row in batch {
                let both = records.remove(&row.key).into_iter().chain([row.record]);
                records.extend(
                    both.reduce(self.snapshots.shared.merge_fn).map(|record| (row.key, record)),
                );
            }
        }
        Ok(records)
    }

    /// Reads and checks the writes that a partition of a backup has from the log, and returns their number.
    pub(super) async fn count_logged(
        &self,
        backup: &Backup,
        p: PartitionId,
    ) -> Result<u64, BackupError> {
        let (state, mut count) = (self.state_of(backup, p).await?, 0);
        let mut batches = self.rows_of(p, &state);
        while let Some(batch) = batches.try_next().await? {
            count += batch.len() as u64;
        }
        Ok(count)
    }

    /// Deletes the list and the copies among `objects`, which are paths below the folder of backups.
    pub(super) async fn delete_logged(
        &self,
        name: &BackupName,
        objects: &[String],
    ) -> Result<(), BackupError> {
        let start = format!("{name}/{LOGGED}");
        for object in objects.iter().filter(|object| object.starts_with(&start)) {
            self.store().delete(&self.store().path(&format!("{FOLDER}/{object}"))).await?;
        }
        Ok(())
    }
}
