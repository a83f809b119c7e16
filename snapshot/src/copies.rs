//! Copies of whole snapshot tables on the node's own disk, which are read instead of the object store.
//!
//! Invariant: a copy is either complete or absent. Its bytes equal those of the table in the store, which
//! never change. So a lost or damaged copy only costs requests to the store.
//!
//! Ranges of other tables are in the hybrid cache, which shares the disk with the copies.
//!
//! Which tables are copied and which are deleted: docs/decisions/0017-tables-on-disk.md.

mod fetch;
mod file;
mod room;
mod share;
mod store;
mod upload;

use std::{
    collections::HashMap,
    ops::Range,
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use object_store::{MultipartUpload, ObjectStore, PutPayload};
use parking_lot::{Mutex, RwLock};
use slatedb::VersionedManifest;
use tokio::sync::{Notify, Semaphore, mpsc, oneshot};
use tracing::warn;

use fetch::Cold;
pub(crate) use fetch::Wanted;
use file::Part;
pub(crate) use file::TableFile;
use store::LocalFirst;
use upload::CopiedUpload;

use crate::hybrid::{Found, Hybrid};

/// Size of one request when a table is fetched.
const FETCH_BYTES: u64 = 8 << 20;
/// Reads of each table when a replica opens a state: filter, index and meta row. Many tables are never read
/// again after that.
const OPENING_READS: u64 = 4;
/// Length of the queue of tables to fetch. A table that finds it full is proposed again when it was read more
/// often.
const WANTED_MAX: usize = 256;
/// Number of new tables that are written to the disk at once. Each stays in memory until it is written.
const KEPT_AT_ONCE: usize = 4;
/// The caches on the disk sync after so many bytes. They need no durability. But the system would write all that they
/// leave in its memory at once, and the journal's syncs would wait behind that for tenths of a second.
pub(crate) const UNSYNCED_BYTES_MAX: usize = 512 << 10;
/// First pause in writing copies after the disk refused one. Each further refusal doubles the pause.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// The local place from which tables are read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Place {
    /// None: tables are read from the store.
    #[default]
    None,
    /// This folder, which is the store itself.
    Store(PathBuf),
    /// Copies in this folder. With the hybrid cache, they take at most this many bytes; without a number, as
    /// many as stay free.
    Folder(PathBuf, Option<u64>),
}

/// A state of a database that is open on this node.
#[derive(Debug)]
pub(crate) struct OpenState {
    database: object_store::path::Path,
    tables: Vec<String>,
    bytes: u64,
}

/// The tables that this node has on its disk.
#[derive(Debug)]
pub(crate) struct Copies {
    place: Place,
    files: RwLock<HashMap<String, Arc<TableFile>>>,
    hybrid: Option<Hybrid>,
    /// Bytes that copies leave to the hybrid cache, even before it has taken them.
    promised: AtomicU64,
    /// Room in the hybrid cache that other programs' files could use.
    for_files: AtomicU64,
    /// For each table without a copy, the number of recent reads.
    asked: Mutex<HashMap<String, u32>>,
    /// The open states, oldest first.
    in_use: Mutex<Vec<Weak<OpenState>>>,
    data_grew: Notify,
    /// Callers that wait until the hybrid cache is emptied.
    emptying: Mutex<Vec<oneshot::Sender<std::io::Result<()>>>>,
    wanted: mpsc::Sender<Wanted>,
    /// Tables that a starting node has yet to fetch. They wait until no table is [`Self::wanted`].
    cold: Cold,
    keeping: Arc<Semaphore>,
    pause: Mutex<Pause>,
    bytes: AtomicU64,
    dropped: AtomicU64,
    failures: AtomicU64,
}

#[derive(Debug, Default)]
struct Pause {
    until: Option<Instant>,
    length: Duration,
}

impl Copies {
    /// Finds the copies of an earlier run. Also returns the queue that [`Self::run`] takes.
    pub(crate) fn open(
        place: Place,
        hybrid: Option<Hybrid>,
    ) -> (Arc<Self>, mpsc::Receiver<Wanted>) {
        let (wanted, receiver) = mpsc::channel(WANTED_MAX);
        let copies = Self {
            place,
            files: RwLock::default(),
            hybrid,
            promised: AtomicU64::new(0),
            for_files: AtomicU64::new(0),
            asked: Mutex::default(),
            in_use: Mutex::default(),
            data_grew: Notify::new(),
            emptying: Mutex::default(),
            wanted,
            cold: Cold::default(),
            keeping: Arc::new(Semaphore::new(KEPT_AT_ONCE)),
            pause: Mutex::default(),
            bytes: AtomicU64::new(0),
            dropped: AtomicU64::new(0),
            failures: AtomicU64::new(0),
        };
        if let Place::Folder(folder, _) = &copies.place {
            if let Err(error) = copies.find(folder) {
                copies.refused(&error);
            }
            copies.shrink();
        }
        (Arc::new(copies), receiver)
    }

    fn find(&self, folder: &Path) -> std::io::Result<()> {
        std::fs::create_dir_all(folder)?;
        for entry in std::fs::read_dir(folder)? {
            let path = entry?.path();
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            match name.strip_suffix(".sst") {
                Some(table) => self.add(table, TableFile::open(&path)?),
                // A copy that a crash left incomplete.
                None if name.ends_with(".part") => std::fs::remove_file(&path)?,
                None => {}
            }
        }
        Ok(())
    }

    /// Wraps `store` so that its tables are read from their local copies first.
    pub(crate) fn over(self: &Arc<Self>, store: Arc<dyn ObjectStore>) -> Arc<dyn ObjectStore> {
        match self.place {
            Place::None => store,
            _ => Arc::new(LocalFirst::new(store, self.clone())),
        }
    }

    /// Protects the copies of a state's tables from deletion as long as the returned value lives. `path` is
    /// the state's database. For the first state of a database, missing tables are fetched if there is room.
    pub(crate) fn use_all(
        &self,
        path: &object_store::path::Path,
        manifest: &VersionedManifest,
    ) -> Option<Arc<OpenState>> {
        if self.place == Place::None {
            return None;
        }
        self.warm(path, manifest);
        let state = Arc::new(OpenState {
            database: path.clone(),
            tables: manifest.all_sst_views().map(|view| view.sst.id.value().to_string()).collect(),
            bytes: manifest.all_sst_views().map(|view| view.estimate_size()).sum(),
        });
        for file in state.tables.iter().filter_map(|table| self.file(table)) {
            file.unused.store(0, Ordering::Relaxed);
        }
        self.in_use.lock().push(Arc::downgrade(&state));
        self.data_grew.notify_one();
        Some(state)
    }

    /// The hybrid cache, if copies are made on the node's own disk.
    pub(crate) fn hybrid(&self) -> Option<&Hybrid> {
        self.hybrid.as_ref()
    }

    /// Reads a range of the table at `location` from its copy, or else from the hybrid cache.
    pub(crate) async fn read(
        &self,
        table: &str,
        location: &object_store::path::Path,
        range: Range<u64>,
    ) -> Option<Found> {
        let Some(file) = self.file(table) else {
            // Boxed, so that reads of copies need no room for it.
            let found = Box::pin(self.hybrid()?.get(table, range)).await?;
            self.was_asked(table, location, found.table_bytes);
            return Some(found);
        };
        // SlateDB panics if it gets fewer bytes than it expects.
        if file.bytes < range.end || range.is_empty() {
            return None;
        }
        match file.read(range).await {
            Ok(bytes) => Some(Found { bytes, table_bytes: file.bytes }),
            Err(error) => {
                self.remove(table);
                self.refused(&error);
                None
            }
        }
    }

    /// True if tables are read on a disk, so that [`Self::run`] has work.
    pub(crate) fn are_made(&self) -> bool {
        self.place != Place::None
    }

    /// True if tables are read on a disk, and the disk currently accepts more of them.
    pub(crate) fn on_disk(&self) -> bool {
        self.are_made() && !self.is_paused()
    }

    /// Total size of all copies in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Number of copies that were deleted to make room for others.
    pub(crate) fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    /// Number of disk errors.
    pub(crate) fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    /// The local file of a table, if there is one.
    pub(crate) fn file(&self, table: &str) -> Option<Arc<TableFile>> {
        self.files.read().get(table).cloned()
    }

    fn add(&self, table: &str, file: TableFile) {
        // Otherwise the new copy would be the coldest one, and the next to go.
        let reads = self.asked.lock().remove(table).unwrap_or(0);
        file.reads.fetch_add(reads, Ordering::Relaxed);
        self.pause.lock().length = Duration::ZERO;
        self.bytes.fetch_add(file.bytes, Ordering::Relaxed);
        if let Some(before) = self.files.write().insert(table.to_owned(), Arc::new(file)) {
            self.bytes.fetch_sub(before.bytes, Ordering::Relaxed);
        }
    }

    /// Deletes a copy. Open readers of it can continue.
    fn remove(&self, table: &str) {
        let Some(file) = self.files.write().remove(table) else { return };
        self.bytes.fetch_sub(file.bytes, Ordering::Relaxed);
        if let Place::Folder(folder, _) = &self.place {
            // An error does not matter if the file is already gone.
            let _ = std::fs::remove_file(path_of(folder, table));
        }
    }

    /// Counts a read of a table of `bytes` that has no copy, and proposes to fetch the table if it is read
    /// often.
    ///
    /// That is when the reads took as many requests as fetching the table would, besides those of opening it.
    /// Example: a table of 24 MiB needs 3 requests, so it is proposed at its 7th read.
    fn was_asked(&self, table: &str, location: &object_store::path::Path, bytes: u64) {
        let mut asked = self.asked.lock();
        let reads = match asked.get_mut(table) {
            Some(reads) => {
                *reads = reads.saturating_add(1);
                *reads
            }
            None => *asked.entry(table.to_owned()).or_insert(1),
        };
        drop(asked);
        let requests = bytes.div_ceil(FETCH_BYTES) + OPENING_READS;
        // If there was no room for the table, it is proposed again when its reads have doubled.
        let is_due = requests <= u64::from(reads)
            && (u64::from(reads) == requests || reads.is_power_of_two());
        if is_due {
            let wanted =
                Wanted { table: table.to_owned(), location: location.clone(), bytes, reads };
            // If the queue is full, the table is proposed again later.
            let _ = self.wanted.try_send(wanted);
        }
    }

    /// Writes a copy of a table that the store has just accepted.
    fn keep(self: &Arc<Self>, table: &str, payload: PutPayload) {
        let Place::Folder(folder, _) = &self.place else { return };
        let bytes = payload.content_length() as u64;
        let Ok(turn) = self.keeping.clone().try_acquire_owned() else { return };
        if self.is_paused() {
            return;
        }
        let (copies, folder, table) = (self.clone(), folder.clone(), table.to_owned());
        tokio::task::spawn_blocking(move || {
            let _turn = turn;
            if !copies.make_room(bytes, 0) {
                return;
            }
            let written = Part::new(&folder, &table).and_then(|part| {
                part.write(&payload, 0)?;
                part.finish()
            });
            match written {
                Ok(file) => copies.add(&table, file),
                Err(error) => copies.refused(&error),
            }
        });
    }

    /// Wraps `upload` so that it also writes a copy of the table, if there is room.
    fn keep_parts(
        self: &Arc<Self>,
        table: &str,
        upload: Box<dyn MultipartUpload>,
    ) -> Box<dyn MultipartUpload> {
        let Place::Folder(folder, _) = &self.place else { return upload };
        if self.is_paused() || self.bytes_max() <= self.bytes() {
            return upload;
        }
        match Part::new(folder, table) {
            Ok(part) => Box::new(CopiedUpload::new(upload, self.clone(), table, part)),
            Err(error) => {
                self.refused(&error);
                upload
            }
        }
    }

    fn is_paused(&self) -> bool {
        self.pause.lock().until.is_some_and(|until| Instant::now() < until)
    }

    /// Records a disk error and stops writing copies for a while.
    fn refused(&self, error: &std::io::Error) {
        self.failures.fetch_add(1, Ordering::Relaxed);
        let mut pause = self.pause.lock();
        pause.length = (2 * pause.length).clamp(PAUSE_MIN, PAUSE_MAX);
        pause.until = Some(Instant::now() + pause.length);
        warn!(%error, "disk error: no tables are copied to the disk for {:?}", pause.length);
    }
}

fn path_of(folder: &Path, table: &str) -> PathBuf {
    folder.join(format!("{table}.sst"))
}

#[cfg(test)]
mod tests;
