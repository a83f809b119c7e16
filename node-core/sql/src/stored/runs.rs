//! Runs: the pages that became too many for a segment's head, from the newest to the oldest.
//!
//! ```text
//! head: newest pages ─► run ─► run ─► …        the first whole copy of a page counts, with newer patches
//!         └─ spill: too many bytes      └─ merge: runs of like size become one
//! ```
//! A short run is one part with all its pages. A long one has its pages in many parts, in the order of the B-trees,
//! and an index that names them. So a reader needs only few parts of a large database.
//!
//! Invariant: only heads and short runs have patches. So a far page is whole in its part.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use tako_flatbuf::{DroppedPart, SegmentHead, SegmentIndex, SegmentPart};
use tako_node_core::replication::QuorumClient;
use tako_sqlite::{Packed, in_tree_order, is_inner, is_patch, overlay};

use super::{
    head::{is_worn, pack},
    image::{Image, unpack_page},
    pace::wait_for_room,
    parts,
};
use crate::{
    base::{SegmentError, SegmentId, work_on_pages},
    stored::parts::AT_ONCE,
};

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
    /// Most runs before some are merged.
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
            runs: 8,
            dropped_micros: 600_000_000,
            dropped_parts: 128,
            orphan_micros: 86_400_000_000,
            listed_points: 16,
        }
    }
}

/// Most dropped parts that one task deletes.
const DELETED_MAX: usize = 64;

/// Bytes of the pages in a head.
pub(crate) fn head_bytes(head: &SegmentHead) -> usize {
    head.pages.iter().map(|(_, page)| page.len()).sum()
}

/// Moves the pages of the head to a new run, if they are too many.
pub(crate) async fn spill(
    client: &Arc<QuorumClient>,
    id: &SegmentId,
    head: &mut SegmentHead,
    sizes: &Sizes,
) -> Result<(), SegmentError> {
    if head_bytes(head) <= sizes.head_bytes {
        return Ok(());
    }
    let pages = head.pages.iter().cloned().collect();
    let made = write_run(client, id, Image::new(head, pages), &head.parts, sizes).await?;
    head.pages.clear();
    head.parts.insert(0, made);
    Ok(())
}

/// How busy the writer of a segment is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Load {
    #[default]
    Light,
    /// Scripts share commits, and each commit makes a run.
    Crowded,
}

/// Runs that are merged into one.
#[derive(Debug, Clone)]
pub(crate) struct Merge {
    /// The runs, from the newest to the oldest.
    replaced: Vec<SegmentPart>,
    /// The runs below them.
    older: Vec<SegmentPart>,
    page_bytes: u32,
    page_count: u32,
}

impl Merge {
    /// Chooses the runs to merge, if there are too many. They are newer than those that `busy` is merging.
    pub(crate) fn of(
        head: &SegmentHead,
        sizes: &Sizes,
        load: Load,
        busy: Option<&Self>,
    ) -> Option<Self> {
        let oldest = busy.and_then(|busy| busy.replaced.first()).map(|part| part.id);
        let free = head.parts.iter().position(|part| Some(part.id) == oldest);
        let count = merged(&head.parts[..free.unwrap_or(head.parts.len())], sizes.runs, load);
        let replaced = head.parts[..count].to_vec();
        let (page_bytes, page_count) = (head.page_bytes, head.page_count);
        (0 < count).then_some(Self {
            replaced,
            older: head.parts[count..].to_vec(),
            page_bytes,
            page_count,
        })
    }

    /// Bytes of the runs.
    pub(crate) fn bytes(&self) -> u64 {
        self.replaced.iter().map(|part| u64::from(part.bytes)).sum()
    }

    /// Writes the merged run. The head stays as it is.
    pub(crate) async fn run(
        &self,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
        sizes: &Sizes,
    ) -> Result<SegmentPart, SegmentError> {
        let head = SegmentHead {
            page_bytes: self.page_bytes,
            page_count: self.page_count,
            parts: self.replaced.clone(),
            ..SegmentHead::default()
        };
        write_run(client, id, open(client, id, &head).await?, &self.older, sizes).await
    }

    /// Puts the merged run in the place of those that it replaces. Returns `false` if the head no longer has them.
    pub(crate) fn apply(&self, head: &mut SegmentHead, made: SegmentPart, now: u64) -> bool {
        let ids = |parts: &[SegmentPart]| parts.iter().map(|part| part.id).collect::<Vec<_>>();
        let wanted = ids(&self.replaced);
        let found = head.parts.windows(wanted.len()).position(|parts| ids(parts) == wanted);
        let Some(start) = found else { return false };
        head.parts.splice(start..start + wanted.len(), [made]);
        head.dropped.extend(self.replaced.iter().map(|part| dropped(part, now)));
        true
    }

    /// True if an index is replaced, whose parts readers may still want.
    pub(crate) fn drops_index(&self) -> bool {
        self.replaced.iter().any(|part| part.is_index)
    }
}

/// The entry of a part that the head drops.
pub(crate) fn dropped(part: &SegmentPart, now: u64) -> DroppedPart {
    DroppedPart { id: part.id, micros: now, is_index: part.is_index }
}

/// Number of runs, from the newest on, that become one; 0 for none.
///
/// Runs are merged while the next one is at most twice as long as all before it. So a page is
/// written again only as often as the segment doubles.
///
/// A crowded segment keeps more runs, and the next one must be at most half as long. So its pages are written less
/// often, and a reader needs more parts until the load ends.
fn merged(runs: &[SegmentPart], runs_max: usize, load: Load) -> usize {
    const CROWDED_FACTOR: usize = 4;
    let factor = if load == Load::Crowded { CROWDED_FACTOR } else { 1 };
    if runs.len() <= factor * runs_max {
        return 0;
    }
    let mut bytes = u64::from(runs[0].bytes);
    for (at, run) in runs.iter().enumerate().skip(1) {
        // At least two runs become one, so their number always falls.
        if 1 < at && 2 * bytes < factor as u64 * u64::from(run.bytes) {
            return at;
        }
        bytes += u64::from(run.bytes);
    }
    runs.len()
}

async fn open(
    client: &Arc<QuorumClient>,
    id: &SegmentId,
    head: &SegmentHead,
) -> Result<Image, SegmentError> {
    let replaced = || SegmentError::Unavailable("its parts were replaced meanwhile".into());
    Image::of_parts(client, id, head).await?.ok_or_else(replaced)
}

/// Completes the patches of an image by the pages of older runs.
async fn complete(
    client: &Arc<QuorumClient>,
    id: &SegmentId,
    image: &mut Image,
    older: &[SegmentPart],
) -> Result<(), SegmentError> {
    let numbers: Vec<u32> =
        image.pages.iter().filter(|it| is_patch(it.1)).map(|it| *it.0).collect();
    if numbers.is_empty() {
        return Ok(());
    }
    let (page_bytes, page_count) = (image.page_bytes as u32, image.count);
    let below =
        SegmentHead { page_bytes, page_count, parts: older.to_vec(), ..SegmentHead::default() };
    for (number, base) in open(client, id, &below).await?.packed_by_parts(numbers).await? {
        image.pages.entry(number).and_modify(|patch| *patch = overlay(&base, patch));
    }
    Ok(())
}

/// Compresses whole pages anew that have many changes.
async fn renewed(
    mut pages: Vec<(u32, Bytes)>,
    size: usize,
) -> Result<Vec<(u32, Bytes)>, SegmentError> {
    let is_due = move |page: &[u8]| !is_patch(page) && is_worn(page, size);
    let due = pages.iter().filter(|(_, page)| is_due(page)).count();
    work_on_pages(due * size, move || {
        for (number, page) in pages.iter_mut().filter(|(_, page)| is_due(page)) {
            *page = pack(&unpack_page(*number, page, size)?)?;
        }
        Ok(pages)
    })
    .await?
}

/// Writes all pages of an image as a new run, which will be above the runs `older`.
pub(crate) async fn write_run(
    client: &Arc<QuorumClient>,
    id: &SegmentId,
    mut image: Image,
    older: &[SegmentPart],
    sizes: &Sizes,
) -> Result<SegmentPart, SegmentError> {
    // A run is as old as its first part.
    let micros = client.clock().now_micros();
    let longest = client.replica_client().config.current().config.cluster.value_bytes_max / 2;
    let bytes: usize = image.pages.values().map(|page| page.len()).sum();
    let (part, bytes, is_index) = if image.is_near() && bytes <= sizes.part_bytes.min(longest) {
        let pages = renewed(image.pages.into_iter().collect(), image.page_bytes).await?;
        let bytes = pages.iter().map(|(_, page)| page.len()).sum();
        if sizes.leaf_bytes < bytes {
            wait_for_room(client, id).await;
        }
        (parts::write_pages(client, id, pages).await?, bytes, false)
    } else {
        complete(client, id, &mut image, older).await?;
        let (part, bytes) = write_long(client, id, &image, sizes, longest).await?;
        (part, bytes, true)
    };
    let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
    Ok(SegmentPart { id: part, bytes, micros, is_index })
}

/// Writes many pages: parts in the order of the B-trees, then the index. Returns its number, and the bytes of all.
async fn write_long(
    client: &QuorumClient,
    id: &SegmentId,
    image: &Image,
    sizes: &Sizes,
    longest: usize,
) -> Result<(u64, usize), SegmentError> {
    let (inner, order) = arrange(image, longest / 2).await?;
    let mut bytes: usize = inner.values().map(|page| page.len()).sum();
    let leaf_pages = (sizes.leaf_bytes / image.page_bytes.max(1)).max(1);
    let chunks: Vec<Vec<u32>> = order.chunks(leaf_pages).map(<[u32]>::to_vec).collect();
    let write = async |numbers: Vec<u32>| {
        wait_for_room(client, id).await;
        let pages = renewed(image.packed(&numbers).await?, image.page_bytes).await?;
        // Pages that nobody has written are in no part.
        let numbers = pages.iter().map(|(number, _)| *number).collect();
        let bytes: usize = pages.iter().map(|(_, page)| page.len()).sum();
        Ok::<_, SegmentError>((parts::write_pages(client, id, pages).await?, numbers, bytes))
    };
    let written: Vec<_> = stream::iter(chunks).map(write).buffered(AT_ONCE).collect().await;
    let (mut parts, mut failure) = (Vec::with_capacity(written.len()), None);
    for part in written {
        match part {
            Ok((part, numbers, length)) => {
                bytes += length;
                parts.push((part, numbers));
            }
            Err(error) => failure = Some(error),
        }
    }
    let index = SegmentIndex { parts, inner: inner.into_iter().collect() };
    let made = match failure {
        None => parts::write_index(client, id, &index).await,
        Some(error) => Err(error),
    };
    if made.is_err() {
        // An error does no harm: a scrub deletes the parts that stay.
        let _ = parts::delete_all(client, id, index.parts.iter().map(|(part, _)| *part)).await;
    }
    Ok((made?, bytes))
}

/// Chooses the inner pages that the index holds, at most `inner_bytes_max` of them. Returns them, and the other
/// pages in the order in which they are stored.
async fn arrange(
    image: &Image,
    inner_bytes_max: usize,
) -> Result<(Packed, Vec<u32>), SegmentError> {
    let mut all = image.inner_of_file().await?;
    let (near, size, far) = (image.pages.clone(), image.page_bytes, image.far_numbers());
    work_on_pages((near.len() + far.len()) * size, move || {
        for (number, packed) in &near {
            let page = unpack_page(*number, packed, size)?;
            if is_inner(*number, &page) {
                all.insert(*number, page);
            }
        }
        let mut numbers: BTreeSet<u32> = near.keys().copied().chain(far).collect();
        let (mut inner, mut bytes) = (Packed::new(), 0);
        for (number, page) in &all {
            let packed = match near.get(number) {
                Some(packed) if !is_worn(packed, size) => packed.clone(),
                _ => pack(page)?,
            };
            bytes += packed.len();
            if inner_bytes_max < bytes {
                break;
            }
            numbers.remove(number);
            inner.insert(*number, packed);
        }
        let order = in_tree_order(&all, &numbers);
        Ok((inner, order))
    })
    .await?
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
    let parts: Vec<(u64, Vec<u32>)> = single.map(|part| (part, Vec::new())).collect();
    if parts.len() < sizes.dropped_parts {
        return Ok(());
    }
    let list = SegmentIndex { parts, ..SegmentIndex::default() };
    let list = parts::write_index(client, id, &list).await?;
    head.dropped.retain(|part| part.is_index);
    head.dropped.push(DroppedPart {
        id: list,
        micros: client.clock().now_micros(),
        is_index: true,
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runs(bytes: &[u32]) -> Vec<SegmentPart> {
        let run = |(id, bytes): (u64, &u32)| SegmentPart {
            id,
            bytes: *bytes,
            micros: 0,
            is_index: false,
        };
        (0..).zip(bytes).map(run).collect()
    }

    #[test]
    fn runs_of_like_size_are_merged_and_a_long_one_stays() {
        assert_eq!(merged(&runs(&[1, 1, 1]), 3, Load::Light), 0);
        assert_eq!(merged(&runs(&[1, 1, 1, 100]), 3, Load::Light), 3);
        assert_eq!(merged(&runs(&[1, 50, 100, 1000]), 3, Load::Light), 3);
        assert_eq!(merged(&runs(&[1, 1, 2, 4]), 3, Load::Light), 4);
    }

    #[test]
    fn a_crowded_segment_has_few_runs_and_writes_each_page_a_few_times() {
        const COMMITS: u32 = 100_000;
        let (mut all, mut written) = (Vec::new(), 0);
        for _ in 0..COMMITS {
            all.insert(0, 1);
            let count = merged(&runs(&all), 8, Load::Crowded);
            if 0 < count {
                let bytes: u32 = all.drain(..count).sum();
                all.insert(0, bytes);
                written += bytes;
            }
            assert!(all.len() <= 32);
        }
        assert!(written < 5 * COMMITS, "{written}");
    }

    #[test]
    fn a_merged_run_takes_the_place_of_the_old_ones_also_behind_newer_ones() {
        let sizes = Sizes { runs: 2, ..Sizes::default() };
        let mut head = SegmentHead { parts: runs(&[1, 1, 1, 100]), ..SegmentHead::default() };
        let merge = Merge::of(&head, &sizes, Load::Light, None).expect("too many runs");
        let [new, made] = [7, 8].map(|id| SegmentPart { id, ..head.parts[0] });
        head.parts.insert(0, new);
        assert!(merge.apply(&mut head, made, 5));
        assert_eq!(head.parts.iter().map(|part| part.id).collect::<Vec<_>>(), [7, 8, 3]);
        assert_eq!(head.dropped.iter().map(|part| part.id).collect::<Vec<_>>(), [0, 1, 2]);
        assert!(!merge.apply(&mut head, made, 5), "they are gone");
    }
}
