//! The ports at which a node or a proxy serves clients. They are opened together and served until shutdown.

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use tako_flatbuf::Listener;
use tako_gateway::{
    EventLog, FailedWrites, Gateway, GatewayOptions, TroughListeners, ValueCache, WeightOrder,
    serve_memcached_on_threads,
};
use tako_node_core::replication::QuorumClient;
use tako_segments::Segments;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::{failure::Failure, security::Security, signals::Notice, sql_worker::worker_threads};

/// The open ports for clients. Without any port, the process serves no clients.
#[derive(Default)]
pub(crate) struct ClientListeners {
    /// The name or address at which they listen.
    host: String,
    http: Option<Box<dyn Listener>>,
    memcached: Option<Box<dyn Listener>>,
    trough: Option<TroughListeners>,
    /// The prefix that is put before every key of a memcached client.
    pub(crate) memcached_prefix: Bytes,
    /// The folder for large values that wait.
    pub(crate) spool: PathBuf,
    /// The log of plain writes that failed (`--failed-writes`).
    pub(crate) failed_writes: Option<Arc<FailedWrites>>,
    /// Runs SQL on this node. A proxy has none, and sends SQL to nodes.
    pub(crate) segments: Option<Arc<Segments>>,
    /// A proxy's cache of long values (`--cache`).
    pub(crate) value_cache: Option<Arc<ValueCache>>,
    /// Takes the orders of `PUT /admin/claim` at a node.
    pub(crate) weight_orders: Option<mpsc::Sender<WeightOrder>>,
    /// Tells that the ports will close.
    pub(crate) notice: Notice,
}

/// Opens the file of `--failed-writes`. This happens before anything else starts.
pub(crate) fn kept_in(path: Option<&Path>) -> Result<Option<Arc<FailedWrites>>, Failure> {
    let Some(path) = path else { return Ok(None) };
    match FailedWrites::open(path) {
        Ok(opened) => Ok(Some(Arc::new(opened))),
        Err(error) => {
            let text = format!("--failed-writes {}: {error}", path.display());
            Err(Failure::unavailable(text))
        }
    }
}

/// True if this environment variable turns its feature off.
fn is_off(variable: &str) -> bool {
    let value = std::env::var(variable).unwrap_or_default().trim().to_ascii_lowercase();
    let is_off = ["off", "no", "false", "0"].contains(&&*value);
    if !is_off && !["", "on", "yes", "true", "1"].contains(&&*value) {
        tracing::warn!("{variable}={value} has no effect; write on or off");
    }
    is_off
}

impl ClientListeners {
    /// Opens the configured ports for HTTP and for memcached.
    pub(crate) async fn open(
        host: &str,
        (http, memcached): (Option<u16>, Option<u16>),
        security: &Security,
    ) -> Result<Self, Failure> {
        let mut opened = Self { host: host.to_owned(), ..Self::default() };
        if let Some(port) = http {
            opened.http = Some(security.listen("HTTP", host, port).await?);
        }
        if let Some(port) = memcached {
            opened.memcached = Some(security.listen("memcached", host, port).await?);
        }
        Ok(opened)
    }

    pub(crate) fn has_memcached(&self) -> bool {
        self.memcached.is_some()
    }

    /// Opens the ports of Trough's interface: the manager's, the reader's and the writer's.
    pub(crate) async fn open_trough(
        &mut self,
        host: &str,
        ports: Option<[u16; 3]>,
        security: &Security,
    ) -> Result<(), Failure> {
        let Some([manager, reader, writer]) = ports else { return Ok(()) };
        self.trough = Some(TroughListeners {
            manager: security.listen("Trough's manager", host, manager).await?,
            reader: security.listen("Trough's reader", host, reader).await?,
            writer: security.listen("Trough's writer", host, writer).await?,
        });
        Ok(())
    }

    /// Serves clients until shutdown, then completes the requests in progress.
    pub(crate) async fn serve(
        self,
        serving: &Arc<QuorumClient>,
        events: Arc<EventLog>,
        security: &Security,
        shutdown: &CancellationToken,
    ) {
        let replicas = serving.replica_client();
        let configured = replicas.config.current().node(&replicas.me).map(|it| it.host.clone());
        let options = GatewayOptions {
            hosts: security.hosts(configured.into_iter().chain([self.host])),
            version: crate::VERSION,
            events: events.clone(),
            is_stopping: self.http.as_ref().map(|_| self.notice.subscribe()).unwrap_or_default(),
            access: security.access.clone(),
            certificates: security.certificates.clone(),
            memcached_prefix: self.memcached_prefix,
            may_use_io_uring: !is_off("TAKO_IO_URING"),
            spool: self.spool,
            failed_writes: self.failed_writes,
            segments: self.segments,
            value_cache: self.value_cache,
            weight_orders: self.weight_orders,
            profiler: Some(crate::profile::profile),
            ..GatewayOptions::default()
        };
        let port = self.http.as_ref().and_then(|it| it.address().rsplit_once(':')?.1.parse().ok());
        serving.replica_client().set_http_port(port.unwrap_or(0));
        let gateway = Gateway::new(serving.clone(), options);
        let http = async {
            match self.http {
                Some(listener) => {
                    tako_gateway::serve(listener, gateway.clone(), shutdown.clone()).await;
                }
                None => shutdown.cancelled().await,
            }
        };
        let memcached = async {
            if let Some(listener) = self.memcached {
                let (gateway, shutdown) = (gateway.clone(), shutdown.clone());
                // The system's network and the journal need the other half of the processors.
                let threads = worker_threads() / 2;
                let served = serve_memcached_on_threads(threads, listener, gateway, shutdown).await;
                if let Err(error) = served {
                    tracing::error!(
                        "memcached clients are not served: cannot start a thread: {error}"
                    );
                }
            }
        };
        let trough = async {
            if let Some(listeners) = self.trough {
                tako_gateway::serve_trough(listeners, gateway.clone(), shutdown.clone()).await;
            }
        };
        let events = async {
            shutdown.cancelled().await;
            events.close();
        };
        tokio::join!(http, memcached, trough, events);
    }
}

impl fmt::Display for ClientListeners {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let of = |listener: &Option<Box<dyn Listener>>| {
            listener.as_ref().map_or_else(|| "none".to_owned(), |it| it.address())
        };
        write!(f, "http={} memcached={}", of(&self.http), of(&self.memcached))
    }
}
