//! Finds the configuration and the object store that a node starts with.
//!
//! Invariant: the newest configuration that the node may adopt is in force before its data folder
//! is opened, and folder, store and configuration belong together (`home.rs`, `root.rs`).

use std::{sync::Arc, time::Duration};

use tako_snapshot::Store;
use tako_types::{
    ClusterId, NodeId,
    config::{Phase, Published},
};
use tokio_util::sync::CancellationToken;

use super::{NodeError, NodeOptions, OWN_PLACE_EVERY, folder::Folder, home, rival, root};
use crate::configuration::{
    AdoptError, ConfigCell, ConfigSource, ConfigWatcher, Foreign, fetch_store, first_of_node,
    newest_kept, store_settings,
};

/// The nodes that a slow move adds begin over this time. Each of them connects to all others, and asks the store.
const STARTS_SPREAD: Duration = Duration::from_millis(1_200);

/// Configuration and store of a starting node.
pub(super) struct Configured {
    pub(super) config: Arc<ConfigCell>,
    /// Watches for newer configurations.
    pub(super) watcher: ConfigWatcher,
    pub(super) store: Store,
    pub(super) cluster: ClusterId,
    /// True if the store did not answer, so the cluster id comes from the folder alone.
    pub(super) unsure: bool,
    /// RPC address of this node in the configuration.
    pub(super) rpc_address: String,
}

impl Configured {
    pub(super) async fn find(
        options: &NodeOptions,
        folder: &Folder,
        shutdown: &CancellationToken,
    ) -> Result<Self, NodeError> {
        let mut watcher = ConfigWatcher::new(options.source.clone(), options.network.clone());
        let (config, store) = newest(options, folder, &mut watcher, shutdown).await?;
        // A node may start before or after the migration that adds it.
        let has_coordinators = matches!(options.source, ConfigSource::Coordinators(_));
        if has_coordinators {
            await_own_place(options, &config, &watcher, shutdown).await?;
            if let Some(delay) = start_delay(&config.current(), &options.id) {
                let waited = shutdown.run_until_cancelled(tokio::time::sleep(delay)).await;
                waited.ok_or(NodeError::Stopped)?;
            }
        }
        let current = config.current();
        // A target without a phase is an order that only coordinators execute.
        if current.migration.is_none() {
            tako_types::config::check_startable(&current.config)?;
        }
        let own = current.node(&options.id).ok_or_else(|| unknown(&options.id, &current))?;
        let rpc_address = own.rpc_address().to_string();
        // A file names no cluster. The one that its configuration has is only that of the last run.
        let named = current.cluster_id().filter(|_| has_coordinators);
        let (cluster, unsure) =
            home::cluster(&store, folder, named, options.seed, shutdown).await?;
        if named.is_none() {
            home::check_own_store(options, &current, (&store.url(), cluster), shutdown).await?;
        }
        if !unsure || named.is_none() {
            config.belongs_to(cluster)?;
        }
        if !folder.was_opened_here() {
            rival::check(options, &current, cluster, shutdown).await?;
        }
        Ok(Self { config, watcher, store, cluster, unsure, rpc_address })
    }
}

/// Adopts the newest of three configurations: the one kept in the folder, the source's and the
/// store's. Opens the store that it names.
async fn newest(
    options: &NodeOptions,
    folder: &Folder,
    watcher: &mut ConfigWatcher,
    shutdown: &CancellationToken,
) -> Result<(Arc<ConfigCell>, Store), NodeError> {
    let own = folder.peek_identity().map(|identity| identity.cluster);
    let first = match newest_kept(options.disk.as_ref(), folder.etc()) {
        // An older release kept it.
        Some(kept) if kept.cluster.is_none() => kept.of_cluster(own.map(Into::into)),
        Some(kept) => kept,
        None => first_of_node(watcher, options.store.as_ref(), shutdown)
            .await?
            .ok_or(NodeError::Stopped)?,
    };
    let (disk, etc) = (|| options.disk.clone(), || Some(folder.etc().to_owned()));
    let offered = watcher.at_start(&first).await;
    let other = offered.as_ref().filter(|it| Foreign::check(&first, it).is_err());
    // Without data, only configurations tie the folder to its last cluster.
    let starts_anew = own.is_none() && other.is_some();
    let newer = other.or(offered.as_ref().filter(|it| first.epoch.number < it.epoch.number));
    let chosen = newer.unwrap_or(&first);
    if let Some(offered) = &offered {
        Foreign::check_successor(folder.data(), own, offered).map_err(AdoptError::from)?;
    }
    let named = offered.as_ref().and_then(Published::cluster_id);
    home::check(options, folder, chosen, named, shutdown).await?;
    let config = Arc::new(if starts_anew {
        ConfigCell::anew(chosen.clone(), disk(), etc())?
    } else {
        ConfigCell::new(first, disk(), etc())?
    });
    let mut refused = None;
    if let Some(offered) = offered
        && let Err(why) = config.adopt(offered.clone())
    {
        refused = Some(root::Refused { offered, why, in_store: false });
    }
    let store = open_store(options, folder, &config.current())?;
    // Looks for the highest epoch. If the store does not answer, the locally kept configuration is
    // used.
    if let Ok(Some(offered)) = fetch_store(&store).await
        && let Err(why) = config.adopt(offered.clone())
    {
        refused = Some(root::Refused { offered, why, in_store: true });
    }
    if let Some(refused) = refused
        && let Some((offered, restored)) =
            root::moved_to(options, folder, &config.current(), refused, shutdown).await?
    {
        return Ok((Arc::new(ConfigCell::anew(offered, disk(), etc())?), restored));
    }
    Ok((config, store))
}

/// Waits until a configuration names this node.
async fn await_own_place(
    options: &NodeOptions,
    config: &ConfigCell,
    watcher: &ConfigWatcher,
    shutdown: &CancellationToken,
) -> Result<(), NodeError> {
    let me = &options.id;
    let is_named = || match &options.claim {
        Some(claim) => config.current().grants(claim),
        None => config.current().node(me).is_some(),
    };
    if config.current().config.active_deployment().away().any(|node| node.id == *me) {
        tracing::info!("{me} was replaced while it was silent; the coordinator will take it back");
    } else if !is_named() {
        tracing::warn!(
            "{}; waiting for a configuration that names it",
            unknown(me, &config.current())
        );
    }
    while !is_named() {
        tokio::select! {
            () = shutdown.cancelled() => return Err(NodeError::Stopped),
            () = tokio::time::sleep(OWN_PLACE_EVERY) => {}
        }
        if let Ok(fresh) = watcher.fetch(Some(&config.current())).await {
            // If the cell refuses the configuration, it logs the reason.
            let _ = config.adopt(fresh);
        }
    }
    Ok(())
}

/// The time that `me` leaves to other new nodes of a slow move; `None` if it need not wait.
fn start_delay(current: &Published, me: &NodeId) -> Option<Duration> {
    current.migration.as_ref().filter(|it| it.phase == Phase::Join && current.moves_slowly())?;
    let active = current.config.active_deployment();
    let new: Vec<_> = current.nodes().filter(|node| active.node(&node.id).is_none()).collect();
    let rank = new.iter().position(|node| node.id == *me).filter(|rank| 0 < *rank)?;
    Some(STARTS_SPREAD * rank as u32 / new.len() as u32)
}

fn unknown(node: &NodeId, current: &Published) -> NodeError {
    NodeError::Unknown {
        node: node.clone(),
        deployment: current.config.active.clone(),
        epoch: current.epoch.to_string(),
        nodes: current.nodes().map(|node| node.id.as_str()).collect::<Vec<_>>().join(", "),
    }
}

/// Opens the store given by the command line, the configuration or the default.
pub(super) fn open_store(
    options: &NodeOptions,
    data: &Folder,
    current: &Published,
) -> Result<Store, NodeError> {
    if let Some(store) = &options.store {
        return Ok(store.clone());
    }
    let data = data.peek_identity().map(|identity| identity.cluster);
    let settings = store_settings(current, &options.var, data);
    Store::open(&settings)
        .map_err(|error| NodeError::Store { url: settings.url.clone(), source: Box::new(error) })
}

#[cfg(test)]
mod tests {
    use tako_types::config::{Config, Migration};

    use super::*;

    #[test]
    fn only_the_new_nodes_of_a_slow_move_start_one_after_the_other() {
        let delays = |phase, derived_from: Option<&str>| {
            let text = "partitions: 4\nactive_deployment: d\ntarget_deployment: e\ndeployments:\n  \
                 d: {hash: {buckets_per_key: 1}, buckets: {b1: {n1: [n1, 47]}}}\n  \
                 e: {hash: {buckets_per_key: 1}, buckets: {b1: {n1: [n1, 47]}, b2: {j1: [j1, 47]}, \
                     b3: {j2: [j2, 47]}, b4: {j3: [j3, 47]}}}";
            let mut config = Config::parse(text).expect("valid");
            let target = config.deployments.get_mut("e").expect("it is there");
            target.automatic.derived_from = derived_from.map(str::to_owned);
            let migration = Migration { phase, other: "e".into(), barrier: Vec::new() };
            let current = tako_ring::publish_migration(Arc::new(config), 2, Some(migration), None);
            let current = current.expect("it can be laid out");
            ["n1", "j1", "j2", "j3"].map(|id| start_delay(&current, &NodeId::new(id)))
        };
        let third = STARTS_SPREAD / 3;
        assert_eq!(delays(Phase::Join, Some("d")), [None, None, Some(third), Some(2 * third)]);
        assert_eq!(delays(Phase::Join, None), [None; 4], "an operator waits for this move");
        assert_eq!(delays(Phase::WriteBoth, Some("d")), [None; 4], "writes need these nodes");
    }
}
