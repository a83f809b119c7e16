//! Starts a node on a store root to which its data was restored.
//!
//! A restored cluster has its own id, and maybe another number of partitions. No configuration may
//! change that number while a cluster lives. So a node that kept a configuration of the old root
//! must accept the new root's against the usual rules.
//!
//! It does so once, at its start, before anything is opened. The new root must name the cluster of
//! this node's folder as its origin. The folder is then set aside as a foreign one (`folder.rs`).
//! While the new root's store does not answer, the node waits.

use std::{sync::Arc, time::Duration};

use tako_snapshot::{Store, StoreError};
use tako_types::config::Published;
use tokio_util::sync::CancellationToken;

use super::{Node, NodeError, NodeOptions, configure::open_store, folder::Folder};
use crate::configuration::AdoptError;

/// Pause before the store is asked again.
const AGAIN_AFTER: Duration = Duration::from_secs(1);

/// A configuration that may not follow the kept one by the usual rules.
pub(super) struct Refused {
    pub(super) offered: Published,
    pub(super) why: AdoptError,
    /// True if it was read from the object store; false if coordinators or a file offered it.
    pub(super) in_store: bool,
}

impl Node {
    /// Ends a node that started before the coordinators of a restored cluster. It found the old root in the
    /// configuration that it had kept.
    pub(super) async fn end_after_a_restore(self: Arc<Self>) {
        if self.background.run_until_cancelled(self.config.restored()).await.is_some() {
            let reason = "the coordinators serve a cluster that was restored from this one, and it lacks \
                          all writes that this node has taken since its start";
            self.end_with(NodeError::Restart { reason: reason.to_owned() });
        }
    }
}

/// Decides if the node accepts the refused configuration; if so, returns it with the store to use.
///
/// # Errors
/// [`NodeError`] if the node may not accept it and its data uses another number of partitions than
/// the store. Also if the store's answer is invalid.
pub(super) async fn moved_to(
    options: &NodeOptions,
    folder: &Folder,
    kept: &Published,
    refused: Refused,
    shutdown: &CancellationToken,
) -> Result<Option<(Published, Store)>, NodeError> {
    let Refused { offered, why, in_store } = refused;
    let store = open_store(options, folder, &offered)?;
    let follows = match (kept.cluster_id(), &offered.cluster) {
        (Some(own), Some(other)) if own != other.id => other.continues(own),
        _ => kept.epoch.number < offered.epoch.number,
    };
    if follows && is_restored_from(&store, folder, shutdown).await? {
        tracing::warn!(
            kept = %kept.epoch,
            epoch = %offered.epoch,
            "the data was restored to another store prefix: this node now uses the configuration there"
        );
        return Ok(Some((offered, store)));
    }
    // The check of the store reports one of another cluster.
    let is_foreign = matches!(why, AdoptError::Foreign(_));
    if in_store && !is_foreign && offered.config.partitions != kept.config.partitions {
        return Err(why.into());
    }
    Ok(None)
}

/// True if the data in `store` was restored from the folder's cluster. A folder without a cluster
/// has no data to lose, so it counts too.
pub(super) async fn is_restored_from(
    store: &Store,
    folder: &Folder,
    shutdown: &CancellationToken,
) -> Result<bool, NodeError> {
    let ask = async || Ok::<_, StoreError>((store.cluster_id(None).await?, store.origin().await?));
    loop {
        match ask().await {
            Ok((Some(cluster), Some(origin))) => {
                return Ok(folder.peek_identity().is_none_or(|identity| {
                    identity.cluster != cluster && origin.clusters.contains(&identity.cluster)
                }));
            }
            Ok(_) => return Ok(false),
            Err(error) if error.kind().retry() => {
                tracing::warn!(
                    "object store: {error}; trying again, because only the store shows if this node's \
                     data was restored to it"
                );
            }
            Err(error) => {
                let url = store.url();
                return Err(NodeError::Store { url, source: Box::new(error) });
            }
        }
        tokio::select! {
            () = shutdown.cancelled() => return Err(NodeError::Stopped),
            () = tokio::time::sleep(AGAIN_AFTER) => {}
        }
    }
}
