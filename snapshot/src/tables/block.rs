//! Finds rows in a stored block, without decoding the others.
//!
//! It knows version 2 of SlateDB's format, in which fixed numbers are big-endian:
//!
//! ```text
//! stored block: block, maybe compressed | CRC-32 of that
//! block:        rows | offsets, 2 bytes each | their count, 2 bytes
//! row:          3 varints: bytes shared with the key before, other bytes of the key, bytes of the value
//!               | other bytes of the key | value | sequence number, 8 bytes | flags | times, 8 bytes each
//! ```
//! Anything unexpected gives `None` or an error. The caller then asks SlateDB, which also deals with damage.

use bytes::{Buf as _, Bytes};
use slatedb::{ValueDeletable, config::CompressionCodec};

use crate::SnapshotError;

/// The version of tables whose blocks can be read here.
pub(super) const FORMAT: u64 = 2;

const VALUE: u8 = 0;
const TOMBSTONE: u8 = 1;
const MERGE: u8 = 8;
/// Each of these flags announces one time.
const TIMES: u8 = 2 | 4;

/// One row of a block.
struct Row<'a> {
    /// Its key has so many bytes of the key before, and then `suffix`.
    shared: usize,
    suffix: &'a [u8],
    value: &'a [u8],
    kind: fn(Bytes) -> ValueDeletable,
}

impl<'a> Row<'a> {
    #[inline]
    fn take(rows: &mut &'a [u8]) -> Option<Self> {
        let (shared, other, length) = (varint(rows)?, varint(rows)?, varint(rows)?);
        let (suffix, value) = (rows.split_off(..other)?, rows.split_off(..length)?);
        let flags = rows.split_off(..9)?[8];
        rows.split_off(..8 * (flags & TIMES).count_ones() as usize)?;
        let kind: fn(Bytes) -> ValueDeletable = match flags & !TIMES {
            VALUE => ValueDeletable::Value,
            MERGE => ValueDeletable::Merge,
            TOMBSTONE => |_| ValueDeletable::Tombstone,
            _ => return None,
        };
        Some(Self { shared, suffix, value, kind })
    }
}

/// Reads the rows of a block in order.
pub(super) struct BlockRows {
    rest: Bytes,
    /// The key of the row before `rest`.
    key: Vec<u8>,
}

impl BlockRows {
    pub(super) fn new(stored: &Bytes, codec: Option<CompressionCodec>) -> Option<Self> {
        let mut rest = unpack(stored, codec)?;
        let (rows, offsets) = rest.split_last_chunk()?;
        let length = rows.len().checked_sub(2 * usize::from(u16::from_be_bytes(*offsets)))?;
        rest.truncate(length);
        Some(Self { rest, key: Vec::new() })
    }

    /// The next row after those whose keys are to be skipped; `None` at the end.
    pub(super) fn next_after(
        &mut self,
        is_skipped: impl Fn(&[u8]) -> bool,
    ) -> Result<Option<(Bytes, ValueDeletable)>, SnapshotError> {
        let (mut rows, mut found) = (&self.rest[..], None);
        while found.is_none() && !rows.is_empty() {
            let row = Row::take(&mut rows).filter(|row| row.shared <= self.key.len());
            let row = row.ok_or_else(|| SnapshotError::Corrupt("a row of a block".to_owned()))?;
            self.key.truncate(row.shared);
            self.key.extend_from_slice(row.suffix);
            if !is_skipped(&self.key) {
                found = Some((
                    Bytes::copy_from_slice(&self.key),
                    (row.kind)(self.rest.slice_ref(row.value)),
                ));
            }
        }
        let read = self.rest.len() - rows.len();
        self.rest.advance(read);
        Ok(found)
    }
}

/// The key's values in a stored block, newest first.
pub(super) fn values(
    stored: &Bytes,
    codec: Option<CompressionCodec>,
    key: &[u8],
) -> Option<Vec<ValueDeletable>> {
    let block = BlockRows::new(stored, codec)?.rest;
    let mut rows = &block[..];
    let mut values = Vec::new();
    // Number of bytes with which both `key` and the last row's key begin.
    let mut matched = 0;
    while !rows.is_empty() {
        let Row { shared, suffix, value, kind } = Row::take(&mut rows)?;
        if shared <= matched {
            matched =
                shared + suffix.iter().zip(&key[shared..]).take_while(|(a, b)| a == b).count();
            if matched == key.len() && matched == shared + suffix.len() {
                values.push(kind(block.slice_ref(value)));
            }
        }
    }
    Some(values)
}

/// The memory that [`values`] takes in addition to a stored block.
pub(super) fn unpacked_bytes(stored: &[u8], codec: Option<CompressionCodec>) -> usize {
    let length = stored.first_chunk().filter(|_| codec.is_some());
    // The checksum is not checked yet. LZ4 packs at most 255 bytes into one.
    length.map_or(0, |length| (u32::from_le_bytes(*length) as usize).min(255 * stored.len()))
}

fn unpack(stored: &Bytes, codec: Option<CompressionCodec>) -> Option<Bytes> {
    let (packed, checksum) = stored.split_last_chunk()?;
    if crc32fast::hash(packed) != u32::from_be_bytes(*checksum) {
        return None;
    }
    match codec {
        None => Some(stored.slice_ref(packed)),
        Some(CompressionCodec::Lz4) => {
            lz4_flex::decompress_size_prepended(packed).ok().map(Bytes::from)
        }
        Some(_) => None,
    }
}

fn varint(bytes: &mut &[u8]) -> Option<usize> {
    let mut number = 0;
    for shift in [0, 7, 14, 21, 28] {
        let byte = *bytes.split_off_first()?;
        number |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}
