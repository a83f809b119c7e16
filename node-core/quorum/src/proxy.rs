//! Assembles a proxy, which serves requests and stores no records.
//!
//! A proxy is a process of its own or a part of a client's process. It keeps only configurations on
//! disk, learns the state of the nodes by gossip, and serves requests by RPC to the nodes.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use tako_disk::Disk;
use tako_flatbuf::{Network, PeerOptions, Peers};
use tako_types::{Clock, HybridClock, NodeId, config::Published};
use tokio::sync::Notify;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    configuration::{
        AdoptError, ConfigCell, ConfigSource, ConfigWatcher, Foreign, SourceError, newest_kept,
    },
    membership::{Gossiper, Membership, cluster_of_nodes},
    replica_client::ReplicaClient,
    replication::{QuorumClient, origin_of},
};

/// Pause before the nodes are asked for their cluster again.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Everything that a proxy is made of.
pub struct ProxyOptions {
    /// Its name, such as `p1`.
    pub id: NodeId,
    /// Folder for kept configurations; `None`: they are not kept.
    pub var: Option<PathBuf>,
    /// Source of configurations.
    pub source: ConfigSource,
    /// The wall clock.
    pub clock: Arc<dyn Clock>,
    /// Random number for the origin of its versions.
    pub seed: u64,
    /// Connections to the nodes.
    pub network: Arc<dyn Network>,
    /// The disk that has the folder.
    pub disk: Arc<dyn Disk>,
}

/// Why a proxy did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProxyError {
    /// There is no configuration to start with.
    #[error(transparent)]
    Source(#[from] SourceError),
    /// The configuration cannot be kept, or belongs to another cluster than the folder.
    #[error(transparent)]
    Configuration(#[from] AdoptError),
}

/// A running proxy.
pub struct Proxy {
    /// Serves clients' requests.
    pub serving: Arc<QuorumClient>,
    /// The configuration in force.
    pub config: Arc<ConfigCell>,
    /// Notify it to look for a newer configuration at once.
    pub look: Arc<Notify>,
    tasks: TaskTracker,
    background: CancellationToken,
}

impl Proxy {
    /// Starts a proxy; `None` if the shutdown came before a configuration was found.
    ///
    /// # Errors
    /// [`ProxyError`] when there is no usable configuration.
    pub async fn start(
        options: ProxyOptions,
        shutdown: CancellationToken,
    ) -> Result<Option<Self>, ProxyError> {
        let etc = options.var.as_ref().map(|var| folder_of(var, &options.id));
        let mut watcher = ConfigWatcher::new(options.source.clone(), options.network.clone());
        let kept = etc.as_ref().and_then(|etc| newest_kept(options.disk.as_ref(), etc));
        let first = match kept {
            Some(kept) => kept,
            None => match watcher.first(|| async { None }, &shutdown).await? {
                Some(first) => first,
                None => return Ok(None),
            },
        };
        Self::start_with(first, watcher, options).await.map(Some)
    }

    /// Starts a proxy with the configuration `first`, or with a newer one that `watcher` finds now.
    ///
    /// # Errors
    /// [`ProxyError`] when the configuration cannot be kept.
    pub async fn start_with(
        first: Published,
        watcher: ConfigWatcher,
        options: ProxyOptions,
    ) -> Result<Self, ProxyError> {
        let etc = options.var.as_ref().map(|var| folder_of(var, &options.id));
        // A proxy holds no records, so it may skip the configurations between the kept one and the one in
        // force. These may not even exist, because the data may have been restored to another root.
        let fresh = watcher.at_start(&first).await;
        let cell = match fresh.as_ref().filter(|fresh| Foreign::check(&first, fresh).is_err()) {
            Some(other) => {
                if let Some(etc) = &etc {
                    Foreign::check_successor(etc, first.cluster_id(), other)
                        .map_err(AdoptError::from)?;
                }
                ConfigCell::anew(other.clone(), options.disk, etc)?
            }
            None => ConfigCell::new(first, options.disk, etc)?,
        };
        let config = Arc::new(cell.provisional().without_data());
        if let Some(fresh) = fresh {
            let _ = config.adopt(fresh);
        }
        let origin = origin_of(&options.id, options.clock.now_micros(), options.seed);
        let membership = Arc::new(Membership::default());
        let clock = HybridClock::new(membership.checked_clock(options.clock), origin, 0);
        let peers = Arc::new(Peers::new(options.network, PeerOptions::new(options.id.clone())));
        // A file means the nodes that it names, also after their data were restored as another cluster.
        let is_named = config.current().cluster.is_some()
            && matches!(options.source, ConfigSource::Coordinators(_));
        let is_settled = is_named || learn_cluster(&peers, &config).await;
        let serving = QuorumClient::new(
            ReplicaClient::new(options.id, config.clone(), membership, peers.clone()),
            clock,
        );
        let proxy = Self {
            serving: serving.clone(),
            config: config.clone(),
            look: Arc::new(Notify::new()),
            tasks: TaskTracker::new(),
            background: CancellationToken::new(),
        };
        let background = proxy.background.clone();
        if !is_settled {
            let (config, unsure) = (config.clone(), config.current().cluster_id());
            proxy.tasks.spawn(background.clone().run_until_cancelled_owned(async move {
                loop {
                    tokio::time::sleep(ASK_AGAIN_AFTER).await;
                    // A configuration may have named the cluster meanwhile.
                    if config.current().cluster_id() != unsure
                        || learn_cluster(&peers, &config).await
                    {
                        return;
                    }
                }
            }));
        }
        proxy.tasks.spawn(Gossiper::new(serving).run(background.clone()));
        proxy.tasks.spawn(watcher.run(config, proxy.look.clone(), background));
        Ok(proxy)
    }

    /// Waits until answered writes have ended at every replica, then stops every task.
    pub async fn stop(&self) {
        self.serving.finish().await;
        self.background.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

/// Takes the cluster that most nodes belong to; false if too few answer.
async fn learn_cluster(peers: &Peers, config: &ConfigCell) -> bool {
    let Some(cluster) = cluster_of_nodes(peers, &config.current()).await else { return false };
    if let Err(error) = config.belongs_to(cluster) {
        tracing::warn!("{error}");
    }
    true
}

fn folder_of(var: &Path, id: &NodeId) -> PathBuf {
    var.join("etc").join(format!("proxy-{id}"))
}
