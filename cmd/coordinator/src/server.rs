//! Accepts HTTP connections, with a limit on their number, and ends them gracefully.
//!
//! Invariant: no connection outlives [`serve`], and each has a longest life. At the end,
//! connections get no more time than the grace.

use std::time::Duration;

use axum::Router;
use hyper::server::conn::http1;
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use tako_flatbuf::{BoxStream, Listener};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// Time for an open connection to complete when it has to end.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);
/// Largest number of connections; more wait to be accepted. Processes ask every few seconds, each
/// time over a new one.
const CONNECTIONS_MAX: usize = 1_024;
/// Longest time for the head of a request, and between two of them.
const HEAD_TIMEOUT: Duration = Duration::from_secs(15);
/// Longest head of a request.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Longest life of a connection. Clients then connect again.
const CONNECTION_MAX: Duration = Duration::from_secs(60);
/// Pause after a failed accept. Most likely there are no free file descriptors.
const ACCEPT_AGAIN: Duration = Duration::from_millis(100);

/// Serves until `stop` is cancelled. Then completes open requests and returns.
pub async fn serve(listener: Box<dyn Listener>, router: Router, stop: CancellationToken) {
    // This function owns the connections. Those that are left when it ends, or is dropped, are closed.
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            () = stop.cancelled() => break,
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => accepted,
        };
        match accepted {
            Ok((stream, _)) => {
                connections.spawn(answer(stream, router.clone(), stop.clone()));
            }
            Err(error) => {
                tracing::warn!("cannot accept a connection: {error}");
                sleep(ACCEPT_AGAIN).await;
            }
        }
    }
    // From here on, new clients are refused instead of left waiting.
    drop(listener);
    while connections.join_next().await.is_some() {}
}

async fn answer(stream: BoxStream, router: Router, stop: CancellationToken) {
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_header_size(HEAD_BYTES_MAX);
    let service = TowerToHyperService::new(router);
    let mut connection = std::pin::pin!(builder.serve_connection(TokioIo::new(stream), service));
    tokio::select! {
        // An error of the connection needs no handling: the client has seen it.
        _ = connection.as_mut() => return,
        () = stop.cancelled() => {}
        () = sleep(CONNECTION_MAX) => {}
    }
    connection.as_mut().graceful_shutdown();
    // A connection that stays open beyond the grace is closed.
    let _ = timeout(SHUTDOWN_GRACE, connection).await;
}
