//! Keeps segments whole in each step.
//!
//! A segment's head names parts, which are records of the same partition. Indexes and the points of its history are
//! parts that name others. The tails of the replicas are pulled at slightly different instants. So a step can have a
//! head, but not the part that was written just before it. The step then fetches that part. If it cannot, the head
//! waits for a later step, however long that takes. Otherwise a backup, or the loss of all nodes, could leave a
//! segment without some of its pages. For the same reason, the tombstone of a part waits for the head that drops it.
//!
//! A commit that began with an outdated head fails, but leaves parts that may name deleted ones. Those never come. So a
//! part waits for one that is gone only while its head waits too.
//!
//! Invariant: a step has all parts that its heads name. So the parts that the stored head names need no check. Not here:
//! parts that are lost (`left_out.rs`).

use std::collections::{BTreeMap, BTreeSet, HashSet};

use tako_flatbuf::{
    Record, Request, Response, SEGMENT_INDEX_FLAG, SEGMENT_POINT_FLAG, SegmentHead, SegmentIndex,
};
use tako_types::{
    KeyMap, Kind, NAMESPACE_PARTS, NAMESPACE_SEGMENTS, PartitionId, StoredKey, config::Placement,
    limits::CALL_DEADLINE,
};

use super::{Snapshotter, StepError, gather::Gathered};
use crate::engine::EngineError;

/// The segments whose records a step has left out, by the keys of their heads.
#[derive(Default)]
pub(super) struct LeftOut {
    /// Those whose head waits, each with the tombstones of parts that wait for it.
    pub(super) heads: BTreeMap<StoredKey, KeyMap<Record>>,
    /// Those with a part that waits.
    parts: BTreeSet<StoredKey>,
    /// Parts that a record names, and that the step lacks or would delete.
    missing: BTreeSet<StoredKey>,
}

/// A record that lacks a part, or names one that does.
struct Torn {
    key: StoredKey,
    /// True if no later step will have that part either.
    is_for_good: bool,
}

/// The result of following all names in a step's records.
#[derive(Default)]
struct Followed {
    torn: Vec<Torn>,
    /// For each torn record, the first part that it lacks.
    missing: BTreeSet<StoredKey>,
    /// For each part among the records, those that name it.
    named_by: KeyMap<Vec<StoredKey>>,
}

/// The parts that the stored head of a segment is known to name.
#[derive(Default)]
struct StoredParts {
    ids: HashSet<u64>,
    /// Its indexes that were not read yet; `None` until the head was.
    indexes: Option<Vec<u64>>,
}

/// The result of a search for a part in the journals.
enum Journaled {
    Found(Record),
    /// A majority lacks it. It was written on one before it was named, so it is in the store, deleted or lost.
    Gone,
    /// Too few replicas can tell.
    Unknown,
}

impl LeftOut {
    /// The parts for which the segments wait. Each segment has at least one.
    pub(super) fn awaited(&self) -> impl Iterator<Item = StoredKey> {
        let waits = |head| self.heads.contains_key(&head) || self.parts.contains(&head);
        self.missing.iter().filter(move |part| segment_of(part).is_some_and(waits)).cloned()
    }

    /// Takes the tombstones of parts whose head waits. The snapshot keeps an older head, which may need these parts.
    fn take_deletions(&mut self, records: &mut KeyMap<Record>) {
        if self.heads.is_empty() {
            return;
        }
        records.retain(|key, record| {
            let head = is_deleted_part(record).then(|| segment_of(key)).flatten();
            let Some(deletions) = head.and_then(|head| self.heads.get_mut(&head)) else {
                return true;
            };
            deletions.insert(key.clone(), record.clone());
            false
        });
    }
}

impl Snapshotter {
    /// Adds the parts that `records` name and lack. Removes a record if one of its parts is neither in a journal, nor in
    /// the snapshot, nor among the `flushed` ones.
    pub(super) async fn leave_out_torn_segments(
        &self,
        p: PartitionId,
        gathered: &Gathered,
        records: &mut KeyMap<Record>,
        flushed: &KeyMap<()>,
    ) -> Result<LeftOut, StepError> {
        let Followed { mut torn, missing, mut named_by } =
            self.follow_names(p, gathered, records, flushed).await?;
        let (mut left_out, mut parts) = (LeftOut { missing, ..LeftOut::default() }, Vec::new());
        while let Some(Torn { key, is_for_good }) = torn.pop() {
            let Some(version) = records.get(&key).map(Record::version) else { continue };
            // A replica that was away lists records again whose parts are deleted by now.
            if self.in_store(p, &key).await?.is_some_and(|it| version <= it.version()) {
                continue;
            }
            tracing::debug!(partition = p.0, ?key, is_for_good, "a record lacks a part");
            let waiting = named_by.remove(&key).unwrap_or_default();
            torn.extend(waiting.into_iter().map(|key| Torn { key, is_for_good }));
            let record = records.remove(&key);
            if is_head(&key) {
                left_out.heads.entry(key).or_default();
            } else {
                parts.extend(record.map(|record| (record, is_for_good)));
            }
        }
        left_out.take_deletions(records);
        for (record, is_for_good) in parts {
            let Some(head) = segment_of(&record.key()) else { continue };
            if is_for_good && !left_out.heads.contains_key(&head) {
                records.insert(record.key(), record);
            } else {
                left_out.parts.insert(head);
            }
        }
        Ok(left_out)
    }

    /// Removes the tombstones of pages that a segment's newest head still names, and that head. A replica can miss the
    /// head that drops these pages.
    pub(super) async fn leave_out_early_deletions(
        &self,
        p: PartitionId,
        gathered: &Gathered,
        records: &mut KeyMap<Record>,
        left_out: &mut LeftOut,
    ) -> Result<(), StepError> {
        let deleted = records.iter().filter(|(_, record)| is_deleted_part(record));
        let segments: BTreeSet<_> = deleted.filter_map(|(key, _)| segment_of(key)).collect();
        for key in segments {
            let listed = records.get(&key).cloned();
            if listed.is_none() && gathered.newest.contains_key(&key) {
                // This step is full, and the head waits behind these tombstones.
                continue;
            }
            let stored = self.in_store(p, &key).await?;
            let newest = listed.into_iter().chain(stored).max_by_key(Record::version);
            let Some(head) = newest.as_ref().and_then(head_in) else { continue };
            if let Some(id) = self.deleted_pages(p, &key, &head, records).await? {
                left_out.missing.insert(StoredKey::of_part(key.key().bytes(), id));
                records.remove(&key);
                left_out.heads.entry(key).or_default();
            }
        }
        left_out.take_deletions(records);
        Ok(())
    }

    /// The first run of this head, or part of such a run, that `records` delete.
    async fn deleted_pages(
        &self,
        p: PartitionId,
        key: &StoredKey,
        head: &SegmentHead,
        records: &KeyMap<Record>,
    ) -> Result<Option<u64>, StepError> {
        let part_key = |id| StoredKey::of_part(key.key().bytes(), id);
        let is_deleted = |id| records.get(&part_key(id)).is_some_and(is_deleted_part);
        for run in &head.parts {
            let index = match records.get(&part_key(run.id)) {
                None if run.is_index => self.in_store(p, &part_key(run.id)).await?,
                listed => listed.cloned(),
            };
            let leaves = index.iter().flat_map(named_in).map(|it| it.id);
            if let Some(id) = std::iter::once(run.id).chain(leaves).find(|id| is_deleted(*id)) {
                return Ok(Some(id));
            }
        }
        Ok(None)
    }

    /// Finds the parts that `records` name, and adds those that only a journal has.
    async fn follow_names(
        &self,
        p: PartitionId,
        gathered: &Gathered,
        records: &mut KeyMap<Record>,
        flushed: &KeyMap<()>,
    ) -> Result<Followed, StepError> {
        let naming = records.iter().filter(|(_, record)| names_parts(record));
        let mut unchecked: Vec<StoredKey> = naming.map(|(key, _)| key.clone()).collect();
        // The same order in each run of a simulation.
        unchecked.sort_unstable();
        let (mut followed, mut stored) = (Followed::default(), KeyMap::<StoredParts>::default());
        while let Some(key) = unchecked.pop() {
            let Some(head) = segment_of(&key) else { continue };
            for named @ Named { id, may_be_deleted, .. } in
                records.get(&key).map(named_in).unwrap_or_default()
            {
                let part = StoredKey::of_part(head.key().bytes(), id);
                if !records.contains_key(&part) {
                    if flushed.contains_key(&part) {
                        continue;
                    }
                    if self
                        .is_named_in_store(p, &head, named, stored.entry(head.clone()).or_default())
                        .await?
                        || self.is_stored(p, &part, may_be_deleted).await?
                    {
                        continue;
                    }
                    // It was written after the tails were pulled. Under constant writes, that is so at each step.
                    let journaled = self.fetch_part(p, gathered, &part).await;
                    let Journaled::Found(record) = journaled else {
                        let is_for_good = matches!(journaled, Journaled::Gone);
                        followed.torn.push(Torn { key: key.clone(), is_for_good });
                        followed.missing.insert(part);
                        break;
                    };
                    records.insert(part.clone(), record);
                    unchecked.push(part.clone());
                }
                followed.named_by.entry(part).or_default().push(key.clone());
            }
        }
        Ok(followed)
    }

    /// True if the stored head or one of its indexes names a part. A new index shares most parts with the one that it
    /// replaces, and to look for these would read the whole database.
    async fn is_named_in_store(
        &self,
        p: PartitionId,
        head: &StoredKey,
        Named { id, is_in_index, .. }: Named,
        known: &mut StoredParts,
    ) -> Result<bool, StepError> {
        if known.indexes.is_none() {
            let record = self.in_store(p, head).await?;
            known.ids.extend(record.iter().flat_map(named_in).map(|named| named.id));
            let runs = record.as_ref().and_then(head_in).unwrap_or_default().parts;
            known.indexes =
                Some(runs.iter().filter(|run| run.is_index).map(|run| run.id).collect());
        }
        while is_in_index
            && !known.ids.contains(&id)
            && let Some(index) = known.indexes.as_mut().and_then(Vec::pop)
        {
            let index = self.in_store(p, &StoredKey::of_part(head.key().bytes(), index)).await?;
            known.ids.extend(index.iter().flat_map(named_in).map(|named| named.id));
        }
        Ok(known.ids.contains(&id))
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

    /// The record of a key in the snapshot, if it is intact.
    async fn in_store(&self, p: PartitionId, key: &StoredKey) -> Result<Option<Record>, StepError> {
        match self.engine.in_view(p, key).await {
            Err(EngineError::Record { .. }) => Ok(None),
            stored => Ok(stored?),
        }
    }

    async fn is_stored(
        &self,
        p: PartitionId,
        part: &StoredKey,
        may_be_deleted: bool,
    ) -> Result<bool, StepError> {
        match self.engine.in_view(p, part).await {
            // A damaged part is not judged here. Scrubs report it.
            Err(EngineError::Record { .. }) => Ok(true),
            stored => Ok(stored?.is_some_and(|it| may_be_deleted || it.kind() == Kind::Value)),
        }
    }
}

/// A part that a record names.
#[derive(Clone, Copy)]
struct Named {
    id: u64,
    /// False for the runs of a head. Points expire, and an index can be a list of dropped parts.
    may_be_deleted: bool,
    is_in_index: bool,
}

/// The key of the head that a head or a part belongs to; `None` for other records.
pub(crate) fn segment_of(key: &StoredKey) -> Option<StoredKey> {
    match key.name().split_first()? {
        (&NAMESPACE_SEGMENTS, _) => Some(key.detached()),
        (&NAMESPACE_PARTS, part) => {
            StoredKey::new(NAMESPACE_SEGMENTS, StoredKey::split_part(part)?.0).ok()
        }
        _ => None,
    }
}

/// The value of a head, a point or a list of points. A damaged one gives `None`, and its readers report it.
pub(crate) fn head_in(record: &Record) -> Option<SegmentHead> {
    (record.kind() == Kind::Value).then(|| SegmentHead::decode(&record.value()).ok()).flatten()
}

fn is_head(key: &StoredKey) -> bool {
    key.name().first() == Some(&NAMESPACE_SEGMENTS)
}

fn is_part(key: &StoredKey) -> bool {
    key.name().first() == Some(&NAMESPACE_PARTS)
}

fn is_deleted_part(record: &Record) -> bool {
    record.kind() == Kind::Tombstone && is_part(&record.key())
}

/// True for a head, an index, a point or a list of points.
fn names_parts(record: &Record) -> bool {
    let (key, flags) = (record.key(), record.head().flags);
    let is_naming_part = is_part(&key) && [SEGMENT_INDEX_FLAG, SEGMENT_POINT_FLAG].contains(&flags);
    record.kind() == Kind::Value && (is_head(&key) || is_naming_part)
}

/// The parts that a record needs.
fn named_in(record: &Record) -> Vec<Named> {
    let deletable = |id| Named { id, may_be_deleted: true, is_in_index: false };
    let is_head = is_head(&record.key());
    if !names_parts(record) {
        return Vec::new();
    } else if !is_head && record.head().flags == SEGMENT_INDEX_FLAG {
        // A damaged index is not judged here. Its readers report it.
        let index = SegmentIndex::decode(&record.value()).unwrap_or_default();
        return index
            .parts
            .iter()
            .map(|(id, _)| Named { is_in_index: true, ..deletable(*id) })
            .collect();
    }
    let head = head_in(record).unwrap_or_default();
    let runs = head.parts.iter().map(|run| Named { may_be_deleted: !is_head, ..deletable(run.id) });
    runs.chain(head.points().iter().map(|point| deletable(point.id))).collect()
}
