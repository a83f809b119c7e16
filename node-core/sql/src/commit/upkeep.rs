//! Upkeep of a segment that is written: merges runs, and deletes parts that the head dropped long ago.
//!
//! ```text
//! after each commit ─► too many runs? ─► merge: in a task; while one runs, short ones at once ─► a new head
//!                   ─► dropped parts due? ─► a task deletes them ─► the next head no longer names them
//! ```
//! Commits go on while these tasks run. A new head here never changes the database.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::FutureExt as _;
use tako_flatbuf::{ChangeOutcome, SegmentHead};
use tako_node_core::{local::LocalNode, replication::QuorumClient};
use tokio::{
    task::JoinHandle,
    time::{Instant, timeout},
};

use super::Base;
use crate::{
    base::{SegmentError, SegmentId, deadline},
    resources::Resources,
    stored::{
        StoredHead, parts,
        runs::{self, Load, Merge, Merged, Sizes},
    },
    update::{Decision, Retry, Updated, WrittenHead, head_change, is_usable},
};

/// The pace of a writer whose commits come faster than folds, and its longest pause.
const OVERDUE_BYTES_PER_MICRO: u64 = 1;
const FOLD_WAIT_MAX: Duration = Duration::from_secs(2);
/// Pause after a merge that failed.
const MERGE_PAUSE: Duration = Duration::from_secs(60);
/// Shortest time between two tries to delete dropped parts.
const DELETION_PAUSE: Duration = Duration::from_secs(10);

/// The tasks that work for one segment.
#[derive(Default)]
pub(crate) struct Upkeep {
    merging: Option<(Merge, JoinHandle<Result<Merged, SegmentError>>)>,
    /// Returns the numbers of the parts that are gone.
    deleting: Option<JoinHandle<Vec<u64>>>,
    /// No merge begins before this time.
    merge_after: Option<Instant>,
    /// True if the stored head still names parts that are gone.
    is_ahead: bool,
    pub(crate) load: Load,
}

/// The result of a task.
pub(crate) enum TaskEnd {
    Merge(Merge, Result<Merged, SegmentError>),
    Deletion(Vec<u64>),
}

impl Upkeep {
    /// Waits until a task ends; for ever if there is none.
    pub(crate) async fn ended(&mut self) -> TaskEnd {
        tokio::select! {
            biased;
            made = result_of(self.merging.as_mut().map(|(_, task)| task)) => {
                let made = made.unwrap_or_else(|text| Err(SegmentError::Unavailable(text)));
                match self.merging.take() {
                    Some((merge, _)) => TaskEnd::Merge(merge, made),
                    None => TaskEnd::Deletion(Vec::new()),
                }
            }
            gone = result_of(self.deleting.as_mut()) => {
                self.deleting = None;
                TaskEnd::Deletion(gone.unwrap_or_default())
            }
        }
    }
}

/// Runs a merge on the node's threads for background work. It copies megabytes, which would delay commits.
async fn merge_apart(
    merge: Merge,
    client: Arc<QuorumClient>,
    id: SegmentId,
    sizes: Sizes,
) -> Result<Merged, SegmentError> {
    let local = LocalNode::of(client.replica_client()).map(LocalNode::replica);
    let threads = local.map(|it| it.engine().snapshots().upkeep().clone()).unwrap_or_default();
    let merged = threads.run(async move { merge.run(&client, &id, &sizes).await }.boxed()).await;
    merged.unwrap_or_else(|error| Err(SegmentError::Unavailable(error.to_string())))
}

/// The result of a task, or the reason why it has none.
async fn result_of<T>(task: Option<&mut JoinHandle<T>>) -> Result<T, String> {
    match task {
        Some(task) => task.await.map_err(|error| error.to_string()),
        None => std::future::pending().await,
    }
}

/// Does the upkeep of one segment, for its writer.
#[derive(Clone, Copy)]
pub(crate) struct Tidier<'a> {
    pub(crate) resources: &'a Resources,
    pub(crate) client: &'a Arc<QuorumClient>,
    pub(crate) id: &'a SegmentId,
}

impl Tidier<'_> {
    /// Time to wait for the next script: until the first dropped part may be deleted, or else `idle`.
    pub(crate) fn patience(self, base: Option<&Base>, upkeep: &Upkeep, idle: Duration) -> Duration {
        // A crowded segment first merges the runs that it has kept.
        let base = base.filter(|_| upkeep.load == Load::Light);
        let dropped =
            base.iter().flat_map(|base| runs::waiting(&base.head)).map(|part| part.micros).min();
        let due = dropped.map(|since| since.saturating_add(self.resources.sizes.dropped_micros));
        let left = due.map(|due| due.saturating_sub(self.client.clock().now_micros()));
        left.map_or(idle, |left| DELETION_PAUSE.max(Duration::from_micros(left)))
    }

    /// Merges runs if there are too many, and begins to delete dropped parts that are due.
    pub(crate) async fn tidy(self, base: &mut Option<Base>, upkeep: &mut Upkeep) {
        let Some(Base { head, .. }) = base else { return };
        if upkeep.deleting.is_none() {
            let due = runs::due(head, self.client.clock().now_micros(), &self.resources.sizes);
            if !due.is_empty() {
                let (client, id) = (self.client.clone(), self.id.clone());
                let delete = async move { runs::delete(&client, &id, due).await };
                upkeep.deleting = Some(tokio::spawn(delete));
            }
        }
        let may_merge = upkeep.merge_after.is_none_or(|time| time <= Instant::now());
        let busy = upkeep.merging.as_ref().map(|(merge, _)| merge);
        let sizes = self.resources.sizes.within_limits(self.client);
        let overdue_bytes = runs::overdue_bytes(head, &sizes);
        match Merge::of(head, &sizes, upkeep.load, busy).filter(|_| may_merge) {
            Some(merge) if busy.is_some() => {
                let made = Box::pin(merge.run(self.client, self.id, &sizes)).await;
                self.finish_merge(base, upkeep, merge, made).await;
            }
            Some(merge) => {
                let (client, id) = (self.client.clone(), self.id.clone());
                let task = tokio::spawn(merge_apart(merge.clone(), client, id, sizes));
                upkeep.merging = Some((merge, task));
            }
            None => {
                let Some(bytes) = overdue_bytes else { return };
                let pause =
                    Duration::from_micros(bytes / OVERDUE_BYTES_PER_MICRO).min(FOLD_WAIT_MAX);
                if let Ok(ended) = timeout(pause, upkeep.ended()).await {
                    self.finish(base, upkeep, ended).await;
                }
            }
        }
    }

    /// Continues the upkeep of a segment that nobody writes now. Returns `false` if nothing is left to do.
    pub(crate) async fn tidy_at_rest(self, base: &mut Option<Base>, upkeep: &mut Upkeep) -> bool {
        upkeep.load = Load::Light;
        if std::mem::take(&mut upkeep.is_ahead)
            && let Some(ahead) = base.take()
        {
            self.write_tidied(ahead, base).await;
        }
        self.tidy(base, upkeep).await;
        let is_busy = upkeep.merging.is_some() || upkeep.deleting.is_some();
        is_busy || base.as_ref().is_some_and(|base| !runs::waiting(&base.head).is_empty())
    }

    /// Puts a short merged run into the head in memory. If this returns `true`, the caller stores that head next,
    /// or drops it. Otherwise the result needs [`Self::finish`].
    pub(crate) async fn take_in(self, base: &mut Option<Base>, ended: &TaskEnd) -> bool {
        let (TaskEnd::Merge(merge, Ok(made)), Some(Base { head, .. })) = (ended, base) else {
            return false;
        };
        let is_usable =
            is_usable(made.micros, self.client.clock().now_micros(), &self.resources.sizes);
        is_usable && !merge.is_fold && self.apply_merge(head, merge, made).await
    }

    /// [`Merge::apply`], and keeps the list of dropped parts short.
    async fn apply_merge(self, head: &mut SegmentHead, merge: &Merge, made: &Merged) -> bool {
        if !merge.apply(head, made, self.client.clock().now_micros()) {
            return false;
        }
        if let Err(error) =
            runs::shorten_dropped(self.client, self.id, head, &self.resources.sizes).await
        {
            tracing::debug!(segment = self.id.as_str(), "the list of dropped parts stays: {error}");
        }
        true
    }

    /// Takes the result of a task into the head.
    pub(crate) async fn finish(self, base: &mut Option<Base>, upkeep: &mut Upkeep, ended: TaskEnd) {
        match ended {
            TaskEnd::Merge(merge, made) => {
                self.finish_merge(base, upkeep, merge, made).await;
            }
            TaskEnd::Deletion(gone) => {
                // The next head is written without them. Parts that it still names are deleted again, which does
                // no harm.
                if let Some(Base { head, .. }) = base {
                    head.dropped.retain(|part| !gone.contains(&part.id));
                    upkeep.is_ahead |= !gone.is_empty();
                }
            }
        }
    }

    /// Makes a merged run part of the head.
    pub(crate) async fn finish_merge(
        self,
        base: &mut Option<Base>,
        upkeep: &mut Upkeep,
        merge: Merge,
        made: Result<Merged, SegmentError>,
    ) {
        let made = match made {
            Ok(made) => made,
            Err(error) => {
                upkeep.merge_after = Some(Instant::now() + MERGE_PAUSE);
                return tracing::warn!(
                    segment = self.id.as_str(),
                    "cannot merge the database's pages; a later commit tries again: {error}"
                );
            }
        };
        let (merge, made, was_sent) = (&merge, &made, &AtomicBool::new(false));
        let known = base.take().map(|Base { version, head, .. }| StoredHead { version, head });
        let update =
            self.resources.heads.update(self.client, self.id, Retry::Always).starting_with(known);
        match update.run(|old| self.with_merge(old, merge, made, was_sent)).await {
            Ok(Updated {
                written: Some(WrittenHead { replaced, version, head: Some(head) }),
                ..
            }) => {
                if let Some(pool) = &self.resources.pool {
                    pool.lease_to_write(self.id)
                        .await
                        .follow(self.id, replaced, Some(version))
                        .await;
                    if merge.is_fold {
                        pool.lease_to_write(self.id).await.leave_parts(self.id);
                    }
                }
                *base = Some(Base { version: Some(version), head, last: None });
            }
            Ok(Updated { result: kept, .. }) => *base = kept.map(Base::of),
            // A scrub deletes the run.
            Err(_) => {}
        }
    }

    /// Decides if a head gets a merged run. If it does not, the result may be that head, for the next commit.
    async fn with_merge(
        self,
        mut old: StoredHead,
        merge: &Merge,
        made: &Merged,
        was_sent: &AtomicBool,
    ) -> Result<Decision<Option<StoredHead>>, SegmentError> {
        if !is_usable(made.micros, self.client.clock().now_micros(), &self.resources.sizes) {
            // A scrub may be about to delete it.
            return Ok(Decision::Keep(None));
        }
        if !self.apply_merge(&mut old.head, merge, made).await {
            // Another node merged these runs, or the whole segment was replaced. Or a try with an unknown outcome has
            // succeeded, and later shards may have taken over its leaves. Then only a scrub can judge them.
            if !was_sent.load(Ordering::Relaxed) {
                let _ = parts::delete_all(self.client, self.id, made.written.iter().copied()).await;
            }
            return Ok(Decision::Keep(Some(old)));
        }
        was_sent.store(true, Ordering::Relaxed);
        Ok(Decision::Write(old.head, None))
    }

    /// Writes a head whose database is the same as before. `base` stays `None` if that failed.
    pub(crate) async fn write_tidied(
        self,
        Base { version: old, head, .. }: Base,
        base: &mut Option<Base>,
    ) {
        let change = head_change(
            self.id,
            old,
            &head,
            self.client.clock().now_micros(),
            &self.resources.sizes,
        );
        let new = match self.client.change_from_here(&change, deadline(self.client)).await {
            Ok(ChangeOutcome::Done { version, .. }) => Some(version),
            // The next commit reads the head again.
            _ => None,
        };
        if let Some(pool) = &self.resources.pool {
            pool.lease_to_write(self.id).await.follow(self.id, old, new).await;
        }
        *base = new.map(|version| Base { version: Some(version), head, last: None });
    }
}
