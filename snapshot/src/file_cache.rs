//! Reads other programs' files through the node's hybrid cache, in blocks.
//!
//! Invariant: a block is named by its file's version, so no block can be stale.

use std::{
    collections::HashMap,
    ops::Range,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    Counts, Snapshots, Store, StoreError, StoreSettings,
    copies::{Copies, Place},
    hybrid::Found,
    store::FileError,
};

/// Length of a block. It is a multiple of each page size of SQLite.
pub const FILE_BLOCK_BYTES: u64 = 64 << 10;

/// The stores of files that this node has opened.
#[derive(Debug, Default)]
pub(crate) struct FileStores {
    by_url: Mutex<HashMap<String, (StoreSettings, Store)>>,
    /// Holds the hybrid cache of a node whose tables need none, because its own store is a folder.
    pub(crate) disk: OnceLock<Arc<Copies>>,
}

/// A root with files, as one node reads it.
#[derive(Debug, Clone)]
pub struct CachedFiles {
    store: Store,
    /// `None` for a local folder, which the system caches.
    disk: Option<Arc<Copies>>,
}

impl Snapshots {
    /// Opens a root with files, unless it is open. Sends nothing to the store.
    ///
    /// # Errors
    /// Those of [`Store::open_existing`].
    pub fn files(&self, settings: &StoreSettings) -> Result<CachedFiles, StoreError> {
        let mut stores = self.shared.files.by_url.lock();
        let store = match stores.get(&settings.url) {
            Some((opened, store)) if opened == settings => store.clone(),
            _ => {
                let store = Store::open_existing(settings)?;
                stores.insert(settings.url.clone(), (settings.clone(), store.clone()));
                store
            }
        };
        let disk = if store.is_local() { None } else { self.disk_for_files() };
        Ok(CachedFiles { store, disk })
    }

    /// Requests to all roots with files.
    #[must_use]
    pub fn file_counts(&self) -> Vec<Counts> {
        self.shared.files.by_url.lock().values().map(|(_, store)| store.counts()).collect()
    }

    fn disk_for_files(&self) -> Option<Arc<Copies>> {
        let shared = &self.shared;
        if shared.copies.hybrid().is_some() {
            return Some(shared.copies.clone());
        }
        let (folder, bytes) = shared.options.cache_disk.as_ref()?;
        let open = || {
            let place = Place::Folder(folder.join("tables"), *bytes);
            let (copies, _) = Copies::open(place, shared.options.hybrid());
            shared.share_disk(copies.clone());
            copies
        };
        Some(shared.files.disk.get_or_init(open).clone())
    }
}

impl CachedFiles {
    /// The store, for reads that must not enter the cache.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Reads a range of one version of a file, with one request at most. The range begins at a block, and ends at one
    /// or with the file. If its first blocks are cached, only these are returned.
    ///
    /// # Errors
    /// [`FileError`].
    pub async fn read(&self, file: (&str, &str), range: Range<u64>) -> Result<Bytes, FileError> {
        let Some((disk, hybrid)) = self.disk.as_ref().and_then(|it| Some((it, it.hybrid()?)))
        else {
            return self.store.read_file(file, range).await;
        };
        let name = format!("{}\0{}\0{}", self.store.url(), file.0, file.1);
        let name = format!("{:032x}", xxh3_128(name.as_bytes()));
        let starts = || range.clone().step_by(FILE_BLOCK_BYTES as usize);
        let mut cached = Vec::new();
        for start in starts() {
            let block = start..range.end.min(start + FILE_BLOCK_BYTES);
            let Some(found) = hybrid.get(&name, block).await else { break };
            cached.extend_from_slice(&found.bytes);
        }
        if !cached.is_empty() {
            disk.note_file_read(0);
            return Ok(cached.into());
        }
        let bytes = self.store.read_file(file, range.clone()).await?;
        disk.note_file_read(bytes.len() as u64);
        for (start, block) in starts().zip(bytes.chunks(FILE_BLOCK_BYTES as usize)) {
            hybrid
                .keep(&name, start, &Found { bytes: bytes.slice_ref(block), table_bytes: 0 })
                .await;
        }
        Ok(bytes)
    }
}
