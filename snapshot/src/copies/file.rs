//! The file of one table: writing and reading it.

use std::{
    fs::File,
    io,
    ops::Range,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
};

use bytes::{Bytes, BytesMut};
use object_store::PutPayload;

use super::{UNSYNCED_BYTES_MAX, path_of};

/// An open file, which can be read even after it was deleted.
#[derive(Debug)]
pub(crate) struct TableFile {
    file: File,
    pub(super) bytes: u64,
    /// Number of recent reads; see [`Self::cool`].
    pub(super) reads: AtomicU32,
    /// Number of consecutive checks in which no open state had this table.
    pub(super) unused: AtomicU32,
}

impl TableFile {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        // Blocks are read in random order, so read-ahead by the system would be useless.
        #[cfg(target_os = "linux")]
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::Random)?;
        let bytes = file.metadata()?.len();
        Ok(Self { file, bytes, reads: AtomicU32::new(0), unused: AtomicU32::new(0) })
    }

    /// Reads per byte of the table.
    pub(super) fn heat(&self) -> f64 {
        f64::from(self.reads.load(Ordering::Relaxed)) / self.bytes.max(1) as f64
    }

    /// Halves the number of reads, so that old reads count less.
    pub(super) fn cool(&self) {
        self.reads.store(self.reads.load(Ordering::Relaxed) / 2, Ordering::Relaxed);
    }

    /// Reads a range if the system has it in memory. Otherwise the system begins to fetch it.
    pub(crate) fn read_at_once(&self, range: Range<u64>) -> Option<Bytes> {
        let mut buffer = BytesMut::zeroed(usize::try_from(range.end - range.start).ok()?);
        self.read_in_memory(&mut buffer, range.start).then(|| {
            self.reads.fetch_add(1, Ordering::Relaxed);
            buffer.freeze()
        })
    }

    /// Reads a range. Bytes that the system has in memory are read at once, others by another thread.
    pub(crate) async fn read(self: &Arc<Self>, range: Range<u64>) -> io::Result<Bytes> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        let len = usize::try_from(range.end - range.start).map_err(io::Error::other)?;
        let mut buffer = BytesMut::zeroed(len);
        if self.read_in_memory(&mut buffer, range.start) {
            return Ok(buffer.freeze());
        }
        // The disk has the request now. On a busy thread, it has answered when the other tasks had their turn.
        tokio::task::yield_now().await;
        if self.read_in_memory(&mut buffer, range.start) {
            return Ok(buffer.freeze());
        }
        let table = self.clone();
        let reading = tokio::task::spawn_blocking(move || {
            table.file.read_exact_at(&mut buffer, range.start)?;
            Ok(buffer.freeze())
        });
        reading.await.map_err(io::Error::other)?
    }

    #[cfg(target_os = "linux")]
    fn read_in_memory(&self, buffer: &mut [u8], at: u64) -> bool {
        use rustix::io::{ReadWriteFlags, preadv2};
        let len = buffer.len();
        let mut parts = [io::IoSliceMut::new(buffer)];
        preadv2(&self.file, &mut parts, at, ReadWriteFlags::NOWAIT).is_ok_and(|read| read == len)
    }

    #[cfg(not(target_os = "linux"))]
    fn read_in_memory(&self, _: &mut [u8], _: u64) -> bool {
        false
    }
}

/// A copy that is being written. It has a temporary name until it is complete, so that no incomplete copy is
/// read.
///
/// Its name is not synced. If a power failure damages a copy, its checksums show it, and the table is
/// fetched again.
#[derive(Debug)]
pub(super) struct Part {
    file: File,
    path: PathBuf,
    whole: PathBuf,
}

impl Part {
    pub(super) fn new(folder: &Path, table: &str) -> io::Result<Self> {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        std::fs::create_dir_all(folder)?;
        let path = folder.join(format!("{table}.{}.part", COUNT.fetch_add(1, Ordering::Relaxed)));
        Ok(Self { file: File::create(&path)?, path, whole: path_of(folder, table) })
    }

    /// Writes a payload from byte `at` on.
    pub(super) fn write(&self, payload: &PutPayload, at: u64) -> io::Result<()> {
        write_in_pieces(
            payload,
            at,
            |bytes, at| self.file.write_all_at(bytes, at),
            || self.file.sync_data(),
        )
    }

    /// Gives the complete copy its final name and opens it.
    pub(super) fn finish(&self) -> io::Result<TableFile> {
        std::fs::rename(&self.path, &self.whole)?;
        TableFile::open(&self.whole)
    }
}

/// Writes a payload, and syncs after every [`UNSYNCED_BYTES_MAX`] and at its end.
pub(super) fn write_in_pieces(
    payload: &PutPayload,
    mut at: u64,
    write: impl Fn(&[u8], u64) -> io::Result<()>,
    sync: impl Fn() -> io::Result<()>,
) -> io::Result<()> {
    let mut unsynced = 0;
    for piece in payload.iter().flat_map(|bytes| bytes.chunks(UNSYNCED_BYTES_MAX)) {
        if UNSYNCED_BYTES_MAX < unsynced + piece.len() {
            sync()?;
            unsynced = 0;
        }
        write(piece, at)?;
        at += piece.len() as u64;
        unsynced += piece.len();
    }
    sync()
}

impl Drop for Part {
    fn drop(&mut self) {
        // The file is already gone if the copy was finished.
        let _ = std::fs::remove_file(&self.path);
    }
}
