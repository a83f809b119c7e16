//! Restores a whole cluster's data into a new root, with any number of partitions.
//!
//! ```text
//! mark the root ─► hold the source ─► fill partitions ─► count both sides ─► add the log ─► commit ─► release the source
//! ```
//! Invariants:
//! - The source is only read, except for checkpoints. Those that hold it during the restore expire, and
//!   those that a clone needs stay. A copy needs none (`source.rs`).
//! - No node can start on the new root before all its partitions are filled. Unless the caller opts out,
//!   they are also counted before.
//! - An interrupted restore is repeated from the beginning.
//!
//! Not here: the content of the configuration, which the caller provides.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, stream};
use tako_types::{Clock, ClusterId, PartitionId, Version, limits::PARTITIONS_MAX};

use super::{
    AT_ONCE, Backup, BackupError, Backups, Count, HeldStep, Observer, Origin, PastState,
    PointInTime, Progress, RecordFns, ranges::sources_of, root, verify::CountedSteps,
};
use crate::{Coverage, DueRow, Store, unheld::UNHELD};

/// Number of due rows that are read at once.
const DUE_ROWS: usize = 10_000;

/// The way in which data get into the new root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// Reads, checks and writes every record. The new root then needs nothing from the old one.
    Copy,
    /// The new databases refer to the old tables, which stay in place. This is fast for any amount of data,
    /// but only works within one bucket.
    Clone,
}

/// Options of a restore.
#[derive(Debug, Clone)]
pub struct RestoreOptions {
    /// The new root gets `2^partitions_log2` partitions.
    pub partitions_log2: u32,
    /// The way to restore.
    pub method: Method,
    /// Count the records on both sides and compare them.
    pub verify: bool,
    /// The new cluster's id. Each attempt needs a new random one.
    pub cluster: ClusterId,
    /// Number and content of the configuration document for the new root.
    pub configuration: Option<(u64, Bytes)>,
    /// Restores this time instead of the newest state.
    pub past: Option<PointInTime>,
    /// The setting `tombstone_grace`, for the records of the log.
    pub grace: Duration,
}

/// Result of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// The new cluster's id.
    pub cluster: ClusterId,
    /// For each partition of the source, the step that was restored.
    pub steps: BTreeMap<PartitionId, HeldStep>,
    /// The record counts of the new root's partitions, if they were verified.
    pub counts: Option<BTreeMap<PartitionId, Count>>,
    /// The partitions of the source that lack writes, each with its damage. See [`Backups::accepting_loss`].
    pub gaps: BTreeMap<PartitionId, String>,
}

/// One restore.
pub(super) struct RestoreWork<'a> {
    pub(super) from: &'a Backups,
    pub(super) into: Backups,
    /// The states of the source that are restored.
    pub(super) held: BTreeMap<PartitionId, HeldStep>,
    /// The records of the log on top of them.
    pub(super) states: BTreeMap<PartitionId, PastState>,
    gaps: BTreeMap<PartitionId, String>,
}

/// Restores `backup` from the root of `from` into the root of `into`; without `backup`, the newest steps and the log.
///
/// Limits/cost: a copy reads and writes all records, and reads them again to verify. A clone costs about ten
/// requests per partition; to verify it, both sides are read. Memory is bounded by a few batches.
///
/// # Errors
/// [`BackupError`]; then no node can start on the new root, and a repeat starts from the beginning.
pub async fn restore(
    from: &Backups,
    backup: Option<&Backup>,
    into: Store,
    options: &RestoreOptions,
    clock: Arc<dyn Clock>,
    records: RecordFns,
    observe: Observer<'_>,
) -> Result<Restored, BackupError> {
    if PARTITIONS_MAX.ilog2() < options.partitions_log2 {
        let what = format!("2^{} partitions are too many", options.partitions_log2);
        return Err(BackupError::Invalid(what));
    }
    if options.method == Method::Clone && !from.store().shares_bucket_with(&into) {
        let what = "a clone refers to the tables of the old store prefix, so both prefixes must be in one \
                    bucket, and not in folders; use a copy instead";
        return Err(BackupError::Invalid(what.to_owned()));
    }
    if from.store().shares_bucket_with(&into)
        && (is_below(from.store(), &into) || is_below(&into, from.store()))
    {
        let what = "one of the two store prefixes is inside the other: choose a separate one";
        return Err(BackupError::Invalid(what.to_owned()));
    }
    let Some(source) = from.store().cluster_id(None).await? else {
        let what = "there is no cluster at the old store prefix: it has no object `cluster`";
        return Err(BackupError::NotFound(what.to_owned()));
    };
    if let Some(backup) = backup {
        from.refuse_damaged_files(backup, backup.partitions.clone()).await?;
    }
    let into = Backups::open(into, options.partitions_log2, clock, records).await?;
    root::begin(&into, options.cluster).await?;
    let (stepped, held) = match backup {
        Some(backup) => (BTreeSet::new(), backup.partitions.clone()),
        None => (from.store().stepped().await?, from.newest_steps(options, observe).await?),
    };
    let marked = held.iter().map(|(p, held)| (*p, held.checkpoint.id));
    let marked = marked.filter(|(_, id)| *id != UNHELD).collect();
    let mut work = RestoreWork { from, into, held, states: BTreeMap::new(), gaps: BTreeMap::new() };
    let outcome = async {
        work.gaps = from.accepted_losses(stepped, &work.held)?;
        work.fill_and_commit(source, backup, options, observe).await
    };
    let outcome = outcome.await;
    if backup.is_none() {
        from.unmark_all(marked).await;
    }
    work.into.close().await;
    Ok(Restored { cluster: options.cluster, steps: work.held, counts: outcome?, gaps: work.gaps })
}

/// True if the root of `a` is below that of `b`, or the same.
fn is_below(a: &Store, b: &Store) -> bool {
    a.root().prefix_matches(b.root())
}

impl RestoreWork<'_> {
    async fn fill_and_commit(
        &mut self,
        source: ClusterId,
        backup: Option<&Backup>,
        options: &RestoreOptions,
        observe: Observer<'_>,
    ) -> Result<Option<BTreeMap<PartitionId, Count>>, BackupError> {
        if let Some(backup) = backup {
            for &p in backup.partitions.keys() {
                self.states.insert(p, self.from.state_of(backup, p).await?);
            }
        } else {
            let newest = self.held.iter().map(|(p, held)| (*p, Some(*held))).collect();
            let point = options.past.unwrap_or(PointInTime::NEWEST);
            self.states = self.from.states_from(newest, point, observe).await?;
            self.held =
                self.states.iter().filter_map(|(p, state)| Some((*p, state.held()?))).collect();
        }
        self.gaps.extend(self.from.accepted_gaps(&mut self.states).await?);
        let mut counts = self.fill(backup, options, observe).await?;
        let (of, mut grown) = (1 << options.partitions_log2, BTreeMap::new());
        for (done, partition) in (1..=of).zip((0..).map(PartitionId)) {
            if self.replay(partition, options.grace).await? {
                grown.insert(partition, self.into.newest(partition).await?);
                observe(Progress { doing: "adding the log", done, of });
            }
        }
        if let Some(counts) = &mut counts {
            counts.extend(without_damage(self.into.count(&grown, observe).await?)?);
        }
        let origin = self.origin(source, backup).await?;
        let configuration = options.configuration.as_ref();
        let windows = self.from.store().windows().await?;
        root::commit(self.into.store(), options.cluster, &origin, windows, configuration).await?;
        Ok(counts)
    }

    /// Fills all partitions and counts them, but does not commit the restore.
    async fn fill(
        &self,
        backup: Option<&Backup>,
        options: &RestoreOptions,
        observe: Observer<'_>,
    ) -> Result<Option<BTreeMap<PartitionId, Count>>, BackupError> {
        let partitions: BTreeSet<PartitionId> = (0..1u16 << options.partitions_log2)
            .map(PartitionId)
            .filter(|partition| self.sources(*partition).next().is_some())
            .collect();
        let of = partitions.len();
        let (mut done, mut read) = (0, BTreeMap::<PartitionId, Count>::new());
        let doing = match options.method {
            Method::Copy => "copying",
            Method::Clone => "cloning",
        };
        let mut all = stream::iter(partitions.clone())
            .map(async |partition| match options.method {
                Method::Copy => self.copy(partition).await,
                Method::Clone => self.clone_into(partition).await,
            })
            .buffer_unordered(AT_ONCE);
        while let Some(counts) = all.next().await {
            for (source, count) in counts? {
                *read.entry(source).or_default() += count;
            }
            done += 1;
            observe(Progress { doing, done, of });
        }
        if !options.verify {
            return Ok(None);
        }
        if options.method == Method::Clone {
            read = without_damage(self.from.count(&self.held, observe).await?)?;
        }
        if let Some(backup) = backup {
            self.from.refuse_other_counts(backup, &read).await?;
        }
        let mut shown = BTreeMap::new();
        for partition in partitions {
            shown.insert(partition, self.into.newest(partition).await?);
        }
        let written = without_damage(self.into.count(&shown, observe).await?)?;
        self.compare(&read, &written)?;
        Ok(Some(written))
    }

    /// The partitions of the source that hold keys of a new partition, with their states.
    pub(super) fn sources(
        &self,
        partition: PartitionId,
    ) -> impl Iterator<Item = (PartitionId, HeldStep)> {
        let (log2, from_log2) = (self.into.partitions_log2(), self.from.partitions_log2());
        sources_of(partition, log2, from_log2).filter_map(|p| Some((p, *self.held.get(&p)?)))
    }

    /// Compares the counts of both sides. If the numbers of partitions differ, it compares groups as large as
    /// the larger partitions.
    fn compare(
        &self,
        read: &BTreeMap<PartitionId, Count>,
        written: &BTreeMap<PartitionId, Count>,
    ) -> Result<(), BackupError> {
        let (from_log2, into_log2) = (self.from.partitions_log2(), self.into.partitions_log2());
        let common = from_log2.min(into_log2);
        let grouped = |counts: &BTreeMap<PartitionId, Count>, log2: u32| {
            let mut groups = BTreeMap::<u16, Count>::new();
            for (partition, count) in counts {
                *groups.entry(partition.0 >> (log2 - common)).or_default() += *count;
            }
            groups.retain(|_, count| *count != Count::default());
            groups
        };
        let (read, written) = (grouped(read, from_log2), grouped(written, into_log2));
        let groups: BTreeSet<u16> = read.keys().chain(written.keys()).copied().collect();
        let differs = groups.into_iter().find(|group| read.get(group) != written.get(group));
        let Some(group) = differs else { return Ok(()) };
        let told = |side: &BTreeMap<u16, Count>| {
            let count = side.get(&group).copied().unwrap_or_default();
            format!("{} records with the digest {:032x}", count.records, count.digest)
        };
        Err(BackupError::Differs(format!(
            "partition {group} of {}: the source has {}, the new store prefix {}",
            1u32 << common,
            told(&read),
            told(&written)
        )))
    }

    async fn origin(
        &self,
        source: ClusterId,
        backup: Option<&Backup>,
    ) -> Result<Origin, BackupError> {
        let store = self.from.store();
        let before = store.origin().await?.map(|origin| origin.clusters).unwrap_or_default();
        Ok(Origin {
            clusters: std::iter::once(source).chain(before).collect(),
            root: store.url(),
            backup: backup.map(|backup| backup.name.to_string()),
            created_micros: self.from.clock.now_micros(),
        })
    }
}

impl Backups {
    /// The newest state of a partition that was just written.
    async fn newest(&self, partition: PartitionId) -> Result<HeldStep, BackupError> {
        let found = self.snapshots.reader_latest(partition).await;
        let Some(reader) = found.map_err(BackupError::of(partition))? else {
            let what = "nothing was written".to_owned();
            return Err(BackupError::Damaged { partition, what });
        };
        let held = HeldStep { checkpoint: reader.checkpoint(), step: reader.meta().step };
        reader.close().await;
        Ok(held)
    }
}

fn without_damage(
    CountedSteps { counts, damage }: CountedSteps,
) -> Result<BTreeMap<PartitionId, Count>, BackupError> {
    match damage.into_iter().next() {
        None => Ok(counts),
        Some((partition, what)) => Err(BackupError::Damaged { partition, what }),
    }
}

/// Coverage and highest version of the source, which every step into a new partition includes.
#[derive(Debug, Default)]
pub(super) struct Heritage {
    /// The newest incarnation of every node in the source. A new data directory gets a higher one.
    pub(super) coverage: Coverage,
    pub(super) highest: Version,
}

impl Heritage {
    pub(super) fn add(&mut self, reader: &crate::PartitionReader) {
        let meta = reader.meta();
        self.highest = self.highest.max(meta.highest);
        for (node, at) in &meta.coverage {
            let entry = self.coverage.entry(node.clone()).or_default();
            *entry = (*entry).max(*at);
        }
    }
}

/// The next due rows of a state after `last`. The flag is true if there may be more.
pub(super) async fn due_page(
    reader: &crate::PartitionReader,
    source: PartitionId,
    last: Option<&DueRow>,
) -> Result<(Vec<DueRow>, bool), BackupError> {
    let page = reader.due_after(last, DUE_ROWS).await.map_err(BackupError::of(source))?;
    let more = page.len() == DUE_ROWS;
    Ok((page, more))
}
