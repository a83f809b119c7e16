//! The conditional writes of a head. No other file makes one.
//!
//! A head takes a new part only while that is young, because scrubs delete old parts that nothing names (`collect.rs`).

use tako_flatbuf::{ChangeOutcome, Condition, Record, RecordHead, SegmentHead};
use tako_node_core::replication::{Change, QuorumClient};
use tako_types::{DELETED_SEGMENT_EXPIRY, Kind, Version};

use crate::{
    base::{SegmentError, SegmentId, deadline},
    stored::{parts, runs::Sizes},
};

/// True if a head may still get a part that was made at this time.
pub(crate) fn is_usable(made_micros: u64, now_micros: u64, sizes: &Sizes) -> bool {
    now_micros < made_micros.saturating_add(sizes.orphan_micros / 2)
}

/// The conditional write that replaces the head of this version. `now_micros` is the time at which its new parts
/// were found usable.
pub(crate) fn head_change(
    id: &SegmentId,
    version: Option<Version>,
    head: &SegmentHead,
    now_micros: u64,
    sizes: &Sizes,
) -> Change {
    let young = head.parts.iter().filter(|part| is_usable(part.micros, now_micros, sizes));
    let until = young.map(|part| part.micros.saturating_add(sizes.orphan_micros / 4 * 3)).min();
    change_of_head(id, version, head).until(until)
}

/// Replaces the head of this version by one that names no new part, in a single try.
pub(crate) async fn write_head(
    client: &QuorumClient,
    id: &SegmentId,
    version: Option<Version>,
    head: &SegmentHead,
) -> Result<ChangeOutcome, SegmentError> {
    Ok(client.change_from_here(&change_of_head(id, version, head), deadline(client)).await?)
}

fn change_of_head(id: &SegmentId, version: Option<Version>, head: &SegmentHead) -> Change {
    let expires_at_micros = if head.is_deleted() { DELETED_SEGMENT_EXPIRY } else { 0 };
    let fields =
        RecordHead { version: Version::ZERO, kind: Kind::Value, expires_at_micros, flags: 0 };
    Change::new(unchanged(version), Record::encode(&id.key(), fields, None, &head.encode()))
}

/// The conditional write that deletes the head of this version.
pub(super) fn head_deletion(id: &SegmentId, version: Option<Version>) -> Change {
    parts::change(&id.key(), unchanged(version), None, 0)
}

/// The condition that a segment still has this version, or that there is still none.
fn unchanged(version: Option<Version>) -> Condition {
    version.map_or(Condition::Absent, |version| Condition::OneOf(vec![version]))
}
