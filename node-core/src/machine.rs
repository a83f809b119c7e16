//! Memory limit of this process, and the shares of memory and disk that work and each cache may use.

mod control_group;
mod physical;

use std::{fs, path::Path};

use tako_types::config::{CacheSettings, ClusterSettings};

/// Least memory with which a node keeps its limit.
pub const MEMORY_BYTES_MIN: u64 = 256 << 20;
/// SQL processes may always take one part in this many of the memory, in addition to the shares.
pub const SQL_PART: u64 = 8;
/// Used if the system reports no memory size.
const ASSUMED_BYTES: u64 = 1 << 30;
/// Work gets a quarter of the memory, but half up to this size.
const WORK_BYTES_AMPLE: u64 = 256 << 20;
/// A step holds four copies of a value, and values have up to 32 MiB by default.
const WORK_BYTES_MIN: u64 = 136 << 20;
/// Caches keep this much, or three quarters of a smaller memory.
const CACHES_BYTES_MIN: u64 = 64 << 20;
/// Shares of the memory that work leaves: one part in this many. Filters and indexes get the rest.
const RECORDS_PART: u64 = 3;
const BLOCKS_PART: u64 = 12;
const JOURNAL_PART: u64 = 6;
const UNCOVERED_PART: u64 = 6;
/// Least sizes of these shares, unless they are configured.
const RECORDS_BYTES_MIN: u64 = 32 << 20;
const BLOCKS_BYTES_MIN: u64 = 16 << 20;
const JOURNAL_BYTES_MIN: u64 = 32 << 20;
/// A read without filters and indexes costs a hundred times as much.
const METADATA_BYTES_MIN: u64 = 12 << 20;
/// If filters and indexes need more room, records keep one part in this many of their own.
const RECORDS_LEAST_PART: u64 = 4;
/// Memory of one uncovered record in the index, besides its value.
const UNCOVERED_RECORD_BYTES: u64 = 200;

/// The shares of a node's memory, in bytes. None of it is reserved in advance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryBudgets {
    /// Work in progress: bodies, answers, steps and compactions. SQL processes get what all shares leave unused.
    pub work: u64,
    /// Recently read or written records.
    pub records: u64,
    /// Part of `records` that remains for records after filters and indexes have outgrown their own
    /// room.
    pub records_least: u64,
    /// Blocks of snapshots.
    pub blocks: u64,
    /// Filters and indexes of snapshots, in addition to the room that records give up.
    pub metadata: u64,
    /// Uncovered records in memory; further ones are read from the journal's files.
    pub journal: u64,
    /// Limit for the number of uncovered records; writes slow down near it.
    pub uncovered_records: u64,
}

impl MemoryBudgets {
    /// Takes the configured sizes. A size that is not configured grows with `memory`, the memory that
    /// this process may use.
    #[must_use]
    pub fn new(settings: &ClusterSettings, memory: u64) -> Self {
        let (cache, journal) = (&settings.cache, settings.journal.memory_bytes);
        let work = (memory / 4).max((memory / 2).min(WORK_BYTES_AMPLE)).max(WORK_BYTES_MIN);
        // Below the least memory, work may exceed the limit.
        let least = (memory / 4 * 3).min(CACHES_BYTES_MIN);
        let caches = memory.saturating_sub(work).max(least);
        let mut rest = caches - caches / UNCOVERED_PART;
        let mut or_part = |set: Option<u64>, min: u64, part| {
            // The least sizes hold only where they fit. A control group of 256 MiB leaves less.
            let share =
                if MEMORY_BYTES_MIN <= memory { min.max(caches / part) } else { caches / part };
            rest = rest.saturating_sub(share);
            set.unwrap_or(share)
        };
        let records = or_part(cache.records_bytes, RECORDS_BYTES_MIN, RECORDS_PART);
        let blocks = or_part(cache.memory_bytes, BLOCKS_BYTES_MIN, BLOCKS_PART);
        let journal = or_part(journal, JOURNAL_BYTES_MIN, JOURNAL_PART);
        let is_set = cache.records_bytes.is_some();
        Self {
            work,
            records,
            records_least: if is_set { records } else { records / RECORDS_LEAST_PART },
            blocks,
            metadata: rest.max(METADATA_BYTES_MIN),
            journal,
            uncovered_records: caches / UNCOVERED_PART / UNCOVERED_RECORD_BYTES,
        }
    }

    /// The index of uncovered records.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.uncovered_records * UNCOVERED_RECORD_BYTES
    }

    /// The longest value whose step fits into the memory for work.
    #[must_use]
    pub fn value_bytes_max(&self) -> u64 {
        self.work / 4
    }

    /// The sum of all shares. It exceeds the memory if that is too small, or if larger caches are configured.
    #[must_use]
    pub fn total(&self) -> u64 {
        let all = [self.work, self.records, self.blocks, self.metadata, self.journal, self.index()];
        all.into_iter().fold(0, u64::saturating_add)
    }
}

/// The memory for work of a proxy that may use `memory` bytes. The rest is for its connections.
#[must_use]
pub fn proxy_work_bytes(memory: u64) -> u64 {
    (memory / 4 * 3).max(WORK_BYTES_MIN)
}

/// Disk space for copies of tables, in bytes. `None` disables copies. `Some(None)` means the
/// default: copies use whatever disk space stays free.
#[must_use]
pub fn disk_budget(settings: &CacheSettings) -> Option<Option<u64>> {
    (settings.disk_bytes != Some(0)).then_some(settings.disk_bytes)
}

/// Memory of the machine or limit of the process's control group, whichever is lower, in bytes.
#[must_use]
pub fn memory_bytes() -> u64 {
    let read = |path: &Path| fs::read_to_string(path).ok();
    let (machine, group) = (physical::bytes(read), control_group::limit(read));
    machine.into_iter().chain(group).min().unwrap_or(ASSUMED_BYTES)
}

/// The memory that a process divides without `--memory`. It may take a quarter more, so that is four fifths of
/// [`memory_bytes`].
#[must_use]
pub fn default_memory_bytes() -> u64 {
    memory_bytes() / 5 * 4
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_configured_follows_the_memory_and_what_is_stays() {
        let gib = 1 << 30;
        let mut settings = ClusterSettings::default();
        let large = MemoryBudgets::new(&settings, 16 * gib);
        assert_eq!((large.records, large.blocks, large.metadata), (4 * gib, gib, 3 * gib));
        assert_eq!(large.journal, 2 * gib);
        let least = MemoryBudgets::new(&settings, MEMORY_BYTES_MIN);
        assert_eq!((least.blocks, least.journal), (BLOCKS_BYTES_MIN, JOURNAL_BYTES_MIN));
        let in_a_group = MemoryBudgets::new(&settings, MEMORY_BYTES_MIN / 5 * 4);
        assert!(in_a_group.total() <= MEMORY_BYTES_MIN / 5 * 4, "{in_a_group:?}");
        settings.cache.records_bytes = Some(7 << 20);
        settings.journal.memory_bytes = Some(0);
        let set = MemoryBudgets::new(&settings, 16 * gib);
        assert_eq!((set.records, set.records_least, set.journal), (7 << 20, 7 << 20, 0));
    }

    #[test]
    fn the_shares_add_up_to_the_memory_from_the_least_one_on() {
        for mib in (256..2_048).chain([4_096, 100_000]) {
            let budgets = MemoryBudgets::new(&ClusterSettings::default(), mib << 20);
            assert!(((mib - 1) << 20..=mib << 20).contains(&budgets.total()), "{mib}: {budgets:?}");
        }
    }

    #[test]
    fn the_default_and_its_extra_quarter_fit_into_the_machine() {
        assert!((1..=memory_bytes()).contains(&(default_memory_bytes() / 4 * 5)));
    }
}
