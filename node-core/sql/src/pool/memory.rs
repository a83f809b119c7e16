//! Keeps the SQL processes within the memory that the rest of this process leaves them.
//!
//! A script's need is unknown until it runs, so a thread measures the processes. Near the limit, the largest one ends
//! after its present script, which only costs its open databases. Above the limit it is killed. It needs Linux's `/proc`.
//!
//! Far below the limit, processes keep all pages that they read. So a large database is scanned from memory if it fits.

use std::{
    fs, io,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU8, Ordering},
    },
    thread::{self, Thread},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tako_node_core::machine::SQL_PART;
use tako_sqlite::Room;
use tokio::process::Child;

use super::Pool;

/// Pace at which the processes are taken to grow at most. It decides when they are measured again.
const BYTES_PER_MILLI: u64 = 4 << 20;
/// The least room of all processes. One of them needs nearly that to scan a large database.
const SCAN_BYTES: u64 = 48 << 20;
const LOOK_MILLIS_MIN: u64 = 4;
const LOOK_MILLIS_MAX: u64 = 500;
/// A large process that was not used for this time gives its memory to the others.
const IDLE: Duration = Duration::from_secs(60);

/// One SQL process. It is killed when this is dropped.
pub(super) struct Process {
    child: Mutex<Child>,
    is_retired: AtomicBool,
    is_killed: AtomicBool,
    room: AtomicU8,
    used_at: Mutex<Instant>,
}

impl Process {
    /// The room for the pages that it reads.
    pub(super) fn room(&self) -> Room {
        Room::from_number(self.room.load(Ordering::Relaxed))
    }

    pub(super) fn note_use(&self) {
        *self.used_at.lock() = Instant::now();
    }

    /// True if it should end as soon as no request uses it.
    pub(super) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Relaxed)
    }

    /// True if it was killed because memory was short.
    pub(super) fn is_killed(&self) -> bool {
        self.is_killed.load(Ordering::Acquire)
    }

    fn bytes(&self) -> Option<u64> {
        let id = self.child.lock().id()?;
        private_bytes(&id.to_string())
    }
}

/// The processes of a pool.
#[derive(Default)]
pub(super) struct Processes {
    all: Mutex<Vec<Weak<Process>>>,
    watcher: OnceLock<Thread>,
}

impl Processes {
    pub(super) fn add(&self, child: Child) -> Arc<Process> {
        let (is_retired, is_killed, room) = Default::default();
        let (child, used_at) = (Mutex::new(child), Mutex::new(Instant::now()));
        let process = Arc::new(Process { child, is_retired, is_killed, room, used_at });
        let mut all = self.all.lock();
        all.retain(|other| 0 < other.strong_count());
        all.push(Arc::downgrade(&process));
        if let Some(watcher) = self.watcher.get() {
            watcher.unpark();
        }
        process
    }
}

impl Pool {
    /// Keeps this process and its SQL processes together within `memory` bytes from now on.
    pub(crate) fn watch_memory(self: &Arc<Self>, memory: u64) -> io::Result<()> {
        self.private.fit_into(memory);
        let pool = Arc::downgrade(self);
        let watcher = thread::Builder::new().name("sql-memory".into()).spawn(move || {
            while let Some(pause) = pool.upgrade().map(|pool| pool.look(memory)) {
                pause.map_or_else(thread::park, thread::park_timeout);
            }
        })?;
        self.processes.watcher.get_or_init(|| watcher.thread().clone()).unpark();
        Ok(())
    }

    pub(crate) fn process_count(&self) -> usize {
        self.processes.all.lock().iter().filter(|process| 0 < process.strong_count()).count()
    }

    /// Measures, and ends a process if need be. Returns the time until the next look; `None` if there is no process.
    fn look(&self, memory: u64) -> Option<Duration> {
        let all: Vec<_> = self.processes.all.lock().iter().filter_map(Weak::upgrade).collect();
        let living = all.iter().filter(|process| !process.is_killed());
        let mut measured: Vec<_> = living.filter_map(|it| Some((it.bytes()?, it))).collect();
        measured.sort_unstable_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
        let used: u64 = measured.iter().map(|(bytes, _)| bytes).sum();
        let room =
            memory.saturating_sub(private_bytes("self")?).max(memory / SQL_PART).max(SCAN_BYTES);
        let for_pages = match used {
            _ if used < room / 3 => Room::Ample,
            _ if used < room / 2 => Room::Full,
            _ => Room::Short,
        };
        // The idle ones go first, so that a script is not killed for their sake.
        let mut kept = used;
        for (bytes, process) in &measured {
            process.room.store(for_pages as u8, Ordering::Relaxed);
            let hoards = for_pages != Room::Ample
                && room / 8 < *bytes
                && IDLE < process.used_at.lock().elapsed();
            if hoards || room / 4 * 3 < kept || room < used {
                process.is_retired.store(true, Ordering::Relaxed);
                kept -= bytes;
            }
        }
        if !self.end_retired()
            && room < used
            && let Some((bytes, largest)) = measured.first()
        {
            tracing::warn!(bytes, room, "memory is short: the largest SQL process is killed");
            largest.is_killed.store(true, Ordering::Release);
            // It fails only if the process has ended already.
            let _ = largest.child.lock().start_kill();
        }
        let millis = room.saturating_sub(used) / BYTES_PER_MILLI;
        (!all.is_empty())
            .then(|| Duration::from_millis(millis.clamp(LOOK_MILLIS_MIN, LOOK_MILLIS_MAX)))
    }

    /// Ends the retired processes that are idle. Returns `true` if there was one.
    fn end_retired(&self) -> bool {
        let idle = self.lanes.iter().flatten().filter_map(|slot| slot.try_lock().ok());
        let ended = idle.filter_map(|mut slot| slot.0.take_if(|worker| worker.is_retired()));
        0 < ended.count() + self.private.end_retired()
    }
}

/// The resident memory of a process without that of files, such as the program, which all processes share.
fn private_bytes(process: &str) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    Some(line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? << 10)
}
