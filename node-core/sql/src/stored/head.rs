//! The head of a segment: reads it, puts changed pages into it, and signs it.

use bytes::Bytes;
use tako_flatbuf::{Record, SegmentHead};
use tako_node_core::replication::QuorumClient;
use tako_sqlite::{Packed, ScriptError, change_bytes, overlay, shorten_patch};
use tako_types::{Version, limits::SEGMENT_WRITERS_MAX};

use super::image::unpack_page;
use crate::base::{SegmentError, SegmentId, deadline};

/// A head with its version. Without a version there is no such record, and the head is empty.
#[derive(Debug, Clone)]
pub(crate) struct StoredHead {
    pub(crate) version: Option<Version>,
    pub(crate) head: SegmentHead,
}

impl StoredHead {
    pub(crate) fn of(client: &QuorumClient, record: Option<Record>) -> Result<Self, SegmentError> {
        let Some(record) = record.filter(|record| record.is_live_at(client.clock().now_micros()))
        else {
            return Ok(Self::none());
        };
        let head = SegmentHead::decode(&record.value()).map_err(|error| {
            ScriptError::Damaged(format!("its main record cannot be read: {error}"))
        })?;
        Ok(Self { version: Some(record.version()), head })
    }

    /// A deleted segment keeps a head for its history. This treats it as none.
    pub(crate) fn unless_deleted(self) -> Self {
        if self.head.is_deleted() { Self::none() } else { self }
    }

    fn none() -> Self {
        Self { version: None, head: SegmentHead { life: rand::random(), ..SegmentHead::default() } }
    }
}

/// The head of a segment that a majority holds.
pub(crate) async fn load(
    client: &QuorumClient,
    id: &SegmentId,
) -> Result<StoredHead, SegmentError> {
    load_stored(client, id).await.map(StoredHead::unless_deleted)
}

/// [`load`] for those who write the head or read its history: they also get the head of a deleted segment.
pub(crate) async fn load_stored(
    client: &QuorumClient,
    id: &SegmentId,
) -> Result<StoredHead, SegmentError> {
    StoredHead::of(client, client.get_of_majority(&id.key(), deadline(client)).await?)
}

/// Names the content of a segment. Merges and scrubs give the head new versions, but only commits sign it, and an
/// upload draws another `life`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ContentId {
    /// There is no segment, so the database is empty.
    Missing,
    Of {
        life: u64,
        last_commit: Option<(u64, u64)>,
    },
}

impl ContentId {
    pub(crate) fn of(version: Option<Version>, head: &SegmentHead) -> Self {
        match version.filter(|_| !head.is_deleted()) {
            Some(_) => Self::in_head(head),
            None => Self::Missing,
        }
    }

    /// The content of a segment that exists.
    pub(crate) fn in_head(head: &SegmentHead) -> Self {
        Self::Of { life: head.life, last_commit: head.writers.first().copied() }
    }
}

/// Makes changed pages part of a head. `count` is the number of pages afterwards.
pub(crate) fn apply(
    head: &mut SegmentHead,
    page_bytes: usize,
    count: u32,
    changes: Packed,
) -> Result<(), SegmentError> {
    let mut merged = Vec::with_capacity(head.pages.len() + changes.len());
    let mut old = std::mem::take(&mut head.pages).into_iter().peekable();
    for (number, mut page) in changes {
        while let Some(kept) = old.next_if(|(kept, _)| *kept < number) {
            merged.push(kept);
        }
        if let Some((_, older)) = old.next_if(|(replaced, _)| *replaced == number) {
            page = overlay(&older, &page);
        }
        if is_worn(&page, page_bytes) {
            page = renew(number, &page, page_bytes)?;
        }
        merged.push((number, page));
    }
    merged.extend(old);
    merged.retain(|(number, _)| *number <= count);
    head.pages = merged;
    head.page_bytes = u32::try_from(page_bytes).unwrap_or(0);
    head.page_count = count;
    Ok(())
}

/// True if a stored page has so many changes that compressing it anew saves room.
pub(crate) fn is_worn(packed: &[u8], page_bytes: usize) -> bool {
    page_bytes / 2 < change_bytes(packed)
}

/// A shorter form of a page or a patch that is worn.
pub(super) fn renew(number: u32, packed: &[u8], page_bytes: usize) -> Result<Bytes, SegmentError> {
    shorten_patch(packed, page_bytes)
        .map_or_else(|| pack(&unpack_page(number, packed, page_bytes)?), Ok)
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
    use crate::stored::Image;

    fn pages(numbers: &[u32], byte: u8) -> Packed {
        numbers.iter().map(|number| (*number, pack(&[byte; 512]).expect("packed"))).collect()
    }

    #[test]
    fn changed_pages_take_the_place_of_old_ones() {
        let mut head = SegmentHead::default();
        apply(&mut head, 512, 5, pages(&[1, 2, 5], 1)).expect("packed");
        apply(&mut head, 512, 4, pages(&[1, 3], 2)).expect("packed");
        let numbers: Vec<u32> = head.pages.iter().map(|(number, _)| *number).collect();
        assert_eq!(numbers, [1, 2, 3], "page 5 is beyond the end");
        let pages =
            Image::new(&head, head.pages.iter().cloned().collect()).unpack().expect("pages");
        assert_eq!(pages.values().map(|page| page[0]).collect::<Vec<_>>(), [2, 1, 2]);
    }

    #[test]
    fn a_page_that_changes_again_and_again_stays_short_also_if_a_run_has_the_rest() {
        for mut head in [
            SegmentHead::default(),
            SegmentHead { pages: Vec::from_iter(pages(&[1], 1)), ..SegmentHead::default() },
        ] {
            for byte in 0..200 {
                let patch = [b"P\0\0\0\0\0\x10\0\x10", &[byte; 16][..]].concat();
                apply(&mut head, 512, 1, Packed::from([(1, patch.into())])).expect("packed");
                assert!(!is_worn(&head.pages[0].1, 512));
            }
            let whole = overlay(&pages(&[1], 1)[&1], &head.pages[0].1);
            let page = unpack_page(1, &whole, 512).expect("whole");
            assert_eq!([page[15], page[16], page[31], page[32]], [1, 199, 199, 1]);
        }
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
