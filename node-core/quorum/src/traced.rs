//! Spans of calls to replicas: one at the caller, one at the replica.
//!
//! They are named `Replica/<request>`, with attributes by OpenTelemetry's conventions for RPC. A call that
//! belongs to no traced request costs one read of a thread-local, and no bytes on the wire.

use std::time::Duration;

use tako_flatbuf::{CallHead, Callee, Peer, Request, Response, RpcError};
use tako_telemetry::{Active, Kind, child, current, received, telling};
use tako_types::NodeId;

const SERVICE: &str = "Replica/";

type CallResult = Result<Response, RpcError>;

/// Calls a peer as [`Peer::call_to`] does, and sends the id of the current span along. Call futures
/// are large, so they are boxed only if there is a span.
pub(crate) async fn ask(
    peer: &Peer,
    callee: Callee<'_>,
    epoch: u64,
    deadline: Duration,
    request: &Request,
) -> CallResult {
    let Some(above) = current() else {
        return peer.call_to(Some(callee), epoch, deadline, None, request).await;
    };
    let span = asked(peer, callee.node, request);
    // If no tracer runs here, the peer's spans belong to the span of our caller.
    let asks = span.as_ref().map_or(above, Active::context).to_string();
    telling(span, Box::pin(peer.call_to(Some(callee), epoch, deadline, Some(asks), request)), tell)
        .await
}

fn asked(peer: &Peer, node: &NodeId, request: &Request) -> Option<Active> {
    let mut span = child(Kind::Client, request.name())?;
    describe(&mut span, request);
    span.set("tako.node", node.as_str().to_owned());
    if let Some((host, port)) = peer.address().rsplit_once(':') {
        span.set("server.address", host.to_owned());
        span.set("server.port", port.parse::<u16>().unwrap_or_default());
    }
    Some(span)
}

/// The span of a received call, from another process or from this one.
pub fn answer(head: &CallHead, request: &Request) -> Option<Active> {
    if head.trace_parent.is_none() && current().is_none() {
        return None;
    }
    let mut span = received(head.trace_parent.as_deref(), request.name())?;
    describe(&mut span, request);
    Some(span)
}

/// Adds to a span whether the call failed, and how.
pub fn tell(span: &mut Active, answer: &CallResult) {
    if let Err(error) = answer {
        span.fail(format!("{:?}", error.kind));
    }
}

fn describe(span: &mut Active, request: &Request) {
    span.set("rpc.system", "tako");
    span.set("rpc.service", SERVICE.trim_end_matches('/'));
    span.set("rpc.method", request.name().trim_start_matches(SERVICE));
    if let Some(partition) = request.client_partition() {
        span.set("tako.partition", partition.0);
    }
}
