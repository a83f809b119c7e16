//! The coordinator's HTTP answers: `/configuration`, `/healthz`, `/status`, `/metrics`, `/reports`.
//!
//! Reads are answered from `state.rs`. Updates (`PUT /configuration`) are in `http/update.rs`.

mod update;

use axum::{
    Json, Router,
    extract::{DefaultBodyLimit, Query, State},
    http::{HeaderMap, StatusCode, Uri, header},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use bytes::Bytes;
use serde::Deserialize;
use tako_types::ClusterId;

use crate::{
    automatic::report::{self, Reply, Report},
    config_update::BODY_BYTES_MAX,
    metrics,
    state::Shared,
};

/// Several times the size of a report.
const REPORT_BYTES_MAX: usize = 4 << 10;

pub(crate) fn router(shared: Shared) -> Router {
    let limit = DefaultBodyLimit::max(BODY_BYTES_MAX);
    Router::new()
        .route("/configuration", get(configuration).put(update::put).layer(limit))
        .route(report::PATH, post(on_report).layer(DefaultBodyLimit::max(REPORT_BYTES_MAX)))
        .route("/healthz", get(async || "ok\n"))
        .route("/status", get(status))
        .route("/metrics", get(counted))
        .with_state(shared)
}

async fn configuration(State(shared): State<Shared>, uri: Uri, headers: HeaderMap) -> Response {
    let document = shared.document.borrow().clone();
    // The `ETag` would not do for processes, because it does not cover the cluster's id.
    if uri.query().and_then(|query| query.strip_prefix("known=")) == Some(&document.digest) {
        return StatusCode::NO_CONTENT.into_response();
    }
    let known = headers.get(header::IF_NONE_MATCH).and_then(|value| value.to_str().ok());
    let about = [
        (
            header::HeaderName::from_static("x-timestamp"),
            document.published.epoch.number.to_string(),
        ),
        (header::ETAG, document.etag()),
    ];
    if known.is_some_and(|known| document.is_one_of(known)) {
        return (StatusCode::NOT_MODIFIED, about).into_response();
    }
    let kind = [(header::CONTENT_TYPE, "application/json")];
    (about, kind, document.bytes.clone()).into_response()
}

/// The query of a report. Older releases, and processes that know no cluster yet, send none.
#[derive(Deserialize)]
struct Sender {
    cluster: Option<String>,
}

async fn on_report(
    State(shared): State<Shared>,
    Query(sender): Query<Sender>,
    body: Bytes,
) -> Response {
    let report: Report = match serde_json::from_slice(&body) {
        Ok(report) => report,
        Err(error) => {
            return (StatusCode::BAD_REQUEST, format!("invalid report: {error}\n")).into_response();
        }
    };
    let document = shared.document.borrow().clone();
    let document = &document.published;
    let theirs = sender.cluster.as_deref().and_then(ClusterId::from_hex);
    if let Some((own, theirs)) = document.cluster.as_ref().zip(theirs) {
        // A configured node may still have the folder from before a restore, until it has its place.
        let is_own = own.id == theirs || report.machine.is_none() && own.continues(theirs);
        if !is_own {
            let text = format!("this is a coordinator of cluster {}\n", own.id.hex());
            return (StatusCode::MISDIRECTED_REQUEST, text).into_response();
        }
    }
    let reply =
        match shared.other_master(document).and_then(|id| document.config.coordinators.get(id)) {
            Some(master) => Reply { master: Some(master.to_string()), ..Reply::default() },
            None => shared.roster().on_report(document, report),
        };
    if reply.is_placed && document.cluster.is_none() && theirs.is_some() {
        shared.reported_cluster.send_replace(theirs);
    }
    Json(reply).into_response()
}

async fn status(State(shared): State<Shared>) -> Json<serde_json::Value> {
    let document = shared.document.borrow().clone();
    Json(shared.status(&document.published))
}

async fn counted(State(shared): State<Shared>) -> Response {
    let document = shared.document.borrow().clone();
    let kind = [(header::CONTENT_TYPE, "text/plain; version=0.0.4")];
    (kind, metrics::families(&shared, &document.published).text()).into_response()
}
