//! SlateDB's clock, built on Tako's: wall time that never goes back.
//!
//! Invariant: a reading of a [`StoreClock`] is never below an earlier one, nor below the floor (the last tick
//! in the manifest). Otherwise SlateDB refuses writes, and its tickers panic.
//!
//! Each handle has its own clock. So a partition whose last writer had a fast clock does not push the clocks
//! of other partitions ahead.

use std::{
    future::Future,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use chrono::{DateTime, Utc};
use slatedb::manifest::VersionedManifest;
use slatedb_common::clock::{SystemClock, SystemClockTicker};
use tako_types::Clock;
use tokio::time::Instant;

/// Shows `max(wall, last reading + time since then)`, in microseconds since the Unix epoch.
///
/// The clock keeps running while the wall clock is behind, because SlateDB uses it to measure the age of a
/// dead compaction.
#[derive(Debug)]
pub(crate) struct StoreClock {
    wall: Arc<dyn Clock>,
    opened: Instant,
    /// A reading is this plus the time since `opened`. It only grows, so readings never go back.
    origin_micros: AtomicI64,
}

impl StoreClock {
    pub(crate) fn new(wall: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self { wall, opened: Instant::now(), origin_micros: AtomicI64::new(0) })
    }

    /// A clock that starts at or above `millis`, the last tick of a manifest.
    pub(crate) fn after_millis(wall: Arc<dyn Clock>, millis: i64) -> Arc<Self> {
        let clock = Self::new(wall);
        clock.raise_to_millis(millis);
        clock
    }

    /// Ensures that later readings are at or above `millis`.
    pub(crate) fn raise_to_millis(&self, millis: i64) {
        self.read_above(millis.saturating_mul(1000));
    }

    fn read_above(&self, micros: i64) -> i64 {
        let elapsed = i64::try_from(self.opened.elapsed().as_micros()).unwrap_or(i64::MAX);
        let origin = micros.saturating_sub(elapsed);
        let before = self.origin_micros.fetch_max(origin, Ordering::AcqRel);
        before.max(origin).saturating_add(elapsed)
    }
}

impl SystemClock for StoreClock {
    fn now(&self) -> DateTime<Utc> {
        let wall = i64::try_from(self.wall.now_micros()).unwrap_or(i64::MAX);
        let now = self.read_above(wall);
        DateTime::from_timestamp_micros(now).unwrap_or(DateTime::<Utc>::MAX_UTC)
    }

    fn sleep<'a>(&'a self, duration: Duration) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>> {
        Box::pin(tokio::time::sleep(duration))
    }

    fn ticker<'a>(&'a self, duration: Duration) -> SystemClockTicker<'a> {
        SystemClockTicker::new(self, duration)
    }
}

/// The minimum start time of a clock for an existing database: the newest time in its manifest.
///
/// That is the last tick, or the time in the name of a table. A table gets its name when it is written, which
/// is after the tick of its rows. SlateDB refuses a table whose name is older than that of an earlier one.
pub(crate) fn floor_millis(manifest: &VersionedManifest) -> i64 {
    let l0 = manifest.l0().iter();
    let compacted = manifest.compacted().iter().flat_map(|run| run.sst_views());
    let named = l0.chain(compacted).flat_map(|view| [view.id, view.sst.id.value()]);
    let newest = named.map(|id| id.timestamp_ms()).max().unwrap_or(0);
    manifest.last_l0_clock_tick().max(i64::try_from(newest).unwrap_or(i64::MAX))
}

/// [`floor_millis`] in microseconds.
pub(crate) fn floor_micros(manifest: &VersionedManifest) -> u64 {
    u64::try_from(floor_millis(manifest)).unwrap_or(0).saturating_mul(1_000)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use super::*;

    #[derive(Debug)]
    struct Hand(AtomicU64);
    impl Clock for Hand {
        fn now_micros(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn it_never_goes_back_nor_below_the_last_tick_and_never_stands_still() {
        let hand = Arc::new(Hand(AtomicU64::new(5_000_000)));
        let clock = StoreClock::new(hand.clone());
        assert_eq!(clock.now().timestamp_millis(), 5_000);
        hand.0.store(1_000_000, Ordering::Relaxed);
        assert_eq!(clock.now().timestamp_millis(), 5_000);
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!(clock.now().timestamp_millis(), 7_000);
        clock.raise_to_millis(9_000);
        assert_eq!(clock.now().timestamp_millis(), 9_000);
        hand.0.store(10_000_000, Ordering::Relaxed);
        assert_eq!(clock.now().timestamp_millis(), 10_000);
    }
}
