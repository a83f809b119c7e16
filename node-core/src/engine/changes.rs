//! The feed on this node: the keys that changed after a position, from change rows and then from the tail.
//!
//! Invariant: a position never passes a change that was not reported. A step may drop entries of the tail at any time,
//! so the tail is read only while the view is the one whose change rows were read. docs/internals/feed.md has the rules.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use tako_flatbuf::{ChangedKeys, ChangesQuery, FeedPosition, FeedProgress};
use tako_snapshot::SnapshotError;
use tako_types::{
    Incarnation, Lsn, NAMESPACE_SEGMENTS, NAMESPACE_VALUES, NodeId, PartitionId, RecordStat,
    StepNumber, StoredKey,
    limits::{CALL_DEADLINE, LIST_ENTRIES_MAX},
};
use tokio::time::{Instant, sleep, timeout_at};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Engine, EngineError, View, index::AT_ONCE, order::NAME_AT};

/// Pause between two looks of a request that waits, while other keys are written.
const LOOK_PAUSE: Duration = Duration::from_millis(5);
/// Entries of one tail that an answer looks at.
const LOOKED_AT_MAX: usize = 1 << 14;
/// An answer reads no more change rows after this time.
const ROWS_TIME_MAX: Duration = Duration::from_millis(250);

/// The number that stands for a data folder in cursors and change rows; never 0.
pub(crate) fn folder_number(node: &NodeId, incarnation: Incarnation) -> u64 {
    xxh3_64_with_seed(node.as_str().as_bytes(), incarnation.0).max(1)
}

/// True if the feed reports this stored key.
pub(crate) fn is_watched(key: &[u8]) -> bool {
    matches!(key.get(NAME_AT), Some(&(NAMESPACE_VALUES | NAMESPACE_SEGMENTS)))
}

/// An answer while it is gathered.
struct Found<'a> {
    query: &'a ChangesQuery,
    keys: Vec<(StoredKey, RecordStat)>,
    folder: u64,
    /// Read before any tail, so that each tail has all entries up to it.
    applied: Lsn,
    rows_until: Instant,
}

impl Found<'_> {
    fn is_full(&self) -> bool {
        (self.query.limit as usize).min(LIST_ENTRIES_MAX) <= self.keys.len()
    }

    fn add(&mut self, key: &[u8], stat: impl FnOnce() -> RecordStat) {
        if is_watched(key) && key[NAME_AT..].starts_with(&self.query.name) {
            self.keys.push((StoredKey::from_sound(Bytes::copy_from_slice(key)), stat()));
        }
    }
}

impl Engine {
    /// Answers a query as soon as there is a change, or at the end of its wait.
    ///
    /// # Errors
    /// [`EngineError`] if a view cannot be read.
    pub async fn changes(&self, mut query: ChangesQuery) -> Result<ChangedKeys, EngineError> {
        let until = Instant::now() + query.wait.min(CALL_DEADLINE);
        loop {
            let news = self.memtable.news.notified();
            let changed = self.changes_now(&query).await?;
            let is_quiet = changed.keys.is_empty()
                && changed
                    .positions
                    .iter()
                    .all(|(.., progress)| *progress == FeedProgress::CaughtUp);
            if !is_quiet || until <= Instant::now() {
                return Ok(changed);
            }
            sleep(LOOK_PAUSE).await;
            if timeout_at(until, news).await.is_err() {
                return Ok(changed);
            }
            query.positions = changed.positions.into_iter().map(|(p, at, _)| (p, at)).collect();
        }
    }

    async fn changes_now(&self, query: &ChangesQuery) -> Result<ChangedKeys, EngineError> {
        let (folder, applied) =
            (folder_number(self.node(), self.incarnation()), self.applied_lsn());
        let rows_until = Instant::now() + ROWS_TIME_MAX;
        let mut found = Found { query, keys: Vec::new(), folder, applied, rows_until };
        let mut all = query.positions.clone();
        // Another partition begins each time, so that busy ones do not fill every answer.
        let first = (applied.0 % all.len().max(1) as u64) as usize;
        all.rotate_left(first);
        let mut positions = Vec::with_capacity(all.len());
        for (p, mut at) in all {
            let progress = match self.view(p).filter(|_| self.is_voting(p)) {
                None => FeedProgress::NoVote,
                Some(view) if query.limit == 0 => {
                    at.step = view.meta.step;
                    FeedProgress::CaughtUp
                }
                Some(view) => match self.advance(p, &view, &mut at, &mut found).await {
                    Err(SnapshotError::Gone) => {
                        self.reopen(p, &view).await.map(|_| FeedProgress::More)?
                    }
                    other => {
                        other.map_err(|source| EngineError::Snapshot { partition: p, source })?
                    }
                },
            };
            positions.push((p, at, progress));
        }
        Ok(ChangedKeys { positions, keys: found.keys })
    }

    /// Moves a position on, and adds the keys that it passes.
    async fn advance(
        &self,
        p: PartitionId,
        view: &Arc<View>,
        at: &mut FeedPosition,
        found: &mut Found<'_>,
    ) -> Result<FeedProgress, SnapshotError> {
        let (mut lost_after, all_seen_after) = {
            let inner = self.partition(p).lock();
            (inner.lost_after, inner.all_seen_after)
        };
        if ![0, found.folder].contains(&at.folder) {
            if let Some(reader) = &view.reader {
                lost_after = lost_after.max(reader.lost_after().await?);
            }
            if lost_after.is_some_and(|step| at.step <= step) {
                return Ok(FeedProgress::Gone);
            }
        }
        // Then the tail had all records of the steps, and lost none that was not reported. So the store is not asked.
        let tail_suffices = at.folder == found.folder
            && all_seen_after <= at.step
            && self.covered(view) <= at.complete;
        if at.step < view.meta.step && !tail_suffices {
            let progress = read_rows(view, at, found).await?;
            if progress != FeedProgress::CaughtUp {
                return Ok(progress);
            }
        }
        let progress = self.read_tail(p, view.meta.step, at, found);
        if progress == FeedProgress::CaughtUp && at.step < view.meta.step {
            (at.step, at.blocks) = (view.meta.step, 0);
        }
        Ok(progress)
    }

    fn read_tail(
        &self,
        p: PartitionId,
        step: StepNumber,
        at: &mut FeedPosition,
        found: &mut Found<'_>,
    ) -> FeedProgress {
        if at.folder != found.folder {
            (at.folder, at.complete, at.read) = (found.folder, Lsn(0), Lsn(0));
        }
        for _ in 0..LOOKED_AT_MAX / AT_ONCE {
            let inner = self.partition(p).lock();
            if !inner.voting_state.votes(inner.step()) {
                return FeedProgress::NoVote;
            } else if inner.step() != step || found.is_full() {
                break;
            }
            let mut looked_at = 0;
            for held in inner.index.tail(at.read).take(AT_ONCE) {
                found.add(held.key_bytes(), || held.stat());
                (at.read, looked_at) = (held.lsn, looked_at + 1);
            }
            if looked_at < AT_ONCE {
                at.read = at.read.max(found.applied);
                at.complete = at.read;
                return FeedProgress::CaughtUp;
            }
        }
        FeedProgress::More
    }

    /// Notes that acknowledged writes after a step may be lost. Cursors that may have seen them are refused.
    pub(crate) fn note_loss(&self, p: PartitionId, after: Option<StepNumber>) {
        let mut inner = self.partition(p).lock();
        inner.lost_after = inner.lost_after.max(after);
    }

    /// The latest step of [`Self::note_loss`].
    pub(crate) fn lost_after(&self, p: PartitionId) -> Option<StepNumber> {
        self.partition(p).lock().lost_after
    }
}

/// Reads the change rows between a position and a view.
async fn read_rows(
    view: &View,
    at: &mut FeedPosition,
    found: &mut Found<'_>,
) -> Result<FeedProgress, SnapshotError> {
    let Some(reader) = &view.reader else { return Ok(FeedProgress::Gone) };
    while !found.is_full() && Instant::now() < found.rows_until {
        let Some((blocks, more)) = reader.changes_after(at.step, at.blocks).await? else {
            return Ok(FeedProgress::Gone);
        };
        for block in blocks {
            if found.is_full() {
                return Ok(FeedProgress::More);
            }
            block.for_each(at.folder, |key, stat, lsn| {
                if lsn.is_none_or(|lsn| at.complete < lsn) {
                    found.add(key, || stat);
                }
            })?;
            (at.step, at.blocks) = (StepNumber(block.step.0 - 1), block.number + 1);
        }
        if !more {
            (at.step, at.blocks) = (view.meta.step, 0);
            return Ok(FeedProgress::CaughtUp);
        }
        tokio::task::yield_now().await;
    }
    Ok(FeedProgress::More)
}
