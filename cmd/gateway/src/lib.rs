//! Access for clients: HTTP and the memcached protocols, on nodes and proxies.
//!
//! ```text
//! server (connections) ─► guard ─► http (routes) ─► key, body ─► replication::QuorumClient ─► answer
//! memcached (connections) ─► text, binary ─► operations ───────► replication::QuorumClient ─► answer
//! http/segments.rs, trough.rs ─► scripts of SQL ───────────────► tako-segments ─► answer
//! ```
//! This crate detects clients' mistakes and reports them; it knows nothing of replicas. Errors
//! become HTTP answers in one place (`http/problem.rs`), and memcached lines in one
//! (`memcached/execute.rs`).
//!
//! Calls: tako-node-core, tako-segments. Called by: cmd/tako.

mod access;
mod cors;
mod delete_all;
mod events;
mod failed_writes;
mod guard;
mod http;
mod memcached;
mod pipeline;
mod server;
mod share;
mod spool;
mod stream;
mod trough;
mod value_cache;

use std::sync::{Arc, atomic::AtomicBool};

use bytes::Bytes;
use tako_flatbuf::{Certificates, Record};
use tako_node_core::replication::{OpenWrite, QuorumClient, Read, RequestError, Write, Written};
use tako_segments::Segments;
use tako_types::ErrorKind;

pub use access::{Access, Claims, Scope, TokensError, digest_of};
pub use events::{EVENTS_MAX, Event, EventLog, EventPage, LogLevel};
pub use failed_writes::FailedWrites;
pub use guard::{CLUSTER_HEADER, Hosts, guarded};
pub use http::{Profiler, WeightOrder, event_routes, metrics, route_names};
pub use memcached::{listen_for_memcached, serve_memcached, serve_memcached_on_threads};
pub use server::serve;
pub use trough::{TroughListeners, serve_trough};
pub use value_cache::ValueCache;
#[cfg(any(test, feature = "testing"))]
pub use {http::fuzz, memcached::fuzz as memcached_fuzz};

/// Limits and settings of one gateway.
#[derive(Debug, Clone)]
pub struct GatewayOptions {
    /// The release of the program, for `GET /cluster`.
    pub version: &'static str,
    /// Largest number of client connections. More clients wait to be accepted.
    pub connections_max: usize,
    /// Folder for large values that wait for memory or for a slow client.
    pub spool: std::path::PathBuf,
    /// Longest time without progress of a request's or an answer's body.
    pub body_stall: std::time::Duration,
    /// Longest time until the head of a request is complete. It starts with the connection, or
    /// after the answer before. So it also limits idle connections.
    pub head_timeout: std::time::Duration,
    /// Events for `GET /events`. Closing the log at the process's stop ends the requests that wait.
    pub events: Arc<EventLog>,
    /// Set when the process is told to stop, before its ports close. Then `/readyz` fails, and each answer ends its
    /// connection.
    pub is_stopping: Arc<AtomicBool>,
    /// Tokens with their rights. `None` gives every client all rights.
    pub access: Option<Arc<Access>>,
    /// The names under which the HTTP ports serve requests.
    pub hosts: Hosts,
    /// Certificates of this process, if its HTTP ports use TLS. `GET /metrics` reports when they expire.
    pub certificates: Option<Arc<Certificates>>,
    /// Prefix of every key that memcached clients name.
    pub memcached_prefix: Bytes,
    /// True if the memcached port's own threads may batch their system calls with io_uring.
    pub may_use_io_uring: bool,
    /// File for plain writes that failed; `None` keeps none.
    pub failed_writes: Option<Arc<FailedWrites>>,
    /// Runs SQL. `None` sends all SQL to other nodes.
    pub segments: Option<Arc<Segments>>,
    /// Keeps long values, so that nodes need not send them again.
    pub value_cache: Option<Arc<ValueCache>>,
    /// Takes the orders of `PUT /admin/claim`; `None` in a process that holds no partitions.
    pub weight_orders: Option<tokio::sync::mpsc::Sender<WeightOrder>>,
    /// Makes the profiles of `/debug/pprof/profile`.
    pub profiler: Option<Profiler>,
}

impl Default for GatewayOptions {
    fn default() -> Self {
        Self {
            version: env!("CARGO_PKG_VERSION"),
            connections_max: 16_384,
            spool: std::env::temp_dir(),
            body_stall: std::time::Duration::from_secs(20),
            // Load balancers keep idle connections for up to 600 s. If this process closed one
            // first, a client whose request is under way would get a 502.
            head_timeout: std::time::Duration::from_secs(620),
            events: Arc::new(EventLog::new("")),
            is_stopping: Arc::default(),
            access: None,
            hosts: Hosts::default(),
            certificates: None,
            memcached_prefix: Bytes::new(),
            may_use_io_uring: true,
            failed_writes: None,
            segments: None,
            value_cache: None,
            weight_orders: None,
            profiler: None,
        }
    }
}

/// The gateway of one process.
pub struct Gateway {
    serving: Arc<QuorumClient>,
    options: GatewayOptions,
    segments: Arc<Segments>,
    readiness: http::Readiness,
    spool: spool::Spool,
    /// Places for requests that wait for changes.
    watchers: Arc<tokio::sync::Semaphore>,
}

/// Longest head of a request, and longest piece of a body that is read at once. It bounds the
/// memory of a connection besides its body. The longest key takes 12 KiB if it is written as
/// escapes.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// Slowest pace of a body, after the first `body_stall`. The limit exists because bodies hold
/// memory or room in the spool while they arrive.
const BODY_BYTES_PER_SECOND_MIN: usize = 16 << 10;

impl Gateway {
    /// Creates the gateway of a process whose requests `serving` runs.
    #[must_use]
    pub fn new(serving: Arc<QuorumClient>, options: GatewayOptions) -> Arc<Self> {
        let spool = spool::Spool::new(options.spool.clone());
        let segments = options.segments.clone().unwrap_or_else(|| Segments::new(None));
        // The other connections are for the writes that watchers wait for.
        let watchers = Arc::new(tokio::sync::Semaphore::new(options.connections_max / 4 * 3));
        let readiness = http::Readiness::default();
        Arc::new(Self { serving, options, segments, readiness, spool, watchers })
    }

    fn segments(&self) -> &Arc<Segments> {
        &self.segments
    }

    /// The guard of an HTTP port.
    fn guard(&self) -> guard::Guard {
        let (hosts, needs_token) = (self.options.hosts.clone(), self.options.access.is_some());
        let config = Some(self.serving.replica_client().config.clone());
        guard::Guard { hosts, needs_token, has_segment_hosts: false, config }
    }

    /// The scheme of the HTTP ports' URLs.
    fn scheme(&self) -> &'static str {
        if self.options.certificates.is_some() { "https" } else { "http" }
    }

    /// The time that a client's request may take.
    fn deadline(&self) -> std::time::Duration {
        self.serving.replica_client().config.current().config.cluster.request_deadline
    }

    /// Makes a client's read.
    async fn get(
        &self,
        read: &Read,
        deadline: std::time::Duration,
    ) -> Result<Option<Record>, RequestError> {
        match &self.options.value_cache {
            None => self.serving.get_with_retries(read, deadline).await,
            Some(cache) => Box::pin(cache.get(&self.serving, read, deadline)).await,
        }
    }

    /// Makes a client's plain write within `request_deadline`. Keeps it for later if it failed.
    fn put(&self, write: &Write) -> impl Future<Output = Result<Written, RequestError>> {
        self.finish_write(write, self.serving.open_write())
    }

    /// [`Self::put`] for a write that has begun.
    async fn finish_write(&self, write: &Write, open: OpenWrite) -> Result<Written, RequestError> {
        let written = self.serving.finish_write(write, open, self.deadline()).await;
        if let Some(failed_writes) = &self.options.failed_writes
            && let Err(error) = &written
            && error.kind() != ErrorKind::Invalid
        {
            let (failed_writes, write) = (failed_writes.clone(), write.clone());
            let keep = move || failed_writes.keep(&write, open.begun_micros);
            // The task ends early only if the process does.
            let _ = tokio::task::spawn_blocking(keep).await;
        }
        written
    }
}
