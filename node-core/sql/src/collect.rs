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

use std::{collections::HashSet, sync::Arc};

use parking_lot::Mutex;
use tako_flatbuf::{ChangeOutcome, SegmentHead};
use tako_node_core::replication::QuorumClient;
use tako_types::{Version, limits::CLOCK_DRIFT_MAX};

use crate::{
    base::{SegmentError, SegmentId},
    engine::{Engine, HeadChange},
    stored::{StoredHead, ask_for_erasure, load_stored, parts, points, runs},
    update::write_head,
};

/// Largest offset between the clocks that gave a part and its head their versions.
const CLOCKS_APART_MICROS: u64 = 2 * CLOCK_DRIFT_MAX.as_secs() * 1_000_000;

/// The parts that one version of a head names. They are kept, because the next part that a scrub reads often
/// belongs to the same segment.
#[derive(Debug, Default)]
struct Named {
    segment: Option<(SegmentId, Version)>,
    parts: HashSet<u64>,
    /// The history may name any part that was made from this time on.
    young_micros: Option<u64>,
}

impl Named {
    fn has(&self, part: u64, made_micros: u64) -> bool {
        self.parts.contains(&part) || self.young_micros.is_some_and(|young| young <= made_micros)
    }
}

/// Judges the parts that scrubs read.
pub(crate) struct Collector {
    engine: Arc<Engine>,
    /// The parts of the segment that a scrub has seen last.
    named: Mutex<Named>,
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
        tracing::info!(segment = id.as_str(), part, "a part that nothing names is deleted");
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
        let key = Some((id.clone(), version));
        {
            let named = self.named.lock();
            if named.segment == key {
                return Ok(named.has(part, made_micros));
            }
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
        let named = Named { segment: key, parts, young_micros };
        let is_named = named.has(part, made_micros);
        *self.named.lock() = named;
        Ok(is_named)
    }
}

#[cfg(test)]
mod tests;
