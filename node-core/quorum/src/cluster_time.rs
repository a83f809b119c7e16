//! Judges this process's clock by those of the nodes, and replaces it while it is far off.
//!
//! Invariants:
//! - A clock that jumps is found out by its next reading, not by the next gossip. For that, the steady clock carries on
//!   the time on which the nodes last agreed.
//! - No clock decides by itself. While no two agree and no time is carried on, all count as wrong.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use tako_types::{Clock, limits::CLOCK_DRIFT_MAX};
use tokio::{sync::Notify, time::Instant};

/// A clock that is further off issues no versions. Two clocks then differ by at most the permitted drift.
const OFFSET_MAX: Duration = Duration::from_secs(CLOCK_DRIFT_MAX.as_secs() / 2);

/// The time of the cluster. All times are microseconds since the Unix epoch.
#[derive(Debug)]
pub(crate) struct ClusterTime {
    start: Instant,
    /// The cluster's time at `start`; 0 if no other clock can tell it.
    at_start_micros: AtomicU64,
    /// The distance of this process's clock from it, at the last comparison.
    offset_micros: AtomicU64,
    is_unchecked: AtomicBool,
    /// Notified while a write waits for the first comparison with another clock.
    pub(crate) awaited: Notify,
    /// True once a comparison of at least three clocks had a result.
    has_voted: AtomicBool,
    /// True once this process was the only node, whose clock is the cluster's.
    was_alone: AtomicBool,
    /// See [`Membership::confirm_time`](crate::membership::Membership::confirm_time).
    pub(crate) is_confirmed: AtomicBool,
}

impl Default for ClusterTime {
    fn default() -> Self {
        Self {
            start: Instant::now(),
            at_start_micros: 0.into(),
            offset_micros: 0.into(),
            is_unchecked: false.into(),
            awaited: Notify::new(),
            has_voted: false.into(),
            was_alone: false.into(),
            is_confirmed: false.into(),
        }
    }
}

impl ClusterTime {
    /// Takes the median of the nodes' clocks and of the time so far, if a second one agrees with it. Otherwise the time so
    /// far stays. `told` is the agreed time by another node's report, for a process that knows none yet.
    pub(crate) fn compare(&self, own: u64, clocks: Vec<u64>, told: Option<u64>) {
        let so_far = self.agreed(own).or(told);
        self.is_unchecked.store(so_far.is_none() && clocks.is_empty(), Ordering::Relaxed);
        // A time that came from one other node must not count twice against this clock and a third.
        let is_first_vote = 2 <= clocks.len() && !self.has_voted.load(Ordering::Relaxed);
        let voted = vote(own, so_far.filter(|_| !is_first_vote), &clocks);
        self.has_voted.fetch_or(is_first_vote && voted.is_some(), Ordering::Relaxed);
        if let Some(agreed) = voted.or(so_far) {
            self.set(own, agreed);
        } else {
            // The clock may be wrong from the start. Its time must not be carried on after it is set right.
            let offset = clocks.iter().map(|other| other.abs_diff(own)).max();
            self.offset_micros.store(offset.unwrap_or(0), Ordering::Relaxed);
        }
    }

    /// True if gossip has tried to check this process's clock, but has heard no node since its start.
    pub(crate) fn is_unchecked(&self) -> bool {
        self.is_unchecked.load(Ordering::Relaxed)
    }

    /// Notes that the cluster's time is `agreed`, while this process's clock shows `own`.
    pub(crate) fn set(&self, own: u64, agreed: u64) {
        self.at_start_micros.store(agreed.saturating_sub(self.elapsed_micros()), Ordering::Relaxed);
        self.offset_micros.store(own.abs_diff(agreed), Ordering::Relaxed);
    }

    /// Trusts this process's clock, because the cluster has no other.
    pub(crate) fn forget(&self) {
        self.set(0, 0);
        self.is_unchecked.store(false, Ordering::Relaxed);
        self.was_alone.store(true, Ordering::Relaxed);
    }

    /// The cluster's time while this process's clock shows `own`; `None` if nothing but that clock tells it.
    pub(crate) fn agreed(&self, own: u64) -> Option<u64> {
        self.now().or(self.was_alone.load(Ordering::Relaxed).then_some(own))
    }

    /// How far the clock that shows `own` is off, if that is too far.
    pub(crate) fn fault(&self, own: u64) -> Option<Duration> {
        let present = self.now().map_or(0, |now| own.abs_diff(now));
        let offset = Duration::from_micros(present.max(self.offset_micros.load(Ordering::Relaxed)));
        (OFFSET_MAX < offset).then_some(offset)
    }

    /// True if another node's clock, which shows `other`, is too far off.
    pub(crate) fn is_far_from(&self, other: u64) -> bool {
        self.now().is_some_and(|now| OFFSET_MAX < Duration::from_micros(now.abs_diff(other)))
    }

    /// `own`, or the cluster's time if `own` is too far from it.
    fn limit(&self, own: u64) -> u64 {
        let is_far = |now: &u64| OFFSET_MAX < Duration::from_micros(own.abs_diff(*now));
        self.now().filter(is_far).unwrap_or(own)
    }

    fn now(&self) -> Option<u64> {
        let at_start = self.at_start_micros.load(Ordering::Relaxed);
        (0 < at_start).then(|| at_start.saturating_add(self.elapsed_micros()))
    }

    fn elapsed_micros(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX)
    }
}

/// The median of `others` and of `so_far` or else `own`; of two middle ones, that nearer to `own`. `None` if it is far from
/// all the others of these times.
fn vote(own: u64, so_far: Option<u64>, others: &[u64]) -> Option<u64> {
    let mut times = [others, &[so_far.unwrap_or(own)]].concat();
    times.sort_unstable();
    let middle = &times[(times.len() - 1) / 2..=times.len() / 2];
    let median = middle.iter().copied().min_by_key(|it| it.abs_diff(own))?;
    let all = others.iter().copied().chain(so_far).chain([own]);
    let near = all.filter(|it| Duration::from_micros(it.abs_diff(median)) <= OFFSET_MAX);
    (2 <= near.count()).then_some(median)
}

/// True if there are several clocks, and no two of them agree.
pub(crate) fn all_differ(mut clocks: Vec<u64>) -> bool {
    clocks.sort_unstable();
    let is_far = |pair: &[u64]| OFFSET_MAX < Duration::from_micros(pair[1] - pair[0]);
    2 <= clocks.len() && clocks.windows(2).all(is_far)
}

/// The machine's clock, or the cluster's time while the machine's is far off. A date from the future would stay in
/// snapshots and histories after the clock is set right, because their times never go back. By a time of the past, new
/// values would expire at once, and expired tokens would count.
#[derive(Debug)]
pub(crate) struct CheckedClock {
    pub(crate) machine: Arc<dyn Clock>,
    pub(crate) cluster: Arc<ClusterTime>,
}

impl Clock for CheckedClock {
    fn now_micros(&self) -> u64 {
        self.cluster.limit(self.machine.now_micros())
    }

    fn machine_micros(&self) -> u64 {
        self.machine.now_micros()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400_000_000;
    const NOW: u64 = 20_000 * DAY;
    const OFF: Option<Duration> = Some(Duration::from_micros(DAY));

    #[tokio::test(start_paused = true)]
    async fn one_node_with_a_wrong_clock_does_not_move_the_median() {
        let time = ClusterTime::default();
        time.compare(NOW, vec![NOW + DAY, NOW + 10], None);
        assert_eq!(time.fault(NOW), None);
        time.compare(NOW, vec![NOW + DAY], None);
        assert_eq!(time.fault(NOW), None);
        // All others agree, so this process's clock is wrong.
        time.compare(NOW, vec![NOW + DAY, NOW + DAY], None);
        assert_eq!(time.fault(NOW), OFF);
    }

    #[tokio::test(start_paused = true)]
    async fn a_jump_shows_at_once_and_also_with_one_other_clock_or_none() {
        let right = NOW + DAY;
        for wrong in [right + DAY, right - DAY] {
            let time = ClusterTime::default();
            time.compare(NOW, vec![NOW, NOW], None);
            tokio::time::advance(Duration::from_micros(DAY)).await;
            assert_eq!((time.fault(right), time.limit(right + 5)), (None, right + 5));
            assert_eq!((time.fault(wrong), time.limit(wrong)), (OFF, right));
            for others in [vec![right, right], vec![right], Vec::new()] {
                time.compare(wrong, others, None);
                assert_eq!((time.fault(wrong), time.limit(wrong)), (OFF, right));
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_clock_that_is_set_before_any_other_is_heard_counts_at_once() {
        let time = ClusterTime::default();
        time.compare(NOW + DAY, Vec::new(), None);
        assert_eq!((time.fault(NOW), time.limit(NOW)), (None, NOW));
    }

    #[tokio::test(start_paused = true)]
    async fn a_jump_counts_if_the_other_clocks_share_it_or_the_cluster_has_none() {
        let time = ClusterTime::default();
        time.compare(NOW, vec![NOW], None);
        time.compare(NOW + DAY, vec![NOW + DAY], None);
        assert_eq!(time.fault(NOW + DAY), None);
        time.forget();
        assert_eq!((time.fault(NOW + 2 * DAY), time.limit(NOW + 2 * DAY)), (None, NOW + 2 * DAY));
    }

    #[tokio::test(start_paused = true)]
    async fn of_two_different_clocks_neither_counts_until_one_is_set() {
        let time = ClusterTime::default();
        time.compare(NOW - DAY, vec![NOW], None);
        assert_eq!((time.fault(NOW - DAY), time.agreed(NOW - DAY)), (OFF, None));
        time.compare(NOW, vec![NOW], None);
        assert_eq!((time.fault(NOW), time.agreed(NOW)), (None, Some(NOW)));
    }

    #[tokio::test(start_paused = true)]
    async fn the_time_that_one_node_tells_counts_until_there_are_three_clocks() {
        let (time, wrong) = (ClusterTime::default(), NOW + DAY);
        time.compare(NOW, vec![wrong], Some(wrong));
        assert_eq!((time.fault(NOW), time.limit(NOW)), (OFF, wrong));
        time.compare(NOW, vec![wrong, NOW], Some(wrong));
        assert_eq!((time.fault(NOW), time.limit(NOW)), (None, NOW));
    }

    #[tokio::test(start_paused = true)]
    async fn two_clocks_that_are_wrong_differently_do_not_outvote_the_right_one() {
        let (behind, far_behind) = (NOW - DAY, NOW - 3 * DAY);
        let right = ClusterTime::default();
        right.compare(NOW, vec![NOW, NOW], None);
        right.compare(NOW, vec![behind, far_behind], None);
        assert_eq!((right.fault(NOW), right.limit(NOW)), (None, NOW));
        // The node whose clock is in the middle starts.
        let wrong = ClusterTime::default();
        wrong.compare(behind, vec![NOW, far_behind], None);
        assert!(wrong.fault(behind).is_some() && wrong.agreed(behind).is_none());
        wrong.compare(behind, vec![NOW, far_behind], Some(NOW));
        assert_eq!((wrong.fault(behind), wrong.limit(behind)), (OFF, NOW));
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_joins_with_a_wrong_clock_does_not_stop_the_only_one() {
        let time = ClusterTime::default();
        time.forget();
        time.compare(NOW, vec![NOW + DAY], None);
        assert_eq!(time.fault(NOW), None);
    }
}
