//! The lists of all nodes that gossip may carry: their incarnations, and which of them answer.
//!
//! With both in each message, the work of a node would grow with the square of the cluster. So a message has a hash of
//! the incarnations, and names the nodes that do *not* answer. The incarnations follow only if the hashes differ.
//! Earlier releases get both lists.

use std::collections::{BTreeMap, BTreeSet};

use tako_flatbuf::{Brief, GossipState, NodeState};
use tako_types::{Incarnation, NodeId, config::Published};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Membership, PeerStatus, SILENT_AFTER};

/// The newest known incarnation of each node.
#[derive(Debug, Default)]
pub(super) struct Known {
    pub(super) all: BTreeMap<NodeId, Incarnation>,
    /// The hashes of all entries, joined by XOR.
    sum: u64,
}

impl Known {
    /// Remembers an incarnation; `true` if it was new.
    pub(super) fn learn(&mut self, node: &NodeId, incarnation: Incarnation) -> bool {
        let hash = |it: Incarnation| xxh3_64_with_seed(node.as_str().as_bytes(), it.0);
        if self.all.get(node).is_some_and(|old| incarnation <= *old) {
            return false;
        }
        let old = self.all.insert(node.clone(), incarnation);
        self.sum ^= old.map_or(0, hash) ^ hash(incarnation);
        true
    }

    /// Never 0, which stands for a process that only asks.
    fn digest(&self) -> u64 {
        self.sum | 1
    }
}

/// The process that gets a message, by the lists that it needs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Reader {
    /// It knows the same incarnations, or nothing is known of it.
    #[default]
    Informed,
    /// It knows other incarnations.
    Differing,
    /// It only asks, and gets the nodes that gossip has just reached.
    Observer,
    /// It is of an earlier release.
    Earlier,
}

/// The nodes that answer another one, as that has reported.
#[derive(Debug, Clone, Default)]
pub enum Hearing {
    /// It does not tell.
    #[default]
    Unknown,
    /// These answer it.
    Only(BTreeSet<NodeId>),
    /// All nodes of its configuration answer it, except these.
    AllBut(BTreeSet<NodeId>),
}

impl Hearing {
    /// Reads it from a node's gossip.
    #[must_use]
    pub fn of(state: &GossipState) -> Self {
        match &state.brief {
            Some(_) if state.state != NodeState::Serving => Self::Unknown,
            Some(brief) => Self::AllBut(brief.unreached.iter().cloned().collect()),
            // The first release sends neither this list nor a port.
            None if state.heard.is_empty() && state.http_port == 0 => Self::Unknown,
            None => Self::Only(state.heard.iter().map(|(node, _)| node.clone()).collect()),
        }
    }

    /// Those of `nodes` that are known not to answer.
    pub(crate) fn lacking<'a>(&'a self, nodes: &'a BTreeSet<NodeId>) -> Vec<&'a NodeId> {
        match self {
            Self::Unknown => Vec::new(),
            Self::Only(heard) => nodes.difference(heard).collect(),
            Self::AllBut(unreached) => unreached.intersection(nodes).collect(),
        }
    }
}

impl Membership {
    /// The lists that the sender of this state needs. Call it after its incarnations were learnt.
    pub fn reader_of(&self, state: &GossipState) -> Reader {
        match state.brief.as_ref().map(|brief| brief.known_digest) {
            None => Reader::Earlier,
            Some(0) => Reader::Observer,
            Some(digest) if digest == self.known.lock().digest() => Reader::Informed,
            Some(_) => Reader::Differing,
        }
    }

    /// Adds the lists for `reader` to the state of a node.
    pub fn add_lists(&self, state: &mut GossipState, reader: Reader, current: &Published) {
        // Before the list, so that the reader ends with at least what the hash stands for.
        let mut brief = self.brief();
        if matches!(reader, Reader::Differing | Reader::Earlier) {
            state.known = self.known();
        }
        state.heard = match reader {
            Reader::Informed | Reader::Differing => Vec::new(),
            Reader::Observer => self.heard_if(|peer| {
                let at = if peer.rest.is_zero() { peer.reached } else { peer.gossiped };
                at.is_some_and(|at| at.elapsed() < SILENT_AFTER)
            }),
            Reader::Earlier => self.heard(),
        };
        if state.state == NodeState::Serving {
            brief.unreached = self.unreached(current);
            brief.unreached.retain(|node| *node != state.node);
        }
        state.brief = Some(Box::new(brief));
    }

    /// The nodes of a configuration that have not answered lately. Each message needs them, so this walks both sorted
    /// lists once.
    fn unreached(&self, current: &Published) -> Vec<NodeId> {
        let (peers, now) = (self.peers.lock(), Instant::now());
        let mut peers = peers.iter().peekable();
        let is_unreached = |node: &&NodeId| {
            while peers.next_if(|(other, _)| other < node).is_some() {}
            !peers
                .next_if(|(other, _)| other == node)
                .is_some_and(|(_, peer)| peer.is_reached_at(now))
        };
        current.node_ids().filter(is_unreached).cloned().collect()
    }

    /// The short form of a process that names no nodes.
    pub(super) fn brief(&self) -> Brief {
        Brief { known_digest: self.known.lock().digest(), unreached: Vec::new() }
    }

    /// Nodes that answered this process lately, with the milliseconds since then. A node that only calls it is
    /// not among them, because it gets no requests.
    pub fn heard(&self) -> Vec<(NodeId, u32)> {
        self.heard_if(PeerStatus::is_reached)
    }

    fn heard_if(&self, is_named: impl Fn(&PeerStatus) -> bool) -> Vec<(NodeId, u32)> {
        let entry = |(id, peer): (&NodeId, &PeerStatus)| {
            let millis = peer.reached.filter(|_| is_named(peer))?.elapsed().as_millis();
            Some((id.clone(), u32::try_from(millis).unwrap_or(u32::MAX)))
        };
        self.peers.lock().iter().filter_map(entry).collect()
    }
}
