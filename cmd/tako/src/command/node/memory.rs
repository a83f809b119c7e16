//! Tends a process's memory: returns what is free to the system, and decides when it may come in huge pages.
//!
//! Gigabytes of small records are read and written faster in huge pages. But the system also fills the gaps in
//! them. So they are off for a small process, when memory is short, and after much of it was freed.

use std::time::Duration;

use tako_segments::Segments;

use super::meter;
use crate::allocator;
use crate::failure::Failure;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Smaller processes gain little. Clearing a huge page also stalls a request while many processes start.
const RESIDENT_BYTES_MIN: u64 = 256 << 20;
/// Freed blocks of one part in this many of the memory go back to the system at once.
const LARGE_PART: u64 = 128;

/// Does this from now on, for a process that may use `memory` bytes with the SQL processes of `segments`.
pub(in crate::command) fn tend(memory: u64, segments: &Segments) -> Result<(), Failure> {
    allocator::return_at_once_from(usize::try_from(memory / LARGE_PART).unwrap_or(usize::MAX));
    tokio::spawn(follow_use(memory));
    let watched = segments.watch_memory(memory);
    watched.map_err(|error| Failure::unavailable(format!("cannot start a thread: {error}")))
}

/// Returns if it cannot measure the process's use.
async fn follow_use(memory: u64) {
    let mut highest = 0;
    while let Some(resident) = meter::resident_bytes() {
        allocator::purge();
        highest = resident.max(highest);
        allocator::allow_huge_pages(are_worth_it(resident, highest, memory));
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

fn are_worth_it(resident: u64, highest: u64, memory: u64) -> bool {
    (RESIDENT_BYTES_MIN.max(highest / 5 * 4)..memory / 2).contains(&resident)
}

#[cfg(test)]
mod tests {
    #[test]
    fn huge_pages_are_for_large_processes_that_have_room_and_did_not_shrink() {
        let mib = |resident: u64, highest: u64| {
            super::are_worth_it(resident << 20, highest << 20, 8 << 30)
        };
        assert!(mib(300, 300) && mib(2_500, 3_000));
        assert!(!mib(200, 200), "small");
        assert!(!mib(4_100, 4_100), "memory is short");
        assert!(!mib(900, 1_200), "much was freed");
    }
}
