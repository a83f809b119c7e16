//! `GET /values/`: the list of values, in the order of their keys.
//!
//! The answer is sent while it is gathered. So the time to the first byte and this process's memory
//! do not depend on the number of values.
//!
//! Invariant: a client can recognise an incomplete answer. As JSON it is cut off and does not
//! parse; as lines, its last line has an `error`.

use std::{io, sync::Arc};

use axum::{
    body::Body,
    extract::State,
    http::{HeaderMap, HeaderValue, Method, Request, header, request::Parts},
    response::{IntoResponse, Response},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::{BufMut, Bytes, BytesMut};
use futures::stream;
use serde_json::{Value, json};
use tako_node_core::replication::{List, Lister, RequestError};
use tako_types::{
    DELETED_SEGMENT_EXPIRY, NAMESPACE_SEGMENTS, NAMESPACE_VALUES, RecordStat, limits::KEY_BYTES_MAX,
};

use super::{
    access::refused,
    key::{Plus, decode, encode},
    problem::Problem,
    sql::is_on,
    values::on_values,
};
use crate::{Gateway, access::Grant};

const LIMIT_DEFAULT: usize = 1_000;
/// Values that are gathered before they are sent.
const AT_ONCE: usize = 1_000;
const LINES_TYPE: HeaderValue = HeaderValue::from_static("application/x-ndjson");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    Json,
    Lines,
}

#[derive(Debug)]
struct ListParameters {
    list: List,
    limit: usize,
    format: Format,
    /// True for the deleted segments that have a history.
    wants_deleted: bool,
}

/// Answers GET and HEAD with a listing. Other methods go to [`on_values`], which refuses the empty key.
pub(super) async fn on_listing(
    State(gateway): State<Arc<Gateway>>,
    request: Request<Body>,
) -> Response {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return on_values(State(gateway), request).await;
    }
    let (head, _) = request.into_parts();
    let values = (NAMESPACE_VALUES, "values");
    list(gateway, &head, values).await.unwrap_or_else(IntoResponse::into_response)
}

/// Lists the keys of a namespace. `name` is the name of the list in the JSON document.
pub(super) async fn list(
    gateway: Arc<Gateway>,
    head: &Parts,
    (namespace, name): (u8, &'static str),
) -> Result<Response, Problem> {
    let ListParameters { list, limit, format, wants_deleted } = query_of(head, namespace)?;
    if let Some(grant) = head.extensions.get::<Grant>()
        && let Err(refusal) = grant.may_list(&list.prefix)
    {
        return Ok(refused(&refusal).into_response());
    }
    let content_type = match format {
        Format::Json => HeaderValue::from_static("application/json"),
        Format::Lines => LINES_TYPE,
    };
    let headers = [(header::CONTENT_TYPE, content_type)];
    if head.method == Method::HEAD {
        return Ok(headers.into_response());
    }
    let lister = gateway.serving.list(list);
    let lister = if wants_deleted { lister.of_deleted_segments() } else { lister };
    let (stage, last) = (Stage::Begins, None);
    let mut rows = Rows { gateway, lister, name, left: limit, format, stage, last };
    // Errors before the first byte are reported by the HTTP status.
    let first = rows.piece().await?;
    if rows.stage == Stage::Ended {
        return Ok((headers, Body::from(first)).into_response());
    }
    let rest = stream::unfold(rows, async |mut rows| {
        if rows.stage == Stage::Ended {
            return None;
        }
        let piece = match rows.piece().await {
            Ok(piece) => Ok(piece),
            Err(error) => rows.broken_off(&error),
        };
        Some((piece, rows))
    });
    let whole = stream::StreamExt::chain(stream::iter([Ok::<_, io::Error>(first)]), rest);
    Ok((headers, Body::from_stream(whole)).into_response())
}

fn query_of(head: &Parts, namespace: u8) -> Result<ListParameters, Problem> {
    let list = List { namespace, prefix: Bytes::new(), after: None };
    let mut query = ListParameters {
        list,
        limit: LIMIT_DEFAULT,
        format: accepted(&head.headers),
        wants_deleted: false,
    };
    for pair in head.uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let value = decode(value.as_bytes(), Plus::Space)?;
        let text = std::str::from_utf8(&value).unwrap_or("?");
        match name {
            "prefix" | "after" if KEY_BYTES_MAX < value.len() => {
                let text = format!("{name} is longer than any key");
                return Err(Problem::invalid(text).limit(KEY_BYTES_MAX as u64));
            }
            "prefix" => query.list.prefix = value,
            "deleted" if namespace == NAMESPACE_SEGMENTS => {
                query.wants_deleted = is_on(name, text)?
            }
            "after" => query.list.after = Some(value),
            "limit" => {
                query.limit = text.parse().ok().filter(|limit| 0 < *limit).ok_or_else(|| {
                    Problem::invalid(format!("limit={text}: not a number of values above 0"))
                })?;
            }
            "format" => {
                query.format = match text {
                    "json" => Format::Json,
                    "ndjson" => Format::Lines,
                    _ => {
                        let text = format!("format={text}: unknown format; use json or ndjson");
                        return Err(Problem::invalid(text));
                    }
                };
            }
            _ => {
                return Err(Problem::invalid(format!(
                    "{name} is unknown; use prefix, after, limit or format (to read a \
                     value, put its key after /values/)"
                )));
            }
        }
    }
    Ok(query)
}

fn accepted(headers: &HeaderMap) -> Format {
    match headers.get(header::ACCEPT) {
        Some(accept) if accept == LINES_TYPE => Format::Lines,
        _ => Format::Json,
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Begins,
    GoesOn,
    Ended,
}

/// The body of a listing while it is sent.
struct Rows {
    gateway: Arc<Gateway>,
    lister: Lister,
    /// Name of the list in the JSON document.
    name: &'static str,
    /// Number of values that the client's limit still allows.
    left: usize,
    format: Format,
    stage: Stage,
    /// The last key that was sent.
    last: Option<Bytes>,
}

impl Rows {
    /// The next piece of the body.
    async fn piece(&mut self) -> Result<Bytes, RequestError> {
        let serving = &self.gateway.serving;
        let deadline = self.gateway.deadline();
        let is_last = self.left <= AT_ONCE;
        // The last page asks for one value more than it sends, to learn if the listing goes on.
        let wanted = if is_last { self.left.saturating_add(1) } else { AT_ONCE };
        let mut page = self.lister.next(serving, wanted, deadline).await?;
        let ended = page.len() < wanted;
        if is_last {
            page.truncate(self.left);
        }
        self.left -= page.len();
        let mut out = BytesMut::new();
        let begins = self.stage == Stage::Begins;
        if begins && self.format == Format::Json {
            out.put_slice(format!("{{\"{}\":[", self.name).as_bytes());
        }
        for (n, (key, stat)) in page.iter().enumerate() {
            if self.format == Format::Json {
                out.put_slice(if begins && n == 0 { b"\n" } else { b",\n" });
            }
            put_json(&mut out, &row(key, stat));
            if self.format == Format::Lines {
                out.put_u8(b'\n');
            }
        }
        if let Some((key, _)) = page.pop() {
            self.last = Some(key);
        }
        self.stage = Stage::GoesOn;
        if ended || is_last {
            self.stage = Stage::Ended;
            let next = self.last.as_ref().filter(|_| !ended).map(|key| encode(key));
            match self.format {
                Format::Json => {
                    out.put_slice(b"\n],\"next\":");
                    put_json(&mut out, &json!(next));
                    out.put_slice(b"}\n");
                }
                Format::Lines => {
                    put_json(&mut out, &json!({ "next": next }));
                    out.put_u8(b'\n');
                }
            }
        }
        Ok(out.freeze())
    }

    /// Ends the body after an error.
    fn broken_off(&mut self, error: &RequestError) -> io::Result<Bytes> {
        tracing::warn!("a listing was cut off by an error: {error}");
        self.stage = Stage::Ended;
        match self.format {
            // The error closes the connection before the body is complete.
            Format::Json => Err(io::Error::other(error.to_string())),
            Format::Lines => {
                let next = self.last.as_ref().map(|key| encode(key));
                let mut out = BytesMut::new();
                put_json(&mut out, &json!({ "error": error.to_string(), "next": next }));
                out.put_u8(b'\n');
                Ok(out.freeze())
            }
        }
    }
}

fn row(key: &Bytes, stat: &RecordStat) -> Value {
    let mut row = json!({
        "version": stat.version.to_string(),
        "timestamp": stat.version.micros,
        "bytes": stat.value_bytes,
    });
    match std::str::from_utf8(key) {
        Ok(text) => row["key"] = text.into(),
        Err(_) => row["key_base64"] = BASE64_STANDARD.encode(key).into(),
    }
    if ![0, DELETED_SEGMENT_EXPIRY].contains(&stat.expires_at_micros) {
        row["expires_at"] = stat.expires_at_micros.into();
    }
    row
}

fn put_json(out: &mut BytesMut, value: &Value) {
    out.put_slice(value.to_string().as_bytes());
}
