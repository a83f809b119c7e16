//! Judges by its first 100 bytes if a file is a whole SQLite database. A short file is hashed with the same request.

use tako_snapshot::{
    CachedFiles, Store,
    store::{FileEntry, FileError},
};
use tako_sqlite::page_bytes_of;
use tako_types::limits::SEGMENT_BYTES_MAX;

use super::take::Verdict;

const HEADER_BYTES: u64 = 100;
/// Longest file that a scan hashes. A query reads such a file whole too.
const HASHED_BYTES_MAX: u64 = 2 << 20;

/// The facts of a usable file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) page_bytes: u32,
    pub(super) page_count: u32,
    pub(super) is_in_wal_mode: bool,
    /// The hash of a short file.
    pub(super) digest: Option<u64>,
}

impl Header {
    /// Reads the header of a file. The inner error is the outcome of a file that cannot be used.
    pub(super) async fn read(
        files: &CachedFiles,
        entry: &FileEntry,
    ) -> Result<Result<Self, Verdict>, FileError> {
        let store = files.store();
        let (digest, start) = if entry.bytes <= HASHED_BYTES_MAX {
            let (digest, start) = files.digest_and_start(entry, HEADER_BYTES as usize).await?;
            (Some(digest), start)
        } else {
            (None, start_of(store, entry).await?)
        };
        let header = match Self::of(&start, entry.bytes) {
            Ok(header) => Self { digest, ..header },
            Err(why) => return Ok(Err(Verdict::Refused(why))),
        };
        // A bucket may have the copy of a folder, made in the middle of a transaction.
        let log = if header.is_in_wal_mode { "wal" } else { "journal" };
        if let Some(beside) = store.file_entry(&format!("{}-{log}", entry.path)).await?
            && start_of(store, &beside).await?.first().is_some_and(|byte| *byte != 0)
        {
            return Ok(Err(Verdict::InUse(format!(
                "the file is incomplete without {}; close the program that writes it, or store a copy that \
                 VACUUM INTO has made",
                beside.path
            ))));
        }
        Ok(Ok(header))
    }

    fn of(start: &[u8], bytes: u64) -> Result<Self, String> {
        if bytes == 0 {
            return Err("the file is empty".into());
        }
        if SEGMENT_BYTES_MAX < bytes {
            return Err(format!(
                "the file has {bytes} bytes; a database has at most {SEGMENT_BYTES_MAX}"
            ));
        }
        let page_bytes = page_bytes_of(start, bytes)? as u32;
        let page_count = u32::try_from(bytes / u64::from(page_bytes)).unwrap_or(u32::MAX);
        let number = |at: usize| start[at..].first_chunk().copied().map_or(0, u32::from_be_bytes);
        // The number of pages is valid if the last commit has written it.
        if number(24) == number(92) && page_count < number(28) {
            return Err(format!(
                "the file is incomplete: it has {page_count} of its {} pages",
                number(28)
            ));
        }
        Ok(Self { page_bytes, page_count, is_in_wal_mode: start[18] == 2, digest: None })
    }
}

async fn start_of(store: &Store, entry: &FileEntry) -> Result<bytes::Bytes, FileError> {
    match entry.bytes.min(HEADER_BYTES) {
        0 => Ok(bytes::Bytes::new()),
        end => store.read_file((&entry.path, &entry.tag), 0..end).await,
    }
}
