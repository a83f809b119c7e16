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
//! docs/guides/memcached.md documents the behaviour for clients. Invariants:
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
mod group;
mod port;
mod protocol;
mod request;
mod room;
mod stats;
mod text;
mod threads;
mod traced;
#[cfg(target_os = "linux")]
mod uring;

/// Other systems have no io_uring, so each stream makes its own system calls.
#[cfg(not(target_os = "linux"))]
mod uring {
    pub(super) fn start() -> std::io::Result<()> {
        Err(std::io::ErrorKind::Unsupported.into())
    }

    pub(super) fn join(stream: tokio::net::TcpStream) -> tako_flatbuf::BoxStream {
        Box::new(stream)
    }
}

use std::sync::Arc;

use futures::future::BoxFuture;
use tako_flatbuf::Listener;
use tokio_util::sync::CancellationToken;

use self::port::Port;
pub use self::threads::{listen_for_memcached, serve_memcached_on_threads};
use crate::{Gateway, server::accept};

/// Serves the memcached protocols until the shutdown. Then completes running requests and returns.
pub fn serve_memcached(
    listener: Box<dyn Listener>,
    gateway: Arc<Gateway>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let connections_max = gateway.options.connections_max;
        serve_port(listener, Arc::new(Port::new(gateway)), connections_max, &shutdown).await;
    })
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
