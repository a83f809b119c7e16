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

use std::sync::Arc;

use axum::{
    Router,
    body::Body,
    extract::{Path, State},
    http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header, request::Parts},
    response::{IntoResponse, Response},
    routing::any,
};
use serde_json::{Value, json};
use tako_flatbuf::Listener;
use tako_segments::{Answer, Format, Script, SegmentError, SegmentId};
use tokio_util::sync::CancellationToken;

use crate::{
    Gateway,
    access::Scope,
    http::{Problem, decoded, may, receive, rows_body},
    server::serve_routes,
};

/// Longest script or document.
const BODY_BYTES_MAX: usize = 16 << 20;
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
    tokio::join!(
        serve_routes(manager, &gateway, managing, &shutdown),
        serve_routes(reader, &gateway, reading, &shutdown),
        serve_routes(writer, &gateway, writing, &shutdown),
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
        Self::Server(error.to_string())
    }
}

impl From<Problem> for TroughError {
    fn from(problem: Problem) -> Self {
        Self::Answer(Box::new(problem.into_response()))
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

async fn text_of(gateway: &Gateway, head: &Parts, body: Body) -> Result<String, TroughError> {
    let limit = (BODY_BYTES_MAX, "the longest script");
    let received = receive(gateway, &head.headers, body, limit).await?;
    String::from_utf8(received.bytes.to_vec())
        .map_err(|_| status(StatusCode::BAD_REQUEST, "400 Bad Request: the body is not UTF-8\n"))
}

async fn json_of(gateway: &Gateway, head: &Parts, body: Body) -> Result<Value, TroughError> {
    let text = text_of(gateway, head, body).await?;
    serde_json::from_str(&text).map_err(|error| {
        status(StatusCode::BAD_REQUEST, format!("the body is no valid JSON: {error}\n"))
    })
}

fn segment_in(body: &Value) -> Result<SegmentId, TroughError> {
    let id = body["segment"].as_str().unwrap_or_default();
    SegmentId::new(id.as_bytes()).map_err(|error| {
        let body = json!({ "error": error.to_string() });
        TroughError::Answer(Box::new((StatusCode::BAD_REQUEST, axum::Json(body)).into_response()))
    })
}

/// Checks the token's rights, if the gateway has tokens.
fn check(gateway: &Gateway, head: &Parts, scope: Scope, id: &str) -> Result<(), TroughError> {
    may(gateway, &head.headers, scope, id.as_bytes()).map_err(TroughError::Answer)
}

fn write_url(headers: &HeaderMap, port: u16, id: &SegmentId) -> String {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or("localhost");
    // The port is after the last colon that no bracket of an IPv6 address follows.
    let host = match host.rsplit_once(':') {
        Some((name, port)) if !port.contains(']') => name,
        _ => host,
    };
    format!("http://{host}:{port}/?segment={}", id.as_str())
}

/// `POST /` with the id of a segment: makes it writable, and returns the URL to write it.
async fn on_write_url(State(ports): Shared, request: Request<Body>) -> Answered {
    let (head, body) = request.into_parts();
    only(&head.method, &[Method::POST])?;
    let text = text_of(&ports.gateway, &head, body).await?;
    let id = segment_in(&json!({ "segment": text.trim() }))?;
    provision(&ports.gateway, &head, &id, "default").await?;
    Ok(write_url(&head.headers, ports.writer, &id).into_response())
}

async fn provision(
    gateway: &Gateway,
    head: &Parts,
    id: &SegmentId,
    schema: &str,
) -> Result<u64, TroughError> {
    check(gateway, head, Scope::Write, id.as_str())?;
    let (segments, client) = (gateway.segments(), &gateway.serving);
    segments.create(client, id, schema).await?;
    Ok(segments.set_provisioned(client, id, true).await?)
}

async fn on_provision(State(ports): Shared, request: Request<Body>) -> Answered {
    let (head, body) = request.into_parts();
    only(&head.method, &[Method::POST])?;
    let body = json_of(&ports.gateway, &head, body).await?;
    let (id, schema) = (segment_in(&body)?, body["schema"].as_str().unwrap_or("default"));
    let size = provision(&ports.gateway, &head, &id, schema).await?;
    let write_url = write_url(&head.headers, ports.writer, &id);
    let answer =
        json!({ "write_url": write_url, "result": "success", "size": size, "schema": schema });
    Ok(axum::Json(answer).into_response())
}

async fn on_promote(State(ports): Shared, request: Request<Body>) -> Answered {
    let (head, body) = request.into_parts();
    only(&head.method, &[Method::POST])?;
    let gateway = &ports.gateway;
    let id = segment_in(&json_of(gateway, &head, body).await?)?;
    check(gateway, &head, Scope::Write, id.as_str())?;
    let remote_path = gateway.segments().export(&gateway.serving, &id).await?;
    Ok(axum::Json(json!({ "remote_path": remote_path })).into_response())
}

async fn on_release(State(ports): Shared, request: Request<Body>) -> Answered {
    let (head, body) = request.into_parts();
    only(&head.method, &[Method::POST])?;
    let gateway = &ports.gateway;
    let id = segment_in(&json_of(gateway, &head, body).await?)?;
    check(gateway, &head, Scope::Write, id.as_str())?;
    gateway.segments().set_provisioned(&gateway.serving, &id, false).await?;
    Ok(axum::Json(json!({ "result": "success" })).into_response())
}

async fn on_schemas(State(ports): Shared, request: Request<Body>) -> Answered {
    let (head, _) = request.into_parts();
    only(&head.method, &[Method::GET, Method::HEAD])?;
    check(&ports.gateway, &head, Scope::Read, "")?;
    let schemas = ports.gateway.segments().schemas(&ports.gateway.serving).await?;
    Ok(axum::Json(schemas).into_response())
}

async fn schema_sql(gateway: &Gateway, head: &Parts, id: &str) -> Result<String, TroughError> {
    check(gateway, head, Scope::Read, "")?;
    let sql = gateway.segments().schema(&gateway.serving, id).await?;
    sql.ok_or_else(|| status(StatusCode::NOT_FOUND, "404 Not Found\n"))
}

async fn put_schema(gateway: &Gateway, head: &Parts, id: &str, sql: &str) -> Answered {
    check(gateway, head, Scope::Write, "")?;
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
    let body = json_of(gateway, &head, body).await?;
    let refused = |text: String| Err(status(StatusCode::BAD_REQUEST, text));
    let keys: Vec<&str> =
        body.as_object().into_iter().flatten().map(|(key, _)| key.as_str()).collect();
    let (Some(named), Some(sql), 2) = (body["id"].as_str(), body["sql"].as_str(), keys.len())
    else {
        return refused(format!("the document has the keys {keys:?}, but needs id and sql\n"));
    };
    if named != id {
        return refused(format!("the id in the document is {named:?}, but the path has {id:?}\n"));
    }
    put_schema(gateway, &head, &id, sql).await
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
        let sql = text_of(gateway, &head, body).await?;
        return put_schema(gateway, &head, &id, &sql).await;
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
    let id = segment_in(&json!({ "segment": id }))?;
    let (gateway, client) = (&ports.gateway, &ports.gateway.serving);
    check(gateway, &head, Scope::Write, id.as_str())?;
    let not_found = || status(StatusCode::NOT_FOUND, "404 Not Found\n");
    match gateway.segments().is_provisioned(client, &id).await {
        Ok(true) => {
            let text = format!(
                "400 Bad Request: {} is provisioned for writing; POST /release first\n",
                id.as_str()
            );
            Err(status(StatusCode::BAD_REQUEST, text))
        }
        Ok(false) => match gateway.segments().delete(client, &id).await {
            Ok(_) => Ok(StatusCode::NO_CONTENT.into_response()),
            Err(SegmentError::NotFound) => Err(not_found()),
            Err(error) => Err(error.into()),
        },
        Err(SegmentError::NotFound) => Err(not_found()),
        Err(error) => Err(error.into()),
    }
}

/// The segment that a request names: `?segment=`, or the first label of the host.
fn segment_of(head: &Parts) -> Result<SegmentId, TroughError> {
    let query = head.uri.query().unwrap_or_default().split('&');
    let named = query.filter_map(|pair| pair.strip_prefix("segment=")).next();
    let named = match named {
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
    let scope = if is_read_only { Scope::Read } else { Scope::Write };
    check(gateway, &head, scope, id.as_str())?;
    let sql = text_of(gateway, &head, body).await?;
    if sql.trim().is_empty() {
        return Err(TroughError::Server("the script is empty".into()));
    }
    let script = Script {
        sql,
        is_read_only,
        format: Format::Objects,
        time_millis: SCRIPT_MILLIS,
        ignores_foreign_keys: true,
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
