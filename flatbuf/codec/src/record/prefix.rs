//! Shares the bytes before a record's table among the records that a process keeps in memory.
//!
//! These bytes say which fields the record has and where, so there are only a few different ones. Without them, a
//! record is about 30 bytes shorter. Invariant: joining the parts of a split gives the record's bytes again.

use std::sync::OnceLock;

use bytes::Bytes;
use tako_types::Version;

use super::{Record, stamp::Unverified};

/// Different prefixes that are shared. Records with any other are not split.
const SHARED_MAX: usize = 64;
/// Longest prefix that is shared. One that lists all fields has at most 40 bytes.
const BYTES_MAX: usize = 48;

static SHARED: [OnceLock<Box<[u8]>>; SHARED_MAX] = [const { OnceLock::new() }; SHARED_MAX];

/// Stands for the first bytes of an encoded record, which may be none. It is valid only in this process.
#[derive(Debug, Clone, Copy)]
pub struct Prefix(u8);

impl Prefix {
    const NONE: Self = Self(u8::MAX);

    /// Splits the bytes of a record into its prefix and the rest, which has all fields.
    #[must_use]
    pub fn split(record: &Record) -> (Self, &[u8]) {
        let whole: &[u8] = record.bytes();
        let shared = || {
            let (prefix, rest) = Unverified::new(whole)?.split()?;
            let is_it =
                |known: &OnceLock<Box<[u8]>>| **known.get_or_init(|| prefix.into()) == *prefix;
            let at = (prefix.len() <= BYTES_MAX).then(|| SHARED.iter().position(is_it))??;
            Some((Self(u8::try_from(at).ok()?), rest))
        };
        shared().unwrap_or((Self::NONE, whole))
    }

    /// The bytes that it stands for.
    #[must_use]
    pub fn bytes(self) -> &'static [u8] {
        SHARED.get(usize::from(self.0)).and_then(OnceLock::get).map_or(&[], |bytes| bytes)
    }

    /// The bytes of the record that was split into this and `rest`.
    #[must_use]
    pub fn join(self, rest: &[u8]) -> Bytes {
        [self.bytes(), rest].concat().into()
    }

    /// As [`super::stamp`], for the record that was split into this and `rest`.
    #[must_use]
    pub fn stamp(self, rest: &[u8]) -> Option<(Version, u32)> {
        match self.bytes() {
            [] => super::stamp(rest),
            prefix => Some(Unverified::of_parts(prefix, rest)?.stamp()),
        }
    }
}
