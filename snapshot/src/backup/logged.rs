//! The part of a backup that comes from the log: the sections on top of steps that were not taken for it.
//!
//! ```text
//! backups/<name>/log-<time>-<partition>    a copy of the partition's sections, as one
//! backups/<name>/log                       the partitions that have such a copy, and the gaps that their log had
//! ```
//! They are copied, because the log is swept. They are not in the document, which earlier releases must be able to read.
//!
//! Invariant: they are written before the document, and count only for the backup with their time. The document has a
//! mark if the list was written, so a lost list is never taken for an empty one. A missing or damaged object is a gap,
//! and the other objects stay usable.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use tako_types::{PartitionId, limits::STORE_DEADLINE};

use super::{AT_ONCE, Backup, BackupError, Backups, FOLDER, HeldStep, PastState};
use crate::{
    Flush, SnapshotError,
    log::{OUTSIDE, SectionPlace},
};

/// The name of the list, and the start of the names of the copies.
pub(super) const LOGGED: &str = "log";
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

/// The partitions that have a copy among `objects`, which are paths below the folder of backups.
fn copies_among(backup: &Backup, objects: &[String]) -> BTreeSet<PartitionId> {
    let start = format!("{}/{LOGGED}-{}-", backup.name, backup.created_micros);
    let numbers = objects.iter().filter_map(|object| object.strip_prefix(start.as_str()));
    numbers.filter_map(|number| number.parse().ok().map(PartitionId)).collect()
}

/// Decodes the list of exactly this backup. The error text continues a sentence that begins with the list's path.
fn decode_list(backup: &Backup, bytes: Option<Bytes>) -> Result<LoggedForm, String> {
    let bytes = bytes.ok_or("is missing")?;
    let form: LoggedForm =
        serde_json::from_slice(&bytes).map_err(|error| format!("is damaged ({error})"))?;
    if form.format != FORMAT {
        return Err(format!("has the unknown format {}", form.format));
    }
    // An earlier release leaves the list when it deletes a backup, and may make another of that name.
    if form.created_micros != backup.created_micros {
        return Err("belongs to another backup".to_owned());
    }
    Ok(form)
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
        let bytes = self.store().read(&self.object(&backup.name, LOGGED)).await?;
        let mut partitions = copies_among(backup, objects);
        let gaps: BTreeMap<PartitionId, String> = match decode_list(backup, bytes) {
            Ok(form) => {
                partitions.extend(form.partitions.into_iter().map(PartitionId));
                form.gaps.into_iter().map(|(p, gap)| (PartitionId(p), gap)).collect()
            }
            Err(_) if !had_list && partitions.is_empty() => BTreeMap::new(),
            // Only the list tells which partitions had a copy or a gap.
            Err(what) => {
                let name = &backup.name;
                let gap =
                    format!("{FOLDER}/{name}/{LOGGED} {what}, so any partition may lack writes");
                backup.partitions.keys().map(|p| (*p, gap.clone())).collect()
            }
        };
        Ok(Logged { partitions, gaps })
    }

    /// One partition of a backup: its step, and the writes on top of it. It has a gap if the copy of these writes is
    /// missing, or has a damaged head.
    ///
    /// # Errors
    /// [`BackupError`] if the store fails.
    pub async fn state_of(
        &self,
        backup: &Backup,
        p: PartitionId,
    ) -> Result<PastState, BackupError> {
        let (mut places, mut gap) = (Vec::new(), backup.logged.gaps.get(&p).cloned());
        if backup.logged.partitions.contains(&p) {
            let path = copy_path(backup, p);
            match self.snapshots.shared.head_at(&path).await {
                Ok(head) => places.extend(SectionPlace::all_of(&path, &head)),
                Err(SnapshotError::Gone) => {
                    let object = path.trim_start_matches(OUTSIDE);
                    gap = Some(format!("the object {object} is missing"));
                }
                Err(SnapshotError::Corrupt(what)) => gap = Some(what),
                Err(error) => return Err(BackupError::of(p)(error)),
            }
        }
        Ok(PastState {
            base: backup.partitions.get(&p).map(|held| (held.checkpoint, held.step)),
            places,
            gap,
            ..PastState::default()
        })
    }

    /// The newest record of each stored key among the writes that a partition of a backup has from the log.
    ///
    /// # Errors
    /// [`BackupError::Gaps`] if the partition has a gap, [`BackupError::Damaged`] for damaged records, and errors of the store.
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
        p: PartitionId,
        state: &PastState,
    ) -> Result<u64, BackupError> {
        let (mut batches, mut count) = (self.rows_of(p, state), 0);
        while let Some(batch) = batches.try_next().await? {
            count += batch.len() as u64;
        }
        Ok(count)
    }
}
