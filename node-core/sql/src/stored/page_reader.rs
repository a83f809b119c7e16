//! Reads the pages that one session of SQLite asks for, and those that it will likely need next.

use std::{collections::VecDeque, ops::Range};

use tako_flatbuf::PageRange;
use tako_sqlite::{Packed, Pages};

use super::{
    image::{Far, Image, page_in},
    parts::AT_ONCE,
    stack::Leaf,
};
use crate::base::{SegmentError, off_the_runtime};

/// Pages of a local file that are read at once.
const FILE_PAGES: u32 = 16;
/// Sequences of reads that are followed at the same time. A scan turns aside for newer pages, and a join for another tree.
const SEQUENCES: usize = 4;
/// A sequence of pages may skip so many, which belong to other trees.
const GAP_PAGES: u32 = 16;
/// Most bytes of the pages that are taken from memory at once, counted without their compression.
const NEAR_BYTES_MAX: usize = 1 << 20;

/// Reads the pages of an image for one session.
#[derive(Debug)]
pub(crate) struct PageReader {
    pub(crate) image: Image,
    ahead: ReadAhead,
    /// The bytes that were read last, if the pages are in a file of an object store.
    of_file: Range<u64>,
}

/// Pages in the form in which they were found.
pub(crate) enum Fetched {
    Plain(Pages),
    Packed(Packed),
}

impl PageReader {
    pub(crate) fn new(image: Image) -> Self {
        Self { image, ahead: ReadAhead::default(), of_file: 0..0 }
    }

    /// A page, and perhaps others. A page that nobody has written is left out.
    pub(crate) async fn read(&mut self, number: u32) -> Result<Fetched, SegmentError> {
        match self.image.far.as_deref() {
            None => {
                let PageRange { first, last } = self.ahead.next_near(number, self.image.page_bytes);
                return self.image.packed(&Vec::from_iter(first..=last)).await.map(Fetched::Packed);
            }
            Some(Far::Stored(file)) => {
                return file.pages_at(number, &mut self.of_file).await.map(Fetched::Plain);
            }
            Some(Far::File(file)) => {
                // Fixed blocks, because SQLite's check reads a file backwards.
                let first = number - number % FILE_PAGES;
                let numbers = first.max(1)..=self.image.count.min(first + (FILE_PAGES - 1));
                let (file, size) = (file.clone(), self.image.page_bytes);
                let pages = numbers.map(move |it| Ok((it, page_in(&file, size, it)?)));
                return off_the_runtime(|| pages.collect::<Result<_, _>>().map(Fetched::Plain))
                    .await?;
            }
            Some(Far::Runs(stack)) => {
                let Some(leaf) = stack.locate(number).await?.leaf else {
                    let range = self.ahead.next_near(number, self.image.page_bytes);
                    return Ok(Fetched::Packed(self.image.select(range).await?.near));
                };
                if let count @ 1.. = self.ahead.next(leaf) {
                    return stack.pages_from(leaf, count).await.map(Fetched::Packed);
                }
            }
        }
        self.image.packed(&[number]).await.map(Fetched::Packed)
    }
}

/// Decides how much is read in addition to the page that is needed. Scattered reads get single pages. Reads
/// in order get whole leaves, and each time twice as many, up to a limit.
#[derive(Debug, Default)]
struct ReadAhead {
    /// For each sequence, the newest first: the last leaf that was read, and the number that were read at once.
    sequences: VecDeque<(Leaf, u32)>,
    /// The same for pages that are in no leaf: the last range of each sequence.
    near: VecDeque<PageRange>,
}

impl ReadAhead {
    /// The pages to take from memory, from this one on.
    fn next_near(&mut self, first: u32, page_bytes: usize) -> PageRange {
        let goes_on =
            |range: &PageRange| (1..=GAP_PAGES).contains(&first.saturating_sub(range.last));
        let before = self.near.iter().position(goes_on).and_then(|at| self.near.remove(at));
        let count = before.map_or(1, |range| 2 * (range.last - range.first + 1));
        let most = NEAR_BYTES_MAX.div_ceil(page_bytes.max(1)) as u32;
        let range = PageRange { first, last: first.saturating_add(count.min(most) - 1) };
        self.near.push_front(range);
        self.near.truncate(SEQUENCES);
        range
    }

    /// Number of leaves to read from this one on; 0 for a single page.
    fn next(&mut self, leaf: Leaf) -> u32 {
        let goes_on = |(last, _): &(Leaf, u32)| {
            last.run == leaf.run && (last.place..=last.place + 1).contains(&leaf.place)
        };
        let count = match self
            .sequences
            .iter()
            .position(goes_on)
            .and_then(|at| self.sequences.remove(at))
        {
            None => 0,
            Some((last, _)) if last == leaf => 1,
            Some((_, count)) => (2 * count).clamp(1, AT_ONCE as u32),
        };
        self.sequences
            .push_front((Leaf { place: leaf.place + count.saturating_sub(1), ..leaf }, count));
        self.sequences.truncate(SEQUENCES);
        count
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[tokio::test]
    async fn a_file_that_is_read_backwards_is_read_once() {
        let mut reader =
            PageReader::new(Image::of_file(Bytes::from(vec![0; 100 * 512]).into(), 512));
        let mut read = Vec::new();
        for number in (1..=100).rev() {
            if !read.contains(&number)
                && let Ok(Fetched::Plain(pages)) = reader.read(number).await
            {
                read.extend(pages.into_keys());
            }
        }
        read.sort_unstable();
        assert_eq!(read, (1..=100).collect::<Vec<u32>>());
    }

    #[test]
    fn pages_in_memory_are_read_ahead_too() {
        let mut ahead = ReadAhead::default();
        let lasts =
            [10, 11, 900, 15, 19, 27, 43, 5].map(|first| ahead.next_near(first, 65_536).last);
        assert_eq!(lasts, [10, 12, 900, 18, 26, 42, 58, 5]);
    }

    #[test]
    fn a_reader_that_goes_on_in_order_reads_more_and_more_at_once_also_between_other_reads() {
        let (mut ahead, mut place) = (ReadAhead::default(), 5);
        assert_eq!(ahead.next(Leaf { run: 1, place }), 0, "a single page");
        for (other, expected) in (2..).zip([1, 2, 4, 8, 8, 8]) {
            assert_eq!(ahead.next(Leaf { run: 1, place }), expected);
            place += expected;
            assert_eq!(ahead.next(Leaf { run: other, place }), 0, "another run");
        }
        assert_eq!(ahead.next(Leaf { run: 1, place: 3 }), 0, "another place");
    }
}
