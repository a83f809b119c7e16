//! The time that has surely passed. Decisions that destroy data go by it, instead of this machine's clock.
//!
//! Invariant: a clock that jumps ahead does not move this time ahead. Two rules see to that:
//! - More than half of the nodes that were heard lately, and at least two, must have reported the time.
//! - This machine's clock counts only as far as the steady clock confirms it. This covers a single node, and
//!   nodes that share a machine. A jump that lasts for a day was a correction, and counts from then on.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tako_types::{Clock, HybridClock, limits::CLOCK_DRIFT_MAX};
use tokio::time::Instant;

use crate::replica_client::ReplicaClient;

const JUMP_COUNTS_AFTER: Duration = Duration::from_secs(86_400);

/// A wall clock that is held back while it is further ahead of the passed time than clocks may differ.
#[derive(Debug)]
pub struct PassedClock {
    wall: HybridClock,
    client: Weak<ReplicaClient>,
}

impl PassedClock {
    /// Judges `wall` by the nodes that `client` hears.
    #[must_use]
    pub fn new(wall: HybridClock, client: &Arc<ReplicaClient>) -> Self {
        Self { wall, client: Arc::downgrade(client) }
    }
}

impl Clock for PassedClock {
    fn now_micros(&self) -> u64 {
        let now = self.wall.now_micros();
        let passed = self.client.upgrade().map_or(0, |client| client.passed_micros(now));
        now.min(passed.saturating_add(micros(CLOCK_DRIFT_MAX)))
    }
}

/// A wall clock without its jumps ahead.
#[derive(Debug, Default)]
pub(crate) struct SteadyTime(Mutex<Option<Reading>>);

#[derive(Debug, Clone, Copy)]
struct Reading {
    /// The last wall time that counted, and when it was read.
    micros: u64,
    at: Instant,
    /// Since when the wall clock is too far ahead of it.
    ahead_since: Option<Instant>,
}

impl SteadyTime {
    /// Takes a reading of the wall clock, and returns the part of it that counts.
    pub(crate) fn confirm(&self, wall_micros: u64) -> u64 {
        let (mut last, now) = (self.0.lock(), Instant::now());
        if let Some(last) = &mut *last {
            let expected = last.micros.saturating_add(micros(now - last.at));
            if expected.saturating_add(micros(CLOCK_DRIFT_MAX)) < wall_micros
                && now - *last.ahead_since.get_or_insert(now) < JUMP_COUNTS_AFTER
            {
                return expected;
            }
        }
        *last = Some(Reading { micros: wall_micros, at: now, ahead_since: None });
        wall_micros
    }
}

/// The time that `own` and most clocks have reached. `others` are the clocks of the nodes that were heard.
pub(crate) fn agreed(own: u64, mut others: Vec<u64>) -> u64 {
    if others.is_empty() {
        return 0;
    }
    others.push(own);
    others.sort_unstable();
    others[(others.len() - 1) / 2].min(own)
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_clock_neither_moves_the_time_ahead_nor_holds_two_others_back() {
        assert_eq!(agreed(900, vec![10, 11]), 11);
        assert_eq!(agreed(900, vec![10]), 10);
        assert_eq!(agreed(10, vec![900, 901]), 10);
        assert_eq!(agreed(11, vec![0, 10]), 10);
        assert_eq!(agreed(900, Vec::new()), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_jump_counts_only_after_a_day() {
        let (time, day, year) = (SteadyTime::default(), micros(JUMP_COUNTS_AFTER), 1 << 45);
        assert_eq!(time.confirm(5), 5);
        assert_eq!(time.confirm(year), 5);
        tokio::time::advance(JUMP_COUNTS_AFTER / 2).await;
        assert_eq!(time.confirm(year + day / 2), 5 + day / 2);
        // The clock is set right, and jumps again.
        assert_eq!(time.confirm(7 + day / 2), 7 + day / 2);
        assert_eq!(time.confirm(year), 7 + day / 2);
        tokio::time::advance(JUMP_COUNTS_AFTER).await;
        assert_eq!(time.confirm(year + day), year + day);
    }
}
