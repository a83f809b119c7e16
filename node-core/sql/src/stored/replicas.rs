//! Asks the replicas of a segment for their state, before much is written.

use std::time::Duration;

use futures::future::join_all;
use tako_flatbuf::{Request, Response, Standing};
use tako_node_core::replication::QuorumClient;
use tako_types::limits::CALL_DEADLINE;

use crate::base::SegmentId;

/// A replica that takes longer holds no write back.
const ROOM_ANSWER_TIME: Duration = Duration::from_millis(500);
/// The first generation of programs whose merges and scrubs know that a leaf can outlive its index.
const SHARED_LEAVES_GENERATION: u8 = 2;

/// True if a replica asks for a pause, and reaches the object store.
pub(super) async fn are_crowded(client: &QuorumClient, id: &SegmentId) -> bool {
    let partition = id.key().partition(client.replica_client().config.current().partitions_log2());
    standings(client, id, ROOM_ANSWER_TIME).await.into_iter().flatten().any(|standing| {
        standing.store_fault.is_none()
            && standing.partitions.iter().any(|it| it.partition == partition && it.is_crowded)
    })
}

/// True if a new index may take over leaves. A node that is silent or away is taken to be as old as the cluster.
pub(super) async fn allow_shared_leaves(client: &QuorumClient, id: &SegmentId) -> bool {
    let (mut all, replicas) = (standings(client, id, CALL_DEADLINE).await, client.replica_client());
    all.extend(replicas.config.current().config.active_deployment().away().map(|_| None));
    let oldest = replicas.cluster().map_or(0, |cluster| cluster.generation());
    all.into_iter().all(|it| SHARED_LEAVES_GENERATION <= it.map_or(oldest, |it| it.generation))
}

/// The answer of each replica; `None` for one that gives none within this time.
async fn standings(client: &QuorumClient, id: &SegmentId, time: Duration) -> Vec<Option<Standing>> {
    let replicas = client.replica_client();
    let current = replicas.config.current();
    let from = id.key().partition(current.partitions_log2());
    let ask = |node| async move {
        if !replicas.is_local(&node) && !replicas.membership.is_live(&node) {
            return None;
        }
        match replicas.call(&node, time, Request::Standing { from }).await {
            Ok(Response::Standing(standing)) => Some(standing),
            _ => None,
        }
    };
    join_all(current.placement(from).writers().into_iter().map(ask)).await
}
