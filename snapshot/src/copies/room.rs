//! Room for copies: how many bytes they may take, and which ones are deleted first.

use std::{
    path::Path,
    sync::{Arc, atomic::Ordering},
};

use rustix::process::{Resource, getrlimit};
use tokio::task::spawn_blocking;

use super::{Copies, Place, file::TableFile};
use crate::hybrid::Hybrid;

/// Bytes of the disk that copies leave free for the journal.
pub(super) const FREE_BYTES_MIN: u64 = 64 << 20;
/// Copies may hold one part in this many of the files that this process may open.
const FILES_PART: u64 = 4;
/// Limit of open files that is assumed if the system allows more or sets none.
const FILES_MAX: u64 = 1 << 16;
/// A table replaces another one only if it is read this many times as often per byte. Otherwise, tables that
/// are read equally often would replace each other in turns.
const HOTTER_BY: f64 = 2.0;

/// Free bytes of the file system that a folder is on.
fn free_bytes(folder: &Path) -> std::io::Result<u64> {
    let stat = rustix::fs::statvfs(folder)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// True if a table of `bytes` that was read `reads` times is much hotter than a copy, and not just by chance.
fn is_hotter(reads: u32, bytes: u64, copy: &TableFile) -> bool {
    // A count of random events varies by its square root. Twice that is seldom exceeded.
    let (own, other) = (f64::from(reads), f64::from(copy.reads.load(Ordering::Relaxed)) + 1.0);
    let (least, most) = (own - 2.0 * own.sqrt(), other + 2.0 * other.sqrt());
    HOTTER_BY * most * (bytes as f64) < least * copy.bytes as f64
}

impl Copies {
    /// Bytes that all copies may take now.
    pub(super) fn bytes_max(&self) -> u64 {
        self.room().saturating_sub(self.promised.load(Ordering::Relaxed).max(self.hybrid_bytes()))
    }

    fn hybrid_bytes(&self) -> u64 {
        self.hybrid().map_or(0, Hybrid::disk_bytes)
    }

    /// Bytes that the copies and the hybrid cache may take together.
    ///
    /// Without a configured limit, they leave as many bytes free as they take. So nodes that share a file
    /// system get equal parts without knowing of each other.
    pub(super) fn room(&self) -> u64 {
        let Place::Folder(folder, bytes_max) = &self.place else { return u64::MAX };
        // The folder may have been deleted, so create it again.
        let free = free_bytes(folder)
            .or_else(|_| std::fs::create_dir_all(folder).and_then(|()| free_bytes(folder)));
        let room = (self.bytes() + self.hybrid_bytes()).saturating_add(free.unwrap_or(0));
        room.saturating_sub(FREE_BYTES_MIN).min(bytes_max.unwrap_or(room / 2))
    }

    /// Makes room for a table of `bytes` that was read `reads` times, by deleting copies that are unused or
    /// read far less. Deletes nothing and returns `false` if that does not free enough. Blocking.
    pub(super) fn make_room(&self, bytes: u64, reads: u32) -> bool {
        let bytes_max = self.bytes_max();
        let lacking = self.bytes().saturating_add(bytes).saturating_sub(bytes_max);
        let lacking = if self.is_full() { lacking.max(1) } else { lacking };
        let gives_way = |copy: &TableFile| {
            0 < copy.unused.load(Ordering::Relaxed) || is_hotter(reads, bytes, copy)
        };
        bytes <= bytes_max && self.let_go(lacking, gives_way)
    }

    /// [`Self::make_room`] for async tasks. Deleting a copy can take a second for each GB.
    pub(super) async fn await_room(self: &Arc<Self>, bytes: u64, reads: u32) -> bool {
        let copies = self.clone();
        spawn_blocking(move || copies.make_room(bytes, reads)).await.unwrap_or(false)
    }

    /// Deletes the least-read copies while all copies together take more than they may. Blocking.
    pub(super) fn shrink(&self) {
        self.let_go(self.bytes().saturating_sub(self.bytes_max()), |_| true);
    }

    fn is_full(&self) -> bool {
        let files_max = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX).min(FILES_MAX);
        files_max / FILES_PART <= self.files.read().len() as u64
    }

    /// Deletes copies until `lacking` bytes are free, the least-read first. Deletes nothing if `gives_way`
    /// allows too few.
    fn let_go(&self, mut lacking: u64, gives_way: impl Fn(&TableFile) -> bool) -> bool {
        if lacking == 0 {
            return true;
        }
        let heat = |file: &TableFile| match file.unused.load(Ordering::Relaxed) {
            0 => file.heat(),
            _ => -1.0,
        };
        let files = self.files.read();
        let mut colder: Vec<_> = files
            .iter()
            .filter(|(_, file)| gives_way(file))
            .map(|(table, file)| (heat(file), file.bytes, table))
            .collect();
        colder.sort_unstable_by(|a, b| a.0.total_cmp(&b.0));
        let mut going = Vec::new();
        for (_, bytes, table) in colder {
            if lacking == 0 {
                break;
            }
            lacking = lacking.saturating_sub(bytes);
            going.push(table.clone());
        }
        drop(files);
        if lacking > 0 {
            return false;
        }
        self.dropped.fetch_add(going.len() as u64, Ordering::Relaxed);
        for table in going {
            self.remove(&table);
        }
        true
    }
}
