//! The fields of a record that a listing needs: all except the value.

use crate::Version;

/// A record without its value. Of two records of one key, the merge keeps the greater one, if their
/// versions or tombstone marks differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct RecordStat {
    /// The version, which identifies the write.
    pub version: Version,
    /// True if the key was deleted.
    pub is_tombstone: bool,
    /// Microseconds since the Unix epoch; 0 = never.
    pub expires_at_micros: u64,
    /// Length of the value.
    pub value_bytes: u64,
}

/// The expiry that marks the head of a deleted segment, which stays for its history. So listings can leave it out
/// without reading it. The time is in the year 9999, and no other head has an expiry.
pub const DELETED_SEGMENT_EXPIRY: u64 = 253_370_764_800_000_000;

impl RecordStat {
    /// Makes the entry of a value that does not expire.
    #[must_use]
    pub fn value(version: Version, value_bytes: usize) -> Self {
        Self { version, value_bytes: value_bytes as u64, ..Self::default() }
    }

    /// True for a value that has not expired at `now_micros` (microseconds since the Unix epoch).
    #[must_use]
    pub fn is_live_at(&self, now_micros: u64) -> bool {
        let expires = self.expires_at_micros;
        !self.is_tombstone && (expires == 0 || expires > now_micros)
    }
}
