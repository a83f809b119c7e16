//! Temporary files for values that wait: for a slow client, or for memory.

use std::{io, ops::Range, os::unix::fs::FileExt as _, path::PathBuf, sync::Arc};

use bytes::Bytes;
use tako_segments::LargeFile;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::spawn_blocking,
};

/// Most KiB in all files together. The disk may be that of the journal.
const KIB_MAX: usize = 1 << 20;

/// The folder for the files, and the room that is left in it.
#[derive(Debug, Clone)]
pub(crate) struct Spool {
    folder: Arc<PathBuf>,
    room: Arc<Semaphore>,
}

impl Spool {
    pub(crate) fn new(folder: PathBuf) -> Self {
        Self { folder: Arc::new(folder), room: Arc::new(Semaphore::new(KIB_MAX)) }
    }

    /// Writes bytes to a new file, which has no name.
    pub(crate) async fn keep(&self, bytes: Bytes) -> io::Result<Spooled> {
        let folder = self.folder.clone();
        let file = Arc::new(spawn_blocking(move || tempfile::tempfile_in(&*folder)).await??.into());
        let room = self.room.clone().try_acquire_many_owned(0).map_err(io::Error::other)?;
        let mut spooled = Spooled { file, bytes: 0, room };
        spooled.append(bytes).await?;
        Ok(spooled)
    }
}

/// A value in a file.
#[derive(Debug)]
pub(crate) struct Spooled {
    file: Arc<LargeFile>,
    bytes: usize,
    room: OwnedSemaphorePermit,
}

impl Spooled {
    pub(crate) async fn append(&mut self, bytes: Bytes) -> io::Result<()> {
        let (file, at) = (self.file.clone(), self.bytes);
        self.bytes += bytes.len();
        let more = u32::try_from(self.bytes.div_ceil(1 << 10) - self.room.num_permits());
        let more = self.room.semaphore().clone().try_acquire_many_owned(more.unwrap_or(u32::MAX));
        self.room.merge(more.map_err(|_| io::Error::other("too many values wait there"))?);
        spawn_blocking(move || file.write_all_at(&bytes, at as u64)).await?
    }

    pub(crate) async fn read(&self, range: Range<usize>) -> io::Result<Bytes> {
        let file = self.file.clone();
        let read = move || {
            let mut bytes = vec![0; range.len()];
            file.read_exact_at(&mut bytes, range.start as u64).map(|()| bytes.into())
        };
        spawn_blocking(read).await?
    }
}
