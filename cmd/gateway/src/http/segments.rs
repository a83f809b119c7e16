//! `/segments/<id>` handles whole segments, and `/schemas/<id>` the scripts that make new ones.
//! docs/guides/sql.md documents both.
//!
//! This module reads clients' requests and writes the answers. `tako-segments` does the rest.

use std::{io, ops::Range, sync::Arc};

use axum::{
    Json,
    body::Body,
    extract::State,
    http::{HeaderValue, Method, Request, StatusCode, header, request::Parts},
    response::{IntoResponse, Response},
};
use futures::stream;
use serde_json::json;
use tako_flatbuf::Condition;
use tako_segments::{ScriptError, SegmentError, SegmentId, SqliteFile, format_time};
use tako_types::{
    NAMESPACE_SEGMENTS,
    limits::{SEGMENT_BYTES_MAX, SEGMENT_ID_BYTES_MAX},
};
use tokio::task::spawn_blocking;

use super::{
    access::allowed,
    body::{announced_length, receive, receive_file},
    history::{self, moment_of},
    import::import,
    key::{Plus, decode},
    listing::list,
    outgoing::counting,
    problem::Problem,
    sql::{is_on, text_of},
    values::{ValueQuery, condition_of, copies_for, part_answer, value_answer, version_headers},
};
use crate::{Gateway, access::Scope};

const SCHEMAS: &str = "/schemas/";
/// Longest schema.
const SCHEMA_BYTES_MAX: usize = 1 << 20;
const SEGMENTS: &str = "/segments/";
/// Longest upload that is kept in memory. Longer ones, and those of unknown length, go to a temporary file.
const UPLOAD_IN_MEMORY: usize = 16 << 20;
/// Bytes of a file that are read and sent at once.
const PIECE_BYTES: u64 = 1 << 20;
const SQLITE_TYPE: HeaderValue = HeaderValue::from_static("application/vnd.sqlite3");

/// Handles a whole segment, and the listing of all.
pub(super) async fn on_segments(
    State(gateway): State<Arc<Gateway>>,
    request: Request<Body>,
) -> Response {
    let (head, body) = request.into_parts();
    let is_listing = head.uri.path() == SEGMENTS;
    let result = match head.method {
        Method::GET if is_listing && option(&head, "overview").is_some() => {
            overview(&gateway, &head).await
        }
        Method::POST if is_listing && option(&head, "expire").is_some() => {
            Box::pin(expire(&gateway, &head)).await
        }
        Method::POST => Box::pin(manage(&gateway, &head, body)).await,
        Method::GET | Method::HEAD if is_listing => {
            list(gateway, &head, (NAMESPACE_SEGMENTS, "segments")).await
        }
        Method::GET | Method::HEAD => Box::pin(download(&gateway, &head)).await,
        Method::PUT => Box::pin(upload(&gateway, &head, body)).await,
        Method::DELETE => Box::pin(delete(&gateway, &head)).await,
        _ => Err(Problem::method("GET, HEAD, PUT, POST, DELETE")),
    };
    result.unwrap_or_else(IntoResponse::into_response)
}

/// Lists, returns and stores schemas.
pub(super) async fn on_schemas(
    State(gateway): State<Arc<Gateway>>,
    request: Request<Body>,
) -> Result<Response, Problem> {
    let (head, body) = request.into_parts();
    let (segments, client) = (gateway.segments(), &gateway.serving);
    match head.method {
        Method::GET | Method::HEAD if head.uri.path() == SCHEMAS => {
            Ok(Json(json!({ "schemas": segments.schemas(client).await? })).into_response())
        }
        Method::GET | Method::HEAD => {
            let sql = segments.schema(client, id_of(&gateway, &head, SCHEMAS)?.as_str()).await?;
            let missing = || {
                Problem::new(StatusCode::NOT_FOUND, "not found").detail("there is no such schema")
            };
            Ok(([(header::CONTENT_TYPE, "application/sql")], sql.ok_or_else(missing)?)
                .into_response())
        }
        Method::PUT => {
            let id = id_of(&gateway, &head, SCHEMAS)?;
            let limit = (SCHEMA_BYTES_MAX, "the longest schema");
            let received = receive(&gateway, &head.headers, body, limit).await?;
            let is_new =
                segments.put_schema(client, id.as_str(), text_of(&received.bytes)?).await?;
            Ok(if is_new { StatusCode::CREATED } else { StatusCode::NO_CONTENT }.into_response())
        }
        _ => Err(Problem::method("GET, HEAD, PUT")),
    }
}

/// The value of an option in the address, still escaped.
pub(super) fn option<'a>(head: &'a Parts, name: &str) -> Option<&'a str> {
    let mut pairs = head.uri.query()?.split('&').map(|it| it.split_once('=').unwrap_or((it, "")));
    pairs.find(|(other, _)| *other == name).map(|(_, value)| value)
}

/// Checks that the request may read all segments with this prefix.
pub(super) fn check_prefix(head: &Parts, prefix: &str) -> Result<(), Problem> {
    if SEGMENT_ID_BYTES_MAX < prefix.len() {
        return Err(Problem::invalid("the prefix is longer than any id"));
    }
    allowed(head, Scope::Read, prefix).map_err(|problem| {
        problem
            .detail("the token is for other segments; select those with its prefix, as in ^PREFIX")
    })
}

async fn overview(gateway: &Gateway, head: &Parts) -> Result<Response, Problem> {
    let prefix = decode(option(head, "prefix").unwrap_or_default().as_bytes(), Plus::Space)?;
    let prefix = String::from_utf8_lossy(&prefix);
    check_prefix(head, &prefix)?;
    Ok(Json(json!(gateway.segments().overview(&gateway.serving, &prefix).await)).into_response())
}

async fn expire(gateway: &Gateway, head: &Parts) -> Result<Response, Problem> {
    allowed(head, Scope::Write, "")?;
    let count = gateway.segments().expire_all(&gateway.serving).await?;
    Ok(Json(json!({ "segments": count })).into_response())
}

/// Imports a file into a segment, restores it or marks it. Or promotes or releases it, as Trough's manager does.
async fn manage(gateway: &Gateway, head: &Parts, body: Body) -> Result<Response, Problem> {
    let id = id_of(gateway, head, SEGMENTS)?;
    let (segments, client) = (gateway.segments(), &gateway.serving);
    if option(head, "restore").is_some() {
        history::restore(gateway, head, &id).await
    } else if option(head, "mark").is_some() {
        history::mark(gateway, head, &id).await
    } else if option(head, "at").is_some() {
        Err(Problem::invalid("the past cannot be changed; add ?restore to make it the present"))
    } else if option(head, "import").is_some() {
        import(gateway, head, &id, body).await
    } else if option(head, "promote").is_some() {
        Ok(Json(json!({ "remote_path": segments.export(client, &id).await? })).into_response())
    } else if option(head, "release").is_some() {
        segments.set_provisioned(client, &id, false).await?;
        Ok(StatusCode::NO_CONTENT.into_response())
    } else {
        Err(Problem::invalid(
            "add ?import=TABLE, ?restore&at=TIME, ?mark=NAME, ?promote or ?release; scripts go to /sql/<id>",
        ))
    }
}

async fn download(gateway: &Gateway, head: &Parts) -> Result<Response, Problem> {
    let id = id_of(gateway, head, SEGMENTS)?;
    if option(head, "history").is_some() {
        return history::list(gateway, head, &id).await;
    }
    let at = moment_of(gateway, head, "at")?;
    let (version, file) = gateway.segments().download(&gateway.serving, &id, at.as_ref()).await?;
    let mut headers = version_headers(version);
    headers.insert(header::CONTENT_TYPE, SQLITE_TYPE);
    Ok(match file.in_memory() {
        Some(bytes) => {
            let answer = value_answer(&head.method, &head.headers, headers, bytes.clone());
            counting(gateway, answer, copies_for(head, 1) * bytes.len()).await
        }
        None => part_answer(&head.method, &head.headers, headers, file.bytes(), |range| {
            file_body(file, range)
        }),
    })
}

/// Sends a part of a file as it is read.
fn file_body(file: SqliteFile, range: Range<u64>) -> Body {
    Body::from_stream(stream::try_unfold((file, range), async |(file, range)| {
        if range.is_empty() {
            return Ok::<_, io::Error>(None);
        }
        let next = range.end.min(range.start + PIECE_BYTES);
        let read = spawn_blocking(move || file.read(range.start..next).map(|piece| (piece, file)));
        let (piece, file) = read.await.map_err(io::Error::other)??;
        Ok(Some((piece, (file, next..range.end))))
    }))
}

async fn upload(gateway: &Gateway, head: &Parts, body: Body) -> Result<Response, Problem> {
    let id = id_of(gateway, head, SEGMENTS)?;
    if option(head, "from").is_some() {
        return history::branch(gateway, head, &id, body).await;
    } else if ["at", "restore", "mark"].iter().any(|name| option(head, name).is_some()) {
        // Otherwise the empty body would replace the database.
        return Err(Problem::invalid("a branch needs ?from=ID; a restore and a mark need POST"));
    }
    let condition = condition_of(&head.headers, &ValueQuery::default())?;
    let condition = condition.unwrap_or(Condition::NoneOf(Vec::new()));
    let whose = "the longest segment";
    let is_short = announced_length(&head.headers).is_some_and(|it| it <= UPLOAD_IN_MEMORY as u64);
    // A short body keeps its share of the memory budget until it is stored.
    let mut body_held = None;
    let file = if is_short {
        let limit = (UPLOAD_IN_MEMORY, whose);
        let received = receive(gateway, &head.headers, body, limit).await?;
        SqliteFile::from(body_held.insert(received).bytes.clone())
    } else {
        let file = receive_file(gateway, &head.headers, body, (SEGMENT_BYTES_MAX, whose)).await?;
        SqliteFile::from_disk(file).await?
    };
    let segments = gateway.segments();
    let version = segments.upload(&gateway.serving, &id, condition, file).await?;
    drop(body_held);
    Ok((StatusCode::OK, version_headers(version)).into_response())
}

async fn delete(gateway: &Gateway, head: &Parts) -> Result<Response, Problem> {
    let id = id_of(gateway, head, SEGMENTS)?;
    if ["at", "mark", "history"].iter().any(|name| option(head, name).is_some()) {
        return Err(Problem::invalid(
            "DELETE removes the segment; with ?purge also its history and marks",
        ));
    }
    let (segments, client) = (gateway.segments(), &gateway.serving);
    let version = match option(head, "purge").map(|it| is_on("purge", it)).transpose()? {
        Some(true) => segments.purge(client, &id).await?,
        _ => segments.delete(client, &id).await?,
    };
    Ok((StatusCode::NO_CONTENT, version_headers(version)).into_response())
}

pub(super) fn id_of(gateway: &Gateway, head: &Parts, prefix: &str) -> Result<SegmentId, Problem> {
    let path = head.uri.path();
    let encoded = path.strip_prefix(prefix).unwrap_or_default();
    Ok(SegmentId::new(&decode(encoded.as_bytes(), Plus::of(gateway, path)?)?)?)
}

impl From<SegmentError> for Problem {
    fn from(error: SegmentError) -> Self {
        let (status, title) = match &error {
            SegmentError::In(_, cause) => {
                return Self::from(*cause.clone()).detail(error.to_string());
            }
            SegmentError::NotFound
            | SegmentError::NoMatch
            | SegmentError::NotCreated
            | SegmentError::NotThen
            | SegmentError::NoMark(_) => (StatusCode::NOT_FOUND, "not found"),
            SegmentError::TooEarly { earliest_micros } => {
                let problem = Self::new(StatusCode::GONE, "gone").detail(error.to_string());
                return problem.field("earliest", format_time(*earliest_micros));
            }
            SegmentError::Exists => {
                (StatusCode::PRECONDITION_FAILED, "the condition does not hold")
            }
            SegmentError::Invalid(_) => (StatusCode::BAD_REQUEST, "bad request"),
            SegmentError::Unavailable(_) | SegmentError::FileReplaced => {
                (StatusCode::SERVICE_UNAVAILABLE, "unavailable")
            }
            SegmentError::Cold => (StatusCode::FORBIDDEN, "not allowed"),
            SegmentError::Conflict(_) => (StatusCode::CONFLICT, "conflict"),
            SegmentError::Script(error) => match error {
                ScriptError::Sql(_) => (StatusCode::BAD_REQUEST, "SQL error"),
                ScriptError::Constraint(_) => (StatusCode::CONFLICT, "constraint"),
                ScriptError::Writes => (StatusCode::FORBIDDEN, "not allowed"),
                ScriptError::Time(_) => (StatusCode::GATEWAY_TIMEOUT, "timeout"),
                ScriptError::TooLarge(_) => (StatusCode::PAYLOAD_TOO_LARGE, "too large"),
                ScriptError::KeyReused => (StatusCode::UNPROCESSABLE_ENTITY, "another request"),
                ScriptError::Damaged(_) | ScriptError::Process(_) => {
                    (StatusCode::INTERNAL_SERVER_ERROR, "internal error")
                }
            },
            _ => (StatusCode::SERVICE_UNAVAILABLE, "outcome unknown"),
        };
        Self::new(status, title).detail(error.to_string())
    }
}
