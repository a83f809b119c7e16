//! Holds the large writes of a segment back while a replica's journal is crowded, until steps have made room.
//!
//! A load or a merge writes pages faster than steps store them. Replicas slow down all writes near the end of their
//! journals. Large ones wait here before that, so values and short commits keep their speed.
//!
//! Invariant: pages wait only if a step of their own partition can end the wait.

use std::time::Duration;

use tako_node_core::replication::QuorumClient;
use tokio::time::{Instant, sleep};

use super::replicas::are_crowded;
use crate::base::SegmentId;

/// Shorter writes do not ask.
const LARGE_BYTES: usize = 256 << 10;
/// Longest wait of one write, so that its script still ends before the caller gives up.
const WAIT_MAX: Duration = Duration::from_secs(10);
const ASK_EVERY: Duration = Duration::from_millis(100);

/// Waits before so many bytes of pages are written.
pub(super) async fn wait_for_room(client: &QuorumClient, id: &SegmentId, bytes: usize) {
    let until = Instant::now() + WAIT_MAX;
    while LARGE_BYTES < bytes && Instant::now() < until && are_crowded(client, id).await {
        sleep(ASK_EVERY).await;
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
            runs::{Sizes, write_runs},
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
            let written = write_runs(&node.serving, &shop(), image, &Sizes::default()).await;
            assert_eq!(written.err().map(|error| error.to_string()), None, "run {run}");
        }
        node.stop().await;
    }
}
