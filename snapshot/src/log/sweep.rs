//! Deletes the objects of the log that neither a step nor the history needs.
//!
//! Invariants:
//! - An object stays while it has a section on top of a step that is the newest, or that the history needs, however old
//!   the object is.
//! - A writer's object `begun` stays until no newest step has named that writer for as long as objects are kept. The
//!   sweep that first finds this out writes the object `unused-<time>`.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use object_store::{ObjectMeta, path::Path};
use tako_types::PartitionId;

use super::{
    AT_ONCE, FLUSHES, LOG,
    gaps::{BEGUN, started_micros},
    numbers_of,
    past::{Replaced, entry_path},
};
use crate::{LogMark, Meta, SnapshotError, Snapshots, snapshots::Shared};

const UNUSED: &str = "unused-";
/// A name after those of all flushes, and before those of the other objects with a time.
const AFTER_FLUSHES: &str = "g";
/// Young flushes after which a listing skips the others. The rest of a page costs nothing.
const YOUNG_LISTED_MAX: usize = 900;

/// Longer than flushes follow a step, unless the cluster stands still.
const HOUR_MICROS: u64 = 3_600_000_000;

/// One sweep of the log, over any number of writers.
pub struct Sweep<'a> {
    snapshots: &'a Snapshots,
    now_micros: u64,
    before_micros: u64,
    /// The newest steps that have marks, once they were read.
    newest: Option<Vec<(PartitionId, Meta)>>,
    oldest_micros: Option<u64>,
}

/// An object of a writer whose name ends with a time.
struct Dated {
    path: Path,
    micros: u64,
    /// Present for a flush.
    number: Option<u64>,
}

impl Dated {
    fn of(object: &ObjectMeta) -> Option<Self> {
        let (path, name) = (&object.location, object.location.filename()?);
        let is_flush = path.parent().is_some_and(|folder| folder.filename() == Some(FLUSHES));
        Some(Self {
            micros: name.rsplit_once('-')?.1.parse().ok()?,
            number: numbers_of(name).filter(|_| is_flush).map(|(number, _)| number),
            path: path.clone(),
        })
    }

    fn is_named_by(&self, mark: &LogMark) -> bool {
        self.number.is_some_and(|number| mark.objects.contains(&number))
    }
}

impl Snapshots {
    /// The writers that have objects in the log.
    ///
    /// # Errors
    /// [`SnapshotError`] if the store fails.
    pub async fn log_writers(&self) -> Result<Vec<String>, SnapshotError> {
        Ok(self.shared.store.folders(LOG).await?)
    }

    /// Prepares to delete objects that are older than `before_micros`. Sends nothing yet.
    #[must_use]
    pub fn sweep_log(&self, now_micros: u64, before_micros: u64) -> Sweep<'_> {
        Sweep { snapshots: self, now_micros, before_micros, newest: None, oldest_micros: None }
    }
}

impl Sweep<'_> {
    /// The time of the oldest object that a later sweep must look at.
    #[must_use]
    pub fn oldest_micros(&self) -> Option<u64> {
        self.oldest_micros
    }

    /// Sweeps the folder of this process. `used` are the marks of its newest steps that have sections.
    ///
    /// # Errors
    /// [`SnapshotError`] if the store fails.
    pub async fn own(&mut self, writer: &str, used: &[LogMark]) -> Result<(), SnapshotError> {
        if self.is_young(writer) {
            return Ok(());
        }
        let objects = self.list(writer).await?;
        let all = objects.iter().filter_map(Dated::of).collect();
        self.delete_old(all, |object| used.iter().any(|mark| object.is_named_by(mark))).await?;
        Ok(())
    }

    /// Sweeps the folder of a process that has ended. `is_named` is true if the caller knows a step that names it.
    ///
    /// # Errors
    /// [`SnapshotError`] if the store fails.
    pub async fn ended(&mut self, writer: &str, is_named: bool) -> Result<(), SnapshotError> {
        if self.is_young(writer) {
            return Ok(());
        }
        let objects = self.list(writer).await?;
        let all: Vec<_> = objects.iter().filter_map(Dated::of).collect();
        let has_begun = objects.iter().any(|object| object.location.filename() == Some(BEGUN));
        let is_note = |it: &Dated| it.path.filename().is_some_and(|name| name.starts_with(UNUSED));
        let unused_since = all.iter().filter(|it| is_note(it)).map(|it| it.micros).max();
        let has_young = all.iter().any(|it| self.before_micros <= it.micros);
        let needed = self.needed(writer, &all).await?;
        let shared = &self.snapshots.shared;
        if has_begun && !is_named && !self.is_named(writer).await? {
            if unused_since.is_none() {
                let name = format!("{LOG}/{writer}/{UNUSED}{}", self.now_micros);
                shared.store.overwrite(&shared.store.path(&name), Bytes::from_static(b"1")).await?;
                self.look_again(self.now_micros);
            } else if !has_young {
                shared.store.delete(&shared.begun_path(writer)).await?;
            }
        }
        self.delete_old(all, |object| object.number.is_some_and(|it| needed.contains(&it))).await
    }

    /// True if the writer started so lately that it has no old object.
    fn is_young(&mut self, writer: &str) -> bool {
        // A writer whose clock was far ahead at its start may be of any age.
        let latest = self.now_micros.saturating_add(HOUR_MICROS);
        let started =
            started_micros(writer).filter(|it| (self.before_micros..=latest).contains(it));
        started.inspect(|micros| self.look_again(*micros)).is_some()
    }

    fn look_again(&mut self, micros: u64) {
        self.oldest_micros = Some(self.oldest_micros.map_or(micros, |oldest| oldest.min(micros)));
    }

    /// The objects of a writer, without most of its young flushes.
    async fn list(&self, writer: &str) -> Result<Vec<ObjectMeta>, SnapshotError> {
        let (store, before) = (&self.snapshots.shared.store, self.before_micros);
        let (folder, mut young) = (store.path(&format!("{LOG}/{writer}")), 0);
        let is_last = |object: &ObjectMeta| {
            let flush = Dated::of(object).filter(|it| it.number.is_some());
            young += usize::from(flush.is_some_and(|it| before <= it.micros));
            YOUNG_LISTED_MAX <= young
        };
        let mut listing = store.list_range(&folder, None, is_last).await?;
        if listing.is_cut {
            let after = folder.clone().join(AFTER_FLUSHES);
            listing
                .objects
                .extend(store.list_range(&folder, Some(&after), |_| false).await?.objects);
        }
        Ok(listing.objects)
    }

    /// The numbers of the flushes that a reader of some step needs, as far as they are old.
    async fn needed(
        &mut self,
        writer: &str,
        all: &[Dated],
    ) -> Result<BTreeSet<u64>, SnapshotError> {
        let (shared, mut needed) = (&self.snapshots.shared, BTreeSet::new());
        let old: Vec<_> =
            all.iter().filter(|it| it.number.is_some() && it.micros < self.before_micros).collect();
        if old.is_empty() {
            return Ok(needed);
        }
        let (mut steps, before) = (self.newest().await?.to_vec(), self.before_micros);
        // If the cluster stood still after this writer's end, its last steps were the newest ones for long.
        if all.iter().all(|it| it.number.is_none() || it.micros < before + HOUR_MICROS) {
            for (p, meta) in &mut steps {
                *meta = shared.step_at(*p, meta.clone(), before).await?;
            }
            steps.extend_from_slice(self.newest().await?);
        }
        for (p, meta) in &steps {
            let Some(mark) = meta.open_log().filter(|mark| mark.writer == writer) else { continue };
            if old.iter().any(|object| object.is_named_by(mark)) {
                // A partition at rest has no sections, and its step must not keep the writes of others.
                let (places, damage) = shared.sections(*p, meta, u64::MAX).await?;
                if !places.is_empty() || damage.is_some() {
                    needed.extend(
                        old.iter().filter(|it| it.is_named_by(mark)).filter_map(|it| it.number),
                    );
                }
            }
        }
        Ok(needed)
    }

    async fn is_named(&mut self, writer: &str) -> Result<bool, SnapshotError> {
        let mut marks = self.newest().await?.iter().filter_map(|(_, meta)| meta.open_log());
        Ok(marks.any(|mark| mark.writer == writer))
    }

    async fn newest(&mut self) -> Result<&[(PartitionId, Meta)], SnapshotError> {
        if self.newest.is_none() {
            let (snapshots, mut newest) = (self.snapshots, Vec::new());
            let count = 1u32 << snapshots.shared.options.partitions_log2;
            let read = |p: u32| async move {
                let p = PartitionId(p as u16);
                let Some(reader) = snapshots.reader_unheld(p).await? else { return Ok(None) };
                let meta = reader.meta().clone();
                reader.close().await;
                Ok::<_, SnapshotError>(meta.log.is_some().then_some((p, meta)))
            };
            let mut reads = stream::iter(0..count).map(read).buffered(AT_ONCE / 4);
            while let Some(found) = reads.try_next().await? {
                newest.extend(found);
            }
            self.newest = Some(newest);
        }
        Ok(self.newest.as_deref().unwrap_or_default())
    }

    async fn delete_old(
        &mut self,
        all: Vec<Dated>,
        is_needed: impl Fn(&Dated) -> bool,
    ) -> Result<(), SnapshotError> {
        let mut paths = Vec::new();
        for object in all {
            match self.before_micros <= object.micros || is_needed(&object) {
                true => self.look_again(object.micros),
                false => paths.push(object.path),
            }
        }
        let store = &self.snapshots.shared.store;
        let deletes = stream::iter(paths).map(|path| async move { store.delete(&path).await });
        Ok(deletes.buffer_unordered(AT_ONCE).try_collect::<()>().await?)
    }
}

impl Shared {
    /// The step that was the newest at a time, or the earliest one that the history reaches from `meta`.
    async fn step_at(
        &self,
        p: PartitionId,
        mut meta: Meta,
        micros: u64,
    ) -> Result<Meta, SnapshotError> {
        while let Some(mark) = meta.log.as_ref().filter(|mark| micros < mark.micros) {
            let replaced = match self.head_at(&entry_path(p, meta.step, mark)).await {
                Err(SnapshotError::Gone | SnapshotError::Corrupt(_)) => None,
                head => Replaced::decode(head?.note.clone()),
            };
            let Some(replaced) = replaced else { break };
            meta = replaced.meta;
        }
        Ok(meta)
    }
}
