//! `PUT /configuration`: puts an update (`../config_update.rs`) into the publisher's queue, and answers with its result.

use axum::{
    Json,
    body::Bytes,
    extract::{State, rejection::BytesRejection},
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
};
use serde_json::json;
use tokio::sync::{mpsc::error::TrySendError, oneshot};

use crate::{
    CoordinatorError,
    config_update::{ConfigUpdate, Refusal},
    state::Shared,
};

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let (status, title, detail) = match self {
            Self::Text(why) => (StatusCode::BAD_REQUEST, "invalid configuration", why),
            Self::NotNow(why) => (StatusCode::CONFLICT, "not allowed now", why),
            Self::NotHere { master, why } => {
                let body = json!({ "title": "another coordinator is master", "status": 409,
                                   "detail": why, "master": master });
                return problem(StatusCode::CONFLICT, &body);
            }
            Self::Changed(in_force) => {
                let why = CoordinatorError::Changed { in_force }.to_string();
                (StatusCode::PRECONDITION_FAILED, "the configuration has changed", why)
            }
            Self::Unavailable(why) => (StatusCode::SERVICE_UNAVAILABLE, "unavailable", why),
        };
        problem(status, &json!({ "title": title, "status": status.as_u16(), "detail": detail }))
    }
}

fn problem(status: StatusCode, body: &serde_json::Value) -> Response {
    let kind = [(header::CONTENT_TYPE, "application/problem+json")];
    (status, kind, body.to_string()).into_response()
}

/// Handles `PUT /configuration`. The router limits the length of the body.
pub(super) async fn put(
    State(shared): State<Shared>,
    headers: HeaderMap,
    body: Result<Bytes, BytesRejection>,
) -> Response {
    let body = match body {
        Ok(body) => body,
        Err(error) => {
            let (status, text) = (error.status(), error.body_text());
            let body = json!({ "title": "bad body", "status": status.as_u16(), "detail": text });
            return problem(status, &body);
        }
    };
    let Ok(text) = String::from_utf8(body.into()) else {
        return Refusal::Text("the text is not UTF-8".to_owned()).into_response();
    };
    let unless_changed = match headers.get(header::IF_MATCH).map(|value| value.to_str()) {
        None => None,
        Some(Ok(known)) => Some(known.to_owned()),
        // A condition that is not text matches no configuration.
        Some(Err(_)) => Some(String::new()),
    };
    let (reply, answer) = oneshot::channel();
    match shared.orders.try_send(ConfigUpdate { text, unless_changed, reply }) {
        Ok(()) => {}
        Err(TrySendError::Full(_)) => {
            return Refusal::Unavailable("another update is waiting; retry".to_owned())
                .into_response();
        }
        Err(TrySendError::Closed(_)) => return ending(),
    }
    match answer.await {
        Ok(Ok(document)) => {
            let etag = [(header::ETAG, document.etag())];
            (etag, Json(shared.status(&document.published))).into_response()
        }
        Ok(Err(refusal)) => refusal.into_response(),
        Err(_) => ending(),
    }
}

fn ending() -> Response {
    Refusal::Unavailable("the coordinator is stopping".to_owned()).into_response()
}
