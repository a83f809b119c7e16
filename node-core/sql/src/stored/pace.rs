//! Holds the large writes of a segment back while this node's journal is crowded, until steps have made room.
//!
//! A load or a merge writes pages faster than steps store them. The node slows only plain writes down, and parts are
//! conditional ones. They wait here, earlier than plain writes do, so values and short commits keep their speed.
//!
//! Invariant: a part waits only if a step of its own partition can end the wait.

use std::time::Duration;

use tako_node_core::{local::LocalNode, replication::QuorumClient};
use tokio::time::{Instant, sleep};

use crate::base::SegmentId;

/// Share of the journal from which parts wait. From one half on, steps follow each other without a pause.
const CROWDED_PART: f64 = 2.0 / 3.0;
/// A partition with fewer bytes in the journal is not the cause of the crowding.
const BACKLOG_BYTES_MIN: u64 = 4 << 20;
/// Longest wait of one part, so that its script still ends before the caller gives up.
const WAIT_MAX: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Waits before a part of a large write. It does not wait at a proxy, or while the object store is away.
pub(super) async fn wait_for_room(client: &QuorumClient, id: &SegmentId) {
    let Some(replica) = LocalNode::of(client.replica_client()).map(LocalNode::replica) else {
        return;
    };
    let partition = id.key().partition(client.replica_client().config.current().partitions_log2());
    let (engine, until) = (replica.engine(), Instant::now() + WAIT_MAX);
    while CROWDED_PART < engine.uncovered_part()
        && BACKLOG_BYTES_MIN < engine.partition_status(partition).uncovered_bytes
        && replica.store_fault().is_none()
        && Instant::now() < until
    {
        sleep(LOOK_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use object_store::{
        memory::InMemory,
        throttle::{ThrottleConfig, ThrottledStore},
    };
    use tako_flatbuf::SegmentHead;
    use tako_snapshot::Store;

    use super::*;
    use crate::{
        stored::{
            Image,
            head::pack,
            runs::{Sizes, write_run},
        },
        testing::{shop, start_node_with},
    };

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "long"]
    async fn pages_that_come_faster_than_steps_store_them_wait_and_are_not_refused() {
        let folder = tempfile::tempdir().expect("a folder");
        let slow =
            ThrottleConfig { wait_put_per_call: Duration::from_millis(500), ..Default::default() };
        let store =
            Store::new(Arc::new(ThrottledStore::new(InMemory::new(), slow)), "c".into(), false);
        let settings = "journal: {disk: 64MiB}\nvalue_bytes_max: 8MiB\n";
        let node = start_node_with(folder.path(), Arc::default(), settings, Some(store)).await;
        let page: Vec<u8> = (0..4_096).map(|_| rand::random()).collect();
        let page: Bytes = pack(&page).expect("packed");
        let head = SegmentHead { page_bytes: 4_096, page_count: 512, ..SegmentHead::default() };
        // Each run has 2 MiB, and all together are twice the journal.
        for run in 0..64 {
            let image = Image::new(&head, (1..=512).map(|number| (number, page.clone())).collect());
            let written = write_run(&node.serving, &shop(), image, &[], &Sizes::default()).await;
            assert_eq!(written.err().map(|error| error.to_string()), None, "run {run}");
        }
        node.stop().await;
    }
}
