//! Upkeep of a segment that is written: merges runs, and deletes parts that the head dropped long ago.
//!
//! ```text
//! after each commit ─► too many runs? ─► merge: in a task; while one runs, short ones at once ─► a new head
//!                   ─► dropped parts due? ─► a task deletes them ─► the next head no longer names them
//! ```
//! Commits go on while these tasks run. A new head here never changes the database.

use std::{sync::Arc, time::Duration};

use futures::FutureExt as _;
use tako_flatbuf::{ChangeOutcome, SegmentHead, SegmentPart};
use tako_node_core::local::LocalNode;
use tako_node_core::replication::QuorumClient;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use crate::{
    SegmentError, SegmentId, Segments, TRIES,
    collect::{head_change, is_usable},
    commit::{Base, SETTLE_PAUSE},
    deadline, parts,
    runs::{self, Load, Merge, Sizes},
};

/// Runs with more bytes than this number of parts of full size are merged only by a task.
const MERGED_AT_ONCE: u64 = 4;
/// Pause after a merge that failed.
const MERGE_PAUSE: Duration = Duration::from_secs(60);
/// Shortest time after the last script until the task of a segment ends.
const IDLE: Duration = Duration::from_secs(10);

/// The tasks that work for one segment.
#[derive(Default)]
pub(crate) struct Upkeep {
    merging: Option<(Merge, JoinHandle<Result<SegmentPart, SegmentError>>)>,
    /// Returns the numbers of the parts that are gone.
    deleting: Option<JoinHandle<Vec<u64>>>,
    /// No merge begins before this time.
    merge_after: Option<Instant>,
    /// True if the stored head still names parts that are gone.
    is_ahead: bool,
    pub(crate) load: Load,
}

/// The result of a task.
pub(crate) enum Ended {
    Merge(Merge, Result<SegmentPart, SegmentError>),
    Deletion(Vec<u64>),
}

impl Upkeep {
    /// Waits until a task ends; for ever if there is none.
    pub(crate) async fn ended(&mut self) -> Ended {
        tokio::select! {
            biased;
            made = result_of(self.merging.as_mut().map(|(_, task)| task)) => {
                let made = made.unwrap_or_else(|text| Err(SegmentError::Unavailable(text)));
                match self.merging.take() {
                    Some((merge, _)) => Ended::Merge(merge, made),
                    None => Ended::Deletion(Vec::new()),
                }
            }
            gone = result_of(self.deleting.as_mut()) => {
                self.deleting = None;
                Ended::Deletion(gone.unwrap_or_default())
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
) -> Result<SegmentPart, SegmentError> {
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

impl Segments {
    /// Time to wait for the next script: until the first dropped part may be deleted, but at least [`IDLE`].
    pub(crate) fn patience(
        &self,
        client: &QuorumClient,
        base: Option<&Base>,
        upkeep: &Upkeep,
    ) -> Duration {
        // A crowded segment first merges the runs that it has kept.
        let base = base.filter(|_| upkeep.load == Load::Light);
        let dropped =
            base.iter().flat_map(|base| runs::waiting(&base.head)).map(|part| part.micros).min();
        let due = dropped.map(|since| since.saturating_add(self.sizes.dropped_micros));
        let left = due.map_or(0, |due| due.saturating_sub(client.clock().now_micros()));
        IDLE.max(Duration::from_micros(left))
    }

    /// Merges runs if there are too many, and begins to delete dropped parts that are due.
    pub(crate) async fn tidy(
        &self,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
        base: &mut Option<Base>,
        upkeep: &mut Upkeep,
    ) {
        let Some(Base { head, .. }) = base else { return };
        if upkeep.deleting.is_none() {
            let due = runs::due(head, client.clock().now_micros(), &self.sizes);
            if !due.is_empty() {
                let (client, id) = (client.clone(), id.clone());
                let delete = async move { runs::delete(&client, &id, due).await };
                upkeep.deleting = Some(tokio::spawn(delete));
            }
        }
        if upkeep.merge_after.is_some_and(|time| Instant::now() < time) {
            return;
        }
        let busy = upkeep.merging.as_ref().map(|(merge, _)| merge);
        let Some(merge) = Merge::of(head, &self.sizes, upkeep.load, busy) else { return };
        let is_long = merge.bytes() > MERGED_AT_ONCE * self.sizes.part_bytes as u64;
        let (sizes, merge_it) = (self.sizes, merge.clone());
        if !is_long && upkeep.merging.is_some() {
            let made = merge_it.run(client, id, &sizes).await;
            self.finish_merge(client, id, base, upkeep, merge, made).await;
        } else if upkeep.merging.is_none() {
            let (client, id) = (client.clone(), id.clone());
            let task = tokio::spawn(merge_apart(merge_it, client, id, sizes));
            upkeep.merging = Some((merge, task));
        }
    }

    /// Continues the upkeep of a segment that nobody writes now. Returns `false` if nothing is left to do.
    pub(crate) async fn tidy_at_rest(
        &self,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
        base: &mut Option<Base>,
        upkeep: &mut Upkeep,
    ) -> bool {
        upkeep.load = Load::Light;
        if std::mem::take(&mut upkeep.is_ahead)
            && let Some(ahead) = base.take()
        {
            self.write_tidied(client, id, ahead, base).await;
        }
        self.tidy(client, id, base, upkeep).await;
        let is_busy = upkeep.merging.is_some() || upkeep.deleting.is_some();
        is_busy || base.as_ref().is_some_and(|base| !runs::waiting(&base.head).is_empty())
    }

    /// Puts a short merged run into the head in memory. If this returns `true`, the caller stores that head next,
    /// or drops it. Otherwise the result needs [`Self::finish`].
    pub(crate) async fn take_in(
        &self,
        client: &QuorumClient,
        id: &SegmentId,
        base: &mut Option<Base>,
        ended: &Ended,
    ) -> bool {
        let (Ended::Merge(merge, Ok(made)), Some(Base { head, .. })) = (ended, base) else {
            return false;
        };
        let is_usable = is_usable(made, client.clock().now_micros(), &self.sizes);
        let is_short = !made.is_index && !merge.drops_index();
        is_usable && is_short && self.apply_merge(client, id, head, merge, *made).await
    }

    /// [`Merge::apply`], and keeps the list of dropped parts short.
    async fn apply_merge(
        &self,
        client: &QuorumClient,
        id: &SegmentId,
        head: &mut SegmentHead,
        merge: &Merge,
        made: SegmentPart,
    ) -> bool {
        if !merge.apply(head, made, client.clock().now_micros()) {
            return false;
        }
        if let Err(error) = runs::shorten_dropped(client, id, head, &self.sizes).await {
            tracing::debug!(segment = id.as_str(), "the list of dropped parts stays: {error}");
        }
        true
    }

    /// Takes the result of a task into the head.
    pub(crate) async fn finish(
        &self,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
        base: &mut Option<Base>,
        upkeep: &mut Upkeep,
        ended: Ended,
    ) {
        match ended {
            Ended::Merge(merge, made) => {
                self.finish_merge(client, id, base, upkeep, merge, made).await;
            }
            Ended::Deletion(gone) => {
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
    async fn finish_merge(
        &self,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
        base: &mut Option<Base>,
        upkeep: &mut Upkeep,
        merge: Merge,
        made: Result<SegmentPart, SegmentError>,
    ) {
        let made = match made {
            Ok(made) => made,
            Err(error) => {
                upkeep.merge_after = Some(Instant::now() + MERGE_PAUSE);
                return tracing::warn!(
                    segment = id.as_str(),
                    "cannot merge the segment's pages; a later commit tries again: {error}"
                );
            }
        };
        for _ in 0..TRIES {
            let Base { version, mut head, .. } = match base.take() {
                Some(base) => base,
                None => match Base::load(client, id).await {
                    Ok(base) => base,
                    Err(_) => {
                        sleep(SETTLE_PAUSE).await;
                        continue;
                    }
                },
            };
            if !is_usable(&made, client.clock().now_micros(), &self.sizes) {
                // A scrub may be about to delete it.
                return;
            }
            if head.parts.iter().any(|part| part.id == made.id) {
                // An earlier try did it, though its outcome was unknown.
                *base = Some(Base { version, head, last: None });
                return;
            }
            if !self.apply_merge(client, id, &mut head, &merge, made).await {
                // Another node merged these runs, or the whole segment was replaced.
                *base = Some(Base { version, head, last: None });
                let _ = parts::delete(client, id, made.id, made.is_index).await;
                return;
            }
            self.write_tidied(client, id, Base { version, head, last: None }, base).await;
            if base.is_some() {
                if merge.drops_index()
                    && let Some(pool) = &self.pool
                {
                    pool.lease_to_write(id).await.leave_parts(id).await;
                }
                return;
            }
        }
    }

    /// Writes a head whose database is the same as before. `base` stays `None` if that failed.
    pub(crate) async fn write_tidied(
        &self,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
        Base { version: old, head, .. }: Base,
        base: &mut Option<Base>,
    ) {
        let change = head_change(id, (old, &head), client.clock().now_micros(), &self.sizes);
        let new = match client.change_from_here(&change, deadline(client)).await {
            Ok(ChangeOutcome::Done { version, .. }) => Some(version),
            // The next commit reads the head again.
            _ => None,
        };
        if let Some(pool) = &self.pool {
            pool.lease_to_write(id).await.follow(id, old, new).await;
        }
        *base = new.map(|version| Base { version: Some(version), head, last: None });
    }
}
