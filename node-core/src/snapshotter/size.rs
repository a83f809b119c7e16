//! Limits the size of a step to what the store takes in time, and to the node's memory.
//!
//! Each step has the same deadline, however slow the connection is. After a missed deadline, the
//! next step is half as large, so that it can finish. After quick steps, the size doubles again.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use tako_snapshot::writing_bytes;

use crate::engine::StepRecords;

/// A step's records take at most one part in this many of the memory for work, and one more record.
const MEMORY_PART: usize = 8;
/// Memory of a step for each record besides its bytes: keys, listing rows, and nodes of trees.
const ROW_BYTES: usize = 600;
/// Most bytes of records in one step; the next step writes the rest.
const BYTES_MAX: usize = 96 << 20;
const BYTES_MIN: usize = 256 << 10;
/// After a step that took at most this long, the next one may be twice as large.
const QUICK: Duration = Duration::from_secs(15);

/// The present limit, and the highest one.
#[derive(Debug)]
pub(super) struct StepSize(AtomicUsize, usize);

/// The memory that a step of these records takes.
pub(super) fn memory_bytes(StepRecords { count, bytes, longest }: StepRecords) -> usize {
    let writing = writing_bytes(bytes as u64, longest as u64);
    bytes + count * ROW_BYTES + usize::try_from(writing).unwrap_or(0)
}

impl StepSize {
    /// For a node with this much memory for work.
    pub(super) fn within(budget_bytes: usize) -> Self {
        let most = (budget_bytes / MEMORY_PART).clamp(BYTES_MIN, BYTES_MAX);
        Self(AtomicUsize::new(most), most)
    }

    /// Most bytes that the next step may write.
    pub(super) fn bytes_max(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Reports that a step of this size missed its deadline.
    pub(super) fn on_late(&self, bytes: usize) {
        let next = (bytes.min(self.bytes_max()) / 2).max(BYTES_MIN);
        self.0.store(next, Ordering::Relaxed);
        tracing::warn!(
            bytes,
            next,
            "a snapshot did not reach the store in time; the next ones are smaller"
        );
    }

    /// Reports that a step was committed after this time.
    pub(super) fn on_step(&self, took: Duration) {
        let now = self.bytes_max();
        if now < self.1 && took <= QUICK {
            self.0.store((2 * now).min(self.1), Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{BYTES_MAX, BYTES_MIN, StepSize};

    #[test]
    fn steps_shrink_until_the_line_carries_them_and_grow_again() {
        let size = StepSize::within(usize::MAX);
        // A connection of 100 kB/s, with at most one minute per step.
        let mut steps = 0;
        while 6_000_000 < size.bytes_max() {
            size.on_late(size.bytes_max());
            steps += 1;
        }
        assert!(steps <= 5, "{steps}");
        size.on_step(Duration::from_secs(50));
        assert!(size.bytes_max() <= 6_000_000, "a slow one is not followed by more");
        for _ in 0..8 {
            size.on_step(Duration::from_secs(1));
        }
        assert_eq!(size.bytes_max(), BYTES_MAX);
        for _ in 0..20 {
            size.on_late(100);
        }
        assert_eq!(size.bytes_max(), BYTES_MIN);
    }
}
