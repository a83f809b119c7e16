//! Asks the nodes for their cluster, if the configuration does not name it. It does not if it comes from a file,
//! from an older release, or from a coordinator without a store.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use tako_flatbuf::{Callee, Peers, Request};
use tako_types::{ClusterId, config::Published};

const DEADLINE: Duration = Duration::from_secs(1);

/// The cluster that more than half of the active nodes belong to. So a stranger at one address decides nothing.
pub async fn cluster_of_nodes(peers: &Peers, document: &Published) -> Option<ClusterId> {
    let nodes: Vec<_> = document.config.active_deployment().nodes().map(|node| &node.id).collect();
    let ask = |node| async move {
        let peer = peers.get(document.rpc_address(node)?);
        let callee = Callee { node, cluster: None };
        peer.call_to(Some(callee), 0, DEADLINE, None, &Request::Health).await.ok()?;
        peer.remote()?.cluster
    };
    let mut answers: FuturesUnordered<_> = nodes.iter().copied().map(ask).collect();
    let mut counts: BTreeMap<ClusterId, usize> = BTreeMap::new();
    while let Some(answer) = answers.next().await {
        let Some(cluster) = answer else { continue };
        let count = counts.entry(cluster).or_default();
        *count += 1;
        if nodes.len() < 2 * *count {
            return Some(cluster);
        }
    }
    None
}
