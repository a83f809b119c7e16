//! The room that the history of a segment takes: its points, and the dropped parts that they keep.
//!
//! A point counts until it leaves the window, also if it is deleted later.

use tako_flatbuf::{SegmentHead, SegmentHistory};
use tako_node_core::replication::QuorumClient;
use tako_sqlite::Bounds;

use super::find::earliest;
use crate::{
    base::{SegmentError, SegmentId},
    stored::parts,
};

/// Bytes of the record that saves this head.
pub(super) fn of_point(saved: &SegmentHead) -> u64 {
    saved.encode().len() as u64
}

/// Bytes of the parts that were dropped since the last point, while that is in the window. If they counted again with
/// the next point, a quota would refuse writes for two windows.
pub(super) fn of_dropped(client: &QuorumClient, history: &SegmentHistory) -> u64 {
    let last = history.points.last().zip(earliest(client).ok());
    last.filter(|(last, from)| *from <= last.until_micros).map_or(0, |_| history.dropped_bytes)
}

/// Bytes of the history. Reads one list for each level at most.
pub(super) async fn bytes(
    client: &QuorumClient,
    id: &SegmentId,
    history: &SegmentHistory,
) -> Result<u64, SegmentError> {
    let Ok(in_window) = earliest(client) else { return Ok(0) };
    let from = in_window.max(history.horizon_micros);
    let mut entries = history.points.clone();
    let mut bytes = of_dropped(client, history);
    while let Some(entry) = entries.pop().filter(|it| from <= it.until_micros) {
        if entry.level == 0 || from <= entry.since_micros {
            bytes += entry.bytes;
        } else if let Some(list) = parts::read_head(client, id, entry.id).await? {
            entries.extend(list.points().iter().filter(|it| it.level < entry.level));
        }
    }
    Ok(bytes)
}

/// Fills in [`Bounds::history_bytes`]. It reads nothing while the history is surely within its quota.
pub(crate) async fn measure_for(
    client: &QuorumClient,
    id: &SegmentId,
    history: Option<&SegmentHistory>,
    bounds: &mut Bounds,
) -> Result<(), SegmentError> {
    bounds.history_bytes = None;
    if let (Some(quota), Some(history)) = (bounds.history_quota_bytes, history)
        && quota < history.dropped_bytes + history.points.iter().map(|it| it.bytes).sum::<u64>()
    {
        bounds.history_bytes = Some(Box::pin(bytes(client, id, history)).await?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, atomic::Ordering};

    use tako_flatbuf::Cause;
    use tako_types::Version;

    use super::*;
    use crate::{
        stored::{points::keep_past, runs::Sizes},
        testing::{Ahead, shop, start_node_with},
    };

    #[tokio::test(flavor = "multi_thread")]
    async fn dropped_parts_count_for_one_window() {
        let (folder, clock) = (tempfile::tempdir().expect("a folder"), Arc::<Ahead>::default());
        let node =
            start_node_with(folder.path(), clock.clone(), "segment_history: 100s\n", None).await;
        let (client, id, mut head) = (&node.serving, &shop(), SegmentHead::default());
        let (sizes, mut thousands) = (Sizes { listed_points: 3, ..Sizes::default() }, Vec::new());
        for seconds in [0, 40, 80, 120, 160, 300] {
            clock.0.store(seconds * 1_000_000, Ordering::Relaxed);
            keep_past(client, id, Some(Version::ZERO), &mut head, Cause::Commit, &sizes)
                .await
                .expect("saved");
            let history = head.history.as_mut().expect("a history");
            history.dropped_bytes += 10_000;
            thousands.push(bytes(client, id, history).await.expect("read") / 1_000);
        }
        assert_eq!(thousands, [10, 20, 30, 40, 40, 10]);
    }
}
