//! Results as processes send them to each other ([`crate::Format::Items`]). Values keep their exact types.
//!
//! An item is its kind (1 byte), the number of its values (2 bytes), and the values. A value is its type
//! (1 byte), then 8 bytes for a number, or a length (4 bytes) and the content. Numbers are big-endian.
//!
//! Invariant: each piece of a result consists of whole items.

use bytes::{Buf as _, BufMut as _};
use rusqlite::types::ValueRef;

use crate::ScriptError;

const NULL: u8 = 0;
const INTEGER: u8 = 1;
const REAL: u8 = 2;
const TEXT: u8 = 3;
const BLOB: u8 = 4;

/// The meaning of an item's values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum ItemKind {
    /// The names of the columns.
    Columns = 1,
    /// One row.
    Row = 2,
    /// The number of changed rows, and the last inserted rowid or NULL.
    End = 3,
    /// The id of the segment that the following rows come from.
    Segment = 4,
    /// The report of a query on many segments, as JSON.
    Report = 5,
}

/// A part of a result; see the module.
#[derive(Debug, Clone, PartialEq)]
pub struct Item<'a> {
    /// The meaning of the values.
    pub kind: ItemKind,
    /// The values.
    pub values: Vec<ValueRef<'a>>,
}

impl Item<'_> {
    /// The values as texts, such as the names of columns.
    #[must_use]
    pub fn texts(&self) -> Vec<String> {
        self.values.iter().map(|value| value.as_str().unwrap_or_default().to_owned()).collect()
    }
}

/// Appends an item.
pub fn put_item<'a>(
    out: &mut Vec<u8>,
    kind: ItemKind,
    values: impl IntoIterator<Item = ValueRef<'a>>,
) {
    out.extend_from_slice(&[kind as u8, 0, 0]);
    // SQLite allows 2,000 columns, and texts of less than 2 GiB.
    let (start, mut count) = (out.len(), 0_u16);
    for value in values {
        count += 1;
        match value {
            ValueRef::Null => out.push(NULL),
            ValueRef::Integer(number) => {
                out.push(INTEGER);
                out.put_i64(number);
            }
            ValueRef::Real(number) => {
                out.push(REAL);
                out.put_f64(number);
            }
            ValueRef::Text(bytes) | ValueRef::Blob(bytes) => {
                out.push(if matches!(value, ValueRef::Text(_)) { TEXT } else { BLOB });
                out.put_u32(bytes.len() as u32);
                out.extend_from_slice(bytes);
            }
        }
    }
    out[start - 2..start].copy_from_slice(&count.to_be_bytes());
}

/// The items of a piece. They end with an error if it is malformed.
pub fn items(mut piece: &[u8]) -> impl Iterator<Item = Result<Item<'_>, ScriptError>> {
    std::iter::from_fn(move || {
        if piece.is_empty() {
            return None;
        }
        Some(take_item(&mut piece).ok_or_else(|| {
            piece = &[];
            ScriptError::Process("the rows of another process cannot be read".into())
        }))
    })
}

fn take_item<'a>(rest: &mut &'a [u8]) -> Option<Item<'a>> {
    use ItemKind::{Columns, End, Report, Row, Segment};
    let number = rest.try_get_u8().ok()?;
    let kind = [Columns, Row, End, Segment, Report].into_iter().find(|it| *it as u8 == number)?;
    let values = (0..rest.try_get_u16().ok()?).map(|_| take_value(rest));
    Some(Item { kind, values: values.collect::<Option<_>>()? })
}

fn take_value<'a>(rest: &mut &'a [u8]) -> Option<ValueRef<'a>> {
    Some(match rest.try_get_u8().ok()? {
        NULL => ValueRef::Null,
        INTEGER => ValueRef::Integer(rest.try_get_i64().ok()?),
        REAL => ValueRef::Real(rest.try_get_f64().ok()?),
        kind @ (TEXT | BLOB) => {
            let length = rest.try_get_u32().ok()? as usize;
            let bytes = rest.split_off(..length)?;
            if kind == TEXT { ValueRef::Text(bytes) } else { ValueRef::Blob(bytes) }
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_stays_and_a_piece_that_is_cut_off_is_refused() {
        use ValueRef::{Blob, Integer, Null, Real, Text};
        let values = vec![Null, Integer(-2), Real(f64::INFINITY), Text(b"\xff"), Blob(b"")];
        let mut piece = Vec::new();
        put_item(&mut piece, ItemKind::Row, values.clone());
        let golden = b"\x02\0\x05\0\x01\xff\xff\xff\xff\xff\xff\xff\xfe\x02\x7f\xf0\0\0\0\0\0\0\
            \x03\0\0\0\x01\xff\x04\0\0\0\0";
        assert_eq!(piece, golden);
        assert_eq!(items(&piece).collect::<Vec<_>>(), [Ok(Item { kind: ItemKind::Row, values })]);
        for length in 1..piece.len() {
            let read: Vec<_> = items(&piece[..length]).collect();
            assert!(matches!(read[..], [Err(_)]), "{length}: {read:?}");
        }
    }
}
