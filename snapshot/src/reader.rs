//! Reads one state of a partition's snapshot.
//!
//! Invariant: a reader always shows the step of its checkpoint, until it is dropped. It requests only blocks
//! that a read needs and the cache lacks.

use std::{
    ops::{Bound, RangeBounds},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use slatedb::{
    DbIterator, DbReader,
    config::{ReadOptions, ScanOptions},
};
use tako_budget::Share;
use tako_types::{PartitionId, RecordStat, limits::STORE_DEADLINE};
use tokio::sync::OnceCell;

use crate::{
    Checkpoint, DueRow, ManifestMark, Meta, SnapshotError, changes,
    copies::OpenState,
    hybrid::keeping,
    listed::Chunks,
    rows::{LISTING, ListRange, META_KEY, RECORDS, client_key, decode_stat},
    snapshots::{Shared, Through, bounded},
    tables::Tables,
};

/// A page of a scan ends after this many bytes of records.
pub(crate) const PAGE_BYTES_MAX: usize = 8 << 20;
/// Read-ahead of a scan: one large GET replaces many of one block each.
const SCAN_READ_BYTES: usize = 1 << 20;
/// A smaller state is copied to the node's disk with as few requests as its filters and indexes take.
const WARMED_BYTES_MIN: u64 = 8 << 20;
const CLOSE_DEADLINE: Duration = Duration::from_secs(5);

/// One page of a scan.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ScanPage {
    /// Stored keys and records, in key order.
    pub rows: Vec<(Bytes, Bytes)>,
    /// True if the range may hold more after the last row.
    pub more: bool,
}

/// One page of a listing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ListPage {
    /// Client keys in order, with the data of their records. Includes tombstones and expired records.
    pub rows: Vec<(Bytes, RecordStat)>,
    /// True if the range may hold more after the last row.
    pub more: bool,
}

/// A partition's snapshot at one checkpoint.
pub struct PartitionReader {
    pub(crate) shared: Arc<Shared>,
    pub(crate) partition: PartitionId,
    db: Option<Arc<DbReader>>,
    pub(crate) tables: Option<Tables>,
    meta: Meta,
    checkpoint: Checkpoint,
    manifest: ManifestMark,
    l0_tables: usize,
    pub(crate) table_bytes: u64,
    /// The time of the newest table, which is not before that of the step.
    pub(crate) table_micros: u64,
    pub(crate) chunks: Chunks,
    pub(crate) changes: OnceCell<Option<changes::State>>,
    /// Protects the copies of this state's tables from deletion.
    _copies: Option<Arc<OpenState>>,
}

impl PartitionReader {
    pub(crate) async fn open(
        shared: &Arc<Shared>,
        partition: PartitionId,
        checkpoint: Checkpoint,
    ) -> Result<Self, SnapshotError> {
        let db = shared.open_reader(partition, checkpoint, Through::Cache).await?;
        let manifest = db.manifest();
        let mut reader = Self {
            shared: shared.clone(),
            partition,
            db: Some(Arc::new(db)),
            tables: Tables::of(shared, partition, &manifest),
            meta: Meta::default(),
            chunks: Chunks::default(),
            changes: OnceCell::new(),
            checkpoint: Checkpoint { manifest: manifest.id(), ..checkpoint },
            manifest: ManifestMark::of(&manifest),
            l0_tables: manifest.l0().len(),
            table_micros: crate::clock::floor_micros(&manifest),
            _copies: shared.copies.use_all(&shared.db_path(partition), &manifest),
            table_bytes: manifest.all_sst_views().map(|view| view.estimate_size()).sum(),
        };
        if let Some(row) = reader.get(&Bytes::from_static(META_KEY)).await? {
            reader.meta = Meta::decode(row).map_err(SnapshotError::Corrupt)?;
        }
        Ok(reader)
    }

    /// Loads the filters and indexes of a large state in the background. Then a first read costs one request.
    pub fn warm(&self) {
        if let (Some(tables), Some(db)) = (&self.tables, &self.db)
            && WARMED_BYTES_MIN < self.table_bytes
        {
            let loading = tables.load_all(self.shared.clone(), Arc::downgrade(db));
            self.shared.tasks.spawn(keeping(loading));
        }
    }

    /// Step, coverage and highest version of this state.
    #[must_use]
    pub fn meta(&self) -> &Meta {
        &self.meta
    }

    /// The checkpoint that this reader shows.
    #[must_use]
    pub fn checkpoint(&self) -> Checkpoint {
        self.checkpoint
    }

    /// The manifest of that checkpoint.
    #[must_use]
    pub fn manifest(&self) -> ManifestMark {
        self.manifest
    }

    /// Number of tables that a read may have to search before the compacted runs.
    #[must_use]
    pub fn l0_tables(&self) -> usize {
        self.l0_tables
    }

    /// The merged record under a stored key, even if it is expired or a tombstone.
    ///
    /// Limits/cost: the bytes may share memory with a whole block. Copy them if you keep them for long.
    ///
    /// # Errors
    /// [`SnapshotError::Gone`] if the files were garbage-collected.
    pub async fn get(&self, key: &Bytes) -> Result<Option<Bytes>, SnapshotError> {
        self.get_counted(key, &mut Share::default()).await
    }

    /// [`Self::get`], which leaves the memory of a large record in `share`. The caller must soon drop that, because
    /// other reads may wait for it.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn get_counted<'a>(
        &'a self,
        key: &'a Bytes,
        share: &'a mut Share,
    ) -> BoxFuture<'a, Result<Option<Bytes>, SnapshotError>> {
        Box::pin(async move {
            let db = self.db()?;
            keeping(bounded(STORE_DEADLINE, async {
                if let Some(tables) = &self.tables {
                    match tables.get(&self.shared, db, key, share).await {
                        Ok(found) => return Ok(found),
                        Err(error) => tracing::debug!(%error, "SlateDB is asked for a record"),
                    }
                }
                Ok(Box::pin(db.get_with_options(key, &ReadOptions::default())).await?)
            }))
            .await
        })
    }

    /// [`Self::get`], if that needs neither the store nor the disk. The inner `None` means that there is no record.
    #[must_use]
    pub fn get_at_once(&self, key: &Bytes) -> Option<Option<Bytes>> {
        self.tables.as_ref()?.get_at_once(&self.shared, key)
    }

    /// True if the filters in memory prove that a key is absent; `false` proves nothing. Sends nothing to the
    /// store.
    #[must_use]
    pub fn rules_out(&self, key: &Bytes) -> bool {
        self.tables.as_ref().is_some_and(|tables| tables.rule_out(key))
    }

    /// Records of a key range in order: at most `limit`, and at most about 8 MiB, but at least one. While
    /// [`ScanPage::more`], continue with a range that starts after the last key.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn scan(
        &self,
        range: impl RangeBounds<Bytes>,
        limit: usize,
    ) -> Result<ScanPage, SnapshotError> {
        self.scan_within(records_within(&range), limit).await
    }

    fn scan_within(
        &self,
        bounds: Option<(Bound<Bytes>, Bound<Bytes>)>,
        limit: usize,
    ) -> BoxFuture<'_, Result<ScanPage, SnapshotError>> {
        Box::pin(async move {
            let options = ScanOptions {
                read_ahead_bytes: SCAN_READ_BYTES,
                cache_blocks: false,
                ..ScanOptions::default()
            };
            let db = self.db()?;
            bounded(STORE_DEADLINE, async {
                match bounds {
                    Some(bounds) => {
                        page(db.scan_with_options(bounds, &options).await?, limit).await
                    }
                    None => Ok(ScanPage::default()),
                }
            })
            .await
        })
    }

    /// The entries in a range of client keys, in order: at most `limit`, and at most about 8 MiB of keys.
    ///
    /// Limits/cost: reads only listing rows. The keys are copied.
    ///
    /// # Errors
    /// As [`Self::get`]; `Corrupt` if a listing row cannot be decoded.
    pub fn list<'a>(
        &'a self,
        range: &'a ListRange,
        limit: usize,
    ) -> BoxFuture<'a, Result<ListPage, SnapshotError>> {
        Box::pin(async move {
            let Some(rows) = range.rows() else { return Ok(ListPage::default()) };
            let (rows, more) = self.listing_rows(rows, limit).await?;
            let rows = rows.into_iter().map(|(row, stat)| (client_key(&row), stat)).collect();
            Ok(ListPage { rows, more })
        })
    }

    /// Listing rows of all namespaces after the row `after`, or from the first one: their keys and decoded
    /// values.
    pub(crate) async fn listings(
        &self,
        after: Option<Bytes>,
        limit: usize,
    ) -> Result<(Vec<(Bytes, RecordStat)>, bool), SnapshotError> {
        let first = || Bound::Included(Bytes::from_static(&[LISTING]));
        let end = Bound::Excluded(Bytes::from_static(&[LISTING + 1]));
        self.listing_rows((after.map_or_else(first, Bound::Excluded), end), limit).await
    }

    /// The first rows of a short range. The flag is true if there may be more.
    pub(crate) async fn rows(
        &self,
        rows: (Bound<Bytes>, Bound<Bytes>),
        limit: usize,
    ) -> Result<(Vec<(Bytes, Bytes)>, bool), SnapshotError> {
        let db = self.db()?;
        bounded(STORE_DEADLINE, async {
            if let Some(tables) = &self.tables {
                match tables.rows(&self.shared, db, rows.clone(), limit).await {
                    Ok(found) => return Ok(found),
                    Err(error) => tracing::debug!(%error, "SlateDB is asked for a range"),
                }
            }
            let options = ScanOptions { cache_blocks: true, ..ScanOptions::default() };
            let page = page(db.scan_with_options(rows, &options).await?, limit).await?;
            Ok((page.rows, page.more))
        })
        .await
    }

    pub(crate) async fn listing_rows(
        &self,
        rows: (Bound<Bytes>, Bound<Bytes>),
        limit: usize,
    ) -> Result<(Vec<(Bytes, RecordStat)>, bool), SnapshotError> {
        let (rows, more) = self.rows(rows, limit).await?;
        let listed = |(row, stat): (Bytes, Bytes)| match decode_stat(&stat) {
            Some(stat) => Ok((row, stat)),
            None => Err(SnapshotError::Corrupt("a listing row's value".to_owned())),
        };
        Ok((rows.into_iter().map(listed).collect::<Result<_, _>>()?, more))
    }

    /// Rows due at or before a time (microseconds since the Unix epoch), earliest first.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn due(
        &self,
        until_micros: u64,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<DueRow>, SnapshotError>> {
        Box::pin(async move {
            let (start, end) = DueRow::range(until_micros);
            let db = self.db()?;
            bounded(STORE_DEADLINE, async { due_rows(db.scan(start..end).await?, limit).await })
                .await
        })
    }

    /// Due rows of any time after `row`, in order; without `row`, from the first one.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) async fn due_after(
        &self,
        row: Option<&DueRow>,
        limit: usize,
    ) -> Result<Vec<DueRow>, SnapshotError> {
        let (start, end) = DueRow::range(u64::MAX);
        let start = row.map_or(Bound::Included(start), |row| Bound::Excluded(row.encode()));
        let range = (start, Bound::Excluded(end));
        let db = self.db()?;
        bounded(STORE_DEADLINE, async { due_rows(db.scan(range).await?, limit).await }).await
    }

    /// Closes the handle. Dropping it does the same in the background.
    pub async fn close(mut self) {
        if let Some(db) = self.db.take() {
            close(&db).await;
        }
    }

    pub(crate) fn db(&self) -> Result<&DbReader, SnapshotError> {
        self.db.as_deref().ok_or(SnapshotError::Closed)
    }
}

impl Drop for PartitionReader {
    fn drop(&mut self) {
        if let Some(db) = self.db.take()
            && tokio::runtime::Handle::try_current().is_ok()
        {
            self.shared.tasks.spawn(async move { close(&db).await });
        }
    }
}

pub(crate) async fn close(db: &DbReader) {
    match tokio::time::timeout(CLOSE_DEADLINE, db.close()).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "snapshot reader did not close cleanly"),
        Err(_) => tracing::warn!("snapshot reader did not close within {CLOSE_DEADLINE:?}"),
    }
}

/// The part of a range that holds records; `None` if it is empty.
pub(crate) fn records_within(
    range: &impl RangeBounds<Bytes>,
) -> Option<(Bound<Bytes>, Bound<Bytes>)> {
    let after_records = Bytes::from_static(&[RECORDS + 1]);
    let start = range.start_bound().cloned();
    let end = match range.end_bound().cloned() {
        Bound::Included(end) if end < after_records => Bound::Included(end),
        Bound::Excluded(end) if end < after_records => Bound::Excluded(end),
        _ => Bound::Excluded(after_records),
    };
    // SlateDB panics on ranges that end before they start.
    let empty = match (&start, &end) {
        (Bound::Included(start), Bound::Included(end)) => start > end,
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
        (
            Bound::Included(start) | Bound::Excluded(start),
            Bound::Included(end) | Bound::Excluded(end),
        ) => start >= end,
    };
    (!empty).then_some((start, end))
}

/// Reads one page from an iterator.
pub(crate) async fn page(mut rows: DbIterator, limit: usize) -> Result<ScanPage, SnapshotError> {
    let mut page = ScanPage::default();
    let mut bytes = 0;
    while page.rows.len() < limit && bytes < PAGE_BYTES_MAX {
        let Some(row) = rows.next().await? else { return Ok(page) };
        bytes += row.key.len() + row.value.len();
        page.rows.push((row.key, row.value));
    }
    page.more = true;
    Ok(page)
}

/// Reads due rows from an iterator.
pub(crate) async fn due_rows(
    mut rows: DbIterator,
    limit: usize,
) -> Result<Vec<DueRow>, SnapshotError> {
    let mut due = Vec::new();
    while due.len() < limit {
        let Some(row) = rows.next().await? else { break };
        let decoded = DueRow::decode(row.key);
        due.push(decoded.ok_or_else(|| SnapshotError::Corrupt("a due row's key".to_owned()))?);
    }
    Ok(due)
}
