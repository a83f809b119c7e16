//! Runs: the pages that became too many for a segment's head, from the newest to the oldest.
//!
//! ```text
//! head: newest pages ─► small runs ─► full runs ─► shards     the first whole copy of a page counts, with newer patches
//!         └─ spill          └─ merge      └─ fold
//! ```
//! A short run is one part with all its pages. A long one has its pages in many parts, its *leaves*, and an index that
//! names them. A *shard* is a long run at the bottom, with all pages of one range of numbers.
//!
//! Invariant: only heads and short runs have patches. So a page in a leaf is whole.

mod fold;
mod merge;
#[cfg(test)]
mod tests;
mod write;

use tako_flatbuf::{DroppedPart, PageRange, SegmentHead, SegmentPart};
use tako_node_core::replication::QuorumClient;

pub(crate) use self::merge::{Load, Merge, Merged, overdue_bytes};
use self::write::RunWriter;
use super::{image::Image, parts};
use crate::base::{SegmentError, SegmentId};

/// Sizes at which pages move, and ages at which parts are deleted. With small ones, tests reach every case
/// with short databases.
#[derive(Debug, Clone, Copy)]
pub struct Sizes {
    /// Bytes of the pages in a head from which they move to a run. Each commit writes them again.
    pub head_bytes: usize,
    /// Most bytes of a run that is one part.
    pub part_bytes: usize,
    /// Bytes of the pages in each part of a longer run, before they are compressed.
    pub leaf_bytes: usize,
    /// Bytes of the pages in a shard, before they are compressed.
    pub shard_bytes: usize,
    /// Most small runs before some are merged.
    pub runs: usize,
    /// Microseconds for which dropped parts stay.
    pub dropped_micros: u64,
    /// Number of dropped parts from which on a head names a list of them.
    pub dropped_parts: usize,
    /// Age in microseconds from which a scrub deletes a part, if no head or index names it.
    pub orphan_micros: u64,
    /// Number of points of a history that become one list.
    pub listed_points: usize,
}

impl Default for Sizes {
    fn default() -> Self {
        Self {
            head_bytes: 16 << 10,
            part_bytes: 4 << 20,
            leaf_bytes: 256 << 10,
            shard_bytes: 64 << 20,
            runs: 8,
            dropped_micros: 600_000_000,
            dropped_parts: 128,
            orphan_micros: 86_400_000_000,
            listed_points: 16,
        }
    }
}

impl Sizes {
    /// These sizes, with parts that fit into `value_bytes_max`.
    pub(crate) fn within_limits(&self, client: &QuorumClient) -> Self {
        let longest = client.replica_client().config.current().config.cluster.value_bytes_max / 2;
        Self { part_bytes: self.part_bytes.min(longest).max(1), ..*self }
    }

    fn leaf_pages(&self, page_bytes: usize) -> usize {
        (self.leaf_bytes / page_bytes.max(1)).max(1)
    }

    /// The ranges of the shards of a database with `count` pages.
    fn shards(&self, page_bytes: usize, count: u32) -> Vec<PageRange> {
        let pages = (self.shard_bytes / page_bytes.max(1)).max(1);
        let range = |first: u32| PageRange { first, last: first.saturating_add(pages as u32 - 1) };
        (1..=count).step_by(pages).map(range).collect()
    }
}

/// Most dropped parts that one task deletes.
const DELETED_MAX: usize = 64;

/// Bytes of the pages in a head.
pub(crate) fn head_bytes(head: &SegmentHead) -> usize {
    head.pages.iter().map(|(_, page)| page.len()).sum()
}

/// Moves the pages of the head to new runs, if they are too many.
pub(crate) async fn spill(
    client: &QuorumClient,
    id: &SegmentId,
    head: &mut SegmentHead,
    sizes: &Sizes,
) -> Result<(), SegmentError> {
    if head_bytes(head) <= sizes.head_bytes {
        return Ok(());
    }
    let pages = head.pages.iter().cloned().collect();
    let made = write_runs(client, id, Image::new(head, pages), sizes).await?;
    head.pages.clear();
    head.parts.splice(..0, made);
    Ok(())
}

/// Writes all pages of an image as new runs. If its pages are far, these are shards, and no run may be below them.
pub(crate) async fn write_runs(
    client: &QuorumClient,
    id: &SegmentId,
    image: Image,
    sizes: &Sizes,
) -> Result<Vec<SegmentPart>, SegmentError> {
    let mut writer = RunWriter::new(client, id, sizes);
    let runs = Box::pin(writer.image(image)).await;
    Box::pin(writer.or_delete(runs)).await
}

/// Bytes of the pages in these runs.
pub(crate) fn stored_bytes<'a>(runs: impl IntoIterator<Item = &'a SegmentPart>) -> u64 {
    runs.into_iter().map(|run| u64::from(run.bytes)).sum()
}

/// The entry of a part that the head drops.
pub(crate) fn dropped(part: &SegmentPart, now: u64) -> DroppedPart {
    DroppedPart { id: part.id, micros: now, is_index: part.is_index }
}

/// The dropped parts that wait only for their time. The others are needed by the history, and expire with it.
pub(crate) fn waiting(head: &SegmentHead) -> &[DroppedPart] {
    if head.points().is_empty() { &head.dropped } else { &[] }
}

/// Dropped parts that may be deleted now: at most as many as a task deletes in a short time.
pub(crate) fn due(head: &SegmentHead, now_micros: u64, sizes: &Sizes) -> Vec<DroppedPart> {
    let is_due =
        |part: &&DroppedPart| part.micros.saturating_add(sizes.dropped_micros) < now_micros;
    waiting(head).iter().filter(is_due).take(DELETED_MAX).copied().collect()
}

/// Deletes dropped parts. Returns the numbers of those that are gone.
pub(crate) async fn delete(
    client: &QuorumClient,
    id: &SegmentId,
    dropped: Vec<DroppedPart>,
) -> Vec<u64> {
    let mut gone = Vec::with_capacity(dropped.len());
    for part in dropped {
        if parts::delete(client, id, part.id, part.is_index).await.is_ok() {
            gone.push(part.id);
        }
    }
    gone
}

/// Moves many dropped parts to a list of their own, so that each commit writes a short head. The list is an index
/// without pages. It is dropped too, and deleted with its parts.
pub(crate) async fn shorten_dropped(
    client: &QuorumClient,
    id: &SegmentId,
    head: &mut SegmentHead,
    sizes: &Sizes,
) -> Result<(), SegmentError> {
    let single = head.dropped.iter().filter(|part| !part.is_index).map(|part| part.id);
    let parts: Vec<u64> = single.collect();
    if parts.len() < sizes.dropped_parts {
        return Ok(());
    }
    let list = parts::write_list(client, id, &parts).await?;
    head.dropped.retain(|part| part.is_index);
    head.dropped.push(DroppedPart {
        id: list,
        micros: client.clock().now_micros(),
        is_index: true,
    });
    Ok(())
}
