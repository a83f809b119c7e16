//! The hybrid cache: ranges of tables that have no whole copy, in foyer's memory and on the node's disk.
//! Each version of another program's file counts as such a table (`file_cache.rs`).
//!
//! Invariants:
//! - An entry is named by a table and a range, and tables never change. So no entry can be stale, although foyer
//!   may lose or bring back any of them.
//! - Of tables, only reads inside [`keeping`] add entries, so scans and compactions evict nothing. A hit writes nothing.
//! - The node needs none of it. While the cache opens, and after its disk failed, reads go to the store.
//!
//! Its size: `copies/share.rs`. Reasons: docs/decisions/0017-tables-on-disk.md.

mod files;
mod open;

use std::{
    io,
    ops::Range,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::{Bytes, BytesMut};
use parking_lot::RwLock;

pub(crate) use files::BYTES_MIN;
use files::Files;
use open::{Open, PAGE_BYTES, PIECE_BYTES, Piece, PieceKey};

/// Memory that foyer's index takes for each entry on the disk.
const ENTRY_MEMORY_BYTES: u64 = 128;
/// A range is not kept if it is longer than one part in this many of the cache.
const LONGEST_PART: u64 = 4;

tokio::task_local! {
    static KEEPING: ();
}

/// Runs `reads` so that the ranges which they get from the store enter the cache.
pub(crate) fn keeping<F: Future>(reads: F) -> impl Future<Output = F::Output> {
    KEEPING.scope((), reads)
}

/// A range of a table that was found on this node.
pub(crate) struct Found {
    pub(crate) bytes: Bytes,
    /// The length of the whole table.
    pub(crate) table_bytes: u64,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Hybrid {
    files: Arc<Files>,
    memory_bytes: usize,
    open: RwLock<Option<Arc<Open>>>,
    hits: AtomicU64,
    /// Number of entries that were read or written, and the room that they take on the disk.
    entries: AtomicU64,
    entries_bytes: AtomicU64,
}

impl Hybrid {
    /// A closed cache with the files of an earlier run in `folder`.
    pub(crate) fn new(folder: PathBuf, memory_bytes: usize) -> Self {
        Self {
            files: Arc::new(Files::find(folder)),
            memory_bytes,
            open: RwLock::default(),
            hits: AtomicU64::new(0),
            entries: AtomicU64::new(0),
            entries_bytes: AtomicU64::new(0),
        }
    }

    /// Opens the cache with at most `bytes` on the disk, and with the entries that its files hold. With 0, it
    /// stays closed and has no files.
    ///
    /// # Errors
    /// Those of the disk. Then the cache is closed.
    pub(crate) async fn resize(&self, bytes: u64) -> io::Result<()> {
        self.close().await;
        let files = self.files.clone();
        let reserving = tokio::task::spawn_blocking(move || files.reserve(bytes));
        if let Some(layout) = reserving.await.map_err(io::Error::other)?? {
            let open = Open::start(self.files.folder(), layout, self.memory_bytes).await?;
            *self.open.write() = Some(Arc::new(open));
        }
        Ok(())
    }

    /// Waits for the entries that are being written, and closes the cache.
    pub(crate) async fn close(&self) {
        let open = self.open.write().take();
        if let Some(open) = open {
            open.close().await;
        }
    }

    /// Waits until the disk has failed. Never returns while the cache is closed.
    pub(crate) async fn failed(&self) {
        let open = self.open.read().clone();
        match open {
            Some(open) => open.failed().await,
            None => std::future::pending().await,
        }
    }

    /// Bytes of its files.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.files.bytes()
    }

    /// Bytes of its files while it is open; otherwise 0.
    pub(crate) fn open_bytes(&self) -> u64 {
        if self.open.read().is_some() { self.disk_bytes() } else { 0 }
    }

    /// Number of ranges that it had.
    pub(crate) fn hits(&self) -> u64 {
        self.hits.load(Ordering::Relaxed)
    }

    /// Memory of its entries and its index, once both are full.
    pub(crate) fn memory_bytes(&self) -> usize {
        let entries = self.disk_bytes() / self.entry_bytes().unwrap_or(PAGE_BYTES);
        self.memory_bytes + usize::try_from(entries * ENTRY_MEMORY_BYTES).unwrap_or(0)
    }

    /// The largest size whose index fits into `memory_bytes`, judged by the entries that were used so far.
    pub(crate) fn bytes_within(&self, memory_bytes: u64) -> u64 {
        let entries = memory_bytes / ENTRY_MEMORY_BYTES;
        match self.entry_bytes() {
            Some(bytes) => entries.saturating_mul(bytes),
            // An earlier run knew more.
            None => entries.saturating_mul(PAGE_BYTES).max(self.disk_bytes()),
        }
    }

    /// The average room of an entry on the disk.
    fn entry_bytes(&self) -> Option<u64> {
        let bytes = self.entries_bytes.load(Ordering::Relaxed);
        Some(bytes.checked_div(self.entries.load(Ordering::Relaxed))?.max(PAGE_BYTES))
    }

    fn count(&self, piece: &Piece) {
        self.entries_bytes.fetch_add(piece.disk_bytes(), Ordering::Relaxed);
        self.entries.fetch_add(1, Ordering::Relaxed);
    }

    fn working(&self) -> Option<Arc<Open>> {
        self.open.read().clone().filter(|open| open.works())
    }

    /// A range that was kept with exactly these bounds.
    pub(crate) async fn get(&self, table: &str, range: Range<u64>) -> Option<Found> {
        let open = self.working()?;
        let length = usize::try_from(range.end.checked_sub(range.start)?).ok()?;
        let mut keys = keys_of(table, range);
        let first = open.get(&keys.next()?).await?;
        self.count(&first);
        let Piece { mut bytes, table_bytes } = first;
        if bytes.len() < length {
            let mut all = BytesMut::with_capacity(length);
            all.extend_from_slice(&bytes);
            for key in keys {
                let piece = open.get(&key).await?;
                self.count(&piece);
                all.extend_from_slice(&piece.bytes);
            }
            bytes = all.freeze();
        }
        self.hits.fetch_add(1, Ordering::Relaxed);
        Some(Found { bytes, table_bytes })
    }

    /// True if this task runs inside [`keeping`], and the cache takes such a range now.
    pub(crate) fn takes(&self, range: &Range<u64>) -> bool {
        KEEPING.try_with(|()| ()).is_ok()
            && range.end - range.start <= self.open_bytes() / LONGEST_PART
    }

    /// Adds or replaces the range of a table that begins at `start`. Gives up if the disk is far behind.
    pub(crate) async fn keep(&self, table: &str, start: u64, found: &Found) {
        let Some(open) = self.working() else { return };
        let keys = keys_of(table, start..start + found.bytes.len() as u64);
        for (key, bytes) in keys.zip(found.bytes.chunks(PIECE_BYTES)) {
            // A slice would keep the store's whole answer in memory.
            let bytes = Bytes::copy_from_slice(bytes);
            let piece = Piece { bytes, table_bytes: found.table_bytes };
            self.count(&piece);
            if !open.insert(key, piece).await {
                return;
            }
        }
    }
}

/// The keys of the pieces of a range.
fn keys_of(table: &str, range: Range<u64>) -> impl Iterator<Item = PieceKey> {
    let key =
        move |start: u64| (table.to_owned(), start, range.end.min(start + PIECE_BYTES as u64));
    (range.start..range.end).step_by(PIECE_BYTES).map(key)
}

#[cfg(test)]
mod tests;
