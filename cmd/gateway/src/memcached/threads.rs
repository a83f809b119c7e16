//! Serves the memcached port on threads of its own, each with about the same number of connections.
//!
//! A request is short, so handing it to another thread costs more than the request itself. Here a connection stays
//! on its thread. All requests that arrive there together also share one group of the journal,
//! and their system calls.
//! Only a connection that sends many reads at once moves to the caller's threads, to use all cores.

use std::{io, sync::Arc, thread};

use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::future::join_all;
use tako_flatbuf::{BoxStream, Listener, TcpNetwork};
use tokio::{
    runtime::Builder,
    sync::{Mutex, oneshot},
};
use tokio_util::sync::CancellationToken;

use super::{port::Port, serve_port, uring};
use crate::Gateway;

/// A listener of several threads. They accept connections in turn.
struct InTurn {
    listener: Arc<dyn Listener>,
    turn: Arc<Mutex<()>>,
}

#[async_trait]
impl Listener for InTurn {
    async fn accept(&self) -> io::Result<(BoxStream, String)> {
        // The lock is fair: a thread that has just accepted a connection waits for all others.
        let _turn = self.turn.lock().await;
        self.listener.accept().await
    }

    fn address(&self) -> String {
        self.listener.address()
    }
}

/// Opens a TCP port for [`serve_memcached_on_threads`]. Its connections share their system calls through io_uring,
/// where the system allows that.
///
/// # Errors
/// Those of the system; `AddrInUse` if the address is in use.
pub async fn listen_for_memcached(address: &str) -> io::Result<Box<dyn Listener>> {
    TcpNetwork::listen_with(address, uring::join).await
}

/// Serves the memcached protocols on `threads` threads until the shutdown. Then completes running requests and
/// returns.
///
/// # Errors
/// That of the system, if it cannot start a single thread. With fewer than `threads`, the port is served too.
pub fn serve_memcached_on_threads(
    threads: usize,
    listener: Box<dyn Listener>,
    gateway: Arc<Gateway>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, io::Result<()>> {
    Box::pin(async move {
        let threads = threads.max(1);
        let connections_max = gateway.options.connections_max.div_ceil(threads);
        let port = Port::new(gateway);
        let (listener, turn) = (Arc::from(listener), Arc::default());
        let mut ended = Vec::with_capacity(threads);
        let mut failure = None;
        for _ in 0..threads {
            let listener = InTurn { listener: Arc::clone(&listener), turn: Arc::clone(&turn) };
            let (port, shutdown) = (Arc::new(port.for_thread()), shutdown.clone());
            let (end, end_of_thread) = oneshot::channel::<()>();
            let serve = async move {
                if port.gateway.options.may_use_io_uring
                    && let Err(error) = uring::start()
                {
                    tracing::info!("memcached clients are served without io_uring: {error}");
                }
                serve_port(Box::new(listener), port, connections_max, &shutdown).await;
                // Nobody waits any more if the caller was dropped.
                let _ = end.send(());
                // Writes may still go to further replicas from here, until the process ends.
                std::future::pending::<()>().await;
            };
            let (failed, start) = oneshot::channel();
            let run = move || match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    drop(failed);
                    runtime.block_on(serve);
                }
                Err(error) => drop(failed.send(error)),
            };
            let spawned = thread::Builder::new().name("memcached".into()).spawn(run);
            match spawned.and(start.await.map_or(Ok(()), Err)) {
                Ok(()) => ended.push(end_of_thread),
                Err(error) => failure = Some(error),
            }
        }
        drop(listener);
        match failure {
            Some(error) if ended.is_empty() => return Err(error),
            Some(error) => tracing::warn!("memcached clients have fewer threads: {error}"),
            None => {}
        }
        join_all(ended).await;
        Ok(())
    })
}
