//! One instance of foyer's `HybridCache`, with the guards that foyer lacks.
//!
//! - foyer drops entries silently if its queue is full. So writers wait for room first.
//! - foyer reports no failed write, and its writer may panic after one. So a task checks that entries arrive.
//! - foyer never syncs. That task does, so that the system has little to write at once.
//! - foyer's tasks never end, and keep its index and files. So they run on a thread that ends with this value.

use std::{
    fmt,
    io::{self, Read, Write},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use foyer::{
    BlockEngineConfig, Code, Device, DeviceBuilder as _, FifoPicker, FsDeviceBuilder, HybridCache,
    HybridCacheBuilder, HybridCachePolicy, Load, PsyncIoEngineConfig, RecoverMode,
};
use tokio::{
    runtime::{Builder, Handle},
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    time::timeout,
};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::files::{Layout, sync_changed};
use crate::copies::UNSYNCED_BYTES_MAX;

/// foyer rounds each entry up to this.
pub(super) const PAGE_BYTES: u64 = 4096;
/// Upper bound for the header and the key of an entry.
const OVERHEAD_BYTES: usize = 128;
/// Longest piece of a range. An entry must fit into one file, and many should.
pub(super) const PIECE_BYTES: usize = (128 << 10) - OVERHEAD_BYTES;
/// Bytes that may wait to be written. That is a quarter of the smallest cache.
const WAITING_BYTES_MAX: usize = 1 << 20;
/// Longest time that a read waits to add a piece.
const INSERT_PATIENCE: Duration = Duration::from_millis(50);
/// The disk has failed if a read or a write takes longer.
const DISK_DEADLINE: Duration = Duration::from_secs(30);
const CLOSE_DEADLINE: Duration = Duration::from_secs(5);
/// The disk has failed if so many writes in a row lose entries. One may meet a read that removes a damaged entry.
const LOSSES_MAX: u32 = 3;
/// Threads that read and write the files.
const THREADS_MAX: usize = 32;
const THREAD_NAME: &str = "tako-cache";
const SHARDS: usize = 4;

/// A table, and the start and the end of a piece in it.
pub(super) type PieceKey = (String, u64, u64);

/// The value of an entry.
#[derive(Debug, Clone)]
pub(super) struct Piece {
    pub(super) bytes: Bytes,
    pub(super) table_bytes: u64,
}

impl Piece {
    pub(super) fn disk_bytes(&self) -> u64 {
        ((self.bytes.len() + OVERHEAD_BYTES) as u64).next_multiple_of(PAGE_BYTES)
    }
}

/// By hand, because serde would copy the bytes one by one.
impl Code for Piece {
    fn encode(&self, writer: &mut impl Write) -> foyer::Result<()> {
        (self.table_bytes, self.bytes.len()).encode(writer)?;
        writer.write_all(&self.bytes).map_err(foyer::Error::io_error)
    }

    fn decode(reader: &mut impl Read) -> foyer::Result<Self> {
        let (table_bytes, length): (u64, usize) = Code::decode(reader)?;
        let mut bytes = vec![0; length.min(PIECE_BYTES)];
        reader.read_exact(&mut bytes).map_err(foyer::Error::io_error)?;
        Ok(Self { bytes: bytes.into(), table_bytes })
    }

    fn estimated_size(&self) -> usize {
        2 * size_of::<u64>() + self.bytes.len()
    }
}

/// An entry that foyer has queued, with its share of the queue.
type Queued = (PieceKey, OwnedSemaphorePermit);

/// See the module.
pub(super) struct Open {
    cache: HybridCache<PieceKey, Piece>,
    room: Arc<Semaphore>,
    queued: mpsc::UnboundedSender<Queued>,
    failure: CancellationToken,
    _thread: DropGuard,
}

impl Open {
    /// Opens the files in `folder`, and finds their entries.
    pub(super) async fn start(
        folder: &Path,
        layout: Layout,
        memory_bytes: usize,
    ) -> io::Result<Self> {
        let size = |bytes: u64| usize::try_from(bytes).map_err(io::Error::other);
        let device = FsDeviceBuilder::new(folder)
            .with_capacity(size(layout.count * layout.file_bytes)?)
            .build()
            .map_err(io::Error::other)?;
        let (runtime, thread) = start_thread(device.clone()).await?;
        let engine = BlockEngineConfig::new(device)
            .with_block_size(size(layout.file_bytes)?)
            .with_buffer_pool_size(2 * WAITING_BYTES_MAX)
            .with_eviction_pickers(vec![Box::new(FifoPicker::default())]);
        let building = HybridCacheBuilder::new()
            .with_name("ranges")
            .with_policy(HybridCachePolicy::WriteOnInsertion)
            .with_flush_on_close(false)
            .memory(memory_bytes)
            .with_shards(SHARDS)
            .with_weighter(|_: &PieceKey, piece: &Piece| piece.bytes.len() + OVERHEAD_BYTES)
            .storage()
            .with_io_engine_config(PsyncIoEngineConfig::new())
            .with_engine_config(engine)
            .with_recover_mode(RecoverMode::Quiet)
            .with_spawner(runtime.clone().into())
            .build();
        let cache = runtime.spawn(building).await?.map_err(io::Error::other)?;
        let (queued, queue) = mpsc::unbounded_channel();
        let failure = CancellationToken::new();
        runtime.spawn(check_writes(
            cache.clone(),
            folder.to_owned(),
            queue,
            failure.clone().drop_guard(),
        ));
        let room = Arc::new(Semaphore::new(WAITING_BYTES_MAX));
        Ok(Self { cache, room, queued, failure, _thread: thread })
    }

    pub(super) fn works(&self) -> bool {
        !self.failure.is_cancelled()
    }

    pub(super) async fn failed(&self) {
        self.failure.cancelled().await;
    }

    /// Looks in the memory, and then on the disk. foyer's own `get` would start a task on its thread for that.
    pub(super) async fn get(&self, key: &PieceKey) -> Option<Piece> {
        if let Some(entry) = self.cache.memory().get(key) {
            return Some(entry.value().clone());
        }
        match timeout(DISK_DEADLINE, self.cache.storage().load(key)).await {
            Ok(Ok(Load::Entry { value, .. })) => Some(value),
            Ok(Ok(Load::Piece { piece, .. })) => Some(piece.value().clone()),
            Ok(Ok(Load::Miss | Load::Throttled)) => None,
            Ok(Err(_)) | Err(_) => {
                self.failure.cancel();
                None
            }
        }
    }

    /// Adds an entry; false if the disk is too far behind.
    pub(super) async fn insert(&self, key: PieceKey, piece: Piece) -> bool {
        let bytes = u32::try_from(piece.disk_bytes()).unwrap_or(u32::MAX);
        let room = timeout(INSERT_PATIENCE, self.room.clone().acquire_many_owned(bytes));
        let Ok(Ok(room)) = room.await else { return false };
        self.cache.insert(key.clone(), piece);
        self.queued.send((key, room)).is_ok()
    }

    /// Takes no more entries, and waits for those that are being written.
    pub(super) async fn close(&self) {
        self.room.close();
        // An entry that is lost here costs one request later.
        let closing = timeout(CLOSE_DEADLINE, self.cache.close());
        let _ = self.failure.run_until_cancelled(closing).await;
    }
}

impl fmt::Debug for Open {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Open").field("works", &self.works()).finish_non_exhaustive()
    }
}

/// Starts the runtime for foyer's tasks. It ends with the guard.
async fn start_thread(device: Arc<dyn Device>) -> io::Result<(Handle, DropGuard)> {
    let (stop, (send, started)) = (CancellationToken::new(), oneshot::channel());
    let guard = stop.clone().drop_guard();
    std::thread::Builder::new().name(THREAD_NAME.to_owned()).spawn(move || {
        let mut builder = Builder::new_current_thread();
        match builder
            .enable_time()
            .max_blocking_threads(THREADS_MAX)
            .thread_name(THREAD_NAME)
            .build()
        {
            Ok(runtime) => {
                let _ = send.send(Ok(runtime.handle().clone()));
                runtime.block_on(stop.cancelled());
            }
            Err(error) => drop(send.send(Err(error))),
        }
        // foyer writes to bare descriptors. They must not be closed, and used for other files, before the runtime
        // has waited for its last write.
        drop(device);
    })?;
    Ok((started.await.map_err(io::Error::other)??, guard))
}

/// Frees the room of entries once they are written. Reports a failure by ending, also by a panic.
async fn check_writes(
    cache: HybridCache<PieceKey, Piece>,
    folder: PathBuf,
    mut queue: mpsc::UnboundedReceiver<Queued>,
    _failure: DropGuard,
) {
    let (mut written, mut losses) = (Vec::<Queued>::new(), 0);
    let (mut unsynced, mut since) = (0, SystemTime::now());
    while losses < LOSSES_MAX && 0 < queue.recv_many(&mut written, usize::MAX).await {
        if timeout(DISK_DEADLINE, cache.storage().wait()).await.is_err() {
            return;
        }
        let is_whole = written.iter().all(|(key, _)| cache.storage().may_contains(key));
        losses = if is_whole { 0 } else { losses + 1 };
        unsynced += written.drain(..).map(|(_, room)| room.num_permits()).sum::<usize>();
        if UNSYNCED_BYTES_MAX <= unsynced {
            let folder = folder.clone();
            let syncing = tokio::task::spawn_blocking(move || sync_changed(&folder, since));
            let Ok(Ok(Ok(last))) = timeout(DISK_DEADLINE, syncing).await else { return };
            (unsynced, since) = (0, last);
        }
    }
}
