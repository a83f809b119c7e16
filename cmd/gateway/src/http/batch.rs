//! `POST /batch`: many gets, puts and deletes in one request, one line of JSON for each.
//!
//! Each item becomes the request that it would be alone. So it has the same meaning and the same
//! answer.
//!
//! Invariants:
//! - No item starts before the whole batch has arrived.
//! - Answers come in the order of the items. Each is sent as soon as it and all earlier ones are known.
//! - Items run concurrently, except that a write never runs together with another item of the same
//!   key: the later one waits.

mod run;

use std::{collections::VecDeque, sync::Arc};

use axum::{
    body::Body,
    http::{HeaderName, HeaderValue, Method, Request, StatusCode, header, request::Parts},
    response::{IntoResponse, Response},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use serde_json::{Map, Value, json};
use tako_segments::json_values;

use super::{body::receive_for, key::encode, problem::Problem, values::Flags};
use crate::{Gateway, access::Grant, share::WRITE_COPIES};

/// Longest batch in bytes; clients split longer ones, or send single requests.
pub(crate) const BATCH_BYTES_MAX: usize = 16 << 20;
const ITEMS_MAX: usize = 10_000;
/// A valid line has far fewer names and values. Each takes 32 bytes or more when it is parsed.
const LINE_VALUES_MAX: usize = 1_000;
const LINES_TYPE: HeaderValue = HeaderValue::from_static("application/x-ndjson");
/// Fields of an item, and the header that each becomes in the item's request.
const HEADERS: [(&str, HeaderName); 6] = [
    ("content_type", header::CONTENT_TYPE),
    ("content_encoding", header::CONTENT_ENCODING),
    ("timestamp", HeaderName::from_static("x-timestamp")),
    ("ttl", HeaderName::from_static("x-tako-ttl")),
    ("if_match", header::IF_MATCH),
    ("if_none_match", header::IF_NONE_MATCH),
];

pub(super) async fn answer(gateway: &Arc<Gateway>, head: &Parts, body: Body) -> Response {
    // Each value is copied out of its line.
    let limit = (BATCH_BYTES_MAX, "of one batch");
    let received = match receive_for(gateway, &head.headers, body, limit, WRITE_COPIES + 1).await {
        Ok(received) => received,
        Err(problem) => return problem.into_response(),
    };
    let lines: VecDeque<_> = (1..)
        .zip(received.bytes.split(|byte| *byte == b'\n'))
        .filter(|(_, line)| !line.trim_ascii().is_empty())
        .map(|(number, line)| (number, received.bytes.slice_ref(line)))
        .take(ITEMS_MAX + 1)
        .collect();
    if ITEMS_MAX < lines.len() {
        return Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "batch too large")
            .detail(format!("a batch has at most {ITEMS_MAX} items; split it (nothing was done)"))
            .into_response();
    }
    let grant = head.extensions.get::<Grant>().cloned();
    ([(header::CONTENT_TYPE, LINES_TYPE)], run::answers(gateway.clone(), grant, lines, received))
        .into_response()
}

/// One item, as the request that it stands for.
pub(super) struct ItemRequest {
    pub(super) key: Vec<u8>,
    pub(super) writes: bool,
    pub(super) request: Request<Body>,
}

/// Parses a line of a batch into its request. `now_micros` tells if `expires_at` has passed.
pub(super) fn item_of(line: &[u8], now_micros: u64) -> Result<ItemRequest, String> {
    if LINE_VALUES_MAX < line.len() && LINE_VALUES_MAX < json_values(line) {
        return Err("the line has too many values; each line is an object of one item".to_owned());
    }
    let value: Value =
        serde_json::from_slice(line).map_err(|error| format!("invalid JSON: {error}"))?;
    let Value::Object(mut fields) = value else {
        return Err("each line is an object, such as {\"op\":\"get\",\"key\":\"k\"}".to_owned());
    };
    let (op, mut method) = match fields.remove("op") {
        Some(Value::String(op)) if op == "get" => (op, Method::GET),
        Some(Value::String(op)) if op == "put" => (op, Method::PUT),
        Some(Value::String(op)) if op == "delete" => (op, Method::DELETE),
        _ => return Err("op is missing or unknown; use get, put or delete".to_owned()),
    };
    let key = bytes_of(&mut fields, "key", "key_base64")?.ok_or("key or key_base64 is missing")?;
    let value = bytes_of(&mut fields, "value", "value_base64")?;
    let mut value = match (value, op == "put") {
        (Some(value), true) => value,
        (None, true) => return Err("put has no value; add value or value_base64".to_owned()),
        (None, false) => Vec::new(),
        (Some(_), false) => return Err(format!("{op} takes no value")),
    };
    let flags = number_of(&mut fields, "flags")?.map(u32::try_from).transpose();
    let flags = flags.map_err(|_| "flags is larger than 32 bits")?;
    if let Some(expires_at) = number_of(&mut fields, "expires_at")? {
        if op != "put" || fields.contains_key("ttl") {
            return Err("expires_at is only for a put without ttl".to_owned());
        }
        match expires_at.checked_sub(now_micros) {
            Some(1_000..) => {
                fields.insert("ttl".to_owned(), format!("until={expires_at}").into());
            }
            // The value has expired already. A delete also removes the older value, as the put
            // would have done.
            _ => {
                (method, value) = (Method::DELETE, Vec::new());
                fields.remove("content_encoding");
            }
        }
    }
    let mut query = String::new();
    for name in ["r", "w"] {
        if let Some(number) = fields.remove(name) {
            let number = number.as_u64().ok_or_else(|| format!("{name} is not a number"))?;
            query += &format!("{}{name}={number}", if query.is_empty() { "?" } else { "&" });
        }
    }
    let uri = format!("/values/{}{query}", encode(&key));
    let writes = method != Method::GET;
    let mut request = Request::builder().method(method).uri(uri);
    for (field, name) in HEADERS {
        if let Some(text) = fields.remove(field) {
            let text = match text {
                Value::String(text) if field.starts_with("if_") => quoted(&text),
                Value::String(text) => text,
                Value::Number(number) => number.to_string(),
                _ => return Err(format!("{field} is neither text nor a number")),
            };
            request = request.header(name, text);
        }
    }
    if let Some(name) = fields.keys().next() {
        return Err(format!("{name} is unknown"));
    }
    if let Some(flags) = flags {
        request = request.extension(Flags(flags));
    }
    request
        .header(header::CONTENT_LENGTH, value.len())
        .body(Body::from(value))
        .map(|request| ItemRequest { key, writes, request })
        .map_err(|error| format!("a field is no valid HTTP header: {error}"))
}

/// Writes a version as an entity tag. Leaves an entity tag or `*` as it is.
fn quoted(text: &str) -> String {
    match text.starts_with(['"', '*', 'W']) {
        true => text.to_owned(),
        false => format!("\"{text}\""),
    }
}

fn number_of(fields: &mut Map<String, Value>, name: &str) -> Result<Option<u64>, String> {
    let number = |value: Value| value.as_u64().ok_or_else(|| format!("{name} is not a number"));
    fields.remove(name).map(number).transpose()
}

/// The bytes of a text field or of its base64 twin; `None` if both are missing.
fn bytes_of(
    fields: &mut Map<String, Value>,
    text: &str,
    base64: &str,
) -> Result<Option<Vec<u8>>, String> {
    match (fields.remove(text), fields.remove(base64)) {
        (None, None) => Ok(None),
        (Some(Value::String(value)), None) => Ok(Some(value.into_bytes())),
        (None, Some(Value::String(value))) => {
            let bytes = BASE64_STANDARD.decode(value);
            bytes.map(Some).map_err(|error| format!("{base64} is not valid base64: {error}"))
        }
        (Some(_), Some(_)) => Err(format!("give {text} or {base64}, not both")),
        _ => Err(format!("{text} and {base64} must be strings")),
    }
}

/// Turns the answer to an item's request into the fields of a JSON line, and the value that it has found.
async fn told(line: usize, response: Response) -> (Value, Option<Bytes>) {
    let (head, body) = response.into_parts();
    let mut text = json!({ "line": line, "status": head.status.as_u16() });
    let header = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok());
    if let Some(etag) = header("etag") {
        text["version"] = etag.trim_matches('"').into();
    }
    if let Some(micros) = header("x-timestamp").and_then(|micros| micros.parse::<u64>().ok()) {
        text["timestamp"] = micros.into();
    }
    if header("x-tako-superseded").is_some() {
        text["superseded"] = true.into();
    }
    // The body was built in memory, so reading it cannot fail.
    let body = body.collect().await.map(http_body_util::Collected::to_bytes).unwrap_or_default();
    if head.status == StatusCode::OK && header("content-type").is_some() {
        text["content_type"] = header("content-type").into();
        if let Some(encoding) = header("content-encoding") {
            text["content_encoding"] = encoding.into();
        }
        let expiry = header("x-tako-ttl").and_then(|ttl| ttl.strip_prefix("until="));
        for (field, number) in [("flags", header("x-tako-flags")), ("expires_at", expiry)] {
            if let Some(number) = number.and_then(|number| number.parse::<u64>().ok()) {
                text[field] = number.into();
            }
        }
        return (text, Some(body));
    } else if !head.status.is_success() {
        let problem: Value = serde_json::from_slice(&body).unwrap_or_default();
        if let Some(detail) = problem["detail"].as_str() {
            text["error"] = detail.into();
        }
    }
    (text, None)
}
