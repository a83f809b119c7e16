//! SQLite databases as files: short ones in memory, long ones on the disk. A file on the disk is temporary:
//! the system deletes it after its last use.

use std::{io, ops::Range, os::unix::fs::FileExt as _, sync::Arc};

use bytes::Bytes;

use crate::base::{LargeFile, SegmentError, off_the_runtime};

/// Longest file in memory.
const MEMORY_BYTES_MAX: u64 = 16 << 20;

/// A file; see the module.
#[derive(Debug, Clone)]
pub struct SqliteFile(FileBytes);

#[derive(Debug, Clone)]
enum FileBytes {
    Memory(Bytes),
    Disk(Arc<LargeFile>, u64),
}

impl From<Bytes> for SqliteFile {
    fn from(bytes: Bytes) -> Self {
        Self(FileBytes::Memory(bytes))
    }
}

impl SqliteFile {
    /// The content of a temporary file.
    ///
    /// # Errors
    /// [`SegmentError`] if the file cannot be read.
    pub async fn from_disk(file: LargeFile) -> Result<Self, SegmentError> {
        Ok(off_the_runtime(|| Self::on_disk(file)).await??)
    }

    fn on_disk(file: LargeFile) -> io::Result<Self> {
        let bytes = file.metadata()?.len();
        if bytes <= MEMORY_BYTES_MAX {
            let whole = Self(FileBytes::Disk(Arc::new(file), bytes)).read(0..bytes)?;
            return Ok(whole.into());
        }
        Ok(Self(FileBytes::Disk(Arc::new(file), bytes)))
    }

    /// The content, if it is in memory.
    #[must_use]
    pub fn in_memory(&self) -> Option<&Bytes> {
        match &self.0 {
            FileBytes::Memory(bytes) => Some(bytes),
            FileBytes::Disk(..) => None,
        }
    }

    /// Length of the file.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        match &self.0 {
            FileBytes::Memory(bytes) => bytes.len() as u64,
            FileBytes::Disk(_, bytes) => *bytes,
        }
    }

    /// A part of the file. Blocking if it is on the disk.
    ///
    /// # Errors
    /// The disk's, and `UnexpectedEof` beyond the end.
    pub fn read(&self, range: Range<u64>) -> io::Result<Bytes> {
        match &self.0 {
            FileBytes::Memory(bytes) => {
                let ends = (usize::try_from(range.start), usize::try_from(range.end));
                match ends {
                    (Ok(start), Ok(end)) if start <= end && end <= bytes.len() => {
                        Ok(bytes.slice(start..end))
                    }
                    _ => Err(io::ErrorKind::UnexpectedEof.into()),
                }
            }
            FileBytes::Disk(file, _) => {
                let length = usize::try_from(range.end.saturating_sub(range.start));
                let mut bytes = vec![0; length.map_err(|_| io::ErrorKind::InvalidInput)?];
                file.read_exact_at(&mut bytes, range.start)?;
                Ok(bytes.into())
            }
        }
    }
}

/// A file that is being written, in any order.
pub(crate) enum BlankFile {
    Memory(Vec<u8>),
    Disk(LargeFile),
}

impl BlankFile {
    /// A file of zeros. Blocking.
    pub(crate) fn new(bytes: u64) -> io::Result<Self> {
        if bytes <= MEMORY_BYTES_MAX {
            return Ok(Self::Memory(vec![0; usize::try_from(bytes).unwrap_or_default()]));
        }
        let file = tempfile::tempfile()?;
        file.set_len(bytes)?;
        Ok(Self::Disk(file.into()))
    }

    /// Writes bytes at a place. Blocking.
    pub(crate) fn write(&mut self, bytes: &[u8], at: u64) -> io::Result<()> {
        match self {
            Self::Memory(file) => {
                let start = usize::try_from(at).unwrap_or(usize::MAX);
                let end = start.saturating_add(bytes.len());
                let part = file.get_mut(start..end).ok_or(io::ErrorKind::UnexpectedEof)?;
                part.copy_from_slice(bytes);
                Ok(())
            }
            Self::Disk(file) => file.write_all_at(bytes, at),
        }
    }

    /// The finished file. Blocking.
    pub(crate) fn finish(self) -> io::Result<SqliteFile> {
        match self {
            Self::Memory(file) => Ok(Bytes::from(file).into()),
            Self::Disk(file) => SqliteFile::on_disk(file),
        }
    }
}
