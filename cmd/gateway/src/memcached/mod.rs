//! The memcached protocols: text (classic and meta) and binary. The first byte of a request shows
//! which it is.
//!
//! ```text
//! connection (bytes, order) ─► text or binary: bytes ─► Request ─► execute: operations ─► QuorumClient
//!                           ◄─ the request's reply ◄── outcomes of the operations
//! ```
//! `text/classic.rs`, `text/meta.rs` and `binary.rs` define each command: its operation, and the reply for each
//! outcome, such as that of `incr` for a missing key. `execute.rs` only runs operations.
//!
//! docs/memcached.md documents the behaviour for clients. Invariants:
//! - Answers come in the order of the requests.
//! - A request waits for earlier ones on its connection if they use the same key and one of them
//!   writes it.
//! - "Not found" is answered only if it is certain.
//!
//! This module knows nothing of replicas.

mod access;
mod accesses;
mod binary;
mod connection;
mod counters;
mod execute;
mod fetch;
mod flush;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod request;
mod stats;
mod text;
mod threads;
mod traced;

use std::sync::Arc;

use tako_boxed::boxed;
use tako_flatbuf::Listener;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

pub use self::threads::serve_memcached_on_threads;
use self::{accesses::Accesses, counters::Counters};
use crate::{Gateway, server::accept};

/// Data that all connections of a port share.
struct Port {
    gateway: Arc<Gateway>,
    counters: Counters,
    accesses: Accesses,
    /// The runtime of the other ports, if this one has threads of its own.
    shared_threads: Option<Handle>,
}

impl Port {
    fn new(gateway: Arc<Gateway>) -> Self {
        Self { gateway, counters: Counters::new(), accesses: Accesses::new(), shared_threads: None }
    }
}

/// Serves the memcached protocols until the shutdown. Then completes running requests and returns.
#[boxed]
pub async fn serve_memcached(
    listener: Box<dyn Listener>,
    gateway: Arc<Gateway>,
    shutdown: CancellationToken,
) {
    let connections_max = gateway.options.connections_max;
    serve_port(listener, Arc::new(Port::new(gateway)), connections_max, &shutdown).await;
}

async fn serve_port(
    listener: Box<dyn Listener>,
    port: Arc<Port>,
    connections_max: usize,
    shutdown: &CancellationToken,
) {
    accept(listener, connections_max, shutdown, |stream| {
        connection::run(stream, port.clone(), shutdown.clone())
    })
    .await;
}
