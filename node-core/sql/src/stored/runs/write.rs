//! Writes pages as new runs. No head names them yet.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use tako_flatbuf::{PageRange, SegmentIndex, SegmentPart};
use tako_node_core::replication::QuorumClient;
use tako_sqlite::{Packed, Pages, in_tree_order, is_inner, is_patch};

use super::Sizes;
use crate::{
    base::{SegmentError, SegmentId, work_on_pages},
    stored::{
        head::{is_worn, renew},
        image::{Image, Selection, WHOLE_BYTES_MAX, unpack_page},
        pace::wait_for_room,
        parts::{self, AT_ONCE},
    },
};

/// Bytes that a record takes for a page, besides its content.
const ENTRY_BYTES: usize = 8;

/// Writes the runs of one commit, merge or upload.
pub(super) struct RunWriter<'a> {
    client: &'a QuorumClient,
    id: &'a SegmentId,
    pub(super) sizes: Sizes,
    /// The time at which it began. Its runs are as old as their first part.
    pub(super) micros: u64,
    /// Numbers of all parts that it has written.
    pub(super) written: Vec<u64>,
}

/// Leaves that a new index takes over from older ones.
#[derive(Default)]
pub(super) struct KeptLeaves {
    /// Each with its pages that are still valid; those of newer runs first.
    pub(super) parts: Vec<(u64, Vec<u32>)>,
    pub(super) bytes: usize,
}

impl<'a> RunWriter<'a> {
    pub(super) fn new(client: &'a QuorumClient, id: &'a SegmentId, sizes: &Sizes) -> Self {
        Self {
            client,
            id,
            sizes: sizes.within_limits(client),
            micros: client.clock().now_micros(),
            written: Vec::new(),
        }
    }

    /// Deletes all that it has written if the result is an error.
    pub(super) async fn or_delete<T>(
        &self,
        result: Result<T, SegmentError>,
    ) -> Result<T, SegmentError> {
        if result.is_err() {
            // An error does no harm: a scrub deletes the parts that stay.
            let _ = parts::delete_all(self.client, self.id, self.written.iter().copied()).await;
        }
        result
    }

    /// Writes all pages of an image. The runs have no page in common.
    pub(super) async fn image(&mut self, image: Image) -> Result<Vec<SegmentPart>, SegmentError> {
        if image.is_near() {
            return self.near(image).await;
        }
        let mut shards = Vec::new();
        for range in self.sizes.shards(image.page_bytes, image.count) {
            let pages = image.select(range).await?;
            shards.push(self.long(&image, pages, KeptLeaves::default(), Some(range)).await?);
        }
        Ok(shards)
    }

    /// Writes pages from memory as a short run. If they are too many, only the patches go into short runs.
    async fn near(&mut self, mut image: Image) -> Result<Vec<SegmentPart>, SegmentError> {
        let mut short = renewed(std::mem::take(&mut image.pages), image.page_bytes).await?;
        let mut runs = Vec::new();
        // A fold can take over leaves, but must copy the pages of a short run.
        let whole_bytes: usize =
            short.values().filter(|page| !is_patch(page)).map(Bytes::len).sum();
        let is_load = WHOLE_BYTES_MAX < image.bytes() && self.sizes.part_bytes / 4 <= whole_bytes;
        if is_load
            || self.sizes.part_bytes < short.values().map(|page| ENTRY_BYTES + page.len()).sum()
        {
            (short, image.pages) = short.into_iter().partition(|(_, page)| is_patch(page));
        }
        if !image.pages.is_empty() {
            let pages = Selection { near: image.pages.clone(), far: Vec::new() };
            runs.push(Box::pin(self.long(&image, pages, KeptLeaves::default(), None)).await?);
        }
        while !short.is_empty() {
            let (mut pages, mut bytes) = (Vec::new(), 0);
            while bytes + ENTRY_BYTES * pages.len() < self.sizes.part_bytes
                && let Some(page) = short.pop_first()
            {
                bytes += page.1.len();
                pages.push(page);
            }
            wait_for_room(self.client, self.id, bytes).await;
            let id = parts::write_pages(self.client, self.id, pages).await?;
            runs.push(self.entry(id, bytes));
        }
        Ok(runs)
    }

    /// Writes pages of an image as leaves in the order of the B-trees, and then their index.
    pub(super) async fn long(
        &mut self,
        image: &Image,
        pages: Selection,
        kept: KeptLeaves,
        shard: Option<PageRange>,
    ) -> Result<SegmentPart, SegmentError> {
        let (client, id, size) = (self.client, self.id, image.page_bytes);
        let (inner, order) = arrange(pages, size, self.sizes.part_bytes).await?;
        let inner = renewed(inner, size).await?;
        let mut bytes = kept.bytes + length(&inner);
        let mut index = SegmentIndex { parts: Vec::new(), inner: inner.into_iter().collect() };
        let leaf_pages = self.sizes.leaf_pages(size);
        for batch in order.chunks(2 * AT_ONCE * leaf_pages) {
            let mut pages = renewed(image.packed(batch).await?, size).await?;
            bytes += length(&pages);
            wait_for_room(client, id, length(&pages)).await;
            let leaf =
                |numbers: &[u32]| numbers.iter().filter_map(|it| pages.remove_entry(it)).collect();
            let leaves: Vec<Vec<(u32, Bytes)>> = batch.chunks(leaf_pages).map(leaf).collect();
            let write = |pages: Vec<(u32, Bytes)>| async move {
                let numbers: Vec<u32> = pages.iter().map(|(number, _)| *number).collect();
                parts::write_pages(client, id, pages).await.map(|part| (part, numbers))
            };
            let written: Vec<_> = stream::iter(leaves).map(write).buffered(AT_ONCE).collect().await;
            self.written.extend(written.iter().flatten().map(|(part, _)| *part));
            index.parts.extend(written.into_iter().collect::<Result<Vec<_>, _>>()?);
        }
        // Last, because they may hold outdated pages, and `backup.rs` of every release takes the first copy that it finds.
        index.parts.extend(kept.parts);
        let part = parts::write_index(client, id, &index).await?;
        Ok(SegmentPart { is_index: true, shard, ..self.entry(part, bytes) })
    }

    fn entry(&mut self, id: u64, bytes: usize) -> SegmentPart {
        self.written.push(id);
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        SegmentPart { id, bytes, micros: self.micros, is_index: false, shard: None }
    }
}

fn length(pages: &Packed) -> usize {
    pages.values().map(Bytes::len).sum()
}

/// Shortens the pages that have many changes.
async fn renewed(mut pages: Packed, size: usize) -> Result<Packed, SegmentError> {
    let due = pages.values().filter(|page| is_worn(page, size)).count();
    work_on_pages(due * size, move || {
        for (number, page) in pages.iter_mut().filter(|(_, page)| is_worn(page, size)) {
            *page = renew(*number, page, size)?;
        }
        Ok(pages)
    })
    .await?
}

/// Chooses the inner pages that the index holds, at most `inner_bytes_max` of them. Returns them, and the other
/// pages in the order in which they are stored.
async fn arrange(
    Selection { near, far }: Selection,
    size: usize,
    inner_bytes_max: usize,
) -> Result<(Packed, Vec<u32>), SegmentError> {
    work_on_pages((near.len() + far.len()) * size, move || {
        let (mut trees, mut inner, mut bytes) = (Pages::new(), Packed::new(), 0);
        let mut others = BTreeSet::from_iter(far);
        for (number, packed) in near {
            let page = unpack_page(number, &packed, size)?;
            if is_inner(number, &page) {
                trees.insert(number, page);
                bytes += packed.len();
                if bytes <= inner_bytes_max {
                    inner.insert(number, packed);
                    continue;
                }
            }
            others.insert(number);
        }
        Ok((inner, in_tree_order(&trees, &others)))
    })
    .await?
}
