//! Reads every row of a partition's state from the store itself, past every cache.
//!
//! In: a checkpoint. Out: pages of records in key order, errors in the snapshot's own rows, and the ranges
//! that cannot be read.
//!
//! Invariant: a scan only moves forward. After an error, the next page starts after the last good row. The
//! scan skips damaged blocks in growing steps, so that it also reads the rows behind them. It writes nothing,
//! not even to a cache.
//!
//! Not here: the format of records, the repair of bad ones, and the speed of the scan (the node's healing).

use std::{ops::Bound, sync::Arc};

use bytes::{BufMut, Bytes, BytesMut};
use futures::future::BoxFuture;
use slatedb::{DbIterator, DbReader, config::ScanOptions};
use tako_budget::{Share, Stage};
use tako_types::{PartitionId, limits::STORE_DEADLINE};

use crate::{
    Checkpoint, DueRow, Meta, SnapshotError, changes,
    merge_memory::{check_fits, scanning_bytes, sources_of},
    reader::close,
    rows::{CHANGES_KEY, DUE_VALUE, LISTING, META_KEY, RECORDS, decode_stat, listed_key},
    snapshots::{Shared, Through, bounded},
};

/// Size of one GET.
const READ_BYTES: usize = 256 << 10;
/// The same after damage: one GET then reads a single block, to lose as few rows as possible.
const READ_BYTES_CAREFUL: usize = 1;
/// A scan that takes less than one part in this many of the memory for work keeps its blocks between pages.
const KEPT_PART: u64 = 8;
/// Number of possible hashes: the two bytes after the first byte of a stored key.
const HASHES: u32 = 1 << 16;

/// One page of a scan.
#[derive(Debug, Default)]
pub struct ScannedPage {
    /// Stored keys and records, in key order.
    pub rows: Vec<(Bytes, Bytes)>,
    /// Bytes of all rows that were read, including the snapshot's own rows.
    pub bytes: u64,
    /// Errors in the snapshot's own rows (meta, due, listing), as text.
    pub bad_own_rows: Vec<String>,
    /// The range after these rows that could not be read.
    pub unreadable: Option<Unreadable>,
    /// True if there is more to read.
    pub more: bool,
}

/// A range of a state for which the store returns no intact bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unreadable {
    /// The last key that was read before the range; `None` if it starts at the beginning.
    pub after: Option<Bytes>,
    /// The error.
    pub what: String,
}

/// A scan of one partition; see the module.
pub struct PartitionScan {
    shared: Arc<Shared>,
    partition: PartitionId,
    checkpoint: Checkpoint,
    db: Option<Arc<DbReader>>,
    rows: Option<DbIterator>,
    /// Start of the next read.
    from: Bound<Bytes>,
    last: Option<Bytes>,
    /// True after damage: the scan reads single blocks, until it has read a page without damage.
    careful: bool,
    /// Number of hashes to skip at the next damage. It doubles while no row can be read in between.
    stride: u32,
    total_bytes: u64,
    /// The memory that reading takes, if that is much. Then each page takes a share and gives it back.
    large_bytes: Option<u64>,
}

impl PartitionScan {
    pub(crate) fn new(shared: Arc<Shared>, partition: PartitionId, checkpoint: Checkpoint) -> Self {
        Self {
            shared,
            partition,
            checkpoint,
            db: None,
            rows: None,
            from: Bound::Unbounded,
            last: None,
            careful: false,
            stride: 1,
            total_bytes: 0,
            large_bytes: None,
        }
    }

    /// Continues the scan in another checkpoint, because the current one was garbage-collected.
    pub fn move_to(&mut self, checkpoint: Checkpoint) {
        self.checkpoint = checkpoint;
        self.let_go();
    }

    /// Begins after this row. Call it before the first page.
    pub fn skip_to(&mut self, after: Bytes) {
        self.from = Bound::Excluded(after.clone());
        self.last = Some(after);
    }

    /// The key of the last row that was read.
    #[must_use]
    pub fn position(&self) -> Option<Bytes> {
        self.last.clone()
    }

    /// Approximate size of the tables in bytes; 0 before the first page.
    #[must_use]
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// Reads rows until `bytes_max` or `rows_max` is reached, or until the end or damage.
    ///
    /// # Errors
    /// [`SnapshotError::Gone`] if the files were garbage-collected; then call [`Self::move_to`]. [`SnapshotError::Memory`]
    /// if this node cannot scan the state. Other errors if the store does not answer. Call this again afterwards: the scan loses no row.
    pub fn page(
        &mut self,
        rows_max: usize,
        bytes_max: u64,
    ) -> BoxFuture<'_, Result<ScannedPage, SnapshotError>> {
        Box::pin(async move {
            let mut page = ScannedPage { more: true, ..ScannedPage::default() };
            let outcome = async {
                let _share = self.make_room().await?;
                let filled =
                    bounded(STORE_DEADLINE, self.fill(&mut page, rows_max, bytes_max)).await;
                self.rows.take_if(|_| self.large_bytes.is_some());
                filled
            };
            let outcome = outcome.await;
            match outcome {
                Ok(()) => {
                    if std::mem::take(&mut self.careful) {
                        self.rows = None;
                    }
                    Ok(page)
                }
                // SlateDB's iterator cannot be used after an error.
                Err(SnapshotError::Corrupt(_)) if !self.careful => {
                    self.rows = None;
                    self.careful = true;
                    Ok(page)
                }
                Err(SnapshotError::Corrupt(what)) => {
                    self.rows = None;
                    page.unreadable = Some(Unreadable { after: self.last.clone(), what });
                    // If the state itself cannot be opened, no other range can be read either.
                    page.more = self.db.is_some() && self.pass_over();
                    Ok(page)
                }
                // Return the rows that were read. If the error persists, the next page reports it.
                Err(_) if !page.rows.is_empty() => {
                    self.let_go();
                    Ok(page)
                }
                Err(error) => {
                    self.let_go();
                    Err(error)
                }
            }
        })
    }

    async fn fill(
        &mut self,
        page: &mut ScannedPage,
        rows_max: usize,
        bytes_max: u64,
    ) -> Result<(), SnapshotError> {
        while page.rows.len() < rows_max && page.bytes < bytes_max {
            let row = match &mut self.rows {
                Some(rows) => rows.next().await?,
                None => {
                    self.rows = Some(self.begin().await?);
                    continue;
                }
            };
            let Some(row) = row else {
                page.more = false;
                return Ok(());
            };
            page.bytes += (row.key.len() + row.value.len()) as u64;
            // Copy the key, because a slice would keep its whole block in memory.
            let key = Bytes::copy_from_slice(&row.key);
            self.from = Bound::Excluded(key.clone());
            self.last = Some(key.clone());
            self.stride = 1;
            if key.first() == Some(&RECORDS) {
                page.rows.push((key, row.value));
            } else if let Err(what) = check_own(&key, row.value) {
                page.bad_own_rows.push(what);
            }
        }
        Ok(())
    }

    async fn make_room(&mut self) -> Result<Share, SnapshotError> {
        let shared = self.shared.clone();
        let (budget, limit) = (&shared.options.budget, shared.options.budget.bytes() as u64);
        if self.db.is_none() {
            let manifest = bounded(STORE_DEADLINE, self.open()).await?.manifest();
            self.large_bytes = None;
            // Damaged tables cannot be counted, and the scan reports them.
            if limit / KEPT_PART < self.total_bytes
                && let Ok(sources) = sources_of(&shared, self.partition, &manifest).await
            {
                let bytes = scanning_bytes(&sources, READ_BYTES as u64);
                check_fits(bytes, limit)?;
                self.large_bytes = (limit / KEPT_PART < bytes).then_some(bytes);
            }
        }
        let bytes = usize::try_from(self.large_bytes.unwrap_or(0)).unwrap_or(usize::MAX);
        let mut share = budget.take(Stage::Upkeep, bytes).await;
        budget.begin_work(&mut share).await;
        Ok(share)
    }

    async fn open(&mut self) -> Result<Arc<DbReader>, SnapshotError> {
        if let Some(db) = &self.db {
            return Ok(db.clone());
        }
        let opened =
            self.shared.open_reader(self.partition, self.checkpoint, Through::Nothing).await?;
        self.total_bytes = opened.manifest().all_sst_views().map(|view| view.estimate_size()).sum();
        Ok(self.db.insert(Arc::new(opened)).clone())
    }

    async fn begin(&mut self) -> Result<DbIterator, SnapshotError> {
        let db = self.open().await?;
        let options = ScanOptions {
            read_ahead_bytes: if self.careful { READ_BYTES_CAREFUL } else { READ_BYTES },
            cache_blocks: false,
            ..ScanOptions::default()
        };
        let range: (Bound<Bytes>, Bound<Bytes>) = (self.from.clone(), Bound::Unbounded);
        Ok(db.scan_with_options(range, &options).await?)
    }

    /// Moves past a damaged range. Returns `false` if nothing is left to read.
    fn pass_over(&mut self) -> bool {
        let (from, more) = behind(&self.from, self.first_hash(), self.stride);
        self.from = Bound::Included(from);
        self.stride = self.stride.saturating_mul(2);
        more
    }

    /// The first hash of the partition.
    fn first_hash(&self) -> u32 {
        let log2 = self.shared.options.partitions_log2;
        u32::from(self.partition.0) << (u16::BITS - log2.min(u16::BITS))
    }

    fn let_go(&mut self) {
        self.rows = None;
        if let Some(db) = self.db.take()
            && tokio::runtime::Handle::try_current().is_ok()
        {
            self.shared.tasks.spawn(async move { close(&db).await });
        }
    }
}

impl Drop for PartitionScan {
    fn drop(&mut self) {
        self.let_go();
    }
}

/// The key `stride` hashes after `from`, and whether any row can be at or after it.
///
/// The order of rows is: records under `0 ++ hash ++ …`, then the snapshot's own rows, then the listing rows.
/// The own rows are skipped as a whole. In listing rows, the namespace and the first two bytes of the key
/// take the place of the hash.
fn behind(from: &Bound<Bytes>, first_hash: u32, stride: u32) -> (Bytes, bool) {
    let own_rows = Bytes::from_static(&[RECORDS + 1]);
    let hash = match from {
        Bound::Unbounded => first_hash,
        Bound::Included(key) | Bound::Excluded(key) => match key.as_ref() {
            [RECORDS, high, low, ..] => u32::from(u16::from_be_bytes([*high, *low])),
            [LISTING, named @ ..] => {
                // Namespace and the first two bytes of the key; missing bytes are 0.
                let mut first = [0; 4];
                first[1..].iter_mut().zip(named).for_each(|(to, from)| *to = *from);
                let next = u32::from_be_bytes(first).saturating_add(stride).to_be_bytes();
                let key = Bytes::from([&[LISTING], &next[1..]].concat());
                return (key, next[0] == 0);
            }
            _ => return (Bytes::from_static(&[LISTING]), true),
        },
    };
    let next = hash.saturating_add(stride);
    if HASHES <= next {
        return (own_rows, true);
    }
    let mut key = BytesMut::with_capacity(3);
    key.put_u8(RECORDS);
    key.put_u16(next as u16);
    (key.freeze(), true)
}

/// Checks one of the snapshot's own rows. The error says what is wrong.
fn check_own(key: &Bytes, value: Bytes) -> Result<(), String> {
    if key.as_ref() == META_KEY {
        return Meta::decode(value).map(drop);
    }
    if key.starts_with(CHANGES_KEY) {
        return match changes::is_sound(key, value) {
            true => Ok(()),
            false => Err("a change row cannot be decoded".to_owned()),
        };
    }
    if key.first() == Some(&LISTING) {
        return match (listed_key(key), decode_stat(&value)) {
            (Some(_), Some(_)) => Ok(()),
            _ => Err("a listing row cannot be decoded".to_owned()),
        };
    }
    match DueRow::decode(key.clone()) {
        Some(_) if value.as_ref() == DUE_VALUE => Ok(()),
        Some(_) => Err("a due row has an unexpected value".to_owned()),
        None => Err("a row of an unknown kind".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_is_passed_over_by_hashes_and_then_own_rows_are_left() {
        let key = |bytes: &'static [u8]| Bytes::from_static(bytes);
        let from = Bound::Excluded(key(&[0, 1, 255, 0, 7]));
        assert_eq!(behind(&from, 0, 1), (key(&[0, 2, 0]), true));
        assert_eq!(behind(&from, 0, 256), (key(&[0, 2, 255]), true));
        assert_eq!(behind(&Bound::Unbounded, 0x4000, 1), (key(&[0, 0x40, 1]), true));
        let last = Bound::Included(key(&[0, 255, 254]));
        assert_eq!(behind(&last, 0, 2), (key(&[1]), true));
        assert_eq!(behind(&Bound::Included(key(&[1])), 0, 2), (key(&[2]), true));
    }

    #[test]
    fn damage_among_listing_rows_is_passed_over_by_their_first_letters() {
        let after = |bytes: &'static [u8], stride| {
            behind(&Bound::Excluded(Bytes::from_static(bytes)), 0, stride)
        };
        assert_eq!(after(&[2], 1), (Bytes::from_static(&[2, 0, 0, 1]), true));
        assert_eq!(after(&[2, 0, b'a'], 2), (Bytes::from_static(&[2, 0, b'a', 2]), true));
        assert_eq!(after(&[2, 0, b'a', 255, 9], 1), (Bytes::from_static(&[2, 0, b'b', 0]), true));
        assert_eq!(after(&[2, 0, 255, 255], 1), (Bytes::from_static(&[2, 1, 0, 0]), true));
        assert!(!after(&[2, 255, 255, 255], 1).1);
    }

    #[test]
    fn own_rows_are_checked_by_their_formats() {
        let meta = Bytes::from_static(META_KEY);
        assert!(check_own(&meta, Meta::default().encode()).is_ok());
        assert!(check_own(&meta, Bytes::from_static(b"x")).is_err());
        let due = DueRow {
            at_micros: 1,
            key: Bytes::from_static(&[0, 0, 0, 0, 1]),
            version: tako_types::Version::ZERO,
        };
        assert!(check_own(&due.encode(), Bytes::from_static(DUE_VALUE)).is_ok());
        assert!(check_own(&due.encode(), Bytes::from_static(b"?")).is_err());
        assert!(check_own(&Bytes::from_static(&[1, b'z']), Bytes::new()).is_err());
    }
}
