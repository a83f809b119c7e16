//! One run in memory: the pages of a short run, or the content of an index.
//!
//! Runs never change, so the open versions of a segment share those that they have in common.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use parking_lot::Mutex;
use tako_flatbuf::{PageRange, SegmentIndex, SegmentPart};
use tako_node_core::replication::QuorumClient;
use tokio::sync::OnceCell;

use super::parts;
use crate::base::{SegmentError, SegmentId};

/// A run whose record is read when it is first needed.
pub(super) struct OpenRun {
    pub(super) entry: SegmentPart,
    content: Arc<OnceCell<RunContent>>,
}

/// The record of a run. Both lists of pages are sorted by their numbers.
#[derive(Default)]
pub(super) struct RunContent {
    /// The pages in the record itself.
    pub(super) near: Vec<(u32, Bytes)>,
    /// The other pages, each with the place of its part in `leaves`.
    pub(super) far: Vec<(u32, u32)>,
    /// Numbers of the parts that an index names.
    pub(super) leaves: Vec<u64>,
}

/// The runs that are in the memory of this process. It keeps none of them alive.
#[derive(Default)]
pub(super) struct SharedRuns(Mutex<HashMap<SegmentId, RunsOfSegment>>);

type RunsOfSegment = HashMap<u64, Weak<OnceCell<RunContent>>>;

impl SharedRuns {
    /// The runs of a head.
    pub(super) fn open(&self, id: &SegmentId, entries: &[SegmentPart]) -> Vec<OpenRun> {
        let mut all = self.0.lock();
        if all.len() == all.capacity() {
            all.retain(|_, runs| runs.values().any(|run| 0 < run.strong_count()));
        }
        let known = all.entry(id.clone()).or_default();
        known.retain(|_, run| 0 < run.strong_count());
        let open = |entry: &SegmentPart| {
            let shared = known.entry(entry.id).or_default();
            let content = shared.upgrade().unwrap_or_default();
            *shared = Arc::downgrade(&content);
            OpenRun { entry: *entry, content }
        };
        entries.iter().map(open).collect()
    }
}

impl OpenRun {
    /// Its content, if that was read already.
    pub(super) fn in_memory(&self) -> Option<&RunContent> {
        self.content.get()
    }

    /// Its content; `None` if it is gone, because a newer head dropped it.
    pub(super) async fn read(
        &self,
        client: &QuorumClient,
        id: &SegmentId,
    ) -> Result<Option<&RunContent>, SegmentError> {
        if self.in_memory().is_none() {
            let index = if self.entry.is_index {
                parts::read_index(client, id, self.entry.id).await?
            } else {
                let pages = parts::read_pages(client, id, self.entry.id).await?;
                pages.map(|inner| SegmentIndex { inner, parts: Vec::new() })
            };
            // Another reader may have been faster.
            let _ = index.map(|index| self.content.set(RunContent::of(index)));
        }
        Ok(self.in_memory())
    }
}

impl RunContent {
    fn of(SegmentIndex { parts, inner: mut near }: SegmentIndex) -> Self {
        let mut far = Vec::with_capacity(parts.iter().map(|(_, numbers)| numbers.len()).sum());
        for (place, (_, numbers)) in (0..).zip(&parts) {
            far.extend(numbers.iter().map(|number| (*number, place)));
        }
        far.sort_by_key(|(number, _)| *number);
        near.sort_by_key(|(number, _)| *number);
        Self { near, far, leaves: parts.into_iter().map(|(part, _)| part).collect() }
    }

    /// Numbers of all its pages.
    pub(super) fn numbers(&self) -> impl Iterator<Item = u32> {
        self.near.iter().map(|page| page.0).chain(self.far.iter().map(|page| page.0))
    }

    /// True if it has a page in this range.
    pub(super) fn touches(&self, range: PageRange) -> bool {
        !within(&self.near, range).is_empty() || !within(&self.far, range).is_empty()
    }
}

/// The entries of a sorted list of pages that lie in a range.
pub(super) fn within<T>(pages: &[(u32, T)], range: PageRange) -> &[(u32, T)] {
    let rest = &pages[pages.partition_point(|page| page.0 < range.first)..];
    &rest[..rest.iter().take_while(|page| page.0 <= range.last).count()]
}
