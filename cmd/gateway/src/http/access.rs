//! Authentication and authorization of HTTP requests, before any route sees them.
//!
//! Clients send `Authorization: Bearer TOKEN`, or `Basic` with the token as the password.
//!
//! Invariant: if the gateway has tokens, every path needs one unless `check` lists it as open. Some
//! rights depend on facts that only a route knows: the prefix of a listing, the items of a batch.
//! For these, the route asks the [`Grant`] that `admit` attaches to the request.

use std::sync::Arc;

use axum::{
    body::Body,
    extract::State,
    http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header, request::Parts},
    middleware::Next,
    response::{IntoResponse, Response},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};

use super::{
    db::DB,
    key::{Plus, decode},
    problem::Problem,
};
use crate::{
    Gateway,
    access::{Access, Grant, Refusal, Scope},
};

/// Passes a permitted request on, and answers any other with an error.
pub(super) async fn admit(
    State(gateway): State<Arc<Gateway>>,
    mut request: Request<Body>,
    next: Next,
) -> Response {
    if let Some(access) = &gateway.options.access {
        match check(&gateway, access, &request) {
            Ok(None) => {}
            Ok(Some(grant)) => {
                request.extensions_mut().insert(grant);
            }
            Err(denial) => return denial.into_response(),
        }
    }
    next.run(request).await
}

/// Passes on a request with a valid token, for ports whose routes check all rights themselves.
pub(crate) async fn authenticate(
    State(gateway): State<Arc<Gateway>>,
    mut request: Request<Body>,
    next: Next,
) -> Response {
    if let Some(access) = &gateway.options.access {
        match counted_grant(&gateway, access, request.headers()) {
            Ok(grant) if grant.is_signed() => return forbidden(&Refusal::Database).into_response(),
            Ok(grant) => request.extensions_mut().insert(grant),
            Err(denial) => return denial.into_response(),
        };
    }
    next.run(request).await
}

/// Checks that the request's token, if it needs one, has `scope` for all keys with this prefix.
pub(crate) fn allowed(head: &Parts, scope: Scope, prefix: &str) -> Result<(), Problem> {
    let Some(grant) = head.extensions.get::<Grant>() else { return Ok(()) };
    grant.may_touch(scope, prefix.as_bytes()).map_err(|refusal| forbidden(&refusal))
}

/// Checks that the request's token, if it needs one, has `scope` for SQL on this database.
pub(super) fn may_use(head: &Parts, scope: Scope, id: &str) -> Result<(), Problem> {
    let Some(grant) = head.extensions.get::<Grant>() else { return Ok(()) };
    grant.may_use(scope, id.as_bytes()).map_err(|refusal| forbidden(&refusal))
}

/// Checks that the request's token, if it needs one, has `scope` for any keys.
pub(crate) fn has(head: &Parts, scope: Scope) -> Result<(), Problem> {
    let Some(grant) = head.extensions.get::<Grant>() else { return Ok(()) };
    grant.may(scope).map_err(|refusal| forbidden(&refusal))
}

fn forbidden(refusal: &Refusal) -> Problem {
    Problem::new(StatusCode::FORBIDDEN, "not allowed").detail(refusal.to_string())
}

/// Reason why a request is refused.
pub(super) enum Denial {
    /// The request has no usable token; the text says how to send one.
    Unsaid(&'static str),
    Refused(Refusal),
}

impl From<Refusal> for Denial {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<Denial> for Problem {
    fn from(denial: Denial) -> Self {
        match denial {
            Denial::Unsaid(text) => unauthenticated(text),
            Denial::Refused(refusal) => refused(&refusal),
        }
    }
}

impl IntoResponse for Denial {
    fn into_response(self) -> Response {
        Problem::from(self).into_response()
    }
}

/// Checks the token's rights for this request. Returns `None` for paths that are open to all.
fn check(
    gateway: &Gateway,
    access: &Arc<Access>,
    request: &Request<Body>,
) -> Result<Option<Grant>, Denial> {
    let path = request.uri().path();
    let reads =
        matches!(*request.method(), Method::GET | Method::HEAD) || request.method() == "PROPFIND";
    // Load balancers probe these paths, and the other files are the same everywhere: no stored data.
    if matches!(path, "/" | "/healthz" | "/readyz" | "/openapi.json") || path.starts_with("/page/")
    {
        return Ok(None);
    }
    // This route checks tokens itself.
    if path.starts_with(DB) {
        return Ok(None);
    }
    let grant = counted_grant(gateway, access, request.headers())?;
    // Every script can read. The route refuses one that writes without the right to.
    let reads_or_runs = reads || path.starts_with("/sql/");
    let scope = if reads_or_runs { Scope::Read } else { Scope::Write };
    let key = ["/values/", "/store/", "/stat/", "/sql/", "/segments/"]
        .iter()
        .find_map(|it| path.strip_prefix(it));
    match (path, key) {
        // The route checks each database that the request names.
        _ if grant.is_signed() && path.starts_with("/sql/") => Ok(()),
        _ if grant.is_signed() => Err(Refusal::Database),
        // The route checks each item by itself.
        ("/batch", _) => Ok(()),
        // The route checks the prefix.
        ("/changes" | "/changes/", _) => grant.may(Scope::Read),
        ("/cluster" | "/metrics" | "/events", _) => grant.may(Scope::Monitor),
        ("/log-level" | "/admin/claim", _) if reads => grant.may(Scope::Monitor),
        ("/log-level" | "/admin/claim" | "/files" | "/debug/pprof/profile", _) => {
            grant.may(Scope::Admin)
        }
        // The route checks the prefix of a listing.
        (_, Some("")) => grant.may(scope),
        (_, Some(key)) => {
            let may_read_as = |plus| match decode(key.as_bytes(), plus) {
                Ok(key) => grant.may_touch(scope, &key),
                // This path names no valid key, so the route refuses it.
                Err(_) => grant.may(scope),
            };
            match Plus::of(gateway, key) {
                Ok(plus) => may_read_as(plus),
                // The meaning of `+` may become known before the route reads the key, so both must
                // be allowed.
                Err(_) => may_read_as(Plus::Sign).and_then(|()| may_read_as(Plus::Space)),
            }
        }
        // All segments share the schemas. So only a token for all keys changes them.
        (_, None) if path.starts_with("/schemas/") => {
            if reads {
                grant.may(scope)
            } else {
                grant.may_touch(scope, b"")
            }
        }
        // An unknown path is answered 404, which any valid token may see.
        (_, None) => Ok(()),
    }?;
    Ok(Some(grant))
}

/// Finds the request's token, and counts the request against its rate.
fn counted_grant(
    gateway: &Gateway,
    access: &Arc<Access>,
    headers: &HeaderMap,
) -> Result<Grant, Denial> {
    let mut grant = grant_of(access, headers)?;
    grant.request(gateway.serving.clock().now_micros())?;
    Ok(grant)
}

pub(super) fn grant_of(access: &Arc<Access>, headers: &HeaderMap) -> Result<Grant, Denial> {
    let Some(said) = headers.get(header::AUTHORIZATION) else {
        let text = "say a token, as in Authorization: Bearer TOKEN";
        return Err(Denial::Unsaid(text));
    };
    let said = said.to_str().unwrap_or_default();
    let (scheme, said) = said.split_once(' ').unwrap_or((said, ""));
    let grant = match scheme.to_ascii_lowercase().as_str() {
        "bearer" => return Ok(access.enter_as_bearer(said.trim())?),
        "basic" => {
            let pair = BASE64_STANDARD.decode(said.trim()).unwrap_or_default();
            let pair = String::from_utf8(pair).unwrap_or_default();
            let (name, secret) = pair.split_once(':').unwrap_or_default();
            access.enter(Some(name).filter(|name| !name.is_empty()), secret.as_bytes())
        }
        _ => return Err(Denial::Unsaid("send Authorization: Bearer TOKEN, or Basic")),
    };
    grant.ok_or(Denial::Refused(Refusal::Unknown))
}

fn unauthenticated(text: &str) -> Problem {
    // Not `Basic`, because browsers would then open their own login window again and again.
    Problem::new(StatusCode::UNAUTHORIZED, "no valid token")
        .detail(text)
        .header(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))
}

/// The HTTP answer to a refusal.
pub(super) fn refused(refusal: &Refusal) -> Problem {
    let text = refusal.to_string();
    match refusal {
        Refusal::Unknown | Refusal::Invalid(_) => unauthenticated(&text),
        Refusal::Scope(_) | Refusal::Key | Refusal::Database => forbidden(refusal),
        Refusal::Rate(wait) => Problem::new(StatusCode::TOO_MANY_REQUESTS, "too many requests")
            .detail(text)
            .header(header::RETRY_AFTER, HeaderValue::from(wait.as_secs() + 1)),
    }
}
