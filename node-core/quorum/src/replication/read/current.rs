//! Checks by versions alone if a record that a process has kept is still the one that a read would return.

use std::{sync::atomic::Ordering, time::Duration};

use futures::future::join_all;
use tako_flatbuf::{Record, StatAnswer};
use tokio::time::Instant;

use super::{
    QuorumClient, Read, RequestContext, check_levels,
    replica_vote::{ReplicaVote, Shown, ask_merged},
};

/// After this time, an ordinary read is the better way, because it asks other replicas too.
const PATIENCE: Duration = Duration::from_millis(250);

impl QuorumClient {
    /// True if R replicas vote for this very record now. Otherwise only a read can tell, as it must during a move.
    pub async fn is_current(&self, read: &Read, record: &Record) -> bool {
        let begun = Instant::now();
        let context = RequestContext::begin(
            &self.replica_client,
            &read.key,
            self.clock.now_micros(),
            begun + PATIENCE,
        );
        let placement = context.placement();
        if placement.also_write.is_some()
            || check_levels(placement.read.quorum, read.r, None).is_err()
        {
            return false;
        }
        let need = context.votes_needed(read.r);
        let asked = self.candidates(&read.key, context.readers()).into_iter().take(need);
        let ask =
            |node| ask_merged(&self.replica_client, &context, node, read.key.clone(), PATIENCE);
        let kept = StatAnswer { version: Some(record.version()), crc: record.crc() };
        let agrees = |vote: &&Result<ReplicaVote, _>| matches!(vote, Ok(ReplicaVote { shown: Shown::Merged(it), .. }) if *it == kept);
        let is_current = join_all(asked.map(ask)).await.iter().filter(agrees).count() == need;
        if is_current {
            self.metrics.reads.fetch_add(1, Ordering::Relaxed);
            self.metrics.saved_bytes.fetch_add(record.bytes().len() as u64, Ordering::Relaxed);
            self.metrics.read_latency.record(begun.elapsed(), true);
        }
        is_current
    }
}
