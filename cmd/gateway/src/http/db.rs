//! `/db/<id>/` speaks Hrana, the protocol of libSQL's clients, in JSON. docs/guides/applications.md documents it.
//!
//! ```text
//! HTTP (this file), socket.rs ─► request.rs ─► plan.rs: one list of steps ─► tako-segments ─► answer.rs
//! ```
//! This route checks tokens itself, because a WebSocket sends its token after the upgrade.
//!
//! Invariant: an HTTP error ends the stream. So the gateway tells the node when it refuses a request that it has read.

mod answer;
mod baton;
mod failure;
mod plan;
mod request;
mod socket;

use std::sync::Arc;

use axum::{
    body::Body,
    extract::State,
    http::{HeaderValue, Method, Request, StatusCode, header, request::Parts},
    response::{IntoResponse, Response},
};
use tako_segments::{
    Action, Baton, ErrorCode, Pipeline, PipelineResult, SCRIPT_COPIES, SegmentId, Step,
    StreamError, request_bytes,
};

use self::{
    baton::HttpBaton,
    failure::Failure,
    plan::Plan,
    request::{HttpRequest, OnlyBaton},
};
use super::{
    access::grant_of,
    body::{Received, receive},
    key::{Plus, decode},
    outgoing::counting,
    problem::Problem,
    sleep::wake,
    sql::text_of,
};
use crate::{
    Gateway,
    access::{Grant, Scope},
};

pub(super) const DB: &str = "/db/";
/// Longest body of a request, and longest message of a WebSocket.
const REQUEST_BYTES_MAX: usize = 16 << 20;

/// The kind of a request with a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Endpoint {
    /// `v1/execute` and `v1/batch`, which have no stream.
    Execute,
    Batch,
    Pipeline,
    Cursor,
}

/// The database that a URL names.
#[derive(Clone)]
struct Database {
    gateway: Arc<Gateway>,
    id: SegmentId,
    begins_immediate: bool,
}

/// Answers all requests below `/db/`.
pub(super) async fn on_db(State(gateway): State<Arc<Gateway>>, request: Request<Body>) -> Response {
    let (head, body) = request.into_parts();
    Box::pin(route(gateway, head, body)).await.unwrap_or_else(IntoResponse::into_response)
}

async fn route(gateway: Arc<Gateway>, mut head: Parts, body: Body) -> Result<Response, Failure> {
    let path = head.uri.path().strip_prefix(DB).unwrap_or_default();
    // Some clients add a slash to a URL that ends with one.
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
    let (id, begins_immediate, rest) = match &parts[..] {
        [id, "immediate", rest @ ..] => (id, true, rest),
        [id, rest @ ..] => (id, false, rest),
        [] => return Err(not_found()),
    };
    let id =
        SegmentId::new(&decode(id.as_bytes(), Plus::of(&gateway, id)?)?).map_err(Problem::from)?;
    let database = Database { gateway, id, begins_immediate };
    let endpoint = match rest {
        [] if head.headers.contains_key(header::UPGRADE) => {
            return socket::upgrade(database, &mut head);
        }
        // Clients ask this to learn the versions.
        ["v2" | "v3"] if head.method == Method::GET => return Ok(StatusCode::OK.into_response()),
        ["v1", "execute"] => Endpoint::Execute,
        ["v1", "batch"] => Endpoint::Batch,
        ["v2" | "v3", "pipeline"] => Endpoint::Pipeline,
        ["v3", "cursor"] => Endpoint::Cursor,
        _ => return Err(not_found()),
    };
    if head.method != Method::POST {
        return Err(Problem::method("POST").into());
    }
    database.answer(&head, body, endpoint).await
}

fn not_found() -> Failure {
    let text = "this path is unknown; give the client the URL http://HOST/db/<id>/ with its final slash, and write \
                a slash within the id as %2F";
    Problem::new(StatusCode::NOT_FOUND, "not found").detail(text).into()
}

impl Database {
    async fn answer(
        &self,
        head: &Parts,
        body: Body,
        endpoint: Endpoint,
    ) -> Result<Response, Failure> {
        let gateway = &*self.gateway;
        let access = gateway.options.access.as_ref();
        let mut grant = access.map(|access| grant_of(access, &head.headers)).transpose()?;
        if let Some(grant) = &grant {
            grant.may_use(Scope::Read, self.id.as_str().as_bytes())?;
        }
        let limit = (REQUEST_BYTES_MAX, "the longest request");
        let mut received = receive(gateway, &head.headers, body, limit).await?;
        let (mut baton, plan) = match self.read(&mut grant, &mut received, endpoint).await {
            Ok(read) => read,
            Err(failure) => {
                self.end_stream_of(grant.as_ref(), &received.bytes, &failure).await;
                return Err(failure);
            }
        };
        let Plan { steps, shapes, closes, .. } = plan;
        let ran = self.run(grant.as_ref(), baton.stream, steps, closes).await?;
        drop(received);
        baton.stream = ran.baton;
        let baton = (!closes).then(|| baton.encode());
        let (content_type, body) =
            answer::of_http(endpoint, baton.as_deref(), &shapes, &ran.results)?;
        let bytes = body.len();
        let answer =
            ([(header::CONTENT_TYPE, HeaderValue::from_static(content_type))], Body::from(body));
        Ok(counting(gateway, answer.into_response(), bytes).await)
    }

    /// Counts a request against its token's rate, and turns it into steps.
    async fn read(
        &self,
        grant: &mut Option<Grant>,
        received: &mut Received,
        endpoint: Endpoint,
    ) -> Result<(HttpBaton, Plan), Failure> {
        self.admit(grant)?;
        let body = received.bytes.clone();
        let bytes = request_bytes(&body);
        received.grow_to(&self.gateway, bytes).await?;
        let (baton, plan) = HttpRequest::parse(text_of(&body)?)?.plan(endpoint)?;
        // A short request can name a long stored text many times.
        received.grow_to(&self.gateway, bytes.max(SCRIPT_COPIES * plan.bytes)).await?;
        Ok((baton, plan))
    }

    /// Checks that the token is still in force, within its rate, and for this database.
    fn admit(&self, grant: &mut Option<Grant>) -> Result<(), Failure> {
        let Some(grant) = grant else { return Ok(()) };
        grant.request(self.gateway.serving.clock().now_micros())?;
        Ok(grant.may_use(Scope::Read, self.id.as_str().as_bytes())?)
    }

    async fn run(
        &self,
        grant: Option<&Grant>,
        baton: Baton,
        steps: Vec<Step>,
        closes: bool,
    ) -> Result<PipelineResult, StreamError> {
        let Self { gateway, id, begins_immediate } = self;
        let may_write =
            grant.is_none_or(|it| it.may_use(Scope::Write, id.as_str().as_bytes()).is_ok());
        let token = grant.map(|grant| grant.name().to_owned());
        let pipeline = Pipeline {
            baton,
            steps,
            closes,
            may_write,
            begins_immediate: *begins_immediate,
            token,
            bounds: grant.map(Grant::bounds).unwrap_or_default(),
        };
        // If no node wakes up, the request fails below with its reason.
        wake(&gateway.serving, gateway.deadline()).await;
        gateway.segments().run_pipeline(&gateway.serving, id, pipeline).await
    }

    /// Ends the stream of a refused request, if that was part of a transaction or may have begun one.
    async fn end_stream_of(&self, grant: Option<&Grant>, body: &[u8], failure: &Failure) {
        let Some(HttpBaton { stream, .. }) = OnlyBaton::of(body) else { return };
        let has = |word: &[u8]| body.windows(word.len()).any(|it| it.eq_ignore_ascii_case(word));
        if stream.node().is_some() || has(b"begin") || has(b"savepoint") {
            let text =
                format!("the stream has ended, because a request was refused: {}", failure.message);
            let end = Step { condition: None, action: Action::End(ErrorCode::Expired.with(text)) };
            // It always fails: with this error, or because the transaction is out of reach.
            let _ = self.run(grant, stream, vec![end], false).await;
        }
    }
}
