//! Finds the cluster that a coordinator belongs to. Its configurations then name it.
//!
//! The store says which cluster it holds, and a new store gets its id here, before any node can begin with
//! another store. A coordinator without a store learns the cluster from the nodes, once, and keeps it with its
//! configurations.
//!
//! Invariant: a coordinator that knows its cluster publishes nothing in the store of another one, or in an emptied one.

use std::{sync::Arc, time::Duration};

use tako_flatbuf::{PeerOptions, Peers};
use tako_node_core::{
    configuration::{Foreign, new_cluster_id},
    membership::cluster_of_nodes,
};
use tako_types::{Lineage, NodeId, config::Published};
use tokio::time::sleep;

use crate::{
    ConfigStore, CoordinatorError, CoordinatorOptions, Created, StoreError, document::Document,
    files::Files, state::Shared,
};

const ASK_EVERY: Duration = Duration::from_secs(1);

/// The cluster at the start, if it is known. `kept` is the newest configuration on the own disk.
///
/// # Errors
/// [`CoordinatorError::Foreign`] if folder and store belong to different clusters, and errors of the store.
pub(crate) async fn at_start(
    options: &CoordinatorOptions,
    files: &Files,
    kept: Option<&Published>,
    store_has_configurations: bool,
) -> Result<Option<Lineage>, CoordinatorError> {
    let own = kept.and_then(|kept| kept.cluster.clone());
    let Some(store) = &options.store else { return Ok(own) };
    let is_new = kept.is_none() && !store_has_configurations;
    let again =
        own.as_ref().map(|own| own.id).filter(|_| options.accept_loss && !store_has_configurations);
    let found = store.cluster(is_new.then(|| new_cluster_id(options.seed)).or(again)).await?;
    let Some(own) = own else { return Ok(found) };
    match found {
        Some(found) if found.continues(own.id) => Ok(Some(found)),
        // This store has only the configurations, and the nodes have another one.
        None if store_has_configurations => Ok(Some(own)),
        found => Err(CoordinatorError::Foreign(Foreign::Folder {
            folder: files.folder().to_owned(),
            own: own.id,
            store: store.url(),
            found: found.map(|found| found.id),
        })),
    }
}

/// Creates the configuration that follows `before`, which names its cluster if that is known.
pub(crate) async fn create_next(
    store: &dyn ConfigStore,
    before: Option<&Published>,
    next: &Document,
) -> Result<Created, StoreError> {
    // With a configuration in it, the store would no longer count as empty, so `--accept-loss` and restores would refuse it.
    if before.is_some_and(|it| it.cluster.is_some()) && is_empty(store).await? {
        let url = store.url();
        return Err(StoreError::new(format!("{url} was emptied; put its newest copy back")));
    }
    store.create(next.published.epoch.number, next.bytes.clone()).await
}

/// A store without a cluster's id may still have the configurations, while the nodes use another one.
async fn is_empty(store: &dyn ConfigStore) -> Result<bool, StoreError> {
    Ok(store.cluster(None).await?.is_none() && store.latest().await?.is_none())
}

/// Puts the configuration in force into a store that has lost it. Backups, restores and new nodes need it there.
///
/// # Errors
/// Also if the store is empty, or holds another cluster. While the cluster sleeps, no node would report that.
pub(crate) async fn store_again(
    store: &dyn ConfigStore,
    in_force: Published,
) -> Result<(), CoordinatorError> {
    let Some(own) = in_force.cluster_id() else { return Ok(()) };
    let fault = |what: &str| Err(StoreError::new(format!("{} {what}", store.url())).into());
    match store.cluster(None).await? {
        Some(found) if found.id == own => {
            let epoch = in_force.epoch;
            tracing::warn!(%epoch, "the object store had lost the configuration in force, and gets it again");
            store.create(epoch.number, in_force.of_cluster(None).encode().into()).await?;
        }
        Some(found) if !found.continues(own) => return fault("holds another cluster"),
        None if is_empty(store).await? => return fault("was emptied"),
        _ => {}
    }
    Ok(())
}

/// Waits until the store, the nodes, or a joined node's report names the cluster.
pub(crate) async fn learn(options: CoordinatorOptions, shared: Shared) -> Lineage {
    let peers = Peers::new(options.network.clone(), PeerOptions::new(NodeId::new(&options.id)));
    let mut reported = shared.reported_cluster.subscribe();
    loop {
        tokio::select! {
            () = sleep(ASK_EVERY) => {}
            _ = reported.changed() => {}
        }
        if let Some(store) = &options.store {
            match store.cluster(None).await {
                Ok(Some(found)) => return found,
                Ok(None) => {}
                Err(_) => continue,
            }
        }
        let document = Arc::clone(&shared.document.borrow());
        let told = *reported.borrow();
        let found = match told {
            Some(told) => Some(told),
            None => cluster_of_nodes(&peers, &document.published).await,
        };
        if let Some(found) = found {
            return found.into();
        }
    }
}
