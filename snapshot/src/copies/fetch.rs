//! The background task of the copies. It fetches tables that are read often, then tables that a starting node
//! lacks. It deletes copies that no open state has any more.

use std::{
    collections::{HashSet, VecDeque},
    future::ready,
    io,
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use object_store::{GetOptions, ObjectStore, path::Path};
use parking_lot::Mutex;
use slatedb::VersionedManifest;
use tokio::{
    sync::{Notify, mpsc},
    task::spawn_blocking,
    time::{MissedTickBehavior, interval},
};
use tracing::debug;

use super::{
    Copies, FETCH_BYTES, Place,
    file::{Part, TableFile},
};

/// Time between two checks of which copies are in use.
pub(super) const LOOK_EVERY: Duration = Duration::from_secs(30);
/// An unused copy is deleted after this many checks. By then, a starting node has opened its partitions, and
/// any new step or compaction was announced.
const UNUSED_MAX: u32 = 6;

/// A table to fetch from the store.
#[derive(Debug)]
pub(crate) struct Wanted {
    pub(super) table: String,
    pub(super) location: Path,
    pub(super) bytes: u64,
    pub(super) reads: u32,
}

/// Tables to fetch at start, before they are read.
#[derive(Debug, Default)]
pub(super) struct Cold {
    tables: Mutex<VecDeque<Wanted>>,
    added: Notify,
    /// Databases of which a state was already opened.
    opened: Mutex<HashSet<Path>>,
}

impl Copies {
    /// Queues the missing tables of the first state that is opened of a database, newest first. Of later
    /// states, only tables that are read are fetched, because most steps are never read.
    pub(super) fn warm(&self, database: &Path, manifest: &VersionedManifest) {
        if !self.cold.opened.lock().insert(database.clone()) {
            return;
        }
        let lacking = manifest.all_sst_views().filter_map(|view| {
            let table = view.sst.id.value().to_string();
            let location = database.clone().join("compacted").join(format!("{table}.sst"));
            let bytes = view.estimate_size();
            self.file(&table).is_none().then_some(Wanted { table, location, bytes, reads: 0 })
        });
        self.cold.tables.lock().extend(lacking);
        self.cold.added.notify_one();
    }

    /// Runs until it is cancelled. Fetches one table at a time, to leave the network to
    /// requests.
    pub(crate) async fn run(
        self: Arc<Self>,
        store: Arc<dyn ObjectStore>,
        mut wanted: mpsc::Receiver<Wanted>,
    ) {
        let mut looks = interval(LOOK_EVERY);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let has_cold = !self.cold.tables.lock().is_empty();
            tokio::select! {
                biased;
                _ = looks.tick() => {
                    // After a move it deletes gigabytes, which takes seconds.
                    let copies = self.clone();
                    if let Err(error) = spawn_blocking(move || copies.look()).await {
                        debug!(%error, "the check of the copies did not finish");
                    }
                }
                next = wanted.recv() => match next {
                    Some(next) => self.take(&store, next).await,
                    None => return,
                },
                () = ready(()), if has_cold => {
                    let next = self.cold.tables.lock().pop_front();
                    if let Some(next) = next {
                        self.take(&store, next).await;
                    }
                }
                () = self.cold.added.notified() => {}
            }
        }
    }

    async fn take(self: &Arc<Self>, store: &Arc<dyn ObjectStore>, wanted: Wanted) {
        let Wanted { table, location, bytes, reads } = wanted;
        if self.file(&table).is_some() || self.is_paused() || !self.await_room(bytes, reads).await {
            return;
        }
        let taken = match &self.place {
            Place::None => return,
            Place::Store(root) => {
                let path = root.join(location.as_ref());
                blocking(move || TableFile::open(&path)).await
            }
            Place::Folder(folder, _) => {
                let (folder, table) = (folder.clone(), table.clone());
                match blocking(move || Part::new(&folder, &table)).await {
                    Ok(part) => fetch(store, &location, part).await,
                    Err(error) => Err(error),
                }
            }
        };
        match taken {
            Ok(file) => self.add(&table, file),
            // The store failed, or the table was garbage-collected in the meantime.
            Err(error) if error.kind() == io::ErrorKind::Other => {
                debug!(%location, %error, "a table was not fetched");
            }
            Err(error) => self.refused(&error),
        }
    }

    /// Deletes copies that no open state has had for a while, and makes room if the disk has become full. Blocking.
    pub(super) fn look(&self) {
        let mut in_use = HashSet::new();
        self.in_use.lock().retain(|state| {
            let state = Weak::upgrade(state);
            in_use.extend(state.iter().flat_map(|state| state.tables.iter().cloned()));
            state.is_some()
        });
        self.asked.lock().retain(|table, reads| {
            *reads /= 2;
            *reads > 0 && in_use.contains(table)
        });
        let mut gone = Vec::new();
        for (table, file) in self.files.read().iter() {
            file.cool();
            if in_use.contains(table) {
                file.unused.store(0, Ordering::Relaxed);
            } else if UNUSED_MAX <= file.unused.fetch_add(1, Ordering::Relaxed) + 1 {
                gone.push(table.clone());
            }
        }
        for table in gone {
            self.remove(&table);
        }
        self.shrink();
    }
}

/// Copies a table from the store into `part`. Errors of the store have the kind `Other`; those of the disk
/// keep theirs.
async fn fetch(store: &Arc<dyn ObjectStore>, location: &Path, part: Part) -> io::Result<TableFile> {
    let part = Arc::new(part);
    let mut at = 0;
    loop {
        let options =
            GetOptions { range: Some((at..at + FETCH_BYTES).into()), ..GetOptions::default() };
        let answer = store.get_opts(location, options).await.map_err(io::Error::other)?;
        let size = answer.meta.size;
        let read = answer.bytes().await.map_err(io::Error::other)?;
        let (to, from) = (part.clone(), at);
        at += read.len() as u64;
        if read.is_empty() {
            return Err(io::Error::other("the store answered with nothing"));
        }
        blocking(move || to.write(&read.into(), from)).await?;
        if size <= at {
            return blocking(move || part.finish()).await;
        }
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await.map_err(io::Error::other)?
}
