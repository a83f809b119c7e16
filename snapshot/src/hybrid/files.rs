//! The files of the hybrid cache. Each is one of foyer's blocks, the unit that it evicts.
//!
//! Invariant: their room is reserved before foyer opens them, so a disk that fills up refuses none of its writes.
//!
//! foyer has a fixed size. But it finds the entries of all files that it opens, so a change of their number
//! resizes the cache and keeps its content.

use std::{
    fs::{self, File},
    io,
    ops::RangeInclusive,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
    time::SystemTime,
};

/// The name that foyer gives its files, before their number.
const NAME: &str = "foyer-storage-direct-fs-";
/// Number of files of a new cache. Two of them hold nothing, or only a part.
const COUNT_NEW: u64 = 64;
/// Outside of these numbers the cache begins anew, with files of another size. Each file stays open.
const COUNTS: RangeInclusive<u64> = 16..=512;
const FILE_BYTES_MIN: u64 = 512 << 10;
/// foyer's offsets in a file have 32 bits.
const FILE_BYTES_MAX: u64 = 2 << 30;
/// The size of the smallest cache.
pub(crate) const BYTES_MIN: u64 = 8 * FILE_BYTES_MIN;

/// Number and size of the files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Layout {
    pub(super) count: u64,
    pub(super) file_bytes: u64,
}

impl Layout {
    /// The layout for at most `bytes`. It keeps the present size of files if that suits.
    fn of(bytes: u64, present: u64) -> Self {
        let suits = (FILE_BYTES_MIN..=FILE_BYTES_MAX).contains(&present)
            && present.is_multiple_of(FILE_BYTES_MIN)
            && COUNTS.contains(&(bytes / present));
        let new = (bytes / COUNT_NEW / FILE_BYTES_MIN * FILE_BYTES_MIN)
            .clamp(FILE_BYTES_MIN, FILE_BYTES_MAX);
        let file_bytes = if suits { present } else { new };
        Self { count: bytes / file_bytes, file_bytes }
    }
}

/// The folder, and the bytes of its files.
#[derive(Debug)]
pub(super) struct Files {
    folder: PathBuf,
    bytes: AtomicU64,
}

impl Files {
    /// Finds the files of an earlier run.
    pub(super) fn find(folder: PathBuf) -> Self {
        let files = Self { folder, bytes: AtomicU64::new(0) };
        files.measure();
        files
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Adds or deletes files until they have at most `bytes`. `None` if that is below [`BYTES_MIN`]; then no
    /// file is left.
    pub(super) fn reserve(&self, bytes: u64) -> io::Result<Option<Layout>> {
        let present = fs::metadata(self.path(0)).map_or(0, |file| file.len());
        let layout = (BYTES_MIN <= bytes).then(|| Layout::of(bytes, present));
        for (number, length) in self.all() {
            if layout.is_none_or(|layout| layout.count <= number || layout.file_bytes != length) {
                fs::remove_file(self.path(number))?;
            }
        }
        self.measure();
        let Some(layout) = layout else { return Ok(None) };
        fs::create_dir_all(&self.folder)?;
        for number in 0..layout.count {
            let path = self.path(number);
            let is_new = !path.exists();
            let file = File::options().write(true).create(true).truncate(false).open(path)?;
            allocate(&file, layout.file_bytes)?;
            self.bytes.fetch_add(u64::from(is_new) * layout.file_bytes, Ordering::Relaxed);
        }
        Ok(Some(layout))
    }

    fn path(&self, number: u64) -> PathBuf {
        self.folder.join(format!("{NAME}{number:08}"))
    }

    /// Number and length of each file.
    fn all(&self) -> Vec<(u64, u64)> {
        let described = |entry: io::Result<fs::DirEntry>| {
            let entry = entry.ok()?;
            let number = entry.file_name().to_str()?.strip_prefix(NAME)?.parse().ok()?;
            Some((number, entry.metadata().ok()?.len()))
        };
        fs::read_dir(&self.folder).into_iter().flatten().filter_map(described).collect()
    }

    fn measure(&self) {
        self.bytes.store(self.all().iter().map(|(_, length)| length).sum(), Ordering::Relaxed);
    }
}

/// Syncs the files in `folder` that changed at or after `since`. Returns the time of the last change.
pub(super) fn sync_changed(folder: &Path, since: SystemTime) -> io::Result<SystemTime> {
    let mut last = SystemTime::UNIX_EPOCH;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let changed = entry.metadata()?.modified()?;
        if since <= changed {
            File::open(entry.path())?.sync_data()?;
        }
        last = last.max(changed);
    }
    Ok(last)
}

/// Gives a file its length, and reserves the room if the file system can.
fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    match rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), 0, bytes) {
        Err(rustix::io::Errno::OPNOTSUPP) => {}
        allocated => return Ok(allocated?),
    }
    file.set_len(bytes)
}
