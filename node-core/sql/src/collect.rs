//! Layer 5: deletes parts that are no longer needed, if their writer ended before it could. Some were never named by a
//! head, others were dropped by one. Scrubs find them, because they read every record.
//!
//! Invariant: a part that is in force, or will be, is never deleted. For this,
//! - a part is judged only once it is old;
//! - before it is deleted, its head is written again unchanged, unless it is newer than the part. So a commit that
//!   was prepared before fails;
//! - a merge or an upload puts a part into a head only while the part is young (`is_usable`). It checks
//!   that after it has read the head;
//! - the replicas take such a head only until its young parts get old (`head_change`). That holds for a writer
//!   that was suspended after its check, and for a new segment, which has no head to write again.
//!
//! A history can have millions of points, so they are not read. A part that any of them names is named by the oldest
//! one too, or was still young when that was saved.

use std::{
    collections::{HashSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tako_flatbuf::{ChangeOutcome, SegmentHead};
use tako_node_core::replication::QuorumClient;
use tako_types::{Version, limits::CLOCK_DRIFT_MAX};
use tokio::time::Instant;

use crate::{
    base::{SegmentError, SegmentId},
    engine::{Engine, HeadChange},
    stored::{StoredHead, ask_for_erasure, load_stored, parts, points, runs},
    update::write_head,
};

/// Largest offset between the clocks that gave a part and its head their versions.
const CLOCKS_APART_MICROS: u64 = 2 * CLOCK_DRIFT_MAX.as_secs() * 1_000_000;

/// Most segments, and most parts of all these, whose [`Named`] is kept.
const KEPT_SEGMENTS_MAX: usize = 1_024;
const KEPT_PARTS_MAX: usize = 500_000;
/// Time for which a part that an older version named counts as named still. At worst it stays until the next scrub.
const STILL_NAMED: Duration = Duration::from_secs(600);

/// The parts that one version of a head names. They are kept, because a scrub meets the parts of many segments in turns,
/// and would read all indexes of a segment again for each of its leaves.
#[derive(Debug)]
struct Named {
    id: SegmentId,
    version: Version,
    /// The time at which its indexes were read; `None` if it has none.
    indexes_read: Option<Instant>,
    parts: HashSet<u64>,
    /// The history may name any part that was made from this time on.
    young_micros: Option<u64>,
}

impl Named {
    fn has(&self, part: u64, made_micros: u64) -> bool {
        self.parts.contains(&part) || self.young_micros.is_some_and(|young| young <= made_micros)
    }

    /// [`Self::has`] for the head of this version; `None` if only that head can tell.
    fn judge(&self, version: Version, part: u64, made_micros: u64) -> Option<bool> {
        let has = self.has(part, made_micros);
        let is_recent = self.indexes_read.is_some_and(|at| at.elapsed() < STILL_NAMED);
        (self.version == version || (has && is_recent)).then_some(has)
    }
}

/// Judges the parts that scrubs read.
pub(crate) struct Collector {
    engine: Arc<Engine>,
    /// The parts of the last segments with indexes that a scrub has seen, and of the very last one. The newest is first.
    named: Mutex<VecDeque<Named>>,
}

impl Collector {
    pub(crate) fn new(engine: Arc<Engine>) -> Self {
        Self { engine, named: Mutex::default() }
    }

    /// Judges a part that a scrub has read, and deletes it if nothing names it.
    pub(crate) async fn judge_part(
        &self,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
        part: u64,
        made_micros: u64,
    ) -> Result<(), SegmentError> {
        // By a clock that is ahead, young parts would look old.
        let now = client.replica_client().passed_micros(client.clock().now_micros());
        if now < made_micros.saturating_add(self.engine.resources.sizes.orphan_micros) {
            return Ok(());
        }
        let StoredHead { mut version, mut head } = load_stored(client, id).await?;
        if points::is_due(client, &head, &self.engine.resources.sizes) {
            self.engine.change_here(client, id, HeadChange::Expire, None).await?;
            StoredHead { version, head } = load_stored(client, id).await?;
        }
        if let Some(version) = version {
            if self.names(client, id, version, &head, part, made_micros).await? {
                if !self.engine.writers.writes(id) {
                    let due = runs::due(&head, now, &self.engine.resources.sizes);
                    let gone = runs::delete(client, id, due).await;
                    head.dropped.retain(|part| !gone.contains(&part.id));
                    if !gone.is_empty() {
                        write_head(client, id, Some(version), &head).await?;
                    }
                }
                return Ok(());
            }
            // A head that was written since the part was made is such a barrier too.
            let is_newer = made_micros.saturating_add(CLOCKS_APART_MICROS) < version.micros;
            if !is_newer {
                let written = write_head(client, id, Some(version), &head).await?;
                let ChangeOutcome::Done { .. } = written else {
                    // The next scrub judges it again.
                    return Ok(());
                };
            }
        }
        tracing::info!(segment = id.as_str(), part, "pages that no database uses are deleted");
        // It may be left of a purged segment.
        ask_for_erasure(client, id).await?;
        // If this is an index, the scrub finds the parts that it names too, and each is judged alone.
        parts::delete(client, id, part, false).await
    }

    /// True if a head, or an index that it names, names this part, or if its history may.
    async fn names(
        &self,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
        version: Version,
        head: &SegmentHead,
        part: u64,
        made_micros: u64,
    ) -> Result<bool, SegmentError> {
        let judge = |named: &Named| named.judge(version, part, made_micros);
        if let Some(is_named) = self.named.lock().iter().find(|it| it.id == *id).and_then(judge) {
            return Ok(is_named);
        }
        let oldest = match &head.history {
            Some(history) => points::oldest_point(client, id, history).await?,
            None => None,
        };
        let mut all = Vec::new();
        for head in oldest.iter().map(|(_, head)| head).chain([head]) {
            all.extend(head.parts.iter().map(|part| (part.id, part.is_index, true)));
            all.extend(head.dropped.iter().map(|part| (part.id, part.is_index, false)));
        }
        let indexes_read = all.iter().any(|(_, is_index, _)| *is_index).then(Instant::now);
        let mut parts = HashSet::new();
        for (part, is_index, is_in_force) in all {
            parts.insert(part);
            if !is_index {
                continue;
            }
            match parts::read_index(client, id, part).await? {
                Some(index) => parts.extend(index.parts.iter().map(|(part, _)| *part)),
                // It was replaced and deleted meanwhile, and a newer index may have taken over its leaves.
                None if is_in_force => return Ok(true),
                None => {}
            }
        }
        let young_micros = oldest.map(|(point, _)| {
            point.until_micros.saturating_sub(self.engine.resources.sizes.orphan_micros)
        });
        let named = Named { id: id.clone(), version, indexes_read, parts, young_micros };
        let is_named = named.has(part, made_micros);
        self.keep(named);
        Ok(is_named)
    }

    fn keep(&self, named: Named) {
        let (mut kept, mut parts) = (self.named.lock(), named.parts.len());
        kept.retain(|other| other.id != named.id && other.indexes_read.is_some());
        kept.retain(|other| {
            parts += other.parts.len();
            parts <= KEPT_PARTS_MAX
        });
        kept.push_front(named);
        kept.truncate(KEPT_SEGMENTS_MAX);
    }
}

#[cfg(test)]
mod tests;
