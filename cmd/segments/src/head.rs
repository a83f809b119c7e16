//! Packs pages into the head of a segment.

use bytes::Bytes;
use tako_flatbuf::SegmentHead;
use tako_sqlite::Pages;
use tako_types::limits::SEGMENT_WRITERS_MAX;

use crate::SegmentError;

/// Makes changed pages part of a head. `count` is the number of pages afterwards.
pub(crate) fn apply(
    head: &mut SegmentHead,
    page_bytes: usize,
    count: u32,
    changes: &Pages,
) -> Result<(), SegmentError> {
    let mut merged = Vec::with_capacity(head.pages.len() + changes.len());
    let mut old = std::mem::take(&mut head.pages).into_iter().peekable();
    for (number, page) in changes {
        while let Some(kept) = old.next_if(|(kept, _)| kept < number) {
            merged.push(kept);
        }
        old.next_if(|(replaced, _)| replaced == number);
        merged.push((*number, pack(page)?));
    }
    merged.extend(old);
    merged.retain(|(number, _)| *number <= count);
    head.pages = merged;
    head.page_bytes = u32::try_from(page_bytes).unwrap_or(0);
    head.page_count = count;
    Ok(())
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
        apply(&mut head, 512, 5, &pages(&[1, 2, 5], 1)).expect("packed");
        apply(&mut head, 512, 4, &pages(&[1, 3], 2)).expect("packed");
        let numbers: Vec<u32> = head.pages.iter().map(|(number, _)| *number).collect();
        assert_eq!(numbers, [1, 2, 3], "page 5 is beyond the end");
        let pages =
            Image::new(&head, head.pages.iter().cloned().collect()).unpack().expect("pages");
        assert_eq!(pages.values().map(|page| page[0]).collect::<Vec<_>>(), [2, 1, 2]);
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
