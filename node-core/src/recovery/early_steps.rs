//! Asks for the steps that a refill will need, while the process may not yet speak as its node (`node/rival.rs`).
//!
//! This only saves time: `pull.rs` asks for any step that is left out here or fails. No request names a data folder.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::{StreamExt, future::join_all, stream};
use tako_flatbuf::{Callee, NodeState, Peers, Request, Response};
use tako_types::{
    ClusterId, NodeId, PartitionId,
    config::Published,
    limits::{CALL_DEADLINE, STORE_DEADLINE},
};

use super::{AT_ONCE, pull::LONG_TAIL};
use crate::snapshotter::rendezvous;

/// Has the other replicas take a step of each partition of `me` whose tail is long.
pub(crate) async fn ask_for_early_steps(
    peers: Peers,
    current: Arc<Published>,
    cluster: ClusterId,
    me: NodeId,
) {
    let (peers, current) = (&peers, &current);
    let call = |node: NodeId, deadline, request| async move {
        let peer = peers.get(current.rpc_address(&node)?);
        let callee = Callee { node: &node, cluster: Some(cluster) };
        peer.call_to(Some(callee), 0, deadline, None, &request).await.ok()
    };
    let own = current.partitions_of(&me);
    let mut others: BTreeSet<_> =
        own.iter().flat_map(|p| current.placement(*p).writers()).collect();
    others.remove(&me);
    let standing = |node| call(node, CALL_DEADLINE, Request::Standing { from: PartitionId(0) });
    let answers = join_all(others.iter().cloned().map(standing)).await;
    let mut long_at = BTreeMap::<PartitionId, Vec<NodeId>>::new();
    for (node, answer) in others.into_iter().zip(answers) {
        if let Some(Response::Standing(standing)) = answer
            && standing.state == NodeState::Serving
        {
            for it in standing.partitions {
                if it.has_log && (LONG_TAIL as u64) < it.uncovered && own.contains(&it.partition) {
                    long_at.entry(it.partition).or_default().push(node.clone());
                }
            }
        }
    }
    stream::iter(long_at)
        .for_each_concurrent(AT_ONCE, |(partition, nodes)| async move {
            let first = rendezvous(partition, &nodes)[0].clone();
            call(first, STORE_DEADLINE, Request::ForceStep { partition }).await;
        })
        .await;
}
