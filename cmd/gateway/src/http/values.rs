//! `/values/<key>` and `/stat/<key>`, compatible with the interface of the old Tako.

mod conditions;
pub(super) mod dav;
mod exact;
#[cfg(any(test, feature = "testing"))]
pub(super) mod fuzz;
mod media;
mod part;
pub(super) mod state_lock;

use std::{
    fmt::Write as _,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header, request::Parts},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
pub(super) use conditions::changed_answer;
pub(super) use conditions::condition_of;
pub(super) use media::{media_of, put_media};
pub(super) use part::{part_answer, unmet, value_answer};
use tako_flatbuf::{Record, RecordHead};
use tako_node_core::{
    budget::Share,
    replication::{Change, Read, Write, Written},
};
use tako_types::{Kind, StoredKey, Version, config::parse_duration};

use super::{body::receive_for, key::key_of, outgoing::holding, problem::Problem, query::Query};
use crate::{Gateway, share::WRITE_COPIES};

const TIMESTAMP: HeaderName = HeaderName::from_static("x-timestamp");
/// Set on the answer to a write that lost against a newer record.
const SUPERSEDED: HeaderName = HeaderName::from_static("x-tako-superseded");
const TTL: HeaderName = HeaderName::from_static("x-tako-ttl");
/// The head of a record before it gets a version.
const UNSTAMPED: RecordHead =
    RecordHead { version: Version::ZERO, kind: Kind::Value, expires_at_micros: 0, flags: 0 };
const VALUES: &str = "/values/";
const STAT: &str = "/stat/";
const BAD_TTL: &str = "the ttl is neither a number of seconds above 0 nor a duration such as 90s";

/// memcached's flags of a value. A batch adds them as an extension to the request that writes it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Flags(pub(super) u32);

/// Marks the request of a batch's item. The batch counts the memory of its value.
#[derive(Debug, Clone, Copy)]
pub(super) struct Counted;

/// The number of copies that a request must count, of a value that takes so many.
pub(super) fn copies_for(head: &Parts, copies: usize) -> usize {
    if head.method == Method::HEAD || head.extensions.get::<Counted>().is_some() {
        0
    } else {
        copies
    }
}

/// Parameters after `?`.
#[derive(Debug, Default)]
pub(super) struct ValueQuery {
    pub(super) r: Option<usize>,
    w: Option<usize>,
    ttl: Option<Duration>,
    /// The id of the state's lock, which Terraform sends.
    lock: Option<String>,
}

pub(super) async fn get(gateway: &Gateway, head: &Parts) -> Result<Response, Problem> {
    let key = key_of(gateway, head.uri.path(), VALUES)?;
    let (record, share) = read_live(gateway, key, head, copies_for(head, 1)).await?;
    let mut headers = version_headers(record.version());
    put_media(&mut headers, record.content_type());
    exact::put(&mut headers, record.head());
    let answer = value_answer(&head.method, &head.headers, headers, record.value());
    Ok(if share.bytes() == 0 { answer } else { Box::pin(holding(gateway, answer, share)).await })
}

/// Answers with the timestamp of a value as text.
pub(super) async fn stat(gateway: &Gateway, head: &Parts) -> Result<Response, Problem> {
    let key = key_of(gateway, head.uri.path(), STAT)?;
    let (record, _) = read_live(gateway, key, head, 0).await?;
    let mut headers = version_headers(record.version());
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    Ok((headers, timestamp_text(record.version())).into_response())
}

/// Reads the live record of a key. Answers 404 only if R replicas report that there is none.
async fn read_live(
    gateway: &Gateway,
    key: StoredKey,
    head: &Parts,
    copies: usize,
) -> Result<(Record, Share), Problem> {
    let query = query_of(head)?;
    let serving = &gateway.serving;
    let (record, share) = gateway.read(&Read { key, r: query.r }, copies).await?;
    let live = record.filter(|record| record.is_live_at(serving.clock().now_micros()));
    live.map(|record| (record, share)).ok_or_else(|| {
        Problem::new(StatusCode::NOT_FOUND, "not found").detail("there is no value of this key")
    })
}

pub(super) async fn put(gateway: &Gateway, head: &Parts, body: Body) -> Result<Response, Problem> {
    let key = key_of(gateway, head.uri.path(), VALUES)?;
    let query = query_of(head)?;
    let condition = condition_of(&head.headers, &query)?;
    let timestamp_micros = timestamp_of(&head.headers)?;
    let document = gateway.serving.replica_client().config.current();
    let settings = &document.config.cluster;
    let (expiry, flags) = (exact::expiry_of(&head.headers)?, exact::flags_of(&head.headers)?);
    let ttl = match expiry {
        Some(_) => None,
        None => ttl_of(&head.headers, &query)?.or_else(|| settings.ttl_of(&key.name()[1..])),
    };
    let content_type = media_of(&head.headers)?;
    let limit = (settings.value_bytes_max, "value_bytes_max in the configuration");
    drop(document);
    let copies = copies_for(head, WRITE_COPIES);
    let received = receive_for(gateway, &head.headers, body, limit, copies).await?;
    if let Some(id) = &query.lock {
        Box::pin(state_lock::check(gateway, &key, id)).await?;
    }
    let now = gateway.serving.clock().now_micros();
    let expires_at_micros = ttl.map_or(expiry.unwrap_or(0), |ttl| {
        now.saturating_add(u64::try_from(ttl.as_micros()).unwrap_or(u64::MAX))
    });
    let flags = head.extensions.get::<Flags>().map_or(flags, |flags| flags.0);
    if let Some(condition) = condition {
        let head = RecordHead { kind: Kind::Value, expires_at_micros, flags, ..UNSTAMPED };
        let template = Record::encode(&key, head, content_type.as_deref(), &received.bytes);
        // The template takes the place of the body.
        drop(received.bytes);
        let change = Change::new(condition, template);
        let changed = gateway.serving.change_with_retries(&change, gateway.deadline()).await;
        return changed_answer(StatusCode::OK, changed);
    }
    let write = Write {
        key,
        kind: Kind::Value,
        value: received.bytes.clone(),
        content_type,
        flags,
        expires_at_micros,
        timestamp_micros,
        w: query.w,
    };
    let written = gateway.put(&write).await?;
    Ok(written_answer(StatusCode::OK, written))
}

pub(super) async fn delete(gateway: &Gateway, head: &Parts) -> Result<Response, Problem> {
    let key = key_of(gateway, head.uri.path(), VALUES)?;
    let query = query_of(head)?;
    if let Some(id) = &query.lock {
        Box::pin(state_lock::check(gateway, &key, id)).await?;
    }
    if let Some(condition) = condition_of(&head.headers, &query)? {
        let head = RecordHead { kind: Kind::Tombstone, ..UNSTAMPED };
        let change = Change::new(condition, Record::encode(&key, head, None, &[]));
        let changed = gateway.serving.change_with_retries(&change, gateway.deadline()).await;
        return changed_answer(StatusCode::NO_CONTENT, changed);
    }
    let write = Write {
        key,
        kind: Kind::Tombstone,
        value: Bytes::new(),
        content_type: None,
        flags: 0,
        expires_at_micros: 0,
        timestamp_micros: timestamp_of(&head.headers)?,
        w: query.w,
    };
    let written = gateway.put(&write).await?;
    Ok(written_answer(StatusCode::NO_CONTENT, written))
}

fn written_answer(status: StatusCode, written: Written) -> Response {
    let mut headers = HeaderMap::with_capacity(3);
    if !written.won {
        headers.insert(SUPERSEDED, HeaderValue::from_static("true"));
    }
    headers.insert(TIMESTAMP, header_value(&timestamp_text(written.version)));
    headers.insert(header::ETAG, header_value(&etag(written.version)));
    (status, headers).into_response()
}

fn etag(version: Version) -> String {
    format!("\"{version}\"")
}

/// The timestamp with at least 12 digits, as the old Tako wrote it.
fn timestamp_text(version: Version) -> String {
    format!("{:012}", version.micros)
}

fn header_value(text: &str) -> HeaderValue {
    HeaderValue::from_str(text).unwrap_or(HeaderValue::from_static(""))
}

/// Headers that show a value's version. Every GET builds them, so their texts share one allocation.
pub(super) fn version_headers(version: Version) -> HeaderMap {
    let mut text = String::with_capacity(96);
    let _ = write!(text, "\"{version}\"");
    let tagged = text.len();
    let _ = write!(text, "{:012}", version.micros);
    let stamped = text.len();
    let _ = write!(text, "{}", httpdate::HttpDate::from(written_at(version)));
    let text = Bytes::from(text);
    let mut headers = HeaderMap::with_capacity(8);
    let mut put = |name, part| {
        let value = HeaderValue::from_maybe_shared(text.slice(part));
        headers.insert(name, value.unwrap_or(HeaderValue::from_static("")));
    };
    put(header::ETAG, 0..tagged);
    put(TIMESTAMP, tagged..stamped);
    put(header::LAST_MODIFIED, stamped..text.len());
    // Without this header, caches guess how long they may serve an old value, and may keep it for days.
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers
}

/// The end of the year 9999, the latest date that HTTP can write.
const LAST_DATE_MICROS: u64 = 253_402_300_799_000_000;

fn written_at(version: Version) -> SystemTime {
    UNIX_EPOCH + Duration::from_micros(version.micros.min(LAST_DATE_MICROS))
}

fn timestamp_of(headers: &HeaderMap) -> Result<Option<u64>, Problem> {
    let Some(value) = headers.get(TIMESTAMP) else { return Ok(None) };
    let micros = value.to_str().ok().and_then(|text| text.trim().parse::<u64>().ok());
    match micros {
        Some(micros) if micros > 0 => Ok(Some(micros)),
        _ => Err(Problem::invalid(
            "X-Timestamp is not a number of microseconds since the Unix epoch, 1 or more",
        )),
    }
}

fn ttl_of(headers: &HeaderMap, query: &ValueQuery) -> Result<Option<Duration>, Problem> {
    match headers.get(TTL) {
        Some(value) => value.to_str().ok().and_then(parse_ttl).map(Some).ok_or_else(bad_ttl),
        None => Ok(query.ttl),
    }
}

/// Parses seconds, or a duration such as `90s`, `1h`, `1d 0:00:00`. The minimum is a millisecond.
pub(super) fn parse_ttl(text: &str) -> Option<Duration> {
    let ttl = match text.parse::<u64>() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => parse_duration(text).ok()?,
    };
    (ttl >= Duration::from_millis(1)).then_some(ttl)
}

fn bad_ttl() -> Problem {
    Problem::invalid(BAD_TTL)
}

pub(super) fn query_of(head: &Parts) -> Result<ValueQuery, Problem> {
    if head.uri.query().is_none() {
        return Ok(ValueQuery::default());
    }
    let query = Query::of(&head.uri);
    Ok(ValueQuery {
        r: query.replicas("r")?,
        w: query.replicas("w")?,
        ttl: query.parsed("ttl", parse_ttl, BAD_TTL)?,
        lock: query.text("ID")?,
    })
}
