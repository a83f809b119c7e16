//! Serves calls from other nodes.
//!
//! ```text
//! serve ──> accept ──> connection: read frame ──> poll the call once ──> ready: answer queued
//!                          ^                            └─> pending: a task of its own ──┘
//!                          └── one write for all answers queued meanwhile
//! ```
//! Calls: `stream`, `message`, the given [`Service`]. Called by: node-core and the coordinator.

mod connection;
mod seen;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use tako_budget::Budget;
use tako_codec::{CallHead, Request, Response, RpcError};
use tako_types::{
    NodeId,
    limits::{FRAME_BYTES_MAX, REQUEST_DEADLINE},
};
use tokio::{sync::Semaphore, task::JoinSet, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    Listener,
    metrics::{RpcMetrics, add},
};

/// Pause after the listener failed, so that the loop does not spin when file handles run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The process at the other end of a connection, as it introduced itself in Hello.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// Its id.
    pub node: NodeId,
    /// The address that the connection came from.
    pub address: String,
}

/// Handles the calls.
///
/// Callers guarantee: a Hello is the first call on a connection, and an error in reply to it closes
/// the connection. Implementers must: tolerate being dropped at any await, because the caller may
/// leave or the deadline may pass. They must not block the thread.
pub trait Service: Send + Sync + 'static {
    /// Answers one call.
    fn call<'a>(
        &'a self,
        caller: &'a Caller,
        head: &'a CallHead,
        request: Request,
    ) -> BoxFuture<'a, Result<Response, RpcError>>;

    /// The memory in which large requests count. By default they do not.
    fn budget(&self) -> Budget {
        Budget::default()
    }
}

/// The limits of a server.
#[derive(Debug, Clone)]
pub struct ServeOptions {
    /// Connections at the same time. Further ones are closed at once and counted.
    pub connections_max: usize,
    /// Calls per connection that are in progress or have an unwritten answer. Further ones are not
    /// read yet.
    pub calls_max: usize,
    /// Bytes of all frames that are being received or handled. At least one frame of the largest
    /// size always fits.
    pub request_bytes_max: usize,
    /// Bytes of unwritten answers above which no more calls are read from a connection.
    pub answer_bytes_max: usize,
    /// Longest time from a frame's first byte to its last. Also the limit for Hello, and for a
    /// write without progress.
    pub frame_max: Duration,
    /// Longest time without a frame before an idle connection is closed.
    pub idle_max: Duration,
    /// Longest deadline of a call that is not forwarded, and the deadline of calls that set none.
    pub call_max: Duration,
    /// Time that calls get to finish after a shutdown has begun.
    pub finish_max: Duration,
    /// Counters for this server.
    pub metrics: Arc<RpcMetrics>,
}

impl Default for ServeOptions {
    fn default() -> Self {
        Self {
            connections_max: 1_024,
            calls_max: 4_096,
            request_bytes_max: 512 << 20,
            answer_bytes_max: 16 << 20,
            frame_max: Duration::from_secs(30),
            idle_max: Duration::from_secs(15 * 60),
            call_max: 6 * REQUEST_DEADLINE,
            finish_max: REQUEST_DEADLINE,
            metrics: Arc::default(),
        }
    }
}

/// Serves calls until `shutdown`. Then it accepts nothing new, lets calls in progress finish, and
/// sends their answers.
///
/// Guarantee: when this returns or is dropped, no call is in progress.
pub async fn serve<S: Service + ?Sized>(
    listener: Box<dyn Listener>,
    service: Arc<S>,
    options: ServeOptions,
    shutdown: CancellationToken,
) {
    let budget = Arc::new(Semaphore::new(options.request_bytes_max.max(FRAME_BYTES_MAX)));
    let slots = Arc::new(Semaphore::new(options.connections_max));
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            biased;
            () = shutdown.cancelled() => break,
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        let (stream, address) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Ok(slot) = Arc::clone(&slots).try_acquire_owned() else {
            add(&options.metrics.connections_refused, 1);
            continue;
        };
        let (service, options) = (Arc::clone(&service), options.clone());
        let (budget, shutdown) = (Arc::clone(&budget), shutdown.clone());
        connections.spawn(async move {
            connection::run(stream, address, service, options, budget, shutdown).await;
            drop(slot);
        });
    }
    drop(listener);
    let finished = async { while connections.join_next().await.is_some() {} };
    if timeout(options.finish_max, finished).await.is_err() {
        tracing::warn!("calls did not finish in time and were dropped");
        connections.shutdown().await;
    }
}
