//! Decides which nodes a round of gossip calls.
//!
//! In a small cluster, it calls all. In a large one, a node that answers gets a *rest*: a short one if it is close,
//! a long one otherwise. So the calls of an idle node do not grow with the cluster. Any sign of news ends a rest.
//!
//! Invariant: each node has close ones, which call it at least every other second.
//! Reasons: docs/decisions/0033-large-clusters.md.

use std::{collections::BTreeSet, time::Duration};

use tako_flatbuf::NodeState;
use tako_types::{NodeId, config::Published};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{Membership, PeerStatus, gossip::EVERY};

/// Most nodes of a cluster in which each round calls all.
const SMALL_NODES_MAX: usize = 16;
/// Rounds between two calls of a close node. It calls back in between.
const CLOSE_ROUNDS: u64 = 2;
/// Nodes on each side in the order of ids that count as close. So nodes without partitions are watched too.
const BESIDE: usize = 2;
/// Other nodes that a round calls, as long as each gets a call in [`FAR_ROUNDS_MAX`] rounds.
const FAR_PER_ROUND: u64 = 4;
const FAR_ROUNDS_MAX: u64 = 60;
/// A node counts as close for this long after it has answered a client's request.
const USED_FOR: Duration = Duration::from_secs(10);

/// The rests under one configuration.
#[derive(Debug, Default)]
pub(super) struct Pace {
    pub(super) epoch: u64,
    /// The nodes that share a partition with this one, or stand beside it.
    close: BTreeSet<NodeId>,
    /// Rounds between two calls of any other node; 0 in a small cluster.
    far_rounds: u64,
    /// Makes processes call a node in different rounds.
    seed: u64,
}

impl Pace {
    pub(super) fn new(current: &Published, me: &NodeId) -> Self {
        let (epoch, all) = (current.epoch.number, current.node_ids().collect::<Vec<_>>());
        if all.len() <= SMALL_NODES_MAX {
            return Self { epoch, ..Self::default() };
        }
        let shared = current.partitions_of(me).into_iter();
        let mut close: BTreeSet<NodeId> =
            shared.flat_map(|p| current.placement(p).holders.iter().cloned()).collect();
        if let Ok(at) = all.binary_search(&me) {
            let beside = (0..=2 * BESIDE).map(|step| (at + all.len() + step - BESIDE) % all.len());
            close.extend(beside.map(|at| all[at].clone()));
        }
        let far_rounds = ((all.len() - close.len()) as u64).div_ceil(FAR_PER_ROUND);
        let far_rounds = far_rounds.clamp(CLOSE_ROUNDS, FAR_ROUNDS_MAX);
        Self { epoch, close, far_rounds, seed: xxh3_64(me.as_str().as_bytes()) }
    }

    /// The time for which the rounds after this one skip a node that has answered.
    pub(super) fn rest(&self, node: &NodeId, round: u64) -> Duration {
        if self.far_rounds == 0 {
            return Duration::ZERO;
        }
        let rounds = if self.close.contains(node) { CLOSE_ROUNDS } else { self.far_rounds };
        let turn = xxh3_64_with_seed(node.as_str().as_bytes(), self.seed) % rounds;
        let skipped = rounds - 1 - (round + turn) % rounds;
        EVERY * u32::try_from(skipped).unwrap_or(0)
    }
}

impl PeerStatus {
    fn is_due(&self, epoch: u64) -> bool {
        let Some(gossiped) = self.gossiped.filter(|_| !self.rest.is_zero()) else { return true };
        let is_used = self.used.is_some_and(|at| at.elapsed() < USED_FOR);
        let rest = if is_used { EVERY } else { self.rest };
        rest + EVERY / 2 <= gossiped.elapsed()
            || self.is_doubted
            || self.state != NodeState::Serving
            || self.epoch.number != epoch
    }
}

impl Membership {
    /// True if this round calls the node. `epoch` is the number of this process's configuration.
    pub(super) fn is_due(&self, node: &NodeId, epoch: u64) -> bool {
        self.with(node, |peer| peer.is_due(epoch)).unwrap_or(true)
    }

    /// Lets a node rest that has just answered gossip.
    pub(super) fn let_rest(&self, node: &NodeId, rest: Duration) {
        if let Some(peer) = self.peers.lock().get_mut(node) {
            peer.rest = rest;
        }
    }
}
