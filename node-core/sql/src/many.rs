//! Layer 5: runs one query on many segments, and reduces their rows.
//!
//! ```text
//! the process that was asked ─► for each partition, one replica (partition.rs): the rows of its next segments
//!                            ─► single.rs: long segments one by one, as any other read
//!      ─► merge.rs: to the client, or to the table `results` and through `reduce` ─► the report
//! ```
//! Invariants:
//! - Each matching segment that existed when the request began has its rows in the result once, or is reported.
//! - A segment's rows come from one version, which has all commits that were answered before the request began.
//! - Replicas keep nothing between calls. So another one continues where a failed one stopped.
//! - A slow client slows the work down; rows do not pile up.

mod merge;
mod overview;
mod partition;
mod single;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt as _, future::BoxFuture, stream};
use serde::{Deserialize, Serialize};
use tako_node_core::replication::QuorumClient;
use tako_sqlite::{Format, Script, ScriptError};
use tako_types::{NodeId, PartitionId};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};

pub(crate) use self::partition::{PartitionPage, PartitionTask, work_on};
use self::{
    merge::Merger,
    partition::{Work, Worked, compile},
    single::{SINGLES_AT_ONCE, Singles},
};
pub use self::{overview::Overview, partition::literal_prefix};
use crate::{
    base::{Answer, RowSender, Rows, SegmentError, SegmentId, TRIES, deadline},
    pool::Pool,
    resources::Ranking,
    stored::points::check_reach,
};

/// Most partitions that one request works on at once.
const PARTITIONS_AT_ONCE: usize = 32;
/// Pause before all replicas of a partition are asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The segments that a query runs on.
#[derive(Debug, Clone)]
pub enum Selection {
    /// All whose ids begin with `prefix`, and contain a match of `pattern`.
    Matching {
        /// The beginning of the ids; may be empty.
        prefix: String,
        /// A regular expression; may be empty.
        pattern: String,
    },
    /// These. One that does not exist has failed.
    Named(Vec<SegmentId>),
}

/// A query on many segments.
#[derive(Debug, Clone)]
pub struct ManyQuery {
    /// The segments.
    pub selection: Selection,
    /// Runs on each segment, and only reads. Its format is that of the whole result.
    pub script: Script,
    /// SQL over the table `results`, which has the column `segment` and the rows of all segments.
    pub reduce: Option<String>,
    /// True if one failed segment fails the request.
    pub is_strict: bool,
    /// Time that the whole request may take.
    pub time: Duration,
}

/// The end of the result of a query on many segments.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Report {
    /// Number of segments whose rows are in the result.
    pub segments: u64,
    /// Number of failures.
    pub failures: u64,
    /// The first thousand of them.
    pub failed: Vec<Failed>,
}

/// A segment whose rows are missing in a result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failed {
    /// Its id; `None` for the segments of a partition that could not be listed.
    pub segment: Option<String>,
    /// The reason.
    pub error: String,
}

/// The result of one segment, in [`Format::Items`]; without an id, the failure of a partition.
type SegmentResult = (Option<String>, Result<Rows, SegmentError>);

/// Gets the results of all segments for one request.
struct Gatherer<'a> {
    many: &'a ManyQueries,
    script: Script,
    singles: Singles<'a>,
    results: mpsc::Sender<Vec<SegmentResult>>,
}

/// The calls by which a query on many segments reaches a node, which may be this one.
pub(crate) trait ManyCalls: Send + Sync {
    /// Runs [`work_on`] there.
    fn work_at<'a>(
        &'a self,
        client: &'a Arc<QuorumClient>,
        node: &'a NodeId,
        task: &'a PartitionTask,
    ) -> BoxFuture<'a, Result<(PartitionPage, Bytes), SegmentError>>;

    /// The segments with this prefix that had the most scripts there.
    fn busiest_at<'a>(
        &'a self,
        client: &'a Arc<QuorumClient>,
        node: &'a NodeId,
        prefix: &'a str,
    ) -> BoxFuture<'a, Result<Ranking, SegmentError>>;

    /// Runs a script that only reads, at a replica of the segment.
    fn read_at_replica<'a>(
        &'a self,
        client: &'a Arc<QuorumClient>,
        id: &'a SegmentId,
        script: Script,
    ) -> BoxFuture<'a, Result<Answer, SegmentError>>;
}

/// Works on many segments at once.
#[derive(Clone)]
pub struct ManyQueries {
    pub(crate) client: Arc<QuorumClient>,
    /// The processes that reduce rows.
    pub(crate) reducers: Arc<Pool>,
    pub(crate) calls: Arc<dyn ManyCalls>,
}

impl ManyQueries {
    /// Runs a query on many segments. Dropping the rows ends it.
    ///
    /// # Errors
    /// [`SegmentError`] if all segments fail, or one of a strict query. Later errors end the rows.
    pub fn run(&self, mut query: ManyQuery) -> BoxFuture<'_, Result<Rows, SegmentError>> {
        Box::pin(async move {
            // The rows of a segment may wait for those of all others.
            query.script.time_millis = query.time.as_millis() as u64;
            if let Selection::Matching { pattern, .. } = &query.selection {
                compile(pattern)?;
            }
            if let Some(at) = &query.script.at {
                check_reach(&self.client, at)?;
            }
            let shows_progress = query.script.format == Format::Stream;
            let (sender, mut rows) = mpsc::channel(2);
            let this = self.clone();
            tokio::spawn(async move {
                let begun = Instant::now();
                let ran = tokio::select! {
                    biased;
                    () = sender.closed() => return,
                    ran = timeout(query.time, this.gather_and_merge(&query, &sender)) => ran,
                };
                let ran =
                    ran.unwrap_or(Err(ScriptError::Time(query.time.as_millis() as u64).into()));
                this.client.metrics().sql_latency.record(begun.elapsed(), ran.is_ok());
                if let Err(error) = ran {
                    let _ = sender.send(Err(error)).await;
                }
            });
            match shows_progress {
                true => Ok(Rows::Begun(rows.recv().await.transpose()?.unwrap_or_default(), rows)),
                false => Rows::begin(rows).await,
            }
        })
    }

    /// Removes the expired history of all segments now: all of it, if the cluster keeps none. Returns the number of
    /// segments that it has looked at.
    ///
    /// # Errors
    /// [`SegmentError`] if some may still have such history.
    pub async fn expire_all(&self) -> Result<u64, SegmentError> {
        let expire = |partition| async move {
            let (prefix, pattern, mut count) = (String::new(), String::new(), 0);
            let mut task =
                PartitionTask { partition, prefix, pattern, after: None, work: Work::Expire };
            loop {
                let page = self.expire_page(&task).await?;
                count += page.found.len() as u64;
                task.after = page.upto;
                if task.after.is_none() {
                    return Ok(count);
                }
            }
        };
        let (all, at_once) = partitions(&self.client);
        let counts: Vec<_> =
            stream::iter(all).map(expire).buffer_unordered(at_once).collect().await;
        counts.into_iter().sum()
    }

    /// Expires the next segments of a partition. Among millions some fail by chance, so it tries several times.
    async fn expire_page(&self, task: &PartitionTask) -> Result<PartitionPage, SegmentError> {
        let mut tries = 1;
        loop {
            let (page, _) = self.next_page(task).await?;
            let failure = page.found.iter().find_map(|(id, found)| match found {
                Worked::Failed(error) => Some(SegmentError::In(id.clone(), error.clone().into())),
                _ => None,
            });
            match failure {
                None => return Ok(page),
                Some(error) if tries == TRIES => return Err(error),
                Some(_) => tries += 1,
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn gather_and_merge(
        &self,
        query: &ManyQuery,
        sender: &RowSender,
    ) -> Result<(), SegmentError> {
        let merger = Merger::begin(&self.reducers, query, sender).await?;
        let (results, gathered) = mpsc::channel(1);
        let script = Script { format: Format::Items, is_read_only: true, ..query.script.clone() };
        let singles = Singles::new(self, script.clone());
        let gatherer = Gatherer { many: self, script, singles, results };
        let gather = async move {
            gatherer.gather(&query.selection).await;
            Ok(())
        };
        tokio::try_join!(gather, merger.merge(gathered)).map(drop)
    }

    /// Asks one replica after the other for the next segments of a partition.
    async fn next_page(
        &self,
        task: &PartitionTask,
    ) -> Result<(PartitionPage, Bytes), SegmentError> {
        let (mut until, p) = (None, PartitionId(task.partition));
        loop {
            let mut replicas =
                self.client.replica_client().config.current().placement(p).read.nodes.to_vec();
            // Each partition prefers another replica, and always the same one, whose caches are warm.
            let first = usize::from(p.0) % replicas.len().max(1);
            replicas.rotate_left(first);
            replicas.sort_by_key(|node| !self.client.serves(node));
            let mut reason = String::new();
            for node in &replicas {
                match self.calls.work_at(&self.client, node, task).await {
                    Ok(page) => return Ok(page),
                    Err(error) => reason = error.to_string(),
                }
            }
            // Counted from the first failure, because one round of calls may take longer.
            if *until.get_or_insert_with(|| Instant::now() + deadline(&self.client))
                < Instant::now()
            {
                return Err(SegmentError::Unavailable(format!("partition {}: {reason}", p.0)));
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// The numbers of all partitions, and how many of them are worked on at once.
fn partitions(client: &QuorumClient) -> (Vec<u16>, usize) {
    let document = client.replica_client().config.current();
    let at_once = (4 * document.nodes().count()).clamp(1, PARTITIONS_AT_ONCE);
    (document.partitions().map(|p| p.0).collect(), at_once)
}

impl Gatherer<'_> {
    async fn gather(&self, selection: &Selection) {
        let (prefix, pattern) = match selection {
            Selection::Named(ids) => return self.read_singly(ids.clone()).await,
            Selection::Matching { prefix, pattern } => (prefix, pattern),
        };
        let (all, at_once) = partitions(&self.many.client);
        let read = |partition| {
            let (prefix, pattern, work) =
                (prefix.clone(), pattern.clone(), Work::Run(self.script.clone()));
            self.read_partition(PartitionTask { partition, prefix, pattern, after: None, work })
        };
        stream::iter(all).for_each_concurrent(at_once, read).await;
    }

    async fn read_partition(&self, mut task: PartitionTask) {
        loop {
            let (page, mut rows) = match self.many.next_page(&task).await {
                Ok(page) => page,
                Err(error) => return self.send(vec![(None, Err(error))]).await,
            };
            let (mut results, mut long) = (Vec::new(), Vec::new());
            for (id, found) in page.found {
                match found {
                    Worked::Rows(length) if length <= rows.len() => {
                        results.push((Some(id), Ok(Rows::Whole(rows.split_to(length)))));
                    }
                    Worked::Failed(error) => results.push((Some(id), Err(error))),
                    _ => long.extend(SegmentId::new(id.as_bytes())),
                }
            }
            self.send(results).await;
            self.read_singly(long).await;
            task.after = page.upto;
            if task.after.is_none() {
                return;
            }
        }
    }

    async fn read_singly(&self, ids: Vec<SegmentId>) {
        let read = |id| self.singles.read(id, &self.results);
        stream::iter(ids).for_each_concurrent(SINGLES_AT_ONCE, read).await;
    }

    async fn send(&self, results: Vec<SegmentResult>) {
        // If the merger has failed, the request ends anyway.
        let _ = self.results.send(results).await;
    }
}
