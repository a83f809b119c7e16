//! Settings and state of a cluster that changes its own layout (docs/decisions/0022-automatic-moves.md).
//!
//! Only the data and the look-ups are here. `tako-coordinator` decides about changes.

use std::{collections::BTreeMap, time::Duration};

use super::{Bucket, Config, Consistency, Deployment, NodeConfig, Published};
use crate::NodeId;

/// The token of a place that no machine has. All data of the last one is in the object store.
pub const VACANT: &str = "vacant";

/// The part of a deployment that the coordinator maintains.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Automatic {
    /// The operator's deployment from which the coordinator made this one.
    pub derived_from: Option<String>,
    /// For `buckets: join`: the number of copies, as far as there are enough nodes.
    pub copies: Option<usize>,
    /// Nodes that joined by themselves, each with the token of its machine. One that is in no bucket was
    /// detached by the operator.
    pub joined: BTreeMap<NodeId, String>,
    /// Configured nodes that were replaced, each in its own bucket, sorted by name.
    pub away: Vec<Bucket>,
}

/// Rule for the wanted number of nodes. Targets are percentages, for the mean of all nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Autoscale {
    /// Fewest nodes while the cluster is awake.
    pub min: usize,
    /// Most nodes.
    pub max: usize,
    /// Target for the use of the processors.
    pub cpu: u8,
    /// Target for the use of the memory.
    pub memory: Option<u8>,
    /// Target for the use of the disk.
    pub disk: Option<u8>,
    /// Target for the 99th percentile of reads and writes.
    pub latency: Option<Duration>,
    /// Shortest time between two changes.
    pub cooldown: Duration,
    /// Time without requests after which no node is wanted.
    pub sleep_after: Option<Duration>,
}

/// The place that a joining machine asks for.
#[derive(Debug, Clone, PartialEq)]
pub struct Claim {
    /// Identifies the machine. Its id goes to another machine some time after it has left.
    pub token: String,
    /// Id, addresses and zone.
    pub node: NodeConfig,
    /// Its share of the partitions.
    pub weight: f64,
}

impl Deployment {
    /// Name of the operator's deployment that this one stands for.
    #[must_use]
    pub fn origin(&self) -> &str {
        self.automatic.derived_from.as_deref().unwrap_or(&self.name)
    }

    /// The node with this id.
    #[must_use]
    pub fn node(&self, id: &NodeId) -> Option<&NodeConfig> {
        self.nodes().find(|node| node.id == *id)
    }

    /// Configured nodes that were replaced.
    pub fn away(&self) -> impl Iterator<Item = &NodeConfig> {
        self.automatic.away.iter().flat_map(|bucket| &bucket.nodes)
    }

    /// The same nodes and at least as many copies, with each node in a bucket that is named after it. So any
    /// node can take any other's partitions.
    #[must_use]
    pub fn flattened(&self) -> Self {
        let (mut buckets, mut sizes) = (Vec::new(), Vec::new());
        for bucket in &self.buckets {
            sizes.push(bucket.nodes.len());
            buckets.extend(bucket.nodes.iter().map(|node| Bucket::of(node.clone(), bucket.weight)));
        }
        buckets.sort_by(|a, b| a.name.cmp(&b.name));
        sizes.sort_unstable();
        let buckets_per_key = sizes.iter().rev().take(self.buckets_per_key).sum();
        Self { buckets, buckets_per_key, ..self.clone() }
    }
}

impl Bucket {
    /// The bucket of a single node.
    #[must_use]
    pub fn of(node: NodeConfig, weight: f64) -> Self {
        Self { name: node.id.to_string(), weight, nodes: vec![node] }
    }
}

impl Config {
    /// True if requests go on with fewer replicas than their quorum.
    #[must_use]
    pub fn prefers_availability(&self) -> bool {
        self.active_deployment().consistency == Consistency::Available
    }
}

impl Published {
    /// The active deployment, then the other one of a migration.
    pub fn deployments_in_use(&self) -> impl Iterator<Item = &Deployment> {
        let other = self.migration.as_ref().map(|it| &self.config.deployments[&it.other]);
        std::iter::once(self.config.active_deployment()).chain(other)
    }

    /// True during a migration that the coordinator began by itself.
    #[must_use]
    pub fn moves_by_itself(&self) -> bool {
        let origin = self.config.active_deployment().origin();
        self.deployments_in_use().skip(1).any(|other| other.origin() == origin)
    }

    /// True during such a migration if no node is replaced. Nobody awaits it, so requests come first.
    #[must_use]
    pub fn moves_slowly(&self) -> bool {
        self.moves_by_itself() && self.deployments_in_use().all(|it| it.away().next().is_none())
    }

    /// The token of the machine that joined as this node.
    #[must_use]
    pub fn token_of(&self, id: &NodeId) -> Option<&str> {
        self.deployments_in_use().find_map(|it| it.automatic.joined.get(id)).map(String::as_str)
    }

    /// True if the machine has its id and its addresses.
    #[must_use]
    pub fn grants(&self, claim: &Claim) -> bool {
        let Claim { token, node, .. } = claim;
        // Only a migration changes a zone.
        let is_same =
            |known: &NodeConfig| *node == NodeConfig { zone: node.zone.clone(), ..known.clone() };
        self.node(&node.id).is_some_and(is_same)
            && self.token_of(&node.id).is_none_or(|it| it == token)
    }

    /// The value of [`Self::woken_by`], if this configuration follows `before`.
    #[must_use]
    pub fn waker_after(&self, before: &Self) -> Option<String> {
        self.nodes().find_map(|node| {
            let token = self.token_of(&node.id).filter(|token| *token != VACANT)?;
            let was_vacant = before.token_of(&node.id) == Some(VACANT);
            (was_vacant || before.woken_by.as_deref() == Some(token)).then(|| token.to_owned())
        })
    }

    /// True if the cluster has no node, and all its data is in the object store.
    #[must_use]
    pub fn is_asleep(&self) -> bool {
        self.config.active_deployment().nodes().all(|node| self.token_of(&node.id) == Some(VACANT))
    }
}
