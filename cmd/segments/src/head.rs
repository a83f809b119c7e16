//! Packs pages into the head of a segment.
//!
//! Invariant: a patch is made only of a page that the same writer committed before, with no other writer in
//! between. So the segment's runs have the content that the patch needs.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use tako_flatbuf::SegmentHead;
use tako_sqlite::{Pages, change_bytes, overlay, patch_between};
use tako_types::limits::SEGMENT_WRITERS_MAX;

use crate::SegmentError;

/// Most bytes of [`Committed`] pages of one segment, and of all in this process.
const KEPT_BYTES_MAX: usize = 16 << 20;
const ALL_KEPT_BYTES_MAX: usize = 64 << 20;
static ALL_KEPT_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Pages that a writer committed lately. Their next changes are stored as patches.
#[derive(Default)]
pub(crate) struct Committed {
    pages: Pages,
    bytes: usize,
}

impl Committed {
    pub(crate) fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    fn add(&mut self, changes: Pages, page_bytes: usize, count: u32) {
        self.pages.extend(changes);
        drop(self.pages.split_off(&count.saturating_add(1)));
        ALL_KEPT_BYTES.fetch_sub(self.bytes, Ordering::Relaxed);
        self.bytes = self.pages.len() * page_bytes;
        let others = ALL_KEPT_BYTES.fetch_add(self.bytes, Ordering::Relaxed);
        if KEPT_BYTES_MAX < self.bytes || ALL_KEPT_BYTES_MAX < others + self.bytes {
            *self = Self::default();
        }
    }
}

impl Drop for Committed {
    fn drop(&mut self) {
        ALL_KEPT_BYTES.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Makes changed pages part of a head. `count` is the number of pages afterwards.
pub(crate) fn apply(
    head: &mut SegmentHead,
    committed: &mut Committed,
    page_bytes: usize,
    count: u32,
    changes: Pages,
) -> Result<(), SegmentError> {
    let mut merged = Vec::with_capacity(head.pages.len() + changes.len());
    let mut old = std::mem::take(&mut head.pages).into_iter().peekable();
    for (number, page) in &changes {
        while let Some(kept) = old.next_if(|(kept, _)| kept < number) {
            merged.push(kept);
        }
        let mut patch = committed.pages.get(number).and_then(|before| patch_between(before, page));
        if let Some((_, older)) = old.next_if(|(replaced, _)| replaced == number) {
            patch = patch.map(|patch| overlay(&older, &patch));
        }
        let patch = patch.filter(|patch| !is_worn(patch, page_bytes));
        merged.push((*number, patch.map_or_else(|| pack(page), Ok)?));
    }
    merged.extend(old);
    merged.retain(|(number, _)| *number <= count);
    head.pages = merged;
    head.page_bytes = u32::try_from(page_bytes).unwrap_or(0);
    head.page_count = count;
    committed.add(changes, page_bytes, count);
    Ok(())
}

/// True if a stored page has so many changes that compressing it anew saves room.
pub(crate) fn is_worn(packed: &[u8], page_bytes: usize) -> bool {
    page_bytes / 2 < change_bytes(packed)
}

/// Compresses a page.
pub(crate) fn pack(page: &[u8]) -> Result<Bytes, SegmentError> {
    let packed = tako_sqlite::pack_page(page);
    let failed = |error| SegmentError::Unavailable(format!("cannot compress a page: {error}"));
    packed.map_err(failed)
}

/// Notes who made the newest commit.
pub(crate) fn sign(head: &mut SegmentHead, writer: u64, commit: u64) {
    head.writers.retain(|(other, _)| *other != writer);
    head.writers.insert(0, (writer, commit));
    head.writers.truncate(SEGMENT_WRITERS_MAX);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::Image;

    fn pages(numbers: &[u32], byte: u8) -> Pages {
        numbers.iter().map(|number| (*number, vec![byte; 512].into())).collect()
    }

    #[test]
    fn changed_pages_take_the_place_of_old_ones() {
        let mut head = SegmentHead::default();
        let committed = &mut Committed::default();
        apply(&mut head, committed, 512, 5, pages(&[1, 2, 5], 1)).expect("packed");
        apply(&mut head, committed, 512, 4, pages(&[1, 3], 2)).expect("packed");
        let numbers: Vec<u32> = head.pages.iter().map(|(number, _)| *number).collect();
        assert_eq!(numbers, [1, 2, 3], "page 5 is beyond the end");
        let pages =
            Image::new(&head, head.pages.iter().cloned().collect()).unpack().expect("pages");
        assert_eq!(pages.values().map(|page| page[0]).collect::<Vec<_>>(), [2, 1, 2]);
    }

    #[test]
    fn a_small_change_is_a_patch_unless_its_page_was_cut_off_in_between() {
        let (mut head, committed) = (SegmentHead::default(), &mut Committed::default());
        apply(&mut head, committed, 512, 2, pages(&[1, 2], 1)).expect("packed");
        apply(&mut head, committed, 512, 1, Pages::new()).expect("packed");
        head.pages.clear();
        apply(&mut head, committed, 512, 2, pages(&[1, 2], 1)).expect("packed");
        let are_patches: Vec<_> =
            head.pages.iter().map(|(_, page)| tako_sqlite::is_patch(page)).collect();
        assert_eq!(are_patches, [true, false]);
    }

    #[test]
    fn the_newest_commits_of_the_last_writers_are_remembered() {
        let mut head = SegmentHead::default();
        (0..20).for_each(|writer| sign(&mut head, writer, 1));
        sign(&mut head, 10, 2);
        assert_eq!(head.writers.len(), SEGMENT_WRITERS_MAX);
        assert_eq!(head.writers[..2], [(10, 2), (19, 1)]);
    }
}
