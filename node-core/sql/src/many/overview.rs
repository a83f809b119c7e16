//! An overview of all segments, for the console. Its cost is bounded, however many there are.

use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _, stream};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::timeout;

use super::{
    ManyQueries, PARTITIONS_AT_ONCE,
    partition::{PartitionTask, Work, Worked},
    partitions,
};
use crate::{
    base::{SegmentError, SegmentId},
    resources::rank,
    stored::load_stored,
};

/// Number of segments from which on the others are only counted. A length may cost a read of the store.
const MEASURED_MAX: u64 = 20_000;
/// Time after which an overview stays incomplete.
const TIME: Duration = Duration::from_secs(10);

/// Number, sizes and activity of segments.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Overview {
    /// Number of segments.
    pub count: u64,
    /// False if there are more, because the time ran out or a partition failed.
    pub complete: bool,
    /// Number of segments that `bytes` and `largest` cover.
    pub measured: u64,
    /// Length of their databases together.
    pub bytes: u64,
    /// Ids with the lengths of their databases.
    pub largest: Vec<(String, u64)>,
    /// Ids with their numbers of scripts in the last 30 to 60 seconds.
    pub busiest: Vec<(String, u64)>,
}

impl ManyQueries {
    /// An overview of the segments whose ids have this prefix.
    pub async fn overview(&self, prefix: &str) -> Overview {
        let overview = Mutex::new(Overview { complete: true, ..Overview::default() });
        let shared = &overview;
        let (all, at_once) = partitions(&self.client);
        let count = stream::iter(all)
            .for_each_concurrent(at_once, |p| self.survey(p, prefix, shared))
            .boxed();
        let nodes: Vec<_> =
            self.client.replica_client().config.current().nodes().map(|it| it.id.clone()).collect();
        let ask = stream::iter(nodes)
            .for_each_concurrent(PARTITIONS_AT_ONCE, |node| async move {
                // A node that does not answer runs no scripts either.
                if let Ok(busiest) = self.calls.busiest_at(&self.client, &node, prefix).await {
                    shared.lock().busiest.extend(busiest);
                }
            })
            .boxed();
        let (counted, _) = tokio::join!(timeout(TIME, count), timeout(TIME, ask));
        let found = overview.into_inner();
        let (largest, busiest) = (rank(found.largest), rank(found.busiest));
        Overview { complete: found.complete && counted.is_ok(), largest, busiest, ..found }
    }

    /// The length of one database as a file, and whether a scan or a read has found its file in a bucket unusable.
    ///
    /// # Errors
    /// [`SegmentError`] if there is no such segment, or its head cannot be read.
    pub async fn length_and_loss(&self, id: &SegmentId) -> Result<(u64, bool), SegmentError> {
        let stored = load_stored(&self.client, id).await?.unless_deleted();
        let is_lost = stored.head.backing_file().is_some_and(|file| file.tag.is_empty());
        stored.version.map(|_| (stored.head.bytes(), is_lost)).ok_or(SegmentError::NotFound)
    }

    async fn survey(&self, partition: u16, prefix: &str, overview: &Mutex<Overview>) {
        let (prefix, pattern) = (prefix.to_owned(), String::new());
        let mut task =
            PartitionTask { partition, prefix, pattern, after: None, work: Work::Measure };
        loop {
            if MEASURED_MAX <= overview.lock().measured {
                task.work = Work::List;
            }
            let page = self.next_page(&task).await;
            let mut overview = overview.lock();
            let Ok((page, _)) = page else { return overview.complete = false };
            for (id, found) in page.found {
                overview.count += 1;
                if let Worked::Length(bytes) = found {
                    overview.measured += 1;
                    overview.bytes += bytes;
                    overview.largest.push((id, bytes));
                }
            }
            task.after = page.upto;
            if task.after.is_none() {
                return;
            }
        }
    }
}
