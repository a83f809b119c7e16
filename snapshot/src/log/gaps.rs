//! The evidence by which a reader notices that objects of the log are missing.
//!
//! - Each flush *tallies* the sections that earlier flushes of its writer had. So any later flush shows a gap, and says
//!   which partitions it concerns. A failed upload is in no tally, and a swept object in none that still counts.
//! - Before a flush may follow one of its steps, a writer creates the object `begun`. So a folder that is gone differs
//!   from one into which nothing was flushed.
//!
//! Writers of release 0.2.0 do neither. Their names lack [`WRITER_SUFFIX`].

use std::collections::BTreeMap;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use object_store::path::Path;
use tako_types::{NodeId, PartitionId, StepNumber, Version};

use super::LOG;
use crate::{SnapshotError, Snapshots, snapshots::Shared};

pub(super) const BEGUN: &str = "begun";
/// The end of the name of each writer that creates [`BEGUN`].
const WRITER_SUFFIX: &str = "v2";
const TALLIES_FORMAT: u8 = 1;
/// Hexadecimal digits of a version's origin.
const ORIGIN_DIGITS: usize = 16;

/// The name of a process's folder in the log. `unique` is a version of this process from its start.
#[must_use]
pub fn writer_name(node: &NodeId, unique: Version) -> String {
    format!("{node}.{:x}{:016x}{WRITER_SUFFIX}", unique.micros, unique.origin)
}

/// The time at which a writer started, in microseconds since the Unix epoch.
pub(super) fn started_micros(writer: &str) -> Option<u64> {
    let digits = writer.rsplit_once('.')?.1.trim_end_matches(WRITER_SUFFIX);
    u64::from_str_radix(digits.get(..digits.len().checked_sub(ORIGIN_DIGITS)?)?, 16).ok()
}

/// The sections on top of one step that a writer has stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tally {
    /// The partition.
    pub partition: PartitionId,
    /// The step.
    pub base: StepNumber,
    /// The number of sections whose uploads were confirmed.
    pub sections: u32,
    /// The end of the step's [numbers](crate::LogMark::objects). Readers look at no flush after that one.
    pub objects_end: u64,
}

/// The tallies of one writer.
#[derive(Debug, Default)]
pub struct Tallies(BTreeMap<(PartitionId, StepNumber), Tally>);

impl Tallies {
    /// Replaces the tally of a step.
    pub fn set(&mut self, tally: Tally) {
        self.0.insert((tally.partition, tally.base), tally);
    }

    /// The note of the flush with this number. Forgets the tallies that no reader will look for.
    pub fn note(&mut self, number: u64) -> Bytes {
        self.0.retain(|_, tally| number <= tally.objects_end);
        let mut note = BytesMut::new();
        note.put_u8(TALLIES_FORMAT);
        for tally in self.0.values() {
            note.put_u16(tally.partition.0);
            note.put_u64(tally.base.0);
            note.put_u32(tally.sections);
        }
        note.freeze()
    }
}

/// The number of sections on top of a step that the flushes before this one had; `None` if the note has no tallies.
pub(super) fn tallied(note: &[u8], p: PartitionId, base: StepNumber) -> Option<u32> {
    let mut rest = note.strip_prefix(&[TALLIES_FORMAT])?;
    while !rest.is_empty() {
        let step = (rest.try_get_u16().ok()?, rest.try_get_u64().ok()?);
        let sections = rest.try_get_u32().ok()?;
        if step == (p.0, base.0) {
            return Some(sections);
        }
    }
    Some(0)
}

impl Snapshots {
    /// Creates the object that shows that a writer's folder exists.
    ///
    /// # Errors
    /// [`SnapshotError`]; then no flush may follow a step of this writer.
    pub async fn begin_log(&self, writer: &str) -> Result<(), SnapshotError> {
        let path = self.shared.begun_path(writer);
        Ok(self.shared.store.overwrite(&path, Bytes::from_static(b"1")).await?)
    }

    /// Describes the damage if the folder of a writer is gone. Cost: one GET.
    ///
    /// # Errors
    /// [`SnapshotError`] if the store fails.
    pub async fn missing_log_folder(&self, writer: &str) -> Result<Option<String>, SnapshotError> {
        self.shared.missing_folder(writer).await
    }
}

impl Shared {
    pub(super) fn begun_path(&self, writer: &str) -> Path {
        self.store.path(&format!("{LOG}/{writer}/{BEGUN}"))
    }

    /// Describes the damage if the folder of a writer is gone.
    pub(super) async fn missing_folder(
        &self,
        writer: &str,
    ) -> Result<Option<String>, SnapshotError> {
        let is_missing = writer.ends_with(WRITER_SUFFIX)
            && self.store.read(&self.begun_path(writer)).await?.is_none();
        Ok(is_missing.then(|| {
            format!("{LOG}/{writer}/{BEGUN} is missing, so the log uploads in that folder may be missing too")
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A change of these golden bytes is a change of the format.
    #[test]
    fn a_note_has_the_tallies_up_to_the_flush_after_their_numbers() {
        let (p, base, mut tallies) = (PartitionId(1), StepNumber(2), Tallies::default());
        tallies.set(Tally { partition: p, base, sections: 3, objects_end: 9 });
        let note = tallies.note(9);
        assert_eq!(note, &b"\x01\0\x01\0\0\0\0\0\0\0\x02\0\0\0\x03"[..]);
        assert_eq!([base, StepNumber(1)].map(|it| tallied(&note, p, it)), [Some(3), Some(0)]);
        assert_eq!((tallied(&tallies.note(10), p, base), tallied(b"", p, base)), (Some(0), None));
    }

    #[test]
    fn the_name_of_a_writer_of_any_release_shows_its_start() {
        let name = writer_name(&NodeId::new("n.1"), Version { micros: 0x1f, origin: 2 });
        assert_eq!(name, "n.1.1f0000000000000002v2");
        let starts = [&name, "n1.1f0000000000000002", "n1.0", "other"].map(started_micros);
        assert_eq!(starts, [Some(0x1f), Some(0x1f), None, None]);
    }
}
