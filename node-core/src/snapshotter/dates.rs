//! The dates that a step leaves in the history and in the feed, also if this node's clock cannot be trusted.
//!
//! Invariant: no wrong clock of this node makes a step look old. The history would take its writes for earlier ones, and
//! sweeps would delete it too soon.

use std::time::Duration;

use tako_snapshot::Meta;
use tako_types::limits::CLOCK_DRIFT_MAX;

use super::{Snapshotter, gather::Gathered};

/// True if `later` is further after `earlier` than clocks may differ.
fn is_far_after(later_micros: u64, earlier_micros: u64) -> bool {
    CLOCK_DRIFT_MAX < Duration::from_micros(later_micros.saturating_sub(earlier_micros))
}

impl Snapshotter {
    /// False while this node has only its own clock to go by, although the cluster has others.
    pub(super) fn knows_the_time(&self) -> bool {
        let own = self.engine.clock().machine_micros();
        self.replica_client.membership.agreed_micros(own).is_some()
    }

    /// The date of a step in the history. It is the present time, unless the step's sources show that an unchecked clock
    /// is behind. Then the step counts as written right after the last of them.
    pub(super) fn date_of_step(&self, base: &Meta, gathered: &Gathered) -> u64 {
        let now = self.engine.clock().now_micros();
        if self.knows_the_time() {
            return now;
        }
        let writes = gathered.newest.values().map(|(version, _)| version.micros);
        let newest = writes.chain(base.log.as_ref().map(|mark| mark.micros)).max();
        newest.filter(|micros| is_far_after(*micros, now)).unwrap_or(now)
    }

    /// The date of a step's changes in the feed; `None` unless it is sure that the time is about `now_micros`.
    pub(super) fn date_of_changes(&self, now_micros: u64) -> Option<u64> {
        let passed = self.replica_client.passed_micros(now_micros);
        (self.knows_the_time() && !is_far_after(now_micros, passed)).then_some(passed)
    }
}
