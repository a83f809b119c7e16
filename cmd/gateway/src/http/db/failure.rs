//! An error that ends a stream, in the form that libSQL's clients read.

use axum::{
    http::{HeaderMap, HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use serde_json::json;
use tako_segments::{ErrorCode, StreamError};

use crate::{
    access::Refusal,
    http::{Problem, access::Denial},
};

/// See the module.
#[derive(Debug, Clone)]
pub(super) struct Failure {
    status: StatusCode,
    headers: Box<HeaderMap>,
    pub(super) code: &'static str,
    pub(super) message: String,
}

impl From<StreamError> for Failure {
    fn from(StreamError { code, message }: StreamError) -> Self {
        let status = match code {
            ErrorCode::Busy => StatusCode::CONFLICT,
            ErrorCode::OutcomeUnknown | ErrorCode::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::Forbidden => StatusCode::FORBIDDEN,
            ErrorCode::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            ErrorCode::Damaged => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::BAD_REQUEST,
        };
        Self { status, headers: Box::default(), code: code.name(), message }
    }
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Self {
        let (status, headers, message) = problem.into_parts();
        let code = match status {
            StatusCode::UNAUTHORIZED => "UNAUTHORIZED",
            StatusCode::TOO_MANY_REQUESTS => "RATE_LIMITED",
            StatusCode::FORBIDDEN => ErrorCode::Forbidden.name(),
            StatusCode::PAYLOAD_TOO_LARGE => ErrorCode::TooLarge.name(),
            StatusCode::SERVICE_UNAVAILABLE => ErrorCode::Unavailable.name(),
            _ => ErrorCode::Invalid.name(),
        };
        Self { status, headers: Box::new(headers), code, message }
    }
}

impl From<Denial> for Failure {
    fn from(denial: Denial) -> Self {
        Problem::from(denial).into()
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Denial::from(refusal).into()
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let Self { status, mut headers, code, message } = self;
        // The TypeScript client reads the code only with exactly this type. Go's shows only the field `error`.
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let body =
            json!({ "message": message, "code": code, "error": format!("{code}: {message}") });
        (status, *headers, body.to_string()).into_response()
    }
}
