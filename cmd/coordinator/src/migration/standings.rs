//! Asks the nodes for their migration status, and for steps. Every call has a deadline.
//!
//! Commands use this module, too, before they change the configuration.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use futures::{StreamExt, future::join_all, stream};
use tako_flatbuf::{
    Callee, GossipState, Network, PeerOptions, Peers, Request, Response, RpcError, Standing,
};
use tako_node_core::{membership::turn_of, snapshotter::rendezvous};
use tako_types::{
    ClusterId, NodeId, PartitionId,
    config::Published,
    limits::{CALL_DEADLINE, STORE_DEADLINE},
};
use tokio::time::{Instant, sleep, timeout};

use crate::automatic::watch::Witness;

/// The status of each node that answered.
pub type Standings = BTreeMap<NodeId, Standing>;

/// Reason for a node whose store belongs to another cluster. The nodes of this cluster do not
/// accept it.
pub const FOREIGN: &str =
    "has another cluster's store: restart it with this cluster's store and an empty data folder";

/// The id of the cluster's data: the configuration's, or else the one that most nodes of the active deployment
/// report.
#[must_use]
pub fn cluster_of(document: &Published, standings: &Standings) -> Option<ClusterId> {
    let mut named: BTreeMap<ClusterId, usize> = BTreeMap::new();
    let active = document.config.deployments.get(&document.config.active);
    for node in active.into_iter().flat_map(|deployment| deployment.nodes()) {
        if let Some(cluster) = standings.get(&node.id).and_then(|standing| standing.cluster) {
            *named.entry(cluster).or_default() += 1;
        }
    }
    let most = named.into_iter().max_by_key(|(_, nodes)| *nodes);
    document.cluster_id().or(most.map(|(cluster, _)| cluster))
}

/// True if a node reports another cluster's data than `cluster`; false if one of the two is unknown.
#[must_use]
pub fn is_foreign(standing: &Standing, cluster: Option<ClusterId>) -> bool {
    cluster.zip(standing.cluster).is_some_and(|(own, its)| own != its)
}

/// Longest time for the status of one node. It has a few pages, each with its own deadline. Updates
/// to a coordinator wait meanwhile.
const STANDING_MAX: Duration = Duration::from_secs(10);
/// Nodes give each other as much time for gossip.
const WITNESS_DEADLINE: Duration = Duration::from_secs(1);
/// An announcement needs no answer, so a frozen node delays it only this long.
const ANNOUNCE_MAX: Duration = Duration::from_millis(50);
/// In a slow move, the announcements are spread over this time. Each node decodes and saves the configuration, and a
/// request that needs most nodes must not find all of them busy. Nodes wait longer than this before they use it.
const ANNOUNCE_SPREAD: Duration = Duration::from_millis(200);
/// Longest pause after a step. The pause leaves the processors to requests, for three times as long
/// as the step took. A longer step mostly waited for the store, and kept no processor busy.
const REST_MAX: Duration = Duration::from_millis(75);

/// How much of the nodes' time forced steps take.
#[derive(Clone, Copy)]
pub(crate) enum Pace {
    /// Requests come first.
    Gentle,
    /// A node is away, so a copy is missing until the steps are complete.
    Urgent,
}

/// Access to the nodes, for a coordinator or a command.
pub struct Nodes {
    peers: Peers,
}

impl Nodes {
    /// Creates access over `network`, with `id` as the name of the caller.
    #[must_use]
    pub fn new(network: Arc<dyn Network>, id: &str) -> Self {
        Self { peers: Peers::new(network, PeerOptions::new(NodeId::new(id))) }
    }

    /// The status of every node of both deployments, without nodes that do not answer. A stranger at a
    /// node's address is no answer.
    pub async fn standings(&self, document: &Published) -> Standings {
        self.standings_of(document, |_| true).await
    }

    /// The status of the nodes that `is_asked` selects.
    pub(crate) async fn standings_of(
        &self,
        document: &Published,
        is_asked: impl Fn(&NodeId) -> bool,
    ) -> Standings {
        let mut nodes = addresses(document);
        self.peers.retain(|address| nodes.values().any(|known| known == address));
        nodes.retain(|node, _| is_asked(node));
        let is_slow = document.moves_slowly();
        let all = nodes.iter().enumerate().map(async |(rank, (node, address))| {
            if is_slow {
                sleep(turn_of(rank, nodes.len())).await;
            }
            let asked = timeout(STANDING_MAX, self.standing(document, node, address)).await;
            let late = |_| Err(RpcError::unavailable("it tells too slowly"));
            match asked.unwrap_or_else(late) {
                Ok(standing) => Some((node.clone(), standing)),
                Err(error) => {
                    tracing::debug!(%node, "no standing: {}", error.message);
                    None
                }
            }
        });
        join_all(all).await.into_iter().flatten().collect()
    }

    /// Makes all nodes fetch the configuration that follows `before`. Any call with its number does that.
    pub(crate) async fn announce(&self, before: &Published, document: &Published) {
        let is_slow = before.moves_slowly() || document.moves_slowly();
        let spread = if is_slow { ANNOUNCE_SPREAD } else { Duration::ZERO };
        let addresses = addresses(document);
        let count = addresses.len() as u32;
        let all = addresses.into_iter().zip(0..).map(async |((node, address), rank)| {
            if is_slow {
                sleep(spread * rank / count).await;
            }
            self.call(document, (&node, &address), CALL_DEADLINE, Request::Health).await
        });
        let _answers = timeout(spread + ANNOUNCE_MAX, join_all(all)).await;
    }

    /// Asks every node for its state, and for the nodes that it hears.
    pub(crate) async fn witnesses(&self, document: &Published) -> BTreeMap<NodeId, Witness> {
        let nodes = addresses(document);
        self.peers.retain(|address| nodes.values().any(|known| known == address));
        let all = nodes.iter().enumerate().map(async |(rank, (node, address))| {
            sleep(turn_of(rank, nodes.len())).await;
            let request = Request::Gossip(GossipState::of_observer());
            match self.call(document, (node, address), WITNESS_DEADLINE, request).await {
                Ok(Response::Gossip(told)) if told.node == *node => {
                    Some((node.clone(), Witness::of(told, document)))
                }
                _ => None,
            }
        });
        join_all(all).await.into_iter().flatten().collect()
    }

    /// Calls a node at its address. A stranger there gets nothing.
    async fn call(
        &self,
        document: &Published,
        (node, address): (&NodeId, &str),
        deadline: Duration,
        request: Request,
    ) -> Result<Response, RpcError> {
        let callee = Some(Callee::of(document, node));
        self.peers
            .get(address)
            .call_to(callee, document.epoch.number, deadline, None, &request)
            .await
    }

    /// All pages of one node's status. Fails if they belong to different configurations.
    async fn standing(
        &self,
        document: &Published,
        node: &NodeId,
        address: &str,
    ) -> Result<Standing, RpcError> {
        let (peer, number) = (self.peers.get(address), document.epoch.number);
        let callee = Some(Callee::of(document, node));
        let mut whole: Option<Standing> = None;
        let mut from = PartitionId(0);
        loop {
            let answer = peer
                .call_to(callee, number, CALL_DEADLINE, None, &Request::Standing { from })
                .await?;
            let page = answer.standing()?;
            let more = page.more;
            let last = page.partitions.last().map(|row| row.partition);
            match &mut whole {
                None => whole = Some(page),
                Some(whole) => {
                    let of = |s: &Standing| (s.epoch, s.noted, s.incarnation);
                    if of(whole) != of(&page) {
                        return Err(RpcError::unavailable("it moved on between two pages"));
                    }
                    whole.partitions.extend(page.partitions);
                }
            }
            match (more, last) {
                (true, Some(last)) if from <= last => from = PartitionId(last.0.saturating_add(1)),
                _ => return whole.ok_or_else(|| RpcError::unavailable("it said nothing")),
            }
        }
    }

    /// Takes a step of each partition, by the first of the given nodes that can.
    ///
    /// The nodes are asked in the order that snapshotters follow, because any other node would take
    /// the snapshot over. If nodes hang, the call lasts for as many deadlines as there are
    /// partitions. A caller that cannot wait drops the future.
    /// Returns the number of partitions for which no node took one.
    pub async fn steps(
        &self,
        document: &Published,
        steps: BTreeMap<PartitionId, Vec<NodeId>>,
    ) -> usize {
        self.steps_at(Pace::Gentle, document, steps).await
    }

    /// [`Self::steps`] at the given pace.
    pub(crate) async fn steps_at(
        &self,
        pace: Pace,
        document: &Published,
        steps: BTreeMap<PartitionId, Vec<NodeId>>,
    ) -> usize {
        let left = AtomicUsize::new(steps.len());
        let (at_once, rest_max) = match pace {
            Pace::Gentle => (at_once(&steps).min(fewest_sets(document)), REST_MAX),
            Pace::Urgent => (2 * at_once(&steps), Duration::ZERO),
        };
        stream::iter(steps)
            .for_each_concurrent(at_once, async |(partition, by)| {
                let begun = Instant::now();
                for node in rendezvous(partition, &by) {
                    let Some(target) = document.node(node) else { continue };
                    let address = target.rpc_address().to_string();
                    let request = Request::ForceStep { partition };
                    match self.call(document, (node, &address), STORE_DEADLINE, request).await {
                        Ok(_) => {
                            left.fetch_sub(1, Ordering::Relaxed);
                            break;
                        }
                        Err(error) => {
                            tracing::debug!(%node, %partition, "no step: {}", error.message);
                        }
                    }
                }
                sleep((3 * begun.elapsed()).min(rest_max)).await;
            })
            .await;
        left.into_inner()
    }
}

/// Number of steps to take at the same time. A step keeps all replicas of its partition busy, while
/// requests continue. So there is one step for each set of replicas: a node has one to take, in a
/// cluster of any size.
fn at_once(steps: &BTreeMap<PartitionId, Vec<NodeId>>) -> usize {
    let nodes: BTreeSet<&NodeId> = steps.values().flatten().collect();
    let replicas = steps.values().map(Vec::len).max().unwrap_or(0);
    (nodes.len() / replicas.max(1)).max(1)
}

/// Number of replica sets that fit into the smaller deployment of a migration. Its nodes open every step, too.
fn fewest_sets(document: &Published) -> usize {
    let other = document.migration.as_ref().map(|migration| &migration.other);
    let sets = |name: &String| {
        let replicas = document.set_in(name, PartitionId(0))?.nodes.len();
        document.config.deployments.get(name)?.nodes().count().checked_div(replicas)
    };
    other.into_iter().chain([&document.config.active]).filter_map(sets).min().unwrap_or(1).max(1)
}

/// The RPC addresses of the nodes of both deployments.
fn addresses(document: &Published) -> BTreeMap<NodeId, String> {
    let ids = document.nodes().map(|node| &node.id);
    ids.filter_map(|id| Some((id.clone(), document.rpc_address(id)?.to_owned()))).collect()
}

#[cfg(test)]
mod tests;
