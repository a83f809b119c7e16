//! A fold: merges all runs above the shards into the shards that they touch, one shard at a time.
//!
//! It writes only changed pages. A new index takes over each leaf that is still half full of valid pages, so rows
//! that are only appended are stored once.
//!
//! Invariant: one run in force names a leaf, at most. So a replaced index is dropped as a plain part, and the leaves
//! that nothing took over are dropped by a list.

use std::collections::{BTreeMap, HashSet};

use tako_flatbuf::{PageRange, SegmentPart};

use super::write::{KeptLeaves, RunWriter};
use crate::{
    base::SegmentError,
    stored::{
        image::{Image, Selection},
        stack::{Leaf, Location, Stack},
    },
};

/// The result of a fold.
#[derive(Default)]
pub(super) struct Folded {
    /// All shards, also the unchanged ones.
    pub(super) shards: Vec<SegmentPart>,
    /// The leaves that no shard names any more.
    pub(super) unused: Vec<u64>,
    /// Bytes of the leaves that were taken over.
    pub(super) kept_bytes: u64,
}

/// Folds the runs of an image, which are `stack`. Without `may_share`, it copies all pages of each shard that it changes.
pub(super) async fn fold(
    writer: &mut RunWriter<'_>,
    image: &Image,
    stack: &Stack,
    may_share: bool,
) -> Result<Folded, SegmentError> {
    let (mut folded, mut taken_over) = (Folded::default(), HashSet::new());
    for range in writer.sizes.shards(image.page_bytes, image.count) {
        if let Some(shard) = untouched_shard(stack, range) {
            folded.shards.push(shard);
            continue;
        }
        let (pages, kept) = if may_share {
            divide(stack, range, writer.sizes.leaf_pages(image.page_bytes)).await?
        } else {
            (image.select(range).await?, KeptLeaves::default())
        };
        taken_over.extend(kept.parts.iter().map(|(part, _)| *part));
        folded.kept_bytes += kept.bytes as u64;
        folded.shards.push(writer.long(image, pages, kept, Some(range)).await?);
    }
    for (at, run) in stack.runs.iter().enumerate() {
        if !folded.shards.contains(&run.entry) {
            let leaves = &stack.content(at).await?.leaves;
            folded.unused.extend(leaves.iter().filter(|part| !taken_over.contains(*part)));
        }
    }
    Ok(folded)
}

/// The shard of this range, if no other run has a page in it.
fn untouched_shard(stack: &Stack, range: PageRange) -> Option<SegmentPart> {
    let mut touching = stack.runs.iter().filter(|run| match run.entry.shard {
        Some(shard) => shard.overlaps(range),
        None => run.in_memory().is_none_or(|content| content.touches(range)),
    });
    let first = touching.next()?.entry;
    (first.shard == Some(range) && touching.next().is_none()).then_some(first)
}

/// Divides the pages of a range into those that are written, and those that stay in their leaves.
async fn divide(
    stack: &Stack,
    range: PageRange,
    leaf_pages: usize,
) -> Result<(Selection, KeptLeaves), SegmentError> {
    let (mut pages, mut unchanged) =
        (Selection::default(), BTreeMap::<usize, BTreeMap<u32, Vec<u32>>>::new());
    for (number, location) in (range.first..).zip(stack.locate_all(range).await?) {
        match location {
            Location { near: None, leaf: Some(Leaf { run, place }) } => {
                unchanged.entry(run).or_default().entry(place).or_default().push(number);
            }
            changed => pages.add(number, changed),
        }
    }
    let mut kept = KeptLeaves::default();
    for (run, leaves) in unchanged {
        let (entry, content) = (stack.runs[run].entry, stack.content(run).await?);
        // A leaf with a page of another shard would hide that shard's newer copies from `backup.rs`.
        let mut is_inside =
            vec![entry.shard.is_none_or(|shard| shard == range); content.leaves.len()];
        for (number, place) in &content.far {
            is_inside[*place as usize] &= range.overlaps(PageRange::of(*number));
        }
        // An index does not record the length of each leaf.
        let inner_bytes: usize = content.near.iter().map(|(_, page)| page.len()).sum();
        let mean_bytes = (entry.bytes as usize).saturating_sub(inner_bytes) / content.leaves.len();
        for (place, numbers) in leaves {
            if is_inside[place as usize] && leaf_pages <= 2 * numbers.len() {
                kept.parts.push((content.leaves[place as usize], numbers));
                kept.bytes += mean_bytes;
            } else {
                pages.far.extend(numbers);
            }
        }
    }
    Ok((pages, kept))
}
