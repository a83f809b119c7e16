//! The record: encoded once, and then the same bytes on the wire, in the journal, in the cache and
//! in the snapshot.
//!
//! ```text
//! encode ──> Record ──> bytes() ──> wire, journal, cache, snapshot ──> decode ──> Record
//!                         merge: chooses which of two records of one key is kept
//! ```
//! Calls: the generated code. Called by: all code that handles values.

mod checksum;
mod codec;
mod merge;
mod prefix;
mod stamp;
#[cfg(test)]
mod tests;

pub use codec::{Marks, Record, RecordHead};
pub use merge::{merge, merge_encoded};
pub use prefix::Prefix;
pub use stamp::stamp;
