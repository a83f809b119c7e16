//! The orders and reports of scrubs and audits.

use tako_types::PartitionId;

/// The work for a scrub.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ScrubOrder {
    /// True to start a scrub. False only asks for progress, and the other fields are ignored.
    pub start: bool,
    /// Partitions whose snapshots are checked; at most `PARTITIONS_MAX`.
    pub partitions: Vec<PartitionId>,
    /// True to check the node's own journal files too.
    pub journal: bool,
    /// Treatment of orphans: files in the object store that nothing refers to.
    pub orphans: OrphanOrder,
}

/// The treatment of orphans. Unknown numbers on the wire are read as `Leave`, which does least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[repr(u8)]
pub enum OrphanOrder {
    /// Do not search for them.
    #[default]
    Leave = 0,
    /// Search and report them.
    Find = 1,
    /// Search, and delete those that are old enough.
    Delete = 2,
}

impl OrphanOrder {
    /// Reads an order from its number.
    #[must_use]
    pub fn from_wire(number: u8) -> Self {
        match number {
            1 => Self::Find,
            2 => Self::Delete,
            _ => Self::Leave,
        }
    }
}

/// The progress and the findings of a node's scrubs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ScrubReport {
    /// Requested partitions whose check has not finished, in their order.
    pub waiting: Vec<PartitionId>,
    /// True while a requested check of the journal has not finished.
    pub journal_waiting: bool,
    /// True while a requested search for orphans has not finished.
    pub orphans_waiting: bool,
    /// The last check of each partition on this node, ascending; at most `PARTITIONS_MAX`.
    pub partitions: Vec<PartitionScrub>,
    /// The last check of the journal.
    pub journal: JournalScrub,
    /// The last search for orphans.
    pub orphans: OrphanReport,
    /// Descriptions of the latest findings.
    pub findings: Vec<String>,
}

/// One check of a partition's snapshot. Times are microseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PartitionScrub {
    /// The partition.
    pub partition: PartitionId,
    /// True while the check runs.
    pub running: bool,
    /// True if the check reached the last row. Unreadable rows count as reached.
    pub whole: bool,
    /// Start time.
    pub begun_micros: u64,
    /// End time; 0 while the check runs.
    pub ended_micros: u64,
    /// Approximate size of the partition's tables in bytes.
    pub total_bytes: u64,
    /// Bytes of keys and records read.
    pub bytes: u64,
    /// Records read.
    pub records: u64,
    /// Damaged rows.
    pub bad: u64,
    /// Damaged records that were repaired with an intact copy from a replica.
    pub healed: u64,
    /// Ranges that could not be read at all.
    pub unreadable: u64,
    /// Keys for which a replica's cache was older than the snapshot.
    pub stale: u64,
}

/// One check of a node's journal files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct JournalScrub {
    /// End time in microseconds since the Unix epoch; 0 if there was no check yet.
    pub ended_micros: u64,
    /// Files read.
    pub files: u64,
    /// Files found damaged.
    pub bad: u64,
    /// Entries in damaged files that were still needed and cannot be read back.
    pub lost: u64,
}

/// One search for orphans: files in the object store that nothing refers to.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OrphanReport {
    /// End time in microseconds since the Unix epoch; 0 if there was no search yet.
    pub ended_micros: u64,
    /// Number of orphans found.
    pub found: u64,
    /// Number of orphans deleted.
    pub deleted: u64,
    /// Descriptions of the orphans with their paths. The list is cut short if there are many.
    pub listed: Vec<String>,
    /// The reason why the store could not be searched.
    pub failed: Option<String>,
}

/// The result of comparing a replica's caches with a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AuditAnswer {
    /// True if the replica's view is older than the step, so that nothing was compared.
    pub behind: bool,
    /// Keys compared.
    pub checked: u64,
    /// Keys for which the cache was older than the snapshot. These entries were corrected.
    pub stale: u64,
}
