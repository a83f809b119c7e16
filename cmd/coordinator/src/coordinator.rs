//! The life of a coordinator: start, watch the file, publish, serve, stop.
//!
//! Three parts share the configuration through a `watch` channel: `publisher.rs` reads and
//! publishes, `server.rs` serves, and `backups.rs` makes backups.
//!
//! Invariants: a served configuration is in the store (if there is one) and on the disk, and epoch
//! numbers only grow. All outside resources come in by [`CoordinatorOptions`].

use std::{
    future::Future,
    hash::{BuildHasher, RandomState},
    path::PathBuf,
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use axum::Router;
use futures::future::BoxFuture;
use tako_flatbuf::{Certificates, Listener, Network};
use tako_journal::{Blocking, Disk, FsDisk};
use tako_telemetry::metrics::Families;
use tako_types::config::{Config, Published};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::{
    ConfigStore, CoordinatorError, NodeGroup, Nodes, automatic,
    backups::{self, Schedule},
    document::Document,
    failover::watch::watch_coordinators,
    files::Files,
    first_file, http, metrics,
    publish::{first, parse, read_at_rest},
    publisher::Publisher,
    server,
};

/// Settings and resources of a coordinator.
#[derive(Clone)]
pub struct CoordinatorOptions {
    /// Its id in the configuration.
    pub id: String,
    /// The release of the program, for `GET /status`.
    pub version: &'static str,
    /// The configuration file.
    pub config_path: PathBuf,
    /// A file that counts only if the store has no configuration yet; see [`Self::only_first`].
    pub first_file: Option<PathBuf>,
    /// Its data folder. Published configurations are kept below `etc/coordinator-<id>`.
    pub var: PathBuf,
    /// Address to listen on, instead of the one in the configuration. Port 0 takes a free one.
    pub bind: Option<String>,
    /// The store that all coordinators share. Without one, configurations are only on the own disk.
    pub store: Option<Arc<dyn ConfigStore>>,
    /// Lets it give an emptied store the id of the cluster again; only an operator may decide this.
    pub accept_loss: bool,
    /// Store and clock for the configuration's backup rules; `None` makes no backups.
    pub backups: Option<Schedule>,
    /// The machines that follow `autoscale`; with `None`, the wanted number is only shown.
    pub node_group: Option<Arc<dyn NodeGroup>>,
    /// Interval between two looks at the file.
    pub watch_interval: Duration,
    /// Interval between two requests to the store for configurations of other coordinators.
    pub store_interval: Duration,
    /// Randomness for the id of a new cluster.
    pub seed: u64,
    /// The network on which it listens and reaches the nodes.
    pub network: Arc<dyn Network>,
    /// The certificates of that network, for `GET /metrics`.
    pub certificates: Option<Arc<Certificates>>,
    /// The disk of the configuration file and of the data folder.
    pub disk: Arc<dyn Disk>,
    /// Decides where blocking work runs: calls to the disk, and the layout of rings.
    pub blocking: Blocking,
    /// More routes for its HTTP port.
    pub more_routes: Router,
    /// Puts a guard before all routes of its HTTP port.
    pub guard: RouteGuard,
}

type RouteGuard = Arc<dyn Fn(Router) -> Router + Send + Sync>;

impl CoordinatorOptions {
    /// The usual options: a look at the file each second, and at the store every 30 seconds. They
    /// use the machine's disk, and threads for blocking work.
    #[must_use]
    pub fn new(
        id: impl Into<String>,
        config_path: PathBuf,
        var: PathBuf,
        network: Arc<dyn Network>,
    ) -> Self {
        Self {
            id: id.into(),
            version: env!("CARGO_PKG_VERSION"),
            config_path,
            first_file: None,
            var,
            bind: None,
            store: None,
            accept_loss: false,
            backups: None,
            node_group: None,
            watch_interval: Duration::from_secs(1),
            store_interval: Duration::from_secs(30),
            seed: RandomState::new().hash_one(std::process::id()),
            network,
            certificates: None,
            disk: Arc::new(FsDisk),
            blocking: Blocking::Threads,
            more_routes: Router::new(),
            guard: Arc::new(|routes| routes),
        }
    }

    /// Uses the configuration file only for a cluster's first configuration, and never writes it. Later ones come
    /// over HTTP.
    #[must_use]
    pub fn only_first(self) -> Self {
        let own = self.folder().join("ordered.yaml");
        Self { first_file: Some(self.config_path), config_path: own, ..self }
    }

    /// The folder of the published configurations.
    pub(crate) fn folder(&self) -> PathBuf {
        self.var.join("etc").join(format!("coordinator-{}", self.id))
    }
}

/// A coordinator that has published its configuration and listens, but does not answer yet.
pub struct Coordinator {
    listener: Box<dyn Listener>,
    publisher: Publisher,
    reload: Arc<Notify>,
    backups: Option<Schedule>,
    more_routes: Router,
    guard: RouteGuard,
    node_group: Option<Arc<dyn NodeGroup>>,
    /// Connections for watching the nodes, which no migration delays.
    nodes: Nodes,
    /// Connections for the steps before a backup.
    backup_nodes: Nodes,
    network: Arc<dyn Network>,
}

impl Coordinator {
    /// Reads, checks and publishes the file, and opens the port.
    ///
    /// # Errors
    /// [`CoordinatorError`] if it cannot start: bad file, unknown id, port in use, store
    /// unreachable. Later errors are logged and shown in `/status`.
    pub fn start(
        options: CoordinatorOptions,
    ) -> BoxFuture<'static, Result<Self, CoordinatorError>> {
        Box::pin(async move {
            let files = Files::new(&options);
            let given = options.first_file.as_ref().unwrap_or(&options.config_path);
            let mut text = files.text(given).await?;
            let mut config = parse(given, &text)?;
            // The port comes first, because a coordinator that cannot serve must not publish.
            let listener = bind(&options, &config).await?;
            files.make_folder().await?;
            let found = first(&options, &files).await?;
            if options.first_file.is_some() {
                text = first_file::own_file(&options, &files, &found, (text, &config)).await?;
                config = parse(&options.config_path, &text)?;
            }
            let network = options.network.clone();
            let (text, config) =
                read_at_rest(&options, &files, found.newest.as_ref(), text, config).await?;
            let (backups, more_routes) = (options.backups.clone(), options.more_routes.clone());
            let guard = options.guard.clone();
            let backup_nodes = Nodes::new(options.network.clone(), &options.id);
            let (node_group, nodes) =
                (options.node_group.clone(), Nodes::new(options.network.clone(), &options.id));
            let publisher = Publisher::start(options, files, &found, &text, &config).await?;
            let epoch = publisher.shared().document.borrow().published.epoch;
            tracing::info!(%epoch, address = listener.address(), "coordinator ready");
            Ok(Self {
                listener,
                publisher,
                reload: Arc::default(),
                backups,
                more_routes,
                guard,
                node_group,
                nodes,
                backup_nodes,
                network,
            })
        })
    }

    /// The address on which it listens.
    #[must_use]
    pub fn local_address(&self) -> String {
        self.listener.address()
    }

    /// A handle that makes the coordinator read the file at once, as signals do.
    #[must_use]
    pub fn reload_handle(&self) -> Arc<Notify> {
        Arc::clone(&self.reload)
    }

    /// Returns a function that lists the metrics, also while the coordinator serves.
    pub fn metrics(&self) -> impl Fn() -> Families + Send + Sync + 'static {
        let shared = self.publisher.shared();
        move || metrics::families(&shared, &shared.document.borrow().clone().published)
    }

    /// The configuration in force, also while the coordinator serves.
    #[must_use]
    pub fn in_force(&self) -> InForce {
        InForce(self.publisher.shared().document)
    }

    /// Serves and watches until `shutdown` resolves. Then open connections get a short time to end.
    pub async fn serve(self, shutdown: impl Future<Output = ()> + Send) {
        self.serve_until(pin!(shutdown)).await;
    }

    fn serve_until(
        mut self,
        shutdown: Pin<&mut (dyn Future<Output = ()> + Send)>,
    ) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let router =
                (self.guard)(http::router(self.publisher.shared()).merge(self.more_routes));
            let stop = CancellationToken::new();
            let backups =
                backups::run(self.backups.take(), self.backup_nodes, self.publisher.shared());
            let observing = automatic::tasks::watch_nodes(self.nodes, self.publisher.shared());
            let scaling = automatic::tasks::follow_load(self.node_group, self.publisher.shared());
            let standing_by = watch_coordinators(self.network, self.publisher.shared());
            let watching = async {
                tokio::select! {
                    () = self.publisher.watch(&self.reload) => {}
                    () = backups => {}
                    () = observing => {}
                    () = scaling => {}
                    () = standing_by => {}
                    () = shutdown => {}
                }
                stop.cancel();
            };
            tokio::join!(server::serve(self.listener, router, stop.clone()), watching);
        })
    }
}

/// The configuration that a coordinator has in force.
#[derive(Debug, Clone)]
pub struct InForce(watch::Receiver<Arc<Document>>);

impl InForce {
    /// The current configuration.
    #[must_use]
    pub fn published(&self) -> Published {
        self.0.borrow().published.clone()
    }

    /// Waits for the next configuration. Returns `false` if the coordinator has ended.
    pub async fn changed(&mut self) -> bool {
        self.0.changed().await.is_ok()
    }
}

async fn bind(
    options: &CoordinatorOptions,
    config: &Config,
) -> Result<Box<dyn Listener>, CoordinatorError> {
    // The id becomes the name of a folder.
    let is_name = !options.id.is_empty() && !options.id.contains(['/', '\\', '\0']);
    let address = match (&options.bind, config.coordinators.get(&options.id)) {
        (Some(address), _) if is_name => address.clone(),
        (None, Some(address)) => address.to_string(),
        (Some(_) | None, _) => {
            let known: Vec<_> = config.coordinators.keys().map(String::as_str).collect();
            let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
            return Err(CoordinatorError::UnknownId { id: options.id.clone(), known });
        }
    };
    let listening = options.network.listen(&address).await;
    listening.map_err(|source| CoordinatorError::Bind { address, source })
}
