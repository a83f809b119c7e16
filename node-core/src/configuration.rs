//! Configurations and the object store. All else about them needs no store, and comes from tako-quorum.

use std::path::Path;

pub use tako_quorum::configuration::*;
use tako_snapshot::{Store, StoreSettings};
use tako_types::{ClusterId, config::Published};
use tokio_util::sync::CancellationToken;

/// Finds a node's first configuration, as [`ConfigWatcher::first`] does. While no coordinator answers, the newest
/// one in the store will do.
pub(crate) async fn first_of_node(
    watcher: &mut ConfigWatcher,
    store: Option<&Store>,
    shutdown: &CancellationToken,
) -> Result<Option<Published>, SourceError> {
    let stored = || async move {
        let found = fetch_store(store?).await;
        found
            .inspect_err(|error| tracing::debug!("no configuration from the store: {error}"))
            .ok()?
    };
    watcher.first(stored, shutdown).await
}

/// The newest configuration in the object store, as one of the store's cluster.
///
/// # Errors
/// [`SourceError::Store`].
pub async fn fetch_store(store: &Store) -> Result<Option<Published>, SourceError> {
    let failed = |error: &dyn std::error::Error| SourceError::Store(error.to_string());
    let latest = store.latest_config().await.map_err(|error| failed(&error))?;
    let Some((_, bytes)) = latest else { return Ok(None) };
    let document = Published::decode(&bytes).map_err(|error| failed(&error))?;
    Ok(Some(document.of_cluster(store.lineage().await.map_err(|error| failed(&error))?)))
}

/// The id for the cluster of a new store, from a random number.
#[must_use]
pub fn new_cluster_id(seed: u64) -> ClusterId {
    let random = u128::from(seed) << 64 | u128::from(seed.rotate_left(29) ^ 0x9e37_79b9);
    ClusterId::drawn(random, false).of_generation(tako_types::GENERATION)
}

/// The store of a node that was given none: the configured one, otherwise the folder `store` in `var`. `data`
/// is the cluster of the node's data folder.
#[must_use]
pub fn store_settings(document: &Published, var: &Path, data: Option<ClusterId>) -> StoreSettings {
    let own = || StoreSettings::own_folder(&var.join("store"), data);
    document.config.cluster.store.as_ref().map_or_else(own, StoreSettings::from)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tako_flatbuf::MemoryNetwork;
    use tako_types::config::Config;

    use super::*;

    fn document(number: u64) -> Published {
        let text = "active_deployment: d\ndeployments: {d: {hash: {buckets_per_key: 1}, buckets: {b1: {n1: [localhost, 4701]}}}}";
        let config = Arc::new(Config::parse(text).expect("a valid configuration"));
        tako_ring::publish(config, number, None).expect("it can be laid out")
    }

    #[tokio::test(start_paused = true)]
    async fn without_coordinators_the_first_document_is_found_in_the_store() {
        let network = Arc::new(MemoryNetwork::new().as_host("n1"));
        let source = ConfigSource::Coordinators(vec!["c1:4600".to_owned()]);
        let store = Store::in_memory();
        for number in [1, 2] {
            let bytes = document(number).encode().into();
            store.publish_config(number, bytes).await.expect("published");
        }
        let mut watcher = ConfigWatcher::new(source, network);
        let shutdown = CancellationToken::new();
        let first = first_of_node(&mut watcher, Some(&store), &shutdown);
        let first = tokio::time::timeout(std::time::Duration::from_secs(60), first).await;
        let found =
            first.expect("it waits for a coordinator").expect("no file").expect("no shutdown");
        assert_eq!(found.epoch.number, 2);
    }
}
