//! The stream of an export: a header, a line of JSON for each value, and an end. See docs/formats/export.md.
//!
//! Invariant: a stream with a header is read without an error only if it is complete and unchanged.

mod line;
mod reader;
#[cfg(test)]
mod tests;
mod writer;

pub(crate) use self::{line::Header, reader::Reader, writer::Writer};
use crate::entry::Entry;

/// The values of a stream up to some line.
#[derive(Debug, Clone, Default)]
pub(crate) struct Totals {
    pub(crate) values: u64,
    pub(crate) bytes: u64,
    checksum: crc32fast::Hasher,
}

impl Totals {
    /// Counts an entry. `line` has no line end.
    fn add(&mut self, entry: &Entry, line: &[u8]) {
        self.values += 1;
        self.bytes = self.bytes.saturating_add(entry.bytes());
        self.checksum.update(line);
    }

    fn crc32(&self) -> u32 {
        self.checksum.clone().finalize()
    }
}
