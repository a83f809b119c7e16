//! Finds the pages of one version among its runs: the newest whole copy of each, with all newer patches.
//!
//! Opening a version reads only the runs above its shards, which folds keep small (`runs/merge.rs`). A shard's index is
//! read when one of its pages is. So the cost of a first read does not grow with the database.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use futures::{StreamExt as _, future::try_join_all, stream};
use parking_lot::Mutex;
use tako_flatbuf::{PageRange, SegmentHead};
use tako_node_core::replication::QuorumClient;
use tako_sqlite::{Packed, ScriptError, is_patch, overlay};

use super::{
    open_run::{OpenRun, RunContent, SharedRuns, within},
    parts::{self, AT_ONCE},
};
use crate::base::{SegmentError, SegmentId};

/// Leaves that stay in memory after they were read, because the next pages are often in them too.
const RECENT: usize = 16;

/// The compressed pages of a leaf.
type LeafPages = Arc<Vec<(u32, Bytes)>>;

/// The head's pages and the runs of one version, the newest first.
pub(super) struct Stack {
    client: Arc<QuorumClient>,
    id: SegmentId,
    count: u32,
    of_head: RunContent,
    pub(super) runs: Vec<OpenRun>,
    recent: Mutex<VecDeque<(Leaf, LeafPages)>>,
}

/// A part that an index names. Those of newer runs sort first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Leaf {
    /// Place of the index among the runs.
    pub(super) run: usize,
    /// Place of the part in that index.
    pub(super) place: u32,
}

/// The place of a page. Both fields are `None` for a page that nobody has written.
#[derive(Debug, Clone, Default)]
pub(super) struct Location {
    /// The page itself; with `leaf`, a patch of it.
    pub(super) near: Option<Bytes>,
    pub(super) leaf: Option<Leaf>,
}

impl Location {
    fn is_complete(&self) -> bool {
        self.leaf.is_some() || self.near.as_ref().is_some_and(|page| !is_patch(page))
    }

    /// An older copy of the page, with the patches found so far.
    fn over(&self, older: &Bytes) -> Bytes {
        self.near.as_ref().map_or_else(|| older.clone(), |newer| overlay(older, newer))
    }
}

impl std::fmt::Debug for Stack {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stack").field("runs", &self.runs.len()).finish_non_exhaustive()
    }
}

impl Stack {
    /// Returns `None` if a run is gone, because a newer head dropped it.
    pub(super) async fn open(
        client: &Arc<QuorumClient>,
        id: &SegmentId,
        head: &SegmentHead,
        shared: &SharedRuns,
    ) -> Result<Option<Self>, SegmentError> {
        let runs = shared.open(id, &head.parts);
        // Every reader needs the first page.
        let needed = runs.iter().filter(|run| run.entry.shard.is_none_or(|range| range.first == 1));
        let reads: Vec<_> = needed
            .filter(|run| run.in_memory().is_none())
            .map(|run| run.read(client, id))
            .collect();
        if try_join_all(reads).await?.iter().any(Option::is_none) {
            return Ok(None);
        }
        let of_head = RunContent { near: head.pages.clone(), ..RunContent::default() };
        let (client, id, count) = (client.clone(), id.clone(), head.page_count);
        Ok(Some(Self { client, id, count, of_head, runs, recent: Mutex::default() }))
    }

    /// All pages, if no run has an index.
    pub(super) fn flattened(&self) -> Packed {
        let runs = self.runs.iter().rev().filter_map(OpenRun::in_memory).chain([&self.of_head]);
        let mut pages = Packed::new();
        for (number, page) in runs.flat_map(|run| &run.near).filter(|page| page.0 <= self.count) {
            pages
                .entry(*number)
                .and_modify(|older| *older = overlay(older, page))
                .or_insert_with(|| page.clone());
        }
        pages
    }

    /// The content of the run at this place.
    pub(super) async fn content(&self, run: usize) -> Result<&RunContent, SegmentError> {
        match self.runs[run].in_memory() {
            Some(content) => Ok(content),
            None => {
                Box::pin(self.runs[run].read(&self.client, &self.id)).await?.ok_or_else(replaced)
            }
        }
    }

    /// The location of each page in a range, up to the end of the database.
    pub(super) async fn locate_all(&self, range: PageRange) -> Result<Vec<Location>, SegmentError> {
        let range = PageRange { last: range.last.min(self.count), ..range };
        let mut found = vec![Location::default(); (range.first..=range.last).count()];
        let at = |number: &u32| (number - range.first) as usize;
        for (number, page) in within(&self.of_head.near, range) {
            found[at(number)].near = Some(page.clone());
        }
        for (run, OpenRun { entry, .. }) in self.runs.iter().enumerate() {
            if entry.shard.is_some_and(|shard| !shard.overlaps(range)) {
                continue;
            } else if found.iter().all(Location::is_complete) {
                break;
            }
            let content = self.content(run).await?;
            for (number, page) in within(&content.near, range) {
                let location = &mut found[at(number)];
                if !location.is_complete() {
                    location.near = Some(location.over(page));
                }
            }
            for (number, place) in within(&content.far, range) {
                let location = &mut found[at(number)];
                if !location.is_complete() {
                    location.leaf = Some(Leaf { run, place: *place });
                }
            }
        }
        Ok(found)
    }

    pub(super) async fn locate(&self, number: u32) -> Result<Location, SegmentError> {
        Ok(self.locate_all(PageRange::of(number)).await?.pop().unwrap_or_default())
    }

    /// Pages as they are stored, without those that nobody has written. Reads each leaf once.
    pub(super) async fn packed(&self, numbers: &[u32]) -> Result<Packed, SegmentError> {
        let (mut pages, mut by_leaf) = (Packed::new(), BTreeMap::<Leaf, Vec<_>>::new());
        for number in numbers {
            let location = self.locate(*number).await?;
            match location.leaf {
                Some(leaf) => by_leaf.entry(leaf).or_default().push((*number, location)),
                None => pages.extend(location.near.map(|page| (*number, page))),
            }
        }
        let read = |(leaf, wanted)| async move { (self.read_leaf(leaf).await, wanted) };
        let mut leaves = stream::iter(by_leaf).map(read).buffered(AT_ONCE);
        while let Some((stored, wanted)) = leaves.next().await {
            let stored = stored?;
            for (number, location) in wanted {
                let missing = || ScriptError::Damaged(format!("page {number} is missing"));
                let (_, page) = stored.iter().find(|page| page.0 == number).ok_or_else(missing)?;
                // A copy, because a slice would keep the whole leaf in memory.
                pages.insert(number, location.over(&Bytes::copy_from_slice(page)));
            }
        }
        Ok(pages)
    }

    /// The pages in up to `count` leaves from `first` on, except for those that were replaced since.
    pub(super) async fn pages_from(&self, first: Leaf, count: u32) -> Result<Packed, SegmentError> {
        let places = (0..).take(self.content(first.run).await?.leaves.len());
        let places = places.skip(first.place as usize).take(count as usize);
        let leaves: Vec<Leaf> = places.map(|place| Leaf { place, ..first }).collect();
        let reads: Vec<_> = leaves.iter().map(|leaf| self.read_leaf(*leaf)).collect();
        let mut pages = Packed::new();
        for (leaf, stored) in leaves.into_iter().zip(try_join_all(reads).await?) {
            for (number, page) in stored.iter() {
                let location = self.locate(*number).await?;
                if location.leaf == Some(leaf) {
                    pages.insert(*number, location.over(page));
                }
            }
        }
        Ok(pages)
    }

    async fn read_leaf(&self, leaf: Leaf) -> Result<LeafPages, SegmentError> {
        let known = self.recent.lock().iter().find(|(other, _)| *other == leaf).cloned();
        if let Some((_, pages)) = known {
            return Ok(pages);
        }
        let part = self.content(leaf.run).await?.leaves[leaf.place as usize];
        let pages = Box::pin(parts::read_pages(&self.client, &self.id, part)).await?;
        let pages = Arc::new(pages.ok_or_else(replaced)?);
        let mut recent = self.recent.lock();
        recent.push_front((leaf, pages.clone()));
        recent.truncate(RECENT);
        Ok(pages)
    }

    /// The pages in which two versions may differ: those of both heads, and of the runs that only one of them has.
    /// `None` if their shards differ.
    pub(super) fn difference(&self, other: &Self) -> Option<Vec<u32>> {
        let mut numbers = Vec::new();
        for (one, two) in [(self, other), (other, self)] {
            numbers.extend(one.of_head.numbers());
            for run in &one.runs {
                if two.runs.iter().all(|theirs| theirs.entry.id != run.entry.id) {
                    numbers
                        .extend(run.in_memory().filter(|_| run.entry.shard.is_none())?.numbers());
                }
            }
        }
        Some(numbers)
    }
}

/// The error for a part that is gone, because a newer head dropped it.
pub(super) fn replaced() -> SegmentError {
    SegmentError::Unavailable("the database was changed meanwhile; retry".into())
}
