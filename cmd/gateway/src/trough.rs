//! Trough's own ports: its paths, payloads and status codes, over the segments of this cluster.
//!
//! | port | for |
//! |---|---|
//! | manager | provisions, promotes, releases and deletes segments; stores schemas |
//! | reader | `POST /?segment=ID` runs one script that reads |
//! | writer | `POST /?segment=ID` runs a script |
//!
//! Unlike in Trough, a script that fails leaves nothing behind, and every process serves every segment.
//! `POST /release` is new: until then, these ports refuse to delete a provisioned segment.
//!
//! Invariant: no body is read before the token and its scope are checked.

mod documents;

use std::sync::Arc;

use axum::{
    Router,
    body::Body,
    extract::{Path, State},
    http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, header, request::Parts},
    middleware::from_fn_with_state,
    response::{IntoResponse, Response},
    routing::any,
};
use serde_json::json;
use tako_flatbuf::Listener;
use tako_segments::{Answer, Format, Script, SegmentError, SegmentId};
use tokio_util::sync::CancellationToken;

use self::documents::{Malformed, ORDER_BYTES_MAX, Order, SCRIPT_BYTES_MAX};
use crate::{
    Gateway,
    access::{Grant, Scope},
    guard::{Guard, without_port},
    http::{
        Problem, Received, allowed, authenticate, decoded, encode, has, hold, receive, rows_body,
    },
    server::serve_routes,
};

/// Time that a script may take. Trough's clients wait ten minutes.
const SCRIPT_MILLIS: u64 = 600_000;
/// Port of the writer, for the URLs that the manager returns, if it is not served here.
const WRITER_PORT: u16 = 6222;

/// The open ports of Trough's interface.
pub struct TroughListeners {
    /// Manages segments.
    pub manager: Box<dyn Listener>,
    /// Reads segments.
    pub reader: Box<dyn Listener>,
    /// Writes segments.
    pub writer: Box<dyn Listener>,
}

struct Ports {
    gateway: Arc<Gateway>,
    writer: u16,
}

type Shared = State<Arc<Ports>>;

/// Serves Trough's ports until the shutdown.
pub async fn serve_trough(
    listeners: TroughListeners,
    gateway: Arc<Gateway>,
    shutdown: CancellationToken,
) {
    let TroughListeners { manager, reader, writer } = listeners;
    let port = writer.address().rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    let ports = Arc::new(Ports { gateway: gateway.clone(), writer: port.unwrap_or(WRITER_PORT) });
    let managing = Router::new()
        .route("/", any(on_write_url))
        .route("/provision", any(on_provision))
        .route("/promote", any(on_promote))
        .route("/release", any(on_release))
        .route("/schema", any(on_schemas))
        .route("/schema/{id}", any(on_schema))
        .route("/schema/{id}/sql", any(on_schema_sql))
        .route("/segment/{*id}", any(on_segment))
        .with_state(ports.clone());
    let reading = Router::new().route("/", any(on_read)).with_state(ports.clone());
    let writing = Router::new().route("/", any(on_write)).with_state(ports);
    let serve = |listener, routes: Router, has_segment_hosts| {
        let routes = routes.route_layer(from_fn_with_state(gateway.clone(), hold));
        let routes = routes.layer(from_fn_with_state(gateway.clone(), authenticate));
        let guard = Guard { has_segment_hosts, ..gateway.guard() };
        serve_routes(listener, &gateway, (guard, routes), &shutdown)
    };
    tokio::join!(
        serve(manager, managing, false),
        serve(reader, reading, true),
        serve(writer, writing, true),
    );
}

/// The reason why a request fails, as Trough words it.
enum TroughError {
    /// Trough answers most errors with 500 and a text.
    Server(String),
    /// An answer of its own.
    Answer(Box<Response>),
}

impl From<SegmentError> for TroughError {
    fn from(error: SegmentError) -> Self {
        match error {
            SegmentError::Cold => {
                let body = axum::Json(json!({ "error": error.to_string() }));
                Self::Answer(Box::new((StatusCode::BAD_REQUEST, body).into_response()))
            }
            _ => Self::Server(error.to_string()),
        }
    }
}

impl From<Problem> for TroughError {
    fn from(problem: Problem) -> Self {
        Self::Answer(Box::new(problem.into_response()))
    }
}

impl From<Malformed> for TroughError {
    fn from(malformed: Malformed) -> Self {
        Self::Answer(Box::new(malformed.answer()))
    }
}

impl IntoResponse for TroughError {
    fn into_response(self) -> Response {
        match self {
            Self::Server(text) => {
                let text = format!("500 Server Error: {text}\n");
                (StatusCode::INTERNAL_SERVER_ERROR, text).into_response()
            }
            Self::Answer(response) => *response,
        }
    }
}

type Answered = Result<Response, TroughError>;

fn status(status: StatusCode, text: impl Into<String>) -> TroughError {
    TroughError::Answer(Box::new((status, text.into()).into_response()))
}

fn only(method: &Method, allowed: &[Method]) -> Result<(), TroughError> {
    match allowed.contains(method) {
        true => Ok(()),
        false => Err(status(StatusCode::METHOD_NOT_ALLOWED, "405 Method Not Allowed\n")),
    }
}

async fn receive_script(gateway: &Gateway, head: &Parts, body: Body) -> Result<Received, Problem> {
    receive(gateway, &head.headers, body, (SCRIPT_BYTES_MAX, "the longest script")).await
}

/// Reads a POST whose body names a segment, and checks that the token may write that segment.
async fn receive_order(
    gateway: &Gateway,
    request: Request<Body>,
    parse: fn(&[u8]) -> Result<Order, Malformed>,
) -> Result<(Parts, Order), TroughError> {
    let (head, body) = request.into_parts();
    only(&head.method, &[Method::POST])?;
    has(&head, Scope::Write)?;
    let limit = (ORDER_BYTES_MAX, "the longest body that names a segment");
    let order = parse(&receive(gateway, &head.headers, body, limit).await?.bytes)?;
    allowed(&head, Scope::Write, order.segment.as_str())?;
    Ok((head, order))
}

fn write_url(ports: &Ports, headers: &HeaderMap, id: &SegmentId) -> String {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or("localhost");
    let (scheme, host, port) = (ports.gateway.scheme(), without_port(host), ports.writer);
    format!("{scheme}://{host}:{port}/?segment={}", encode(id.as_str().as_bytes()))
}

/// `POST /` with the id of a segment: makes it writable, and returns the URL to write it.
async fn on_write_url(State(ports): Shared, request: Request<Body>) -> Answered {
    let (head, order) = receive_order(&ports.gateway, request, documents::plain_order_of).await?;
    provision(&ports.gateway, &order).await?;
    Ok(write_url(&ports, &head.headers, &order.segment).into_response())
}

async fn provision(gateway: &Gateway, order: &Order) -> Result<u64, TroughError> {
    let (segments, client) = (gateway.segments(), &gateway.serving);
    segments.create(client, &order.segment, &order.schema).await?;
    Ok(segments.set_provisioned(client, &order.segment, true).await?)
}

async fn on_provision(State(ports): Shared, request: Request<Body>) -> Answered {
    let (head, order) = receive_order(&ports.gateway, request, documents::order_of).await?;
    let size = provision(&ports.gateway, &order).await?;
    let (write_url, schema) = (write_url(&ports, &head.headers, &order.segment), order.schema);
    let answer =
        json!({ "write_url": write_url, "result": "success", "size": size, "schema": schema });
    Ok(axum::Json(answer).into_response())
}

async fn on_promote(State(ports): Shared, request: Request<Body>) -> Answered {
    let gateway = &ports.gateway;
    let (_, order) = receive_order(gateway, request, documents::order_of).await?;
    let remote_path = gateway.segments().export(&gateway.serving, &order.segment).await?;
    Ok(axum::Json(json!({ "remote_path": remote_path })).into_response())
}

async fn on_release(State(ports): Shared, request: Request<Body>) -> Answered {
    let gateway = &ports.gateway;
    let (_, order) = receive_order(gateway, request, documents::order_of).await?;
    gateway.segments().set_provisioned(&gateway.serving, &order.segment, false).await?;
    Ok(axum::Json(json!({ "result": "success" })).into_response())
}

async fn on_schemas(State(ports): Shared, request: Request<Body>) -> Answered {
    let (head, _) = request.into_parts();
    only(&head.method, &[Method::GET, Method::HEAD])?;
    has(&head, Scope::Read)?;
    let schemas = ports.gateway.segments().schemas(&ports.gateway.serving).await?;
    Ok(axum::Json(schemas).into_response())
}

async fn schema_sql(gateway: &Gateway, head: &Parts, id: &str) -> Result<String, TroughError> {
    has(head, Scope::Read)?;
    let sql = gateway.segments().schema(&gateway.serving, id).await?;
    sql.ok_or_else(|| status(StatusCode::NOT_FOUND, "404 Not Found\n"))
}

/// Reads the body of a new schema. All segments share the schemas, so only a token for all keys may send one.
async fn receive_schema(gateway: &Gateway, head: &Parts, body: Body) -> Result<Received, Problem> {
    allowed(head, Scope::Write, "")?;
    receive_script(gateway, head, body).await
}

async fn put_schema(gateway: &Gateway, id: &str, sql: &str) -> Answered {
    match gateway.segments().put_schema(&gateway.serving, id, sql).await {
        Ok(true) => Ok(StatusCode::CREATED.into_response()),
        Ok(false) => Ok(StatusCode::NO_CONTENT.into_response()),
        Err(SegmentError::Script(error)) => {
            Err(status(StatusCode::BAD_REQUEST, format!("schema sql failed validation: {error}\n")))
        }
        Err(error) => Err(error.into()),
    }
}

async fn on_schema(
    State(ports): Shared,
    Path(id): Path<String>,
    request: Request<Body>,
) -> Answered {
    let (head, body) = request.into_parts();
    only(&head.method, &[Method::GET, Method::HEAD, Method::PUT])?;
    let gateway = &ports.gateway;
    if head.method != Method::PUT {
        let sql = schema_sql(gateway, &head, &id).await?;
        return Ok(axum::Json(json!({ "id": id, "sql": sql })).into_response());
    }
    let received = receive_schema(gateway, &head, body).await?;
    put_schema(gateway, &id, &documents::schema_of(&received.bytes, &id)?).await
}

async fn on_schema_sql(
    State(ports): Shared,
    Path(id): Path<String>,
    request: Request<Body>,
) -> Answered {
    let (head, body) = request.into_parts();
    only(&head.method, &[Method::GET, Method::HEAD, Method::PUT])?;
    let gateway = &ports.gateway;
    if head.method == Method::PUT {
        let received = receive_schema(gateway, &head, body).await?;
        return put_schema(gateway, &id, documents::text_of(&received.bytes)?).await;
    }
    let sql = schema_sql(gateway, &head, &id).await?;
    Ok(([(header::CONTENT_TYPE, "application/sql")], sql).into_response())
}

async fn on_segment(
    State(ports): Shared,
    Path(id): Path<String>,
    request: Request<Body>,
) -> Answered {
    let (head, _) = request.into_parts();
    only(&head.method, &[Method::DELETE])?;
    let id = documents::id_of(&id)?;
    let (gateway, client) = (&ports.gateway, &ports.gateway.serving);
    allowed(&head, Scope::Write, id.as_str())?;
    let not_found = || status(StatusCode::NOT_FOUND, "404 Not Found\n");
    match gateway.segments().is_provisioned(client, &id).await {
        Ok(true) => {
            let text = format!(
                "400 Bad Request: {} is provisioned for writing; POST /release first\n",
                id.as_str()
            );
            Err(status(StatusCode::BAD_REQUEST, text))
        }
        Ok(false) => match gateway.segments().purge(client, &id).await {
            Ok(_) => Ok(StatusCode::NO_CONTENT.into_response()),
            Err(SegmentError::NotFound) => Err(not_found()),
            Err(error) => Err(error.into()),
        },
        Err(SegmentError::NotFound) => Err(not_found()),
        Err(error) => Err(error.into()),
    }
}

/// The value of `?segment=`, still escaped.
fn segment_in_query(uri: &Uri) -> Option<&str> {
    uri.query()?.split('&').find_map(|pair| pair.strip_prefix("segment="))
}

/// True if a request to the reader or writer with this address has its segment in `Host`.
pub(crate) fn names_segment_by_host(uri: &Uri) -> bool {
    segment_in_query(uri).is_none()
}

/// The segment that a request names: `?segment=`, or the first label of the host.
fn segment_of(head: &Parts) -> Result<SegmentId, TroughError> {
    let named = match segment_in_query(&head.uri) {
        Some(named) => decoded(named)?,
        None => {
            let host = head.headers.get(header::HOST).and_then(|host| host.to_str().ok());
            host.and_then(|host| host.split('.').next()).unwrap_or_default().as_bytes().to_vec()
        }
    };
    SegmentId::new(&named).map_err(TroughError::from)
}

async fn run(
    ports: &Ports,
    request: Request<Body>,
    is_read_only: bool,
) -> Result<Answer, TroughError> {
    let (head, body) = request.into_parts();
    only(&head.method, &[Method::POST])?;
    let gateway = &ports.gateway;
    let id = segment_of(&head)?;
    // A script that writes can read as well: its errors and its outcome tell what the segment holds.
    allowed(&head, Scope::Read, id.as_str())?;
    if !is_read_only {
        allowed(&head, Scope::Write, id.as_str())?;
    }
    // The body keeps its share of the memory budget until the script is answered.
    let received = receive_script(gateway, &head, body).await?;
    let sql = documents::text_of(&received.bytes)?.to_owned();
    if sql.trim().is_empty() {
        return Err(TroughError::Server("the script is empty".into()));
    }
    let script = Script {
        sql,
        is_read_only,
        format: Format::Objects,
        time_millis: SCRIPT_MILLIS,
        ignores_foreign_keys: true,
        token: head.extensions.get::<Grant>().map(|grant| grant.name().to_owned()),
        ..Script::default()
    };
    Ok(gateway.segments().run(&gateway.serving, &id, script, !is_read_only).await?)
}

async fn on_read(State(ports): Shared, request: Request<Body>) -> Answered {
    let Answer { rows, .. } = run(&ports, request, true).await?;
    let body = rows_body(rows, Format::Objects);
    let json = HeaderValue::from_static("application/json");
    Ok(([(header::CONTENT_TYPE, json)], body).into_response())
}

async fn on_write(State(ports): Shared, request: Request<Body>) -> Answered {
    run(&ports, request, false).await?;
    Ok("OK".into_response())
}
