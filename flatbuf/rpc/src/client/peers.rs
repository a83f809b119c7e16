//! The peers of a process, by address.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::RwLock;
use tako_budget::Budget;

use super::{Peer, PeerOptions};
use crate::Network;

/// One [`Peer`] per address, created on first use.
pub struct Peers {
    network: Arc<dyn Network>,
    options: PeerOptions,
    peers: RwLock<BTreeMap<String, Arc<Peer>>>,
}

impl Peers {
    /// Starts without peers. Each peer gets these options.
    #[must_use]
    pub fn new(network: Arc<dyn Network>, options: PeerOptions) -> Self {
        Self { network, options, peers: RwLock::default() }
    }

    /// Returns the peer at `address` (`host:port`) without connecting.
    #[must_use]
    pub fn get(&self, address: &str) -> Arc<Peer> {
        if let Some(peer) = self.peers.read().get(address) {
            return Arc::clone(peer);
        }
        let mut peers = self.peers.write();
        let peer = peers.entry(address.to_owned()).or_insert_with(|| {
            Arc::new(Peer::new(Arc::clone(&self.network), address, self.options.clone()))
        });
        Arc::clone(peer)
    }

    /// The memory in which the answers of all peers count.
    #[must_use]
    pub fn budget(&self) -> &Budget {
        &self.options.budget
    }

    /// Drops all peers whose addresses `keep` rejects. Calls in flight to them continue.
    pub fn retain(&self, keep: impl Fn(&str) -> bool) {
        self.peers.write().retain(|address, _| keep(address));
    }
}
