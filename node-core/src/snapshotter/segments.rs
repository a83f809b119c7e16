//! Keeps segments whole in each step.
//!
//! A segment's head names parts, which are records of the same partition. A part can be an index,
//! which names others. The tails of the replicas are pulled at slightly different instants. So a
//! step can have a head, but not the part that was written just before it. Such a head waits for the
//! next step, and so does an index. Otherwise a backup, or the loss of all nodes, could leave a
//! segment without some of its pages. The points of its history are parts that name others too.
//!
//! A commit that began with an outdated head fails, but leaves parts that may name deleted ones. Those never come. So a
//! part waits for one that is gone only while its head waits too.

use std::collections::HashSet;

use tako_flatbuf::{
    Record, Request, Response, SEGMENT_INDEX_FLAG, SEGMENT_POINT_FLAG, SegmentHead, SegmentIndex,
};
use tako_types::{
    KeyMap, Kind, NAMESPACE_PARTS, NAMESPACE_SEGMENTS, PartitionId, StoredKey, config::Placement,
    limits::CALL_DEADLINE,
};

use super::{Snapshotter, StepError, gather::Gathered};

/// Age up to which a part may be missing in the snapshot. It is far above the time between a part and the
/// next step, and above the offset between clocks.
const NEW_MICROS: u64 = 3_600_000_000;

/// The parts that a record names, each with `true` if it names others. The number is the present time.
type PartsOf = fn(&StoredKey, &Record, u64) -> Vec<(StoredKey, bool)>;

/// A record that was left out, because a part that it names is missing.
struct Torn {
    record: Record,
    /// True if no later step will have that part either.
    is_for_good: bool,
}

/// The result of a search for a part in the journals.
enum Journaled {
    Found(Record),
    /// A majority lacks it. It was written on one before it was named, so it is in the store, deleted or lost.
    Gone,
    /// Too few replicas can tell.
    Unknown,
}

impl Snapshotter {
    /// Removes an index or a head from `records` if one of its parts is neither there, nor in the snapshot, nor
    /// among the `flushed` ones.
    pub(super) async fn leave_out_torn_segments(
        &self,
        from: (PartitionId, &Gathered),
        records: &mut KeyMap<Record>,
        flushed: &KeyMap<()>,
    ) -> Result<(), StepError> {
        // Indexes first, because a head must wait if its index waits.
        let of_index: PartsOf = |key, record, _| parts_of_index(key, record);
        let mut parts = self.leave_out_torn(from, records, flushed, of_index).await?;
        // A list of points must wait if one of them does, and so on up to the head.
        loop {
            let points = self.leave_out_torn(from, records, flushed, parts_of_point).await?;
            if points.is_empty() {
                break;
            }
            parts.extend(points);
        }
        let heads = self.leave_out_torn(from, records, flushed, parts_of_head).await?;
        let waiting: HashSet<Vec<u8>> =
            heads.iter().map(|head| head.record.key().key().bytes().to_vec()).collect();
        let has_waiting_head = |key: &StoredKey| {
            let key = key.key();
            key.namespace() == NAMESPACE_PARTS
                && StoredKey::split_part(key.bytes()).is_some_and(|(id, _)| waiting.contains(id))
        };
        // The snapshot keeps the older head of a segment that waits. So it must keep that head's parts too.
        if !waiting.is_empty() {
            records
                .retain(|key, record| record.kind() != Kind::Tombstone || !has_waiting_head(key));
        }
        for Torn { record, is_for_good } in parts {
            let key = record.key();
            if is_for_good && !has_waiting_head(&key) {
                records.insert(key, record);
            }
        }
        Ok(())
    }

    /// Removes the records that lack one of the parts that `parts_of` names, and returns them.
    async fn leave_out_torn(
        &self,
        (p, gathered): (PartitionId, &Gathered),
        records: &mut KeyMap<Record>,
        flushed: &KeyMap<()>,
        parts_of: PartsOf,
    ) -> Result<Vec<Torn>, StepError> {
        let now = self.replica_client.passed_micros(self.engine.clock().now_micros());
        let (mut torn, mut late) = (Vec::new(), KeyMap::default());
        let named = records.iter().map(|(key, record)| (key, parts_of(key, record, now)));
        let mut named: Vec<_> = named.filter(|(_, parts)| !parts.is_empty()).collect();
        // The same order in each run of a simulation.
        named.sort_unstable_by_key(|(key, _)| key.as_bytes());
        for (key, parts) in named {
            for (part, names_others) in parts {
                if records.contains_key(&part)
                    || late.contains_key(&part)
                    || flushed.contains_key(&part)
                    || self.is_stored(p, &part).await?
                {
                    continue;
                }
                // It was written after the tails were pulled. Under constant writes, that is so at each step.
                match self.fetch_part(p, gathered, &part).await {
                    Journaled::Found(record) if !names_others => drop(late.insert(part, record)),
                    journaled => {
                        torn.push((key.clone(), matches!(journaled, Journaled::Gone)));
                        break;
                    }
                }
            }
        }
        let left_out = torn.into_iter().filter_map(|(key, is_for_good)| {
            tracing::debug!(
                partition = p.0,
                ?key,
                is_for_good,
                "a record of a segment lacks a part"
            );
            Some(Torn { record: records.remove(&key)?, is_for_good })
        });
        let left_out = left_out.collect();
        records.extend(late);
        Ok(left_out)
    }

    /// Gets a part from a replica whose journal has it.
    async fn fetch_part(&self, p: PartitionId, gathered: &Gathered, key: &StoredKey) -> Journaled {
        let current = self.replica_client.config.current();
        let me = self.engine.node();
        let Placement { holders, read, .. } = current.placement(p);
        let own_first = holders.iter().filter(|node| *node == me);
        let mut lacking = 0;
        for node in own_first.chain(holders.iter().filter(|node| *node != me)) {
            let request = Request::Fetch { partition: p, keys: vec![key.clone()] };
            let answer = self.replica_client.call(node, CALL_DEADLINE, request).await;
            let Ok(Response::Fetch { records, .. }) = answer else { continue };
            if let Some(record) = records.into_iter().find(|record| record.key() == *key)
                && record.kind() == Kind::Value
            {
                return Journaled::Found(record);
            }
            // A replica that refills may have had it.
            let is_whole = gathered.pulled.get(node).is_some_and(|pulled| pulled.is_whole);
            lacking += usize::from(is_whole && read.nodes.contains(node));
        }
        if read.nodes.len() < 2 * lacking { Journaled::Gone } else { Journaled::Unknown }
    }

    async fn is_stored(&self, p: PartitionId, key: &StoredKey) -> Result<bool, StepError> {
        let view = self.engine.view(p);
        let Some(reader) = view.as_ref().and_then(|view| view.reader.as_ref()) else {
            return Ok(false);
        };
        Ok(reader.get(key.as_bytes()).await?.is_some())
    }
}

/// Keys of the parts that an index names. None of them is an index.
fn parts_of_index(key: &StoredKey, record: &Record) -> Vec<(StoredKey, bool)> {
    let part = key.key();
    let is_index = part.namespace() == NAMESPACE_PARTS
        && record.kind() == Kind::Value
        && record.head().flags == SEGMENT_INDEX_FLAG;
    let Some((segment, _)) = StoredKey::split_part(part.bytes()).filter(|_| is_index) else {
        return Vec::new();
    };
    // A damaged index is not judged here. Its readers report it.
    let Ok(index) = SegmentIndex::decode(&record.value()) else { return Vec::new() };
    index.parts.iter().map(|(id, _)| (StoredKey::of_part(segment, *id), false)).collect()
}

/// [`new_parts`] of a point, or of a list of points.
fn parts_of_point(key: &StoredKey, record: &Record, now: u64) -> Vec<(StoredKey, bool)> {
    let part = key.key();
    let is_point = part.namespace() == NAMESPACE_PARTS && record.head().flags == SEGMENT_POINT_FLAG;
    let segment = StoredKey::split_part(part.bytes()).filter(|_| is_point);
    segment.map(|(segment, _)| new_parts(segment, record, now)).unwrap_or_default()
}

/// [`new_parts`] of a segment's present head.
fn parts_of_head(key: &StoredKey, record: &Record, now: u64) -> Vec<(StoredKey, bool)> {
    let segment = key.key();
    match segment.namespace() {
        NAMESPACE_SEGMENTS => new_parts(segment.bytes(), record, now),
        _ => Vec::new(),
    }
}

/// Keys of the parts that a head names and that may be too new for the snapshot; `true` for one that names others.
fn new_parts(segment: &[u8], record: &Record, now: u64) -> Vec<(StoredKey, bool)> {
    if record.kind() != Kind::Value {
        return Vec::new();
    }
    // A damaged head is not judged here. Its readers report it.
    let Ok(head) = SegmentHead::decode(&record.value()) else { return Vec::new() };
    let runs = head.parts.iter().map(|part| (part.id, part.micros, part.is_index));
    let all = runs.chain(head.points().iter().map(|point| (point.id, point.until_micros, true)));
    let new = all.filter(|(_, micros, _)| now < micros.saturating_add(NEW_MICROS));
    new.map(|(id, _, names_others)| (StoredKey::of_part(segment, id), names_others)).collect()
}
