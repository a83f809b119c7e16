//! Pages as they are stored: compressed one by one, or as patches of their older content.
//!
//! ```text
//! a frame of zstd                                                  the whole page
//! 'P', length of the base (4 bytes), base, changes                 the base is such a frame, or empty
//! a change: offset (2 bytes), length (2 bytes), the new bytes      later ones win; numbers are big-endian
//! ```
//! Without a base it is a *patch*. It is completed by the same page in an older run ([`overlay`]).

use std::{cell::RefCell, collections::BTreeMap, io};

use bytes::{Buf as _, BufMut as _, Bytes};
use zstd::bulk::{Compressor, Decompressor};

use crate::{Database, Limits, Page, PageSource, Pages};

/// Stored pages by number.
pub type Packed = BTreeMap<u32, Bytes>;

/// zstd's fastest ordinary level. Higher ones save little, because pages are short.
const LEVEL: i32 = 1;

/// First byte of a page with changes. No frame of zstd begins with it.
const CHANGED: u8 = b'P';
/// Beginning of a patch.
const PATCH: [u8; 5] = [CHANGED, 0, 0, 0, 0];
/// Pages are compared in pieces of this length.
const PIECE_BYTES: usize = 16;

// A new context takes longer than a page.
thread_local! {
    static COMPRESSOR: RefCell<Compressor<'static>> = RefCell::default();
    static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
}

/// Compresses a page.
///
/// # Errors
/// zstd has no memory.
pub fn pack_page(page: &[u8]) -> io::Result<Bytes> {
    COMPRESSOR.with_borrow_mut(|compressor| {
        compressor.set_compression_level(LEVEL)?;
        Ok(Bytes::copy_from_slice(&compressor.compress(page)?))
    })
}

/// The content of a page of this size; `None` if it is damaged, or a patch.
#[must_use]
pub fn unpack_page(packed: &[u8], size: usize) -> Option<Page> {
    let (base, changes) = base_and_changes(packed)?;
    let page = DECOMPRESSOR.with_borrow_mut(|decompressor| decompressor.decompress(base, size));
    let mut page = page.ok().filter(|page| page.len() == size)?;
    change(&mut page, changes)?;
    Some(page.into())
}

/// The page that a patch makes of its older content; `None` if it is damaged, or no patch.
pub(crate) fn patched(mut older: Vec<u8>, patch: &[u8]) -> Option<Page> {
    change(&mut older, patch.strip_prefix(&PATCH)?)?;
    Some(older.into())
}

/// Applies changes to a page; `None` if they are damaged.
fn change(page: &mut [u8], mut changes: &[u8]) -> Option<()> {
    while !changes.is_empty() {
        let (at, length) =
            (usize::from(changes.try_get_u16().ok()?), usize::from(changes.try_get_u16().ok()?));
        page.get_mut(at..at + length)?.copy_from_slice(changes.split_off(..length)?);
    }
    Some(())
}

/// The same patch without the changes that later ones overwrite; `None` if it is damaged, or no patch.
#[must_use]
pub fn shorten_patch(patch: &[u8], size: usize) -> Option<Bytes> {
    // Two pages that differ everywhere agree afterwards exactly where the patch writes.
    let (mut zeros, mut ones) = (vec![0; size], vec![1; size]);
    for page in [&mut zeros, &mut ones] {
        change(page, patch.strip_prefix(&PATCH)?)?;
    }
    let (mut short, mut end) = (PATCH.to_vec(), 0);
    while let Some(start) = (end..size).find(|at| zeros[*at] == ones[*at]) {
        let last = size.min(start + usize::from(u16::MAX));
        end = (start..last).find(|at| zeros[*at] != ones[*at]).unwrap_or(last);
        short.put_u16(u16::try_from(start).ok()?);
        short.put_u16(u16::try_from(end - start).ok()?);
        short.extend_from_slice(&zeros[start..end]);
    }
    Some(short.into())
}

fn base_and_changes(packed: &[u8]) -> Option<(&[u8], &[u8])> {
    let Some(mut rest) = packed.strip_prefix(&[CHANGED]) else { return Some((packed, &[])) };
    let length = rest.try_get_u32().ok()?;
    rest.split_at_checked(length as usize)
}

/// Number of bytes of a stored page that are changes, and so not compressed.
#[must_use]
pub fn change_bytes(packed: &[u8]) -> usize {
    base_and_changes(packed).map_or(0, |(_, changes)| changes.len())
}

/// True if a stored page needs its older content.
#[must_use]
pub fn is_patch(packed: &[u8]) -> bool {
    packed.starts_with(&PATCH)
}

/// The patch that turns `old` into `new`; `None` if more than a third of the page has changed.
pub(crate) fn patch_between(old: &[u8], new: &[u8]) -> Option<Bytes> {
    let ((before, []), (after, [])) = (old.as_chunks::<PIECE_BYTES>(), new.as_chunks()) else {
        return None;
    };
    if before.len() != after.len() {
        return None;
    }
    let (mut patch, mut end) = (PATCH.to_vec(), 0);
    while let Some(start) = (end..after.len()).find(|at| before[*at] != after[*at]) {
        end = (start..after.len()).find(|at| before[*at] == after[*at]).unwrap_or(after.len());
        let changed = after[start..end].as_flattened();
        if new.len() / 3 < patch.len() + changed.len() {
            return None;
        }
        patch.put_u16(u16::try_from(start * PIECE_BYTES).ok()?);
        patch.put_u16(u16::try_from(changed.len()).ok()?);
        patch.extend_from_slice(changed);
    }
    Some(patch.into())
}

/// Joins two stored versions of a page. The result is a patch only if both are.
#[must_use]
pub fn overlay(older: &[u8], newer: &Bytes) -> Bytes {
    match newer.strip_prefix(&PATCH) {
        None => newer.clone(),
        Some(changes) if older.starts_with(&[CHANGED]) => [older, changes].concat().into(),
        Some(changes) => {
            [&[CHANGED][..], &(older.len() as u32).to_be_bytes(), older, changes].concat().into()
        }
    }
}

/// Appends pages of a database for the other process. `count` is the database's length in pages.
pub fn put_packed(out: &mut Vec<u8>, page_bytes: usize, count: u32, pages: &Packed) {
    out.reserve(pages.values().map(|page| 8 + page.len()).sum::<usize>() + 12);
    for number in [page_bytes as u32, count, pages.len() as u32] {
        out.put_u32(number);
    }
    for (number, page) in pages {
        out.put_u32(*number);
        out.put_u32(page.len() as u32);
        out.extend_from_slice(page);
    }
}

/// Reads what [`put_packed`] wrote: the size of a page, the length in pages, and the pages.
///
/// # Errors
/// The bytes end too early.
pub fn take_packed(rest: &mut Bytes) -> io::Result<(usize, u32, Packed)> {
    let (page_bytes, count) = (rest.try_get_u32()? as usize, rest.try_get_u32()?);
    let mut pages = BTreeMap::new();
    for _ in 0..rest.try_get_u32()? {
        let (number, length) = (rest.try_get_u32()?, rest.try_get_u32()? as usize);
        if rest.len() < length {
            return Err(io::ErrorKind::InvalidData.into());
        }
        pages.insert(number, rest.split_to(length));
    }
    Ok((page_bytes, count, pages))
}

/// [`take_packed`] for a whole database. Only the pages that SQLite reads are decompressed.
pub(crate) fn take_database(rest: &mut Bytes, limits: &Limits) -> io::Result<Database> {
    let (page_bytes, count, pages) = take_packed(rest)?;
    Ok(Database::partial(page_bytes, count, Box::new(PackedPages { page_bytes, pages }), limits))
}

struct PackedPages {
    page_bytes: usize,
    pages: Packed,
}

impl PageSource for PackedPages {
    fn fetch(&mut self, number: u32) -> io::Result<Pages> {
        let Some(packed) = self.pages.get(&number) else { return Ok(Pages::new()) };
        let page = unpack_page(packed, self.page_bytes).ok_or(io::ErrorKind::InvalidData)?;
        Ok(Pages::from([(number, page)]))
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    #[test]
    fn the_format_of_a_patch_stays_and_it_is_no_page_by_itself() {
        let (old, mut new) = (vec![0; 65_536], vec![0; 65_536]);
        new[65_520..].fill(b'x');
        let patch = patch_between(&old, &new).expect("a small change");
        assert_eq!(&patch[..], b"P\0\0\0\0\xff\xf0\0\x10xxxxxxxxxxxxxxxx");
        assert_eq!(unpack_page(&patch, 65_536), None);
        let of_short_page = overlay(&pack_page(&[0; 512]).expect("packed"), &patch);
        assert_eq!(unpack_page(&of_short_page, 512), None);
    }

    proptest! {
        #[test]
        fn versions_give_the_last_page_in_whatever_groups_they_are_joined(
            commits in vec(vec((0..512_usize, any::<u8>()), 0..12), 1..12),
            group in 1..5_usize,
        ) {
            let mut page = vec![7; 512];
            let mut stored = vec![pack_page(&page)?];
            for changes in commits {
                let old = page.clone();
                changes.into_iter().for_each(|(at, byte)| page[at] = byte);
                stored.push(patch_between(&old, &page).map_or_else(|| pack_page(&page), Ok)?);
            }
            let join = |all: &[Bytes]| all[1..].iter().fold(all[0].clone(), |older, newer| overlay(&older, newer));
            let shorten = |run: Bytes| shorten_patch(&run, 512).unwrap_or(run);
            let runs: Vec<Bytes> = stored.chunks(group).map(join).map(shorten).collect();
            prop_assert_eq!(unpack_page(&join(&runs), 512), Some(page.into()));
        }
    }
}
