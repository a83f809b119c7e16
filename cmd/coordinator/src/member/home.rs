//! Checks that the folder, the store and the coordinator of a joining node belong to one cluster.
//!
//! Invariant: the check comes before the node asks for a place, and changes nothing. So a node with a wrong
//! argument neither wakes a sleeping cluster nor loses its folder.

use std::{io, sync::Arc};

use tako_flatbuf::{Network, PeerOptions, Peers};
use tako_node_core::{
    configuration::{ConfigSource, ConfigWatcher, Foreign, store_settings},
    membership::cluster_of_nodes,
};
use tako_snapshot::{Store, StoreError};
use tako_types::{ClusterId, Lineage, NodeId};

use super::Ticket;

/// The reason why a node cannot join.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// Its folder cannot be used.
    #[error(transparent)]
    Disk(#[from] io::Error),
    /// Its folder, store and coordinator do not belong together.
    #[error(transparent)]
    Foreign(#[from] Foreign),
    /// Its store cannot be used.
    #[error(transparent)]
    Store(Box<StoreError>),
}

/// The result of a check that found nothing wrong.
pub(super) enum Checked {
    /// The node may ask for a place.
    Joins {
        /// `None` for a cluster that has no data yet.
        cluster: Option<Lineage>,
        /// The addresses in its configuration.
        coordinators: Vec<String>,
    },
    /// The coordinators or the store do not answer; the reason.
    Later(String),
    /// The same, and the node must not start with its folder meanwhile, because the store holds a restored cluster.
    Restored(String),
}

/// The arguments of a joining node.
pub(super) struct Home<'a> {
    pub(super) network: &'a Arc<dyn Network>,
    pub(super) coordinators: Vec<String>,
    pub(super) ticket: &'a Ticket,
    /// `None` if the configuration names the store.
    pub(super) store: Option<&'a Store>,
}

impl Home<'_> {
    /// True if the store that the node was given holds a cluster that was restored from this one.
    async fn is_restored_from(&self, cluster: Option<ClusterId>) -> bool {
        let Some((store, own)) = self.store.zip(cluster) else { return false };
        matches!(store.lineage().await, Ok(Some(found)) if found.id != own && found.continues(own))
    }

    /// `own` is the id that the node had last.
    pub(super) async fn check(&self, own: Option<&NodeId>) -> Result<Checked, JoinError> {
        let source = ConfigSource::Coordinators(self.coordinators.clone());
        let watcher = ConfigWatcher::new(source, self.network.clone());
        let data = own.and_then(|id| self.ticket.cluster_of(id));
        let kept = own.filter(|_| data.is_some()).and_then(|id| self.ticket.configuration_of(id));
        let fetched = match kept.filter(|kept| kept.cluster.is_some()) {
            Some(kept) => {
                watcher.at_start(&kept).await.ok_or("no coordinator of this cluster answers".into())
            }
            None => watcher.fetch(None).await.map_err(|error| error.to_string()),
        };
        let mut document = match fetched {
            Ok(document) => document,
            Err(why) if self.is_restored_from(data).await => return Ok(Checked::Restored(why)),
            Err(why) => return Ok(Checked::Later(why)),
        };
        if document.cluster.is_none() {
            let peers = Peers::new(self.network.clone(), PeerOptions::new(NodeId::new("joining")));
            document.cluster = cluster_of_nodes(&peers, &document).await.map(Into::into);
        }
        let named = document.cluster_id();
        let coordinators = document.config.coordinators.values().map(ToString::to_string).collect();
        // A restart needs no store here. The node itself compares it with its folder.
        if named.is_some() && named == data {
            return Ok(Checked::Joins { cluster: document.cluster, coordinators });
        }
        let folders = self.ticket.joined_folders();
        for (folder, cluster) in &folders {
            Foreign::check_successor(folder, Some(*cluster), &document)?;
        }
        let open = || Store::open(&store_settings(&document, self.ticket.var(), data));
        let store = self.store.cloned().map_or_else(open, Ok);
        let store = store.map_err(|error| JoinError::Store(error.into()))?;
        let lineage = match store.lineage().await {
            Ok(lineage) => lineage,
            // Neither the coordinator nor the nodes know better than the folder.
            Err(_) if named.is_none() && data.is_some() => {
                return Ok(Checked::Joins { cluster: data.map(Into::into), coordinators });
            }
            Err(error) if error.kind().retry() => {
                return Ok(Checked::Later(format!("object store: {error}")));
            }
            Err(error) => return Err(JoinError::Store(error.into())),
        };
        let found = lineage.as_ref().map(|lineage| lineage.id);
        Foreign::check_store(named, store.url(), found)?;
        for (folder, own) in folders {
            if !lineage.as_ref().is_some_and(|lineage| lineage.continues(own)) {
                return Err(Foreign::Folder { folder, own, store: store.url(), found }.into());
            }
        }
        Ok(Checked::Joins { cluster: lineage, coordinators })
    }
}
