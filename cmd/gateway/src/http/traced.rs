//! The span of a client's traced HTTP request. Its name is the route, as OpenTelemetry demands.
//!
//! Invariant: a span contains no key, value or token. A key may be a person's name or a session's
//! token, so only the route of a path is reported. Probes, pages and metrics are never traced.

use std::borrow::Cow;

use axum::{
    body::Body,
    http::{HeaderName, Method, Request, Response},
};
use hyper::{body::Incoming, service::Service};
use tako_telemetry::{Active, Within, entered, telling, tracer};

/// Every request looks for this header. A name that is built once is found in half the time.
static TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

/// All routes, with a span around each traced request.
#[derive(Clone)]
pub(crate) struct Traced<S> {
    pub(crate) routes: S,
    /// `http` or `https`.
    pub(crate) scheme: &'static str,
}

type Tell<E> = fn(&mut Active, &Result<Response<Body>, E>);

impl<S> Service<Request<Incoming>> for Traced<S>
where
    S: Service<Request<Incoming>, Response = Response<Body>>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Within<S::Future, Tell<S::Error>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        let span = begin(&request, self.scheme);
        telling(span, self.routes.call(request), tell as Tell<S::Error>)
    }
}

fn begin<B>(request: &Request<B>, scheme: &'static str) -> Option<Active> {
    tracer()?;
    let said = request.headers().get(&TRACEPARENT).and_then(|value| value.to_str().ok());
    let (method, path) = (method_of(request.method()), request.uri().path());
    let mut span = entered(said, || {
        let (folder, key) = route_of(path)?;
        Some(Cow::Owned(format!("{method} {folder}{key}")))
    })?;
    let (folder, key) = route_of(path)?;
    span.set("http.request.method", method);
    span.set("http.route", format!("{folder}{key}"));
    let hidden = if key.is_empty() { "" } else { "REDACTED" };
    span.set("url.path", format!("{folder}{hidden}"));
    span.set("url.scheme", scheme);
    Some(span)
}

fn tell<E>(span: &mut Active, answer: &Result<Response<Body>, E>) {
    let Ok(response) = answer else { return };
    let status = response.status();
    span.set("http.response.status_code", status.as_u16());
    if status.is_server_error() {
        span.fail(status.as_str().to_owned());
    }
    // In a log of JSON lines, this line has the trace's id. It leads to the other lines of the request.
    tracing::debug!(status = status.as_u16(), "a traced request was answered");
}

/// The route of a path that clients use for data: its folder, and `{key}`
/// if a key follows.
fn route_of(path: &str) -> Option<(&'static str, &'static str)> {
    if path == "/batch" {
        return Some(("/batch", ""));
    }
    ["/values/", "/store/", "/stat/", "/sql/", "/db/", "/segments/"].into_iter().find_map(
        |folder| {
            let key = path.strip_prefix(folder)?;
            Some((folder, if key.is_empty() { "" } else { "{key}" }))
        },
    )
}

fn method_of(method: &Method) -> &'static str {
    match *method {
        Method::GET => "GET",
        Method::HEAD => "HEAD",
        Method::PUT => "PUT",
        Method::POST => "POST",
        Method::DELETE => "DELETE",
        _ => "_OTHER",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_has_no_key_in_it_and_probes_have_none() {
        assert_eq!(route_of("/values/a/secret"), Some(("/values/", "{key}")));
        assert_eq!(route_of("/values/"), Some(("/values/", "")));
        assert_eq!(route_of("/batch"), Some(("/batch", "")));
        for path in ["/", "/readyz", "/metrics", "/cluster", "/values"] {
            assert_eq!(route_of(path), None, "{path}");
        }
    }
}
