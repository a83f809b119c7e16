//! The state that all snapshots of a node share, and the code that opens their databases.
//!
//! Invariants: all partitions share one block cache. Opening a reader never creates a database. No background
//! task outlives [`Snapshots::close`].

use std::sync::atomic::{AtomicBool, Ordering};
use std::{collections::HashMap, path::PathBuf, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use object_store::{ObjectStore, path::Path};
use parking_lot::Mutex;
use slatedb::{
    DbReaderMode, VersionedManifest,
    admin::{Admin, AdminBuilder},
    config::CheckpointOptions,
    db_cache::DbCache,
};
use slatedb_common::clock::SystemClock as _;
use tako_budget::{Budget, Share, Stage};
use tako_types::{Clock, PartitionId, limits::STORE_DEADLINE};
use tokio::sync::Semaphore;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use uuid::Uuid;

use crate::{
    MergeFn, PartitionReader, PartitionScan, PartitionWriter, Retention, SnapshotError, Upkeep,
    cache,
    census::Counted,
    clock::StoreClock,
    compaction_pause::Hold,
    copies::{Copies, Place},
    damaged_manifests::intact_manifest,
    file_cache::FileStores,
    hybrid::Hybrid,
    merge::RecordMerge,
    settings,
    store::Store,
    tables::KnownTables,
    unheld::{OneManifest, UNHELD},
};

const CLOSE_DEADLINE: Duration = Duration::from_secs(15);
/// All databases use the same id. Their cache entries cannot collide, because the names of tables are unique.
pub(crate) const CACHE_ID: u64 = 0;
/// Obsolete cache folders, which are deleted at start.
const EARLIER_CACHE: [&str; 2] = ["blocks", "meta"];
/// The hybrid cache has one part in this many of the memory for blocks, in addition to it.
const HYBRID_MEMORY_PART: usize = 8;
/// A replica has half of this time to move on to a newer step. That takes seconds if the step was announced
/// to it. It takes longer if the replica learns of the step by gossip and the store is slow.
const LEASE_MIN: Duration = Duration::from_secs(2 * 60);

/// Memory budgets, limits and deadlines of a node's snapshots.
#[derive(Debug, Clone)]
pub struct SnapshotOptions {
    /// The cluster has `2^partitions_log2` partitions.
    pub partitions_log2: u32,
    /// Memory for blocks of all partitions. A fifth of it is for filters and indexes.
    pub cache_memory_bytes: usize,
    /// Merged listing rows take what filters and indexes leave of this.
    pub listing_bytes: usize,
    /// Memory that filters and indexes may take if that fifth is less. They need about 6 bytes per record. A
    /// read of a key that is not in memory needs all of them.
    pub metadata_bytes: usize,
    /// Folder for copies of tables and the hybrid cache, and the bytes that they may take. Without a number, they
    /// take at most as many bytes as stay free. If the store itself is a folder, its files are read directly.
    pub cache_disk: Option<(PathBuf, Option<u64>)>,
    /// Compress new tables. Off by default, because nodes of the first release cannot read compressed tables,
    /// and may start on a restored cluster.
    pub compress: bool,
    /// Minimum time for which a checkpoint's files are kept. A reader has half of it to move on after a newer
    /// step. Each step's checkpoint stays in the manifest for this long.
    pub lease: Duration,
    /// Minimum time between two garbage collections of one partition, unless a short history lowers it ([`Retention`]).
    pub collect_interval: Duration,
    /// Deadline of a step, and of opening a writer.
    pub step_deadline: Duration,
    /// Longest interval at which a running compaction checks for progress. Each check costs a few GETs.
    pub compaction_poll: Duration,
    /// How long `maintain` waits for the work that it started; the work then continues in the background. The
    /// default is zero, so that neither the step's caller nor the next step waits for a compaction.
    pub maintain_patience: Duration,
    /// Deadline of one compaction or garbage collection.
    pub maintain_deadline: Duration,
    /// Runtime on which databases are opened and do their background work.
    pub upkeep: Upkeep,
    /// Memory for reads of large records, compactions and scrubs.
    pub budget: Budget,
}

impl Default for SnapshotOptions {
    fn default() -> Self {
        Self {
            partitions_log2: tako_types::limits::PARTITIONS_DEFAULT.ilog2(),
            cache_memory_bytes: 256 << 20,
            listing_bytes: 64 << 20,
            metadata_bytes: 64 << 20,
            cache_disk: None,
            compress: false,
            lease: Duration::from_secs(15 * 60),
            collect_interval: Duration::from_secs(3600),
            step_deadline: Duration::from_secs(60),
            compaction_poll: Duration::from_secs(1),
            maintain_patience: Duration::ZERO,
            maintain_deadline: Duration::from_secs(600),
            upkeep: Upkeep::default(),
            budget: Budget::default(),
        }
    }
}

impl SnapshotOptions {
    /// A closed hybrid cache, if there is a disk for it.
    pub(crate) fn hybrid(&self) -> Option<Hybrid> {
        let (folder, _) = self.cache_disk.as_ref()?;
        Some(Hybrid::new(folder.join("hybrid"), self.cache_memory_bytes / HYBRID_MEMORY_PART))
    }
}

/// One state of a partition's snapshot, as announced after a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Checkpoint {
    /// The checkpoint's UUID.
    pub id: u128,
    /// The number of the manifest that the checkpoint names. It grows with every change of the database.
    pub manifest: u64,
}

/// The path by which a reader gets its blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Through {
    /// The node's block cache and its copies of tables.
    Cache,
    /// Directly from the store, past every cache.
    Nothing,
}

/// The snapshots of one node.
pub struct Snapshots {
    pub(crate) shared: Arc<Shared>,
}

/// State shared by all writers and readers.
pub(crate) struct Shared {
    pub(crate) store: Store,
    pub(crate) options: SnapshotOptions,
    pub(crate) wall: Arc<dyn Clock>,
    /// See [`Snapshots::delete_by`].
    deleting_clock: Mutex<Arc<dyn Clock>>,
    pub(crate) merge_fn: MergeFn,
    pub(crate) merge: Arc<RecordMerge>,
    pub(crate) cache: Arc<dyn DbCache>,
    pub(crate) copies: Arc<Copies>,
    pub(crate) files: FileStores,
    /// Stops the task that copies tables.
    copying: CancellationToken,
    pub(crate) tables: KnownTables,
    pub(crate) log_heads: crate::log::Heads,
    pub(crate) chunk_bytes: Arc<std::sync::atomic::AtomicUsize>,
    /// Owns every background task: maintenance and the closing of dropped handles.
    pub(crate) tasks: TaskTracker,
    pub(crate) closing: CancellationToken,
    /// Only one compaction at a time runs on a node, because its memory grows with its input. The same holds
    /// for `collecting`.
    pub(crate) compacting: Semaphore,
    pub(crate) hold: Hold,
    /// See [`Snapshots::expect_record`].
    pub(crate) has_long_records: AtomicBool,
    pub(crate) collecting: Semaphore,
    /// Time at which this node last garbage-collected each partition, in microseconds.
    pub(crate) collected_at: Mutex<HashMap<PartitionId, u64>>,
    /// By the history of this node's last step.
    pub(crate) retention: Mutex<Retention>,
    pub(crate) counted: Mutex<Counted>,
}

impl Snapshots {
    /// Opens the cache; sends nothing to the store.
    ///
    /// # Errors
    /// [`SnapshotError::Invalid`] if the options contradict each other.
    pub fn new(
        store: Store,
        options: SnapshotOptions,
        clock: Arc<dyn Clock>,
        merge: MergeFn,
    ) -> BoxFuture<'static, Result<Arc<Self>, SnapshotError>> {
        Box::pin(async move {
            if options.partitions_log2 > tako_types::limits::PARTITIONS_MAX.ilog2() {
                let what = format!("2^{} partitions", options.partitions_log2);
                return Err(SnapshotError::Invalid(what));
            }
            if options.lease < LEASE_MIN {
                let what = format!("a lease of less than {LEASE_MIN:?}: readers need the time");
                return Err(SnapshotError::Invalid(what));
            }
            for earlier in EARLIER_CACHE {
                if let Some((folder, _)) = &options.cache_disk {
                    let _ = std::fs::remove_dir_all(folder.join(earlier));
                }
            }
            let place = match (store.folder(), &options.cache_disk) {
                (Some(folder), _) => Place::Store(folder.to_owned()),
                (None, Some((folder, bytes))) => Place::Folder(folder.join("tables"), *bytes),
                (None, None) => Place::None,
            };
            let hybrid = store.folder().is_none().then(|| options.hybrid()).flatten();
            let (copies, wanted) = Copies::open(place, hybrid);
            let cache = cache::open(options.cache_memory_bytes, options.metadata_bytes);
            let closing = CancellationToken::new();
            let shared = Shared {
                store,
                chunk_bytes: Arc::default(),
                options,
                deleting_clock: Mutex::new(clock.clone()),
                wall: clock,
                merge_fn: merge,
                merge: Arc::new(RecordMerge(merge)),
                cache,
                copies,
                files: FileStores::default(),
                copying: closing.child_token(),
                tables: KnownTables::default(),
                log_heads: crate::log::Heads::default(),
                tasks: TaskTracker::new(),
                closing,
                compacting: Semaphore::new(1),
                hold: Hold::new(),
                has_long_records: AtomicBool::new(false),
                collecting: Semaphore::new(1),
                collected_at: Mutex::default(),
                retention: Mutex::new(Retention::HOURLY),
                counted: Mutex::default(),
            };
            if shared.copies.are_made() {
                let run = shared.copies.clone().run(shared.store.object_store(), wanted);
                let copying = shared.copying.clone().run_until_cancelled_owned(run);
                shared.options.upkeep.spawn(&shared.tasks, copying);
            }
            let shared = Arc::new(shared);
            if shared.copies.hybrid().is_some() {
                shared.share_disk(shared.copies.clone());
            }
            Ok(Arc::new(Self { shared }))
        })
    }

    /// Pauses compaction while `on`, for two minutes at most. Use it when urgent work needs the processor and
    /// the store. Steps and garbage collection continue.
    pub fn hold_compaction(&self, on: bool) {
        self.shared.hold.set(on);
    }

    /// From now on, `clock` decides if a checkpoint has expired or a file is old enough to be deleted. A wall clock
    /// that is far ahead would delete the whole history.
    pub fn delete_by(&self, clock: Arc<dyn Clock>) {
        *self.shared.deleting_clock.lock() = clock;
    }

    /// Takes over the writing of a partition: this call fences any older writer. Creates the database if
    /// there is none, and reads the meta row of the last step.
    ///
    /// # Errors
    /// [`SnapshotError`]; then the call has changed nothing, except that it may have fenced the older writer.
    pub fn writer(
        &self,
        partition: PartitionId,
    ) -> BoxFuture<'_, Result<PartitionWriter, SnapshotError>> {
        Box::pin(async move { PartitionWriter::open(self.shared.clone(), partition).await })
    }

    /// Opens the state that was announced with `checkpoint`.
    ///
    /// # Errors
    /// [`SnapshotError::Gone`] if it was garbage-collected: ask for a newer one.
    pub fn reader_at(
        &self,
        partition: PartitionId,
        checkpoint: Checkpoint,
    ) -> BoxFuture<'_, Result<PartitionReader, SnapshotError>> {
        Box::pin(async move { PartitionReader::open(&self.shared, partition, checkpoint).await })
    }

    /// Prepares to read a whole state from the store itself, past every cache. Sends nothing yet.
    #[must_use]
    pub fn scan(&self, partition: PartitionId, checkpoint: Checkpoint) -> PartitionScan {
        PartitionScan::new(self.shared.clone(), partition, checkpoint)
    }

    /// Opens the newest committed step without an announcement; `None` if no step was ever committed. The
    /// state is safe from garbage collection for at least half a lease. Never creates a database.
    ///
    /// # Errors
    /// [`SnapshotError`].
    pub fn reader_latest(
        &self,
        partition: PartitionId,
    ) -> BoxFuture<'_, Result<Option<PartitionReader>, SnapshotError>> {
        Box::pin(async move {
            let admin = self.shared.admin(partition);
            let look = async {
                let Some(latest) = admin.read_manifest(None).await? else { return Ok(None) };
                if !latest.initialized() || latest.all_sst_views().next().is_none() {
                    return Ok(None);
                }
                if let Some(checkpoint) = self.shared.protecting(&admin, &latest).await? {
                    return Ok(Some(checkpoint));
                }
                let lifetime = Some(self.shared.options.lease);
                let options = CheckpointOptions { lifetime, ..CheckpointOptions::default() };
                let made = admin.create_detached_checkpoint(&options).await?;
                Ok(Some(Checkpoint { id: made.id.as_u128(), manifest: made.manifest_id }))
            };
            match opening(self.shared.db_path(partition), STORE_DEADLINE, look).await? {
                Some(checkpoint) => Ok(Some(self.reader_at(partition, checkpoint).await?)),
                None => Ok(None),
            }
        })
    }

    /// True if tables are read on a disk of this node, and the disk has not refused a copy recently.
    #[must_use]
    pub fn cache_on_disk(&self) -> bool {
        self.shared.copies.on_disk()
    }

    /// Number of times that the disk refused a copy of a table, or failed under the hybrid cache.
    #[must_use]
    pub fn cache_failures(&self) -> u64 {
        self.shared.copies.failures()
    }

    /// Memory that filters, indexes and the hybrid cache take.
    #[must_use]
    pub fn metadata_bytes(&self) -> usize {
        self.shared.metadata_bytes()
    }

    /// Memory that merged listing rows take.
    #[must_use]
    pub fn listing_bytes(&self) -> usize {
        self.shared.chunk_bytes.load(Ordering::Relaxed)
    }

    /// Bytes of the disk that the hybrid cache has; 0 while it is closed.
    #[must_use]
    pub fn hybrid_bytes(&self) -> u64 {
        self.shared.hybrid().map_or(0, Hybrid::open_bytes)
    }

    /// Number of reads that the hybrid cache answered instead of the store.
    #[must_use]
    pub fn hybrid_hits(&self) -> u64 {
        self.shared.hybrid().map_or(0, Hybrid::hits)
    }

    /// Bytes of the tables that are copied to the disk.
    #[must_use]
    pub fn copied_bytes(&self) -> u64 {
        self.shared.copies.bytes()
    }

    /// Number of copies that were deleted to make room for others.
    #[must_use]
    pub fn copies_dropped(&self) -> u64 {
        self.shared.copies.dropped()
    }

    /// Runtime on which databases are opened; also for other work that no request waits for.
    #[must_use]
    pub fn upkeep(&self) -> &Upkeep {
        &self.shared.options.upkeep
    }

    /// The node's memory for work in progress.
    #[must_use]
    pub fn budget(&self) -> &Budget {
        &self.shared.options.budget
    }

    /// Notes that a step will write a record of this length. SlateDB copies each block for the cache, even one that
    /// is too long for it. So after a record whose fifth copy would not fit, new writers cache no records.
    pub fn expect_record(&self, bytes: usize) {
        if self.budget().bytes() < 5 * bytes {
            self.shared.has_long_records.store(true, Ordering::Relaxed);
        }
    }

    /// The object store; callers read its request counts.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.shared.store
    }

    /// Stops maintenance, waits for handles that are being closed, and closes the cache. Close writers and
    /// readers first. Later calls fail with [`SnapshotError::Closed`].
    pub async fn close(&self) {
        self.shared.closing.cancel();
        self.shared.tasks.close();
        if tokio::time::timeout(CLOSE_DEADLINE, self.shared.tasks.wait()).await.is_err() {
            tracing::warn!("snapshot tasks did not end within {CLOSE_DEADLINE:?}");
        }
        if let Some(hybrid) = self.shared.hybrid() {
            hybrid.close().await;
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.copying.cancel();
    }
}

impl Shared {
    /// See [`Snapshots::delete_by`].
    pub(crate) fn deleting_clock(&self) -> Arc<dyn Clock> {
        self.deleting_clock.lock().clone()
    }

    pub(crate) fn metadata_bytes(&self) -> usize {
        self.tables.bytes() + self.hybrid().map_or(0, Hybrid::memory_bytes)
    }

    /// Starts the task that keeps a hybrid cache open at its size.
    pub(crate) fn share_disk(self: &Arc<Self>, copies: Arc<Copies>) {
        let (all, node) = (self.options.metadata_bytes, Arc::downgrade(self));
        let memory =
            move || (all, all.saturating_sub(node.upgrade().map_or(0, |it| it.tables.bytes())));
        let sharing = self.copying.clone().run_until_cancelled_owned(copies.share_disk(memory));
        // Reads wait for the cache's threads, which get the priority of this task.
        self.options.upkeep.spawn_urgent(&self.tasks, sharing);
    }

    fn hybrid(&self) -> Option<&Hybrid> {
        self.copies.hybrid().or_else(|| self.files.disk.get()?.hybrid())
    }

    /// Waits for the memory to read a block of this stored length, and to decompress it.
    pub(crate) async fn share_for_block(&self, stored_bytes: u64) -> Share {
        let bytes = usize::try_from(2 * stored_bytes).unwrap_or(usize::MAX);
        match self.options.budget.try_take(Stage::Transfer, bytes) {
            Some(share) => share,
            None => Box::pin(self.options.budget.take(Stage::Transfer, bytes)).await,
        }
    }

    /// The object store. Tables that have a local copy are read from it.
    pub(crate) fn object_store(&self) -> Arc<dyn ObjectStore> {
        self.copies.over(self.store.object_store())
    }

    /// `<root>/partitions/<k>-<p>/db`.
    pub(crate) fn db_path(&self, partition: PartitionId) -> Path {
        self.db_path_of(self.options.partitions_log2, partition)
    }

    fn db_path_of(&self, log2: u32, partition: PartitionId) -> Path {
        self.store.path(&format!("partitions/{log2}-{partition}/db"))
    }

    pub(crate) fn admin(&self, partition: PartitionId) -> Admin {
        self.admin_of(self.options.partitions_log2, partition)
    }

    /// The same for a cluster with `2^log2` partitions.
    pub(crate) fn admin_of(&self, log2: u32, partition: PartitionId) -> Admin {
        AdminBuilder::new(self.db_path_of(log2, partition), self.store.object_store())
            .with_system_clock(StoreClock::new(self.wall.clone()))
            .with_merge_operator(self.merge.clone())
            .build()
    }

    /// Finds a checkpoint that shows all records of `latest` and stays valid for at least half a lease.
    ///
    /// Ignores checkpoints that others may delete at any time. These are a backup's checkpoints, which have
    /// names, and those that a clone holds, which do not expire.
    async fn protecting(
        &self,
        admin: &Admin,
        latest: &VersionedManifest,
    ) -> Result<Option<Checkpoint>, SnapshotError> {
        let needed_until = StoreClock::new(self.wall.clone()).now() + self.options.lease / 2;
        let newest = latest
            .checkpoints()
            .iter()
            .filter(|checkpoint| checkpoint.name.is_none())
            .filter(|checkpoint| checkpoint.expire_time.is_some_and(|at| at >= needed_until))
            .max_by_key(|checkpoint| checkpoint.manifest_id);
        let Some(newest) = newest else { return Ok(None) };
        // After a step, compactions, take-overs and garbage collections also write manifests. Most of them
        // show the same records, so the step's checkpoint can still be used.
        let same = newest.manifest_id == latest.id()
            || intact_manifest(admin, newest.manifest_id)
                .await?
                .is_some_and(|manifest| manifest.last_l0_seq() == latest.last_l0_seq());
        let found = Checkpoint { id: newest.id.as_u128(), manifest: newest.manifest_id };
        Ok(same.then_some(found))
    }

    /// Opens SlateDB's reader on a checkpoint, through the block cache or past every cache.
    pub(crate) async fn open_reader(
        &self,
        partition: PartitionId,
        checkpoint: Checkpoint,
        through: Through,
    ) -> Result<slatedb::DbReader, SnapshotError> {
        let what = match self.build_reader(partition, checkpoint, through).await {
            Err(SnapshotError::Corrupt(what)) => what,
            other => return other,
        };
        let is_listed = |manifest: &VersionedManifest| {
            manifest.checkpoints().iter().any(|known| known.id.as_u128() == checkpoint.id)
        };
        let admin = self.admin(partition);
        match bounded(STORE_DEADLINE, async { Ok(admin.read_manifest(None).await?) }).await {
            Ok(Some(latest)) if is_listed(&latest) => Err(SnapshotError::Corrupt(what)),
            // SlateDB reports a collected checkpoint as damage.
            Ok(_) => Err(SnapshotError::Gone),
            // It looks checkpoints up in the newest manifest, but a backup must not depend on that one.
            Err(SnapshotError::Corrupt(_)) => {
                self.build_reader(partition, Checkpoint { id: UNHELD, ..checkpoint }, through).await
            }
            Err(error) => Err(error),
        }
    }

    async fn build_reader(
        &self,
        partition: PartitionId,
        checkpoint: Checkpoint,
        through: Through,
    ) -> Result<slatedb::DbReader, SnapshotError> {
        if self.closing.is_cancelled() {
            return Err(SnapshotError::Closed);
        }
        let store = match through {
            Through::Cache => self.object_store(),
            Through::Nothing => self.store.object_store(),
        };
        let (store, mode) = match checkpoint.id {
            UNHELD => (
                OneManifest::over(store, self.db_path(partition), checkpoint.manifest),
                DbReaderMode::FollowLatest,
            ),
            id => (store, DbReaderMode::Checkpoint(Uuid::from_u128(id))),
        };
        let builder = slatedb::DbReader::builder(self.db_path(partition), store)
            .with_reader_mode(mode)
            .with_options(settings::reader())
            .with_merge_operator(self.merge.clone())
            .with_system_clock(StoreClock::new(self.wall.clone()));
        let builder = match through {
            Through::Cache => builder.with_db_cache(self.cache.clone(), CACHE_ID),
            Through::Nothing => builder.with_db_cache_disabled(),
        };
        let path = self.db_path(partition);
        let building =
            opening(path, STORE_DEADLINE, async { Ok(Box::pin(builder.build()).await?) });
        self.options.upkeep.run(building).await?
    }
}

/// Runs `work` for at most `deadline`.
///
/// The future is on the heap because SlateDB's futures take 20 KiB and more. Otherwise every future that may
/// contain one would be that large, even if it answers from memory.
pub(crate) fn bounded<'a, T: 'a>(
    deadline: Duration,
    work: impl Future<Output = Result<T, SnapshotError>> + Send + 'a,
) -> BoxFuture<'a, Result<T, SnapshotError>> {
    Box::pin(async move {
        match tokio::time::timeout(deadline, work).await {
            Ok(outcome) => outcome,
            Err(_) => Err(SnapshotError::Deadline(deadline)),
        }
    })
}

/// [`bounded`] for work that looks for the newest manifest of the database at `path`. SlateDB's search never
/// ends if the manifest folder holds a foreign file.
pub(crate) fn opening<'a, T: 'a>(
    path: Path,
    deadline: Duration,
    work: impl Future<Output = Result<T, SnapshotError>> + Send + 'a,
) -> BoxFuture<'a, Result<T, SnapshotError>> {
    let bounded = bounded(deadline, work);
    Box::pin(async move {
        bounded.await.map_err(|error| match error {
            SnapshotError::Deadline(after) => {
                SnapshotError::Opening { path: path.to_string(), after }
            }
            error => error,
        })
    })
}
