//! Parts: records that hold pages of a segment, or say which other parts hold them.
//!
//! Invariants:
//! - A part is written once, before the record that names it, and in the partition of its segment's head.
//! - While its segment exists, a part in force is deleted only some time after a newer head dropped it.
//!   By then, the snapshot usually has the newer head.
//!
//! So a snapshot step that has a head also has its parts, or leaves the head out
//! (node-core, `snapshotter/segments.rs`).

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use tako_flatbuf::{
    ChangeOutcome, Condition, Record, RecordHead, SEGMENT_INDEX_FLAG, SEGMENT_POINT_FLAG,
    SegmentHead, SegmentIndex,
};
use tako_node_core::replication::{Change, QuorumClient, Read};
use tako_sqlite::ScriptError;
use tako_types::{Kind, StoredKey, Version};

use crate::base::{SegmentError, SegmentId, deadline};

/// Times that a part is written if it is unknown whether it was stored.
const PART_TRIES: usize = 3;
/// Parts that are written or deleted at once.
pub(crate) const AT_ONCE: usize = 8;

/// The pages of a part; `None` if it is gone, because a newer head dropped it.
pub(crate) async fn read_pages(
    client: &QuorumClient,
    id: &SegmentId,
    part: u64,
) -> Result<Option<Vec<(u32, Bytes)>>, SegmentError> {
    Ok(read_head(client, id, part).await?.map(|head| head.pages))
}

/// A part in the form of a head: pages, a point of the history, or a list of points. `None` if it is gone.
pub(crate) async fn read_head(
    client: &QuorumClient,
    id: &SegmentId,
    part: u64,
) -> Result<Option<SegmentHead>, SegmentError> {
    let Some(value) = read_value(client, id.part_key(part)).await? else { return Ok(None) };
    Ok(Some(SegmentHead::decode(&value).map_err(|error| damaged(&error))?))
}

/// An index of parts; `None` if it is gone.
pub(crate) async fn read_index(
    client: &QuorumClient,
    id: &SegmentId,
    part: u64,
) -> Result<Option<SegmentIndex>, SegmentError> {
    let Some(value) = read_value(client, id.part_key(part)).await? else { return Ok(None) };
    Ok(Some(SegmentIndex::decode(&value).map_err(|error| damaged(&error))?))
}

fn damaged(error: &impl std::fmt::Display) -> SegmentError {
    ScriptError::Damaged(format!("some of its pages cannot be read: {error}")).into()
}

async fn read_value(client: &QuorumClient, key: StoredKey) -> Result<Option<Bytes>, SegmentError> {
    let is_live = |record: &Record| record.kind() == Kind::Value;
    // A part never changes, so any replica's copy is right. Its absence must be confirmed.
    let read = Read { key: key.clone(), r: Some(1) };
    let mut found = client.get_with_retries(&read, deadline(client)).await?.filter(is_live);
    if found.is_none() {
        found = client.get_of_majority(&key, deadline(client)).await?.filter(is_live);
    }
    Ok(found.map(|record| record.value()))
}

/// Writes pages as a part. Returns its number, once a majority holds it.
pub(crate) async fn write_pages(
    client: &QuorumClient,
    id: &SegmentId,
    pages: Vec<(u32, Bytes)>,
) -> Result<u64, SegmentError> {
    let value = SegmentHead { pages, ..SegmentHead::default() }.encode();
    write_part(client, id, value, 0).await
}

/// Writes an index of parts. Returns its number, once a majority holds it.
pub(crate) async fn write_index(
    client: &QuorumClient,
    id: &SegmentId,
    index: &SegmentIndex,
) -> Result<u64, SegmentError> {
    write_part(client, id, index.encode(), SEGMENT_INDEX_FLAG).await
}

/// Writes an index without pages, by which a head drops many parts at once.
pub(crate) async fn write_list(
    client: &QuorumClient,
    id: &SegmentId,
    parts: &[u64],
) -> Result<u64, SegmentError> {
    let parts = parts.iter().map(|part| (*part, Vec::new())).collect();
    write_index(client, id, &SegmentIndex { parts, ..SegmentIndex::default() }).await
}

/// Writes a point of the history, or a list of points. Returns its number, once a majority holds it.
pub(crate) async fn write_point(
    client: &QuorumClient,
    id: &SegmentId,
    head: &SegmentHead,
) -> Result<u64, SegmentError> {
    Box::pin(write_part(client, id, head.encode(), SEGMENT_POINT_FLAG)).await
}

async fn write_part(
    client: &QuorumClient,
    id: &SegmentId,
    value: Bytes,
    flags: u32,
) -> Result<u64, SegmentError> {
    let mut reason = String::new();
    for _ in 0..PART_TRIES {
        let number = id.new_part();
        let change = change(&id.part_key(number), Condition::Absent, Some(value.clone()), flags);
        let outcome = match client.check_clock() {
            Ok(()) => client.change_from_here(&change, deadline(client)).await?,
            // Any process takes uploads, so one with a wrong clock must leave the versions to a replica.
            Err(_) => Box::pin(client.change_with_retries(&change, deadline(client))).await?,
        };
        match outcome {
            ChangeOutcome::Done { .. } => return Ok(number),
            // It may be there or not; no head names it. So take another number.
            ChangeOutcome::Unknown { reason: why } => reason = why,
            other => reason = format!("{other:?}"),
        }
    }
    Err(SegmentError::Unavailable(format!("the pages could not be stored: {reason}")))
}

/// Deletes a part, and those that it names if it is an index. They may be gone already.
pub(crate) async fn delete(
    client: &QuorumClient,
    id: &SegmentId,
    part: u64,
    is_index: bool,
) -> Result<(), SegmentError> {
    if is_index {
        // The index goes last. So a deletion that fails in the middle can be repeated.
        let index = read_index(client, id, part).await?.unwrap_or_default();
        delete_all(client, id, index.parts.iter().map(|(part, _)| *part)).await?;
    }
    write(client, &id.part_key(part), Condition::Present, None).await.map(drop)
}

/// Deletes parts that are no indexes.
pub(crate) async fn delete_all(
    client: &QuorumClient,
    id: &SegmentId,
    parts: impl Iterator<Item = u64>,
) -> Result<(), SegmentError> {
    let delete =
        async |part| write(client, &id.part_key(part), Condition::Present, None).await.map(drop);
    // Collected, because a lazy iterator would have to outlive each call.
    let parts: Vec<u64> = parts.collect();
    let deleted: Vec<_> = stream::iter(parts).map(delete).buffer_unordered(AT_ONCE).collect().await;
    deleted.into_iter().collect()
}

/// Writes a record under a condition, on a majority of its replicas. `None` deletes it.
pub(crate) async fn write(
    client: &QuorumClient,
    key: &StoredKey,
    condition: Condition,
    value: Option<Bytes>,
) -> Result<ChangeOutcome, SegmentError> {
    let change = change(key, condition, value, 0);
    Ok(client.change_from_here(&change, deadline(client)).await?)
}

/// A conditional write of a record. `None` deletes it.
pub(crate) fn change(
    key: &StoredKey,
    condition: Condition,
    value: Option<Bytes>,
    flags: u32,
) -> Change {
    let kind = if value.is_some() { Kind::Value } else { Kind::Tombstone };
    let fields = RecordHead { version: Version::ZERO, kind, expires_at_micros: 0, flags };
    Change::new(condition, Record::encode(key, fields, None, &value.unwrap_or_default()))
}

impl SegmentId {
    /// The key of a part.
    pub(crate) fn part_key(&self, part: u64) -> StoredKey {
        StoredKey::of_part(self.as_str().as_bytes(), part)
    }

    /// Draws the number of a new part. Its key is in the head's partition, for any number of partitions.
    fn new_part(&self) -> u64 {
        self.key().part_beside(rand::random())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_in_the_partition_of_its_head() {
        let id = SegmentId::new(b"shop").expect("an id");
        for _ in 0..20 {
            let part = id.part_key(id.new_part());
            assert_eq!(part.partition(12), id.key().partition(12));
        }
    }
}
