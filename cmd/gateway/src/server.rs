//! The HTTP server: a bounded number of connections, timeouts for slow clients, and a graceful end.
//!
//! The caller opens the port. Streams arrive ready for use (TCP's with `TCP_NODELAY`).

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use axum::{
    Router,
    http::{HeaderValue, Request, StatusCode, header},
    response::Response,
};
use futures::{TryFutureExt as _, future::BoxFuture};
use hyper::{
    body::Incoming,
    server::conn::http1,
    service::{Service as _, service_fn},
};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use parking_lot::Mutex;
use tako_flatbuf::{BoxStream, Listener};
use tokio::sync::Semaphore;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    Gateway, GatewayOptions, HEAD_BYTES_MAX,
    guard::{Guard, Guarded},
    http,
    pipeline::PipelineStream,
    stream::ClientStream,
};

/// Time that open requests get when the process stops.
const FINISH: Duration = Duration::from_secs(15);

/// Lets a route go on with a connection after its upgrade. That work stays in the connection's task, so it keeps its
/// slot, and [`PipelineStream`] sends its bytes.
#[derive(Clone)]
pub(crate) struct Takeover {
    pub(crate) shutdown: CancellationToken,
    work: Arc<Mutex<Option<BoxFuture<'static, ()>>>>,
}

impl Takeover {
    pub(crate) fn set(&self, work: BoxFuture<'static, ()>) {
        *self.work.lock() = Some(work);
    }
}

/// Serves HTTP until the shutdown. Then completes open requests and returns.
pub async fn serve(
    listener: Box<dyn Listener>,
    gateway: Arc<Gateway>,
    shutdown: CancellationToken,
) {
    let routes = http::main_router(gateway.clone());
    serve_routes(listener, &gateway, (gateway.guard(), routes), &shutdown).await;
}

/// Serves these routes behind their guard and within the gateway's limits, until the shutdown.
pub(crate) fn serve_routes<'a>(
    listener: Box<dyn Listener>,
    gateway: &'a Gateway,
    port: (Guard, Router),
    shutdown: &'a CancellationToken,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let GatewayOptions { connections_max, body_stall, head_timeout, .. } = gateway.options;
        let (guard, routes, scheme) = (Arc::new(port.0), port.1, gateway.scheme());
        accept(listener, connections_max, shutdown, |stream| {
            let routes = Guarded(guard.clone(), TowerToHyperService::new(routes.clone()));
            let routes = http::Traced { routes, scheme };
            // A token of its own, because each wait locks the token.
            let shutdown = shutdown.child_token();
            let takeover = Takeover { shutdown: shutdown.clone(), work: Arc::default() };
            let work = takeover.work.clone();
            let is_stopping = gateway.options.is_stopping.clone();
            let service = service_fn(move |mut request: Request<Incoming>| {
                if request.headers().contains_key(header::UPGRADE) {
                    request.extensions_mut().insert(takeover.clone());
                }
                let is_last = is_stopping.load(Ordering::Relaxed);
                routes
                    .call(request)
                    .map_ok(move |answer| if is_last { as_last(answer) } else { answer })
            });
            let mut builder = http1::Builder::new();
            builder
                .timer(TokioTimer::new())
                .header_read_timeout(head_timeout)
                .max_header_size(HEAD_BYTES_MAX)
                .max_buf_size(HEAD_BYTES_MAX)
                // A client that closes its side is gone, so its request is cancelled.
                .half_close(false);
            let stream = PipelineStream::new(ClientStream::new(stream, body_stall));
            let io = TokioIo::new(stream.clone());
            let serve = async move {
                let connection = builder.serve_connection(io, service).with_upgrades();
                tokio::pin!(connection);
                tokio::select! {
                    // An error of the connection needs no handling: the client has seen it.
                    _ = connection.as_mut() => {}
                    () = shutdown.cancelled() => {
                        connection.as_mut().graceful_shutdown();
                        if tokio::time::timeout(FINISH, connection).await.is_err() {
                            tracing::warn!("the stop cuts off a request that is still open after {FINISH:?}");
                        }
                        return;
                    }
                }
                let work = work.lock().take();
                if let Some(work) = work {
                    work.await;
                }
            };
            async move { stream.drive(Box::pin(serve)).await }
        })
        .await;
    })
}

/// Makes an answer the last of its connection. Behind a load balancer that only forwards TCP, a client would otherwise
/// stay with this process until the port closes, and lose the request that it sends in that moment.
fn as_last(mut answer: Response) -> Response {
    if answer.status() != StatusCode::SWITCHING_PROTOCOLS {
        answer.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    answer
}

/// Serves at most `connections_max` connections at one time, each with `connection`. After the
/// shutdown, returns when all have ended.
pub(crate) async fn accept<F>(
    listener: Box<dyn Listener>,
    connections_max: usize,
    shutdown: &CancellationToken,
    connection: impl Fn(BoxStream) -> F,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let slots = Arc::new(Semaphore::new(connections_max));
    let connections = TaskTracker::new();
    loop {
        let slot = tokio::select! {
            () = shutdown.cancelled() => break,
            slot = slots.clone().acquire_owned() => slot,
        };
        let accepted = tokio::select! {
            () = shutdown.cancelled() => break,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, _)) => {
                let connection = connection(stream);
                connections.spawn(async move {
                    connection.await;
                    drop(slot);
                });
            }
            Err(error) => {
                // Most likely there are no free file descriptors, so other connections must end first.
                tracing::warn!("cannot accept a connection: {error}");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
    // From here on, new clients are refused instead of left waiting.
    drop(listener);
    connections.close();
    connections.wait().await;
}
