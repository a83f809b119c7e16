//! Conversion of errors to HTTP answers, in this one place: `application/problem+json` (RFC 9457).

use axum::{
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use tako_node_core::replication::RequestError;
use tako_types::ErrorKind;

/// An error answer: its cause, and what the client can do.
#[derive(Debug)]
pub(crate) struct Problem {
    status: StatusCode,
    title: &'static str,
    detail: String,
    /// A further field, for programs.
    field: Option<Box<(&'static str, serde_json::Value)>>,
    /// A header that tells the client what to do.
    advice: Option<Box<(HeaderName, HeaderValue)>>,
}

impl Problem {
    pub(crate) fn new(status: StatusCode, title: &'static str) -> Self {
        Self { status, title, detail: String::new(), field: None, advice: None }
    }

    pub(crate) fn status(&self) -> StatusCode {
        self.status
    }

    pub(crate) fn detail(mut self, detail: impl Into<String>) -> Self {
        self.detail = detail.into();
        self
    }

    /// Adds the field `limit_bytes`, for programs.
    pub(crate) fn limit(self, bytes: u64) -> Self {
        self.field("limit_bytes", bytes)
    }

    pub(crate) fn field(mut self, name: &'static str, value: impl Into<serde_json::Value>) -> Self {
        self.field = Some(Box::new((name, value.into())));
        self
    }

    /// Answers 405 and names the allowed methods.
    pub(crate) fn method(allow: &str) -> Self {
        Self::new(StatusCode::METHOD_NOT_ALLOWED, "method not allowed")
            .detail(format!("this path takes {allow}"))
            .header(
                header::ALLOW,
                HeaderValue::from_str(allow).unwrap_or(HeaderValue::from_static("")),
            )
    }

    pub(crate) fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.advice = Some(Box::new((name, value)));
        self
    }

    /// The status, the headers and the detail, for an answer with any form of body.
    pub(crate) fn into_parts(self) -> (StatusCode, HeaderMap, String) {
        let mut headers: HeaderMap = self.advice.into_iter().map(|advice| *advice).collect();
        // A cache must not keep an error, because the next request may succeed.
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        if self.status == StatusCode::SERVICE_UNAVAILABLE {
            headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        if matches!(self.status, StatusCode::PAYLOAD_TOO_LARGE | StatusCode::REQUEST_TIMEOUT) {
            // The client may still send the rest of the body, which is not read.
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        (self.status, headers, self.detail)
    }

    /// The body of the answer.
    pub(crate) fn json(&self) -> serde_json::Value {
        let mut body = serde_json::json!({
            "title": self.title,
            "status": self.status.as_u16(),
            "detail": self.detail,
        });
        if let Some(field) = &self.field {
            body[field.0] = field.1.clone();
        }
        body
    }

    pub(crate) fn invalid(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad request").detail(detail)
    }
}

impl From<RequestError> for Problem {
    fn from(error: RequestError) -> Self {
        let (status, title) = match error.kind() {
            ErrorKind::Invalid => (StatusCode::BAD_REQUEST, "bad request"),
            ErrorKind::Busy => (StatusCode::SERVICE_UNAVAILABLE, "busy"),
            ErrorKind::Conflict => (StatusCode::SERVICE_UNAVAILABLE, "conflict"),
            ErrorKind::Unavailable | ErrorKind::StaleEpoch | ErrorKind::Closed => {
                (StatusCode::SERVICE_UNAVAILABLE, "unavailable")
            }
            ErrorKind::Deadline => (StatusCode::SERVICE_UNAVAILABLE, "timeout"),
            _ => (StatusCode::INTERNAL_SERVER_ERROR, "internal error"),
        };
        Self::new(status, title).detail(error.to_string())
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let body = self.json();
        let (status, mut headers, _) = self.into_parts();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        (status, headers, format!("{body}\n")).into_response()
    }
}
