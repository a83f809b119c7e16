//! The object store that all processes share. It may be slow, fail, or be away.
//!
//! ```text
//! process ─► View (alive? away? fate of the call) ─► request on its way ─► InMemory
//! ```
//! Invariants: the store itself is correct. A call takes effect at one instant or not at all, and a
//! list shows all present objects, as in S3. A request on its way may arrive even if its sender has
//! ended or stopped waiting. A request that is sent after the sender's end never arrives. Objects
//! have simulated times. Not here: the times of outages, and the content of the store.

mod call;
mod upload;
mod view;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use chrono::{DateTime, Utc};
use object_store::{ObjectMeta, ObjectStore, memory::InMemory, path::Path};
use parking_lot::Mutex;
use tako_snapshot::{Counts, Store};
use tako_types::Clock;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{chance::Chance, clock::SimClock, counts::FaultCounts};
use view::View;

/// Root of the cluster's data. A restored cluster has another root in the same store.
const ROOT: &str = "cluster-1";

/// Shortest and longest time of a call without faults, for both ways together.
const LATENCY: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(60));

#[derive(Debug)]
struct StoreState {
    /// True if no process gets an answer.
    away: bool,
    /// Processes that get no answer.
    cut_off: BTreeSet<String>,
    latency_max: Duration,
    error_rate: f64,
    /// Lives of processes that have ended.
    ended: BTreeSet<(String, u64)>,
    written: BTreeMap<Path, DateTime<Utc>>,
    trace: u64,
}

#[derive(Debug)]
struct StoreShared {
    memory: InMemory,
    clock: SimClock,
    start: Instant,
    chance: Chance,
    counts: FaultCounts,
    state: Mutex<StoreState>,
}

/// The object store, and the views that processes have of it. Clones share both.
#[derive(Debug, Clone)]
pub struct SimStore(Arc<StoreShared>, Arc<Mutex<Vec<(String, Store)>>>);

impl SimStore {
    /// Creates an empty store in a simulation that starts now.
    #[must_use]
    pub fn new(chance: &Chance, counts: &FaultCounts) -> Self {
        let state = StoreState {
            away: false,
            cut_off: BTreeSet::new(),
            latency_max: LATENCY.1,
            error_rate: 0.0,
            ended: BTreeSet::new(),
            written: BTreeMap::new(),
            trace: 0,
        };
        let start = Instant::now();
        Self(
            Arc::new(StoreShared {
                memory: InMemory::new(),
                clock: SimClock::new(start),
                start,
                chance: chance.part("store"),
                counts: counts.clone(),
                state: Mutex::new(state),
            }),
            Arc::default(),
        )
    }

    /// The store as one life of a process sees it.
    #[must_use]
    pub fn view(&self, process: &str, life: u64) -> Store {
        let view =
            Store::new(Arc::new(View::new(self.0.clone(), process, life)), Path::from(ROOT), false);
        self.1.lock().push((process.to_owned(), view.clone()));
        view
    }

    /// The requests of all processes whose names begin with `prefix`.
    #[must_use]
    pub fn counts_of(&self, prefix: &str) -> Counts {
        let mut sum = Counts::default();
        for (_, view) in self.1.lock().iter().filter(|(process, _)| process.starts_with(prefix)) {
            let counts = view.counts();
            (sum.puts, sum.lists) = (sum.puts + counts.puts, sum.lists + counts.lists);
            (sum.gets, sum.deletes) = (sum.gets + counts.gets, sum.deletes + counts.deletes);
        }
        sum
    }

    /// The store without faults, for checkers. Objects have simulated times here too.
    #[must_use]
    pub fn backend(&self) -> Arc<dyn ObjectStore> {
        Arc::new(View::sound(self.0.clone()))
    }

    /// The cluster's data without faults, for checkers.
    #[must_use]
    pub fn sound(&self) -> Store {
        Store::new(self.backend(), Path::from(ROOT), false)
    }

    /// A clock that shows the correct time.
    #[must_use]
    pub fn clock(&self) -> Arc<dyn Clock> {
        Arc::new(self.0.clock.clone())
    }

    /// Ends a life of a process at this instant. Its later calls fail. Calls on their way arrive or
    /// not, at random.
    pub fn crash(&self, process: &str, life: u64) {
        self.0.state.lock().ended.insert((process.to_owned(), life));
    }

    /// Begins or ends an outage for one process, or for all. During an outage, a call fails at once
    /// or hangs for a long time.
    pub fn set_outage(&self, process: Option<&str>, away: bool) {
        let mut state = self.0.state.lock();
        match (process, away) {
            (None, _) => state.away = away,
            (Some(name), true) => drop(state.cut_off.insert(name.to_owned())),
            (Some(name), false) => drop(state.cut_off.remove(name)),
        }
    }

    /// Makes every call fail with this probability. Half of the failures come after the call's effect.
    pub fn set_errors(&self, rate: f64) {
        self.0.state.lock().error_rate = rate;
    }

    /// Sets the longest time of a call; `None` restores the default.
    pub fn set_slow(&self, latency_max: Option<Duration>) {
        self.0.state.lock().latency_max = latency_max.unwrap_or(LATENCY.1);
    }

    /// Ends every fault. Processes that have ended stay ended.
    pub fn heal(&self) {
        let mut state = self.0.state.lock();
        state.away = false;
        state.cut_off.clear();
        state.latency_max = LATENCY.1;
        state.error_rate = 0.0;
    }

    /// Hash of all calls, with their times and results.
    #[must_use]
    pub fn trace_hash(&self) -> u64 {
        self.0.state.lock().trace
    }
}

impl StoreShared {
    fn now(&self) -> DateTime<Utc> {
        let micros = i64::try_from(self.clock.now_micros()).unwrap_or(i64::MAX);
        DateTime::from_timestamp_micros(micros).unwrap_or(DateTime::<Utc>::MAX_UTC)
    }

    fn note_written(&self, path: &Path) {
        self.state.lock().written.insert(path.clone(), self.now());
    }

    fn note_deleted(&self, path: &Path) {
        self.state.lock().written.remove(path);
    }

    /// Replaces the machine's time by the simulated time.
    fn dated(&self, mut meta: ObjectMeta) -> ObjectMeta {
        let written = self.state.lock().written.get(&meta.location).copied();
        meta.last_modified = written.unwrap_or_else(|| self.now());
        meta
    }

    /// Adds a call to the trace.
    fn trace(&self, process: &str, op: &str, path: &str, fate: &str) {
        let nanos = self.start.elapsed().as_nanos();
        let line = format!("{nanos} {process} {op} {path} {fate}");
        let mut state = self.state.lock();
        state.trace = xxh3_64_with_seed(line.as_bytes(), state.trace);
    }
}

#[cfg(test)]
mod tests;
