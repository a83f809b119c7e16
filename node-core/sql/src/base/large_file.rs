//! Closes large files on a thread of their own.
//!
//! The last `close` of a deleted file frees its blocks, which can take a second for each GB. On a thread of the
//! runtime, that stalls other requests, and the node's peers may take it for dead.

use std::{
    fs::File,
    ops::Deref,
    sync::{
        LazyLock,
        mpsc::{SyncSender, sync_channel},
    },
    thread,
};

/// A shorter file is closed at once.
const LARGE_BYTES_MIN: u64 = 1 << 20;
/// Most files that wait for the thread. Each holds a descriptor and its room on the disk.
const WAITING_MAX: usize = 1_024;

static CLOSER: LazyLock<SyncSender<File>> = LazyLock::new(|| {
    let (closer, files) = sync_channel(WAITING_MAX);
    let thread = thread::Builder::new().name("close-files".into());
    if let Err(error) = thread.spawn(move || files.into_iter().for_each(drop)) {
        tracing::warn!(%error, "a thread cannot start, so deletions of large files will delay requests");
    }
    closer
});

/// An open file that an async task may drop, even if it is large and deleted.
#[derive(Debug)]
pub struct LargeFile(Option<File>);

impl LargeFile {
    fn close(&mut self, closer: &SyncSender<File>) {
        let is_large = |file: &File| file.metadata().is_ok_and(|it| LARGE_BYTES_MIN <= it.len());
        if let Some(file) = self.0.take().filter(is_large) {
            // A file that the thread does not take is closed here, with the error.
            drop(closer.try_send(file));
        }
    }
}

impl From<File> for LargeFile {
    fn from(file: File) -> Self {
        Self(Some(file))
    }
}

impl Deref for LargeFile {
    type Target = File;

    fn deref(&self) -> &File {
        self.0.as_ref().expect("only `drop` takes the file")
    }
}

impl Drop for LargeFile {
    fn drop(&mut self) {
        self.close(&CLOSER);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// A locked file, and a second descriptor, which gets the lock once the first is closed.
    fn locked(bytes: u64) -> (LargeFile, File) {
        let named = tempfile::NamedTempFile::new().expect("a file");
        let (second, first) = (named.reopen().expect("opened"), named.into_file());
        first.set_len(bytes).and_then(|()| first.lock()).expect("locked");
        (first.into(), second)
    }

    #[test]
    fn only_large_files_are_handed_over_and_a_full_queue_does_not_block() {
        let (closer, files) = sync_channel(1);
        for bytes in [LARGE_BYTES_MIN - 1, LARGE_BYTES_MIN, LARGE_BYTES_MIN + 1] {
            locked(bytes).0.close(&closer);
        }
        let lengths = files.try_iter().map(|file| file.metadata().expect("open").len());
        assert_eq!(lengths.collect::<Vec<_>>(), [LARGE_BYTES_MIN]);
    }

    #[test]
    fn the_thread_closes_a_dropped_file() {
        let ((file, second), (report, closed)) = (locked(LARGE_BYTES_MIN), sync_channel(1));
        assert!(second.try_lock().is_err());
        drop(file);
        thread::spawn(move || report.send(second.lock().is_ok()));
        assert_eq!(closed.recv_timeout(Duration::from_secs(60)), Ok(true));
    }
}
