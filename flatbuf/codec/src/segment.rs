//! The head of a segment: the value of the record that holds a small SQLite database.
//!
//! The pages stay compressed here; `tako-segments` packs and unpacks them.

mod file;
mod history;

use bytes::Bytes;
use flatbuffers::{FlatBufferBuilder, Follow, Push, Vector, VerifierOptions, WIPOffset};
use tako_types::limits::{RECORD_BYTES_MAX, SEGMENT_WRITERS_MAX};

pub use self::{
    file::{PromotedFile, SegmentFile},
    history::{Cause, SEGMENT_POINT_FLAG, SegmentHistory, SegmentPoint},
};
use crate::{
    error::WireError,
    generated::segment::{
        SegmentIndexTable, SegmentIndexTableArgs, SegmentTable, SegmentTableArgs,
    },
};

const VERIFIER: VerifierOptions = VerifierOptions {
    max_depth: 4,
    max_tables: 4,
    max_apparent_size: 2 * RECORD_BYTES_MAX,
    ignore_missing_null_terminator: false,
};

/// The head of a segment; see the module.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SegmentHead {
    /// A random number. A database that replaces the whole content gets another one.
    pub life: u64,
    /// Size of a page; 0 if there is none.
    pub page_bytes: u32,
    /// Number of pages.
    pub page_count: u32,
    /// Processes that committed lately, the last one first, each with the number of its newest commit.
    pub writers: Vec<(u64, u64)>,
    /// Numbers of pages in ascending order, each with its compressed content.
    pub pages: Vec<(u32, Bytes)>,
    /// Parts in force, the newest first. Pages of the head are newer than theirs.
    pub parts: Vec<SegmentPart>,
    /// Parts that are no longer in force and not deleted yet.
    pub dropped: Vec<DroppedPart>,
    /// True if a client of Trough's interface writes it, so that no other may delete it there.
    pub is_provisioned: bool,
    /// The SQLite file of this segment's name in an object store, if one is known.
    pub file: Option<Box<SegmentFile>>,
    /// Its past, if that is kept.
    pub history: Option<Box<SegmentHistory>>,
}

/// A record that holds pages of a segment, or an index of such records. It never changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentPart {
    /// Its number, which is a part of its key.
    pub id: u64,
    /// Length of its compressed pages, for an index of those in all its parts.
    pub bytes: u32,
    /// When it was made, in microseconds since 1970.
    pub micros: u64,
    /// True if it is a [`SegmentIndex`].
    pub is_index: bool,
    /// Present for a shard: an index whose pages all lie in this range.
    pub shard: Option<PageRange>,
}

/// Numbers of pages that follow each other. The first page of a database is number 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageRange {
    /// The lowest number.
    pub first: u32,
    /// The highest number.
    pub last: u32,
}

impl PageRange {
    /// The range of one page.
    #[must_use]
    pub fn of(number: u32) -> Self {
        Self { first: number, last: number }
    }

    /// True if both have a page in common.
    #[must_use]
    pub fn overlaps(self, other: Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }
}

/// A part that is no longer in force.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DroppedPart {
    /// Its number.
    pub id: u64,
    /// When it was dropped, in microseconds since 1970.
    pub micros: u64,
    /// True if it is a [`SegmentIndex`], whose parts are dropped too.
    pub is_index: bool,
}

/// Flag of the records that hold a [`SegmentIndex`].
pub const SEGMENT_INDEX_FLAG: u32 = 1;

/// An index of parts that were made together: it says which part holds which page.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SegmentIndex {
    /// The parts in the order of the B-trees, each with the numbers of its pages.
    pub parts: Vec<(u64, Vec<u32>)>,
    /// Inner pages of the B-trees, compressed. Every search needs them, so they are in no part.
    pub inner: Vec<(u32, Bytes)>,
}

/// Most parts that a head names.
const PARTS_MAX: usize = 1 << 16;

impl SegmentHead {
    /// The file that has all pages of this segment, if it is not an ordinary one.
    #[must_use]
    pub fn backing_file(&self) -> Option<&SegmentFile> {
        self.file.as_deref().filter(|file| file.holds_pages)
    }

    /// The earlier heads and lists of them, the oldest first.
    #[must_use]
    pub fn points(&self) -> &[SegmentPoint] {
        self.history.as_ref().map_or(&[], |history| &history.points)
    }

    /// True if the segment was deleted, and the head only keeps its past.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.history.as_ref().is_some_and(|history| history.cause == Cause::Delete)
    }

    /// True if earlier releases must refuse this head. They would find a database without pages, or delete the
    /// parts of its past.
    fn is_closed_to_earlier_releases(&self) -> bool {
        self.backing_file().is_some() || !self.points().is_empty()
    }

    /// Length of the database.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        u64::from(self.page_bytes) * u64::from(self.page_count)
    }

    /// Writes the value of the record.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let length = self.pages.iter().map(|(_, page)| page.len()).sum();
        let mut data = Vec::with_capacity(length);
        let mut ends = Vec::with_capacity(self.pages.len());
        for (_, page) in &self.pages {
            data.extend_from_slice(page);
            ends.push(u32::try_from(data.len()).unwrap_or(u32::MAX));
        }
        let column = |of: fn(&(u64, u64)) -> u64| self.writers.iter().map(of).collect::<Vec<_>>();
        let numbers: Vec<u32> = self.pages.iter().map(|(number, _)| *number).collect();
        let mut builder = FlatBufferBuilder::with_capacity(256 + 8 * ends.len() + length);
        // Earlier releases refuse a head with one commit too many.
        let mut commits = column(|writer| writer.1);
        commits.extend(self.is_closed_to_earlier_releases().then_some(0));
        let has_shards = self.parts.iter().any(|part| part.shard.is_some());
        let ranged = if has_shards { &self.parts[..] } else { &[] };
        let args = SegmentTableArgs {
            life: self.life,
            page_bytes: self.page_bytes,
            page_count: self.page_count,
            writers: Some(builder.create_vector(&column(|writer| writer.0))),
            commits: Some(builder.create_vector(&commits)),
            page_numbers: Some(builder.create_vector(&numbers)),
            page_ends: Some(builder.create_vector(&ends)),
            page_data: Some(builder.create_vector::<u8>(&data)),
            parts: some_column(&mut builder, &self.parts, |part| part.id),
            part_bytes: some_column(&mut builder, &self.parts, |part| part.bytes),
            part_micros: some_column(&mut builder, &self.parts, |part| part.micros),
            dropped: some_column(&mut builder, &self.dropped, |part| part.id),
            dropped_micros: some_column(&mut builder, &self.dropped, |part| part.micros),
            is_provisioned: self.is_provisioned,
            part_is_index: some_column(&mut builder, &self.parts, |part| part.is_index),
            dropped_is_index: some_column(&mut builder, &self.dropped, |part| part.is_index),
            file: self.file.as_ref().map(|file| file.write(&mut builder)),
            history: self.history.as_ref().map(|history| history.write(&mut builder)),
            part_first_pages: some_column(&mut builder, ranged, |part| {
                part.shard.map_or(0, |it| it.first)
            }),
            part_last_pages: some_column(&mut builder, ranged, |part| {
                part.shard.map_or(0, |it| it.last)
            }),
        };
        let root = SegmentTable::create(&mut builder, &args);
        builder.finish(root, None);
        let (buffer, start) = builder.collapse();
        Bytes::from(buffer).slice(start..)
    }

    /// Reads the value of the record. The pages share its memory.
    ///
    /// # Errors
    /// [`WireError`] if the bytes are no such head.
    pub fn decode(bytes: &Bytes) -> Result<Self, WireError> {
        let table = flatbuffers::root_with_opts::<SegmentTable<'_>>(&VERIFIER, bytes)
            .map_err(|error| WireError::Malformed { reason: error.to_string() })?;
        let (writers, commits) = (table.writers(), table.commits());
        let (numbers, ends) = (table.page_numbers(), table.page_ends());
        let file = table.file().map(SegmentFile::read).transpose()?.map(Box::new);
        let history = table.history().map(SegmentHistory::read).transpose()?.map(Box::new);
        if numbers.len() != ends.len() {
            return Err(WireError::Field { field: "page_ends" });
        }
        let data = table.page_data().bytes();
        let mut start = 0;
        let mut pages = Vec::with_capacity(numbers.len());
        for (number, end) in numbers.iter().zip(ends) {
            let end = end as usize;
            let page = data.get(start..end).filter(|page| !page.is_empty());
            let page = page.ok_or(WireError::Field { field: "page_ends" })?;
            pages.push((number, bytes.slice_ref(page)));
            start = end;
        }
        let (ids, bytes, micros) = (table.parts(), table.part_bytes(), table.part_micros());
        let count = length(ids);
        if PARTS_MAX < count || [length(bytes), length(micros)] != [count; 2] {
            return Err(WireError::Field { field: "parts" });
        }
        let are_indexes = all(table.part_is_index()).chain(std::iter::repeat(false));
        let shards = all(table.part_first_pages()).zip(all(table.part_last_pages()));
        let shards = shards.map(|(first, last)| (0 < first).then_some(PageRange { first, last }));
        let kinds = are_indexes.zip(shards.chain(std::iter::repeat(None)));
        let parts = all(ids).zip(all(bytes)).zip(all(micros)).zip(kinds);
        let part = |(((id, bytes), micros), (is_index, shard))| SegmentPart {
            id,
            bytes,
            micros,
            is_index,
            shard,
        };
        let (dropped, since) = (table.dropped(), table.dropped_micros());
        if PARTS_MAX < length(dropped) || length(dropped) != length(since) {
            return Err(WireError::Field { field: "dropped" });
        }
        let are_indexes = all(table.dropped_is_index()).chain(std::iter::repeat(false));
        let dropped = all(dropped).zip(all(since)).zip(are_indexes);
        let dropped = dropped.map(|((id, micros), is_index)| DroppedPart { id, micros, is_index });
        let head = Self {
            life: table.life(),
            page_bytes: table.page_bytes(),
            page_count: table.page_count(),
            writers: writers.iter().zip(commits).collect(),
            pages,
            parts: parts.map(part).collect(),
            dropped: dropped.collect(),
            is_provisioned: table.is_provisioned(),
            file,
            history,
        };
        let extra = usize::from(head.is_closed_to_earlier_releases());
        if writers.len() + extra != commits.len() || SEGMENT_WRITERS_MAX < writers.len() {
            return Err(WireError::Field { field: "writers" });
        }
        Ok(head)
    }
}

impl SegmentIndex {
    /// Writes the value of the record.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let inner = SegmentHead { pages: self.inner.clone(), ..SegmentHead::default() }.encode();
        let numbers: Vec<u32> = self.parts.iter().flat_map(|part| part.1.clone()).collect();
        let mut end = 0;
        let ends = self.parts.iter().map(|(_, pages)| {
            end += u32::try_from(pages.len()).unwrap_or(u32::MAX);
            end
        });
        let ends: Vec<u32> = ends.collect();
        let ids: Vec<u64> = self.parts.iter().map(|part| part.0).collect();
        let length = 256 + inner.len() + 4 * numbers.len() + 12 * ids.len();
        let mut builder = FlatBufferBuilder::with_capacity(length);
        let args = SegmentIndexTableArgs {
            parts: Some(builder.create_vector(&ids)),
            part_ends: Some(builder.create_vector(&ends)),
            page_numbers: Some(builder.create_vector(&numbers)),
            inner: Some(builder.create_vector::<u8>(&inner)),
        };
        let root = SegmentIndexTable::create(&mut builder, &args);
        builder.finish(root, None);
        let (buffer, start) = builder.collapse();
        Bytes::from(buffer).slice(start..)
    }

    /// Reads the value of the record. The pages share its memory.
    ///
    /// # Errors
    /// [`WireError`] if the bytes are no such index.
    pub fn decode(bytes: &Bytes) -> Result<Self, WireError> {
        let table = flatbuffers::root_with_opts::<SegmentIndexTable<'_>>(&VERIFIER, bytes)
            .map_err(|error| WireError::Malformed { reason: error.to_string() })?;
        let (ids, ends, numbers) = (table.parts(), table.part_ends(), table.page_numbers());
        if ids.len() != ends.len() {
            return Err(WireError::Field { field: "part_ends" });
        }
        let mut numbers = numbers.iter();
        let mut start = 0;
        let mut parts = Vec::with_capacity(ids.len());
        for (id, end) in ids.iter().zip(ends) {
            let count = end.checked_sub(start).ok_or(WireError::Field { field: "part_ends" })?;
            let pages: Vec<u32> = numbers.by_ref().take(count as usize).collect();
            if pages.len() != count as usize {
                return Err(WireError::Field { field: "page_numbers" });
            }
            parts.push((id, pages));
            start = end;
        }
        let inner = SegmentHead::decode(&bytes.slice_ref(table.inner().bytes()))?.pages;
        Ok(Self { parts, inner })
    }
}

/// One field of all rows as a vector; `None` for no rows.
fn some_column<'a, Row, T: Push + Copy + 'a>(
    builder: &mut FlatBufferBuilder<'a>,
    rows: &[Row],
    of: fn(&Row) -> T,
) -> Option<WIPOffset<Vector<'a, T::Output>>> {
    let column: Vec<T> = rows.iter().map(of).collect();
    (!column.is_empty()).then(|| builder.create_vector(&column))
}

fn length<'a, T: Follow<'a> + 'a>(column: Option<Vector<'a, T>>) -> usize {
    column.map_or(0, |column| column.len())
}

fn all<'a, T: Follow<'a> + 'a>(column: Option<Vector<'a, T>>) -> impl Iterator<Item = T::Inner> {
    column.into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    fn head() -> SegmentHead {
        SegmentHead {
            life: 7,
            page_bytes: 4096,
            page_count: 3,
            writers: vec![(1, 20), (2, 9)],
            pages: vec![(1, Bytes::from_static(b"one")), (3, Bytes::from_static(b"three"))],
            parts: vec![
                SegmentPart { id: 5, bytes: 10, micros: 100, is_index: false, shard: None },
                SegmentPart { id: 6, bytes: 20, micros: 50, is_index: true, shard: None },
            ],
            dropped: vec![DroppedPart { id: 4, micros: 99, is_index: true }],
            is_provisioned: true,
            file: None,
            history: None,
        }
    }

    fn head_with_points(count: u64) -> SegmentHead {
        let point = |id| SegmentPoint {
            id,
            level: 1,
            cause: Cause::Upload,
            since_micros: 20 + id,
            until_micros: 30 + id,
            bytes: 0,
        };
        let history = SegmentHistory {
            since_micros: 40,
            cause: Cause::Restore,
            horizon_micros: 10,
            points: (0..count).map(point).collect(),
            marks: vec![("before".into(), 25)],
            dropped_bytes: 0,
        };
        SegmentHead { history: Some(history.into()), ..head() }
    }

    #[test]
    fn earlier_releases_refuse_a_head_with_points() {
        golden::check("segment_history.hex", &head_with_points(2).encode());
        for count in [0, 2] {
            let bytes = head_with_points(count).encode();
            assert_eq!(SegmentHead::decode(&bytes).expect("a head"), head_with_points(count));
            let table = flatbuffers::root::<SegmentTable<'_>>(&bytes).expect("a table");
            assert_eq!(table.writers().len() != table.commits().len(), 0 < count);
        }
    }

    #[test]
    fn a_head_keeps_its_shards_and_the_size_of_its_history() {
        let mut head = head_with_points(2);
        head.parts[1].shard = Some(PageRange { first: 1, last: 16_384 });
        let history = head.history.as_mut().expect("a history");
        (history.points[1].bytes, history.dropped_bytes) = (18, 19);
        golden::check("segment_shards.hex", &head.encode());
        assert_eq!(SegmentHead::decode(&head.encode()).expect("a head"), head);
    }

    fn head_of_a_file(holds_pages: bool) -> SegmentHead {
        let file = SegmentFile {
            root: "s3://b/crawls".into(),
            path: "1/a.sqlite".into(),
            tag: "e3".into(),
            modified_seconds: 11,
            content: 12,
            holds_pages,
            promoted: vec![PromotedFile { digest: 13, bytes: 14, content: 15 }],
            ..SegmentFile::default()
        };
        SegmentHead { file: Some(file.into()), ..head() }
    }

    #[test]
    fn a_head_keeps_the_digest_and_the_origin_of_its_file() {
        let mut head = head_of_a_file(false);
        let file = head.file.as_mut().expect("a file");
        (file.bytes, file.digest) = (16, Some(17));
        (file.is_promoted, file.backs_no_point) = (true, true);
        golden::check("segment_file_digest.hex", &head.encode());
        assert_eq!(SegmentHead::decode(&head.encode()).expect("a head"), head);
    }

    #[test]
    fn earlier_releases_refuse_a_head_only_if_a_file_holds_its_pages() {
        golden::check("segment_file.hex", &head_of_a_file(true).encode());
        for holds_pages in [true, false] {
            let bytes = head_of_a_file(holds_pages).encode();
            assert_eq!(SegmentHead::decode(&bytes).expect("a head"), head_of_a_file(holds_pages));
            let table = flatbuffers::root::<SegmentTable<'_>>(&bytes).expect("a table");
            assert_eq!(table.writers().len() != table.commits().len(), holds_pages);
        }
    }

    #[test]
    fn a_head_reads_back_and_has_golden_bytes() {
        let bytes = head().encode();
        golden::check("segment.hex", &bytes);
        assert_eq!(SegmentHead::decode(&bytes).expect("a head"), head());
        let none = SegmentHead::default();
        assert_eq!(SegmentHead::decode(&none.encode()).expect("a head"), none);
    }

    fn index() -> SegmentIndex {
        SegmentIndex {
            parts: vec![(9, vec![2, 5, 3]), (8, vec![4])],
            inner: vec![(1, Bytes::from_static(b"inner"))],
        }
    }

    #[test]
    fn an_index_reads_back_and_has_golden_bytes() {
        let bytes = index().encode();
        golden::check("segment_index.hex", &bytes);
        assert_eq!(SegmentIndex::decode(&bytes).expect("an index"), index());
        let none = SegmentIndex::default();
        assert_eq!(SegmentIndex::decode(&none.encode()).expect("an index"), none);
    }

    #[test]
    fn no_cut_or_flipped_byte_makes_a_decoder_panic() {
        let heads = [head(), head_of_a_file(true), head_with_points(2)];
        for bytes in heads.iter().map(SegmentHead::encode).chain([index().encode()]) {
            for at in 0..bytes.len() {
                let mut flipped = bytes.to_vec();
                flipped[at] ^= 0x55;
                let flipped = Bytes::from(flipped);
                let _ = (SegmentHead::decode(&bytes.slice(..at)), SegmentHead::decode(&flipped));
                let _ = (SegmentIndex::decode(&bytes.slice(..at)), SegmentIndex::decode(&flipped));
            }
        }
    }
}
