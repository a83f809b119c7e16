//! The options of `/segments/<id>` that use its past: `history`, `mark`, `restore` and `from`.
//! docs/guides/history.md documents them.

use axum::{
    Json,
    body::Body,
    http::{StatusCode, request::Parts},
    response::{IntoResponse, Response},
};
use hyper::body::Body as _;
use serde_json::{Value, json};
use tako_flatbuf::{Cause, Condition};
use tako_segments::{Changed, HistoryEntry, Moment, SegmentId, format_time, parse_moment};

use super::{
    access::allowed,
    key::{Plus, decode},
    problem::Problem,
    segments::option,
    values::{ValueQuery, condition_of, version_headers},
};
use crate::{Gateway, access::Scope};

const POINTS_DEFAULT: usize = 100;
const POINTS_MAX: usize = 10_000;

/// The decoded value of an option. A plus sign stays, because times have one.
fn text_of(head: &Parts, name: &str) -> Result<Option<String>, Problem> {
    let decoded = option(head, name).map(|it| decode(it.as_bytes(), Plus::Sign)).transpose()?;
    Ok(decoded.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
}

/// The moment that an option names.
pub(super) fn moment_of(
    gateway: &Gateway,
    head: &Parts,
    name: &str,
) -> Result<Option<Moment>, Problem> {
    let now = gateway.serving.clock().now_micros();
    Ok(text_of(head, name)?.map(|text| parse_moment(&text, now)).transpose()?)
}

/// Lists the points of a segment.
pub(super) async fn list(
    gateway: &Gateway,
    head: &Parts,
    id: &SegmentId,
) -> Result<Response, Problem> {
    let before = match moment_of(gateway, head, "before")? {
        None => u64::MAX,
        Some(Moment::Time(micros)) => micros,
        Some(Moment::Mark(_)) => {
            return Err(Problem::invalid("before takes a time, such as `next` of the last answer"));
        }
    };
    let limit = option(head, "limit").map_or(Ok(POINTS_DEFAULT), str::parse).ok();
    let limit = limit.filter(|limit| (1..=POINTS_MAX).contains(limit));
    let limit = limit
        .ok_or_else(|| Problem::invalid(format!("limit is no number from 1 to {POINTS_MAX}")))?;
    let history = gateway.segments().history(&gateway.serving, id, before, limit).await?;
    let point = |&HistoryEntry { micros, cause }: &HistoryEntry| {
        let cause = cause.map_or("earlier", Cause::as_str);
        json!({ "time": format_time(micros), "timestamp": micros, "cause": cause })
    };
    let last = history.entries.last().filter(|_| history.has_more);
    Ok(Json(json!({
        "earliest": format_time(history.earliest_micros),
        "points": history.entries.iter().map(point).collect::<Vec<_>>(),
        "marks": history.marks.iter().map(|(name, micros)| mark_json(name, *micros)).collect::<Vec<_>>(),
        "next": last.map(|entry| format_time(entry.micros)),
    }))
    .into_response())
}

fn mark_json(name: &str, micros: u64) -> Value {
    json!({ "name": name, "time": format_time(micros), "timestamp": micros })
}

/// Gives the present content a name.
pub(super) async fn mark(
    gateway: &Gateway,
    head: &Parts,
    id: &SegmentId,
) -> Result<Response, Problem> {
    if option(head, "at").is_some() {
        return Err(Problem::invalid("a mark names the present; leave at out"));
    }
    let name = text_of(head, "mark")?.unwrap_or_default();
    let Changed { version, micros } = gateway.segments().mark(&gateway.serving, id, &name).await?;
    Ok((version_headers(version), Json(mark_json(&name, micros))).into_response())
}

/// Gives a segment an earlier content.
pub(super) async fn restore(
    gateway: &Gateway,
    head: &Parts,
    id: &SegmentId,
) -> Result<Response, Problem> {
    let at = moment_of(gateway, head, "at")?;
    let at =
        at.ok_or_else(|| Problem::invalid("a restore needs a time, as in ?restore&at=-10m"))?;
    let condition = condition_of(&head.headers, &ValueQuery::default())?;
    let condition = condition.unwrap_or(Condition::NoneOf(Vec::new()));
    let restored = gateway.segments().restore(&gateway.serving, id, condition, &at).await?;
    // The content that it has replaced was in force until then.
    let undo = format_time(restored.micros.saturating_sub(1));
    let body = json!({ "time": format_time(restored.micros), "undo": undo });
    Ok((version_headers(restored.version), Json(body)).into_response())
}

/// Makes a segment as a copy of another one.
pub(super) async fn branch(
    gateway: &Gateway,
    head: &Parts,
    id: &SegmentId,
    body: Body,
) -> Result<Response, Problem> {
    if body.size_hint().exact() != Some(0) {
        return Err(Problem::invalid(
            "a branch takes its content from the other segment; send no body",
        ));
    }
    let source = option(head, "from").unwrap_or_default();
    let source = SegmentId::new(&decode(source.as_bytes(), Plus::Space)?)?;
    allowed(head, Scope::Read, source.as_str()).map_err(|problem| {
        problem.detail("the token may not read the segment that `from` names")
    })?;
    let at = moment_of(gateway, head, "at")?;
    let made = gateway.segments().branch(&gateway.serving, id, (&source, at.as_ref())).await?;
    Ok((StatusCode::CREATED, version_headers(made.version)).into_response())
}
