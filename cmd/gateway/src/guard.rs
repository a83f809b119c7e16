//! The guard of every HTTP port against web pages of other sites, which act through a visitor's browser.
//!
//! | such a page could | the guard |
//! |---|---|
//! | send a write, or open a WebSocket | refuses it by its `Origin`, unless the port requires a token or `cors.rs` allows the origin |
//! | point its own name at this machine (DNS rebinding), and then also read | refuses the name in `Host` |
//! | be stored as a value, and run with the port's origin | puts every answer in a sandbox |
//!
//! It also refuses a request that names another cluster in [`CLUSTER_HEADER`], because addresses get reused.
//!
//! Invariant: the guard sees a request before any route does, and reads only its head.

use std::{
    future::ready,
    net::{Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

use axum::{
    Router,
    body::Body,
    extract::State,
    http::{HeaderValue, Request, StatusCode, header},
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse as _, Response},
};
use futures::future::{BoxFuture, Either, FutureExt as _, MapOk, TryFutureExt as _};
use hyper::{body::Incoming, service::Service};
use tako_node_core::configuration::ConfigCell;
use tako_types::ClusterId;

use crate::{
    cors,
    http::{Problem, serve_coordinator},
    trough::names_segment_by_host,
};

/// The header in which a client may name the cluster that its request is meant for.
pub const CLUSTER_HEADER: &str = "x-tako-cluster";

/// Top-level names that are not in the public DNS, so no other site can have a name below them.
const LOCAL_DOMAINS: [&str; 3] = ["localhost", "localdomain", "internal"];

/// The names under which a port serves requests.
#[derive(Debug, Clone)]
pub enum Hosts {
    /// Every name.
    Any,
    /// IP addresses, local names, and these. `*.DOMAIN` stands for all names below a domain.
    LocalAnd(Vec<String>),
}

impl Default for Hosts {
    fn default() -> Self {
        Self::LocalAnd(Vec::new())
    }
}

impl Hosts {
    /// True if the value of a `Host` header is one of these names, with any port.
    fn allow(&self, host: &HeaderValue) -> bool {
        let Self::LocalAnd(names) = self else { return true };
        let Ok(host) = host.to_str() else { return false };
        let name = without_port(host);
        let name = name.strip_suffix('.').unwrap_or(name);
        is_local(name) || names.iter().any(|allowed| is_named(name, allowed))
    }
}

/// The name or address in the value of a `Host` header.
pub(crate) fn without_port(host: &str) -> &str {
    // The port is after the last colon that no bracket of an IPv6 address follows.
    match host.rsplit_once(':') {
        Some((name, port)) if !port.contains(']') => name,
        _ => host,
    }
}

/// True if the public DNS does not decide which machine has this name.
fn is_local(name: &str) -> bool {
    let Some((_, domain)) = name.rsplit_once('.') else { return true };
    name.parse::<Ipv4Addr>().is_ok()
        || LOCAL_DOMAINS.iter().any(|local| domain.eq_ignore_ascii_case(local))
        || name.trim_matches(['[', ']']).parse::<Ipv6Addr>().is_ok()
}

fn is_named(name: &str, allowed: &str) -> bool {
    let allowed = allowed.strip_suffix('.').unwrap_or(allowed);
    match allowed.strip_prefix('*') {
        Some(end) => name.to_ascii_lowercase().ends_with(&end.to_ascii_lowercase()),
        None => name.eq_ignore_ascii_case(allowed),
    }
}

/// The rules of one port.
#[derive(Debug)]
pub(crate) struct Guard {
    pub(crate) hosts: Hosts,
    /// True if requests need a token. A browser adds none by itself.
    pub(crate) needs_token: bool,
    /// True for Trough's reader and writer, whose clients may name a segment in `Host`.
    pub(crate) has_segment_hosts: bool,
    /// The configuration that names the cluster of this process.
    pub(crate) config: Option<Arc<ConfigCell>>,
}

impl Guard {
    /// The request's origin, if `cors_origins` has it.
    fn allowed_origin<B>(&self, request: &Request<B>) -> Option<HeaderValue> {
        let origin = request.headers().get(header::ORIGIN)?;
        let current = self.config.as_ref()?.current();
        current.config.cluster.cors_origins.iter().any(|it| it == origin).then(|| origin.clone())
    }

    fn has_origins(&self) -> bool {
        self.config.as_ref().is_some_and(|it| !it.current().config.cluster.cors_origins.is_empty())
    }

    fn check<B>(&self, request: &Request<B>) -> Result<(), Problem> {
        let headers = request.headers();
        let origin = || headers.get(header::ORIGIN);
        let mut hosts = headers.get_all(header::HOST).iter();
        if let Some(host) = hosts.find(|host| !self.hosts.allow(host)) {
            // A browser sends `Origin` with every POST, and these ports take no other method.
            let is_segment = self.has_segment_hosts
                && origin().is_none()
                && names_segment_by_host(request.uri());
            if !is_segment {
                return Err(unknown_host(host));
            }
        }
        if let Some(meant) = headers.get(CLUSTER_HEADER)
            && let Some(own) = self.config.as_ref().and_then(|config| config.current().cluster_id())
            && meant.to_str().ok().and_then(ClusterId::from_hex) != Some(own)
        {
            let text = "this process belongs to another cluster than X-Tako-Cluster names";
            return Err(
                Problem::new(StatusCode::MISDIRECTED_REQUEST, "another cluster").detail(text)
            );
        }
        // A WebSocket begins with a GET, but can write.
        let only_reads = request.method().is_safe() && !headers.contains_key(header::UPGRADE);
        if self.needs_token || only_reads {
            return Ok(());
        }
        let Some(origin) = origin().filter(|_| self.allowed_origin(request).is_none()) else {
            return Ok(());
        };
        let site = origin.to_str().ok().and_then(|text| Some(text.split_once("://")?.1));
        let own = headers.get(header::HOST).and_then(|host| host.to_str().ok());
        if site.zip(own).is_some_and(|(site, own)| site.eq_ignore_ascii_case(own)) {
            return Ok(());
        }
        Err(Problem::new(StatusCode::FORBIDDEN, "cross-site request").detail(
            "a web page of another site may not write here, because this port requires no token; \
             start nodes and proxies with --tokens (docs/operating/security.md)",
        ))
    }
}

fn unknown_host(host: &HeaderValue) -> Problem {
    let host = String::from_utf8_lossy(host.as_bytes());
    let name = without_port(&host);
    Problem::new(StatusCode::FORBIDDEN, "unknown host").detail(format!(
        "this process does not serve the name {name}, because a web page of another site could use \
         it; ask by localhost or an IP address, or start the process with --allow-host {name}"
    ))
}

/// Keeps a browser from running an answer's scripts, and from guessing another type for it. Only the
/// console sets a policy of its own.
fn sandboxed(mut answer: Response) -> Response {
    let headers = answer.headers_mut();
    headers.entry(header::CONTENT_SECURITY_POLICY).or_insert(HeaderValue::from_static("sandbox"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    answer
}

/// A port's routes behind its guard. Unlike a layer of the router, it allocates nothing for a request.
pub(crate) struct Guarded<S>(pub(crate) Arc<Guard>, pub(crate) S);

type Finish = fn(Response) -> Response;

impl<S> Service<Request<Incoming>> for Guarded<S>
where
    S: Service<
            Request<Incoming>,
            Response = Response,
            Future: Send + 'static,
            Error: Send + 'static,
        >,
{
    type Response = Response;
    type Error = S::Error;
    type Future = MapOk<Either<S::Future, BoxFuture<'static, Result<Response, S::Error>>>, Finish>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        let answer = match (self.0.check(&request), self.0.allowed_origin(&request)) {
            // Otherwise a cache could give this answer to a page that needs another one.
            (Ok(()), None) if self.0.has_origins() => {
                Either::Right(self.1.call(request).map_ok(cors::varying).boxed())
            }
            (Ok(()), None) => Either::Left(self.1.call(request)),
            (Ok(()), Some(origin)) => Either::Right(match cors::preflight(&request) {
                Some(answer) => ready(Ok(cors::shared(answer, origin))).boxed(),
                None => self.1.call(request).map_ok(|answer| cors::shared(answer, origin)).boxed(),
            }),
            (Err(problem), _) => Either::Right(ready(Ok(problem.into_response())).boxed()),
        };
        answer.map_ok(sandboxed as Finish)
    }
}

/// Puts the guard and the checks of the table of routes before the handlers of a coordinator.
pub fn guarded(routes: Router, hosts: Hosts) -> Router {
    let guard =
        Arc::new(Guard { hosts, needs_token: false, has_segment_hosts: false, config: None });
    routes.layer(from_fn_with_state(guard, pass_on))
}

async fn pass_on(State(guard): State<Arc<Guard>>, request: Request<Body>, next: Next) -> Response {
    sandboxed(match guard.check(&request) {
        Ok(()) => serve_coordinator(request, next).await,
        Err(problem) => problem.into_response(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_local_names_and_given_names_are_allowed() {
        let hosts = Hosts::LocalAnd(vec!["Tako.example".into(), "*.shop.example.".into()]);
        let allows = |host: &'static str| hosts.allow(&HeaderValue::from_static(host));
        for host in [
            "",
            "n1:80",
            "localhost",
            "LOCALHOST.:8080",
            "crawl-7.localhost:6444",
            "localhost.localdomain",
            "host.docker.internal:8080",
            "127.0.0.1:8080",
            "192.0.2.1",
            "[::1]",
            "[::1]:8080",
            "[::ffff:127.0.0.1]:8080",
            "tako.example.:443",
            "a.b.SHOP.example",
        ] {
            assert!(allows(host), "{host}");
        }
        for host in [
            "other.example",
            "other.example.",
            "other.example..",
            "other.example:8080",
            "localhost.other.example",
            "127.0.0.1.other.example",
            "other.notlocalhost",
            "printer.local",
            "a.tako.example",
            "shop.example",
            "myshop.example",
        ] {
            assert!(!allows(host), "{host}");
            assert!(Hosts::Any.allow(&HeaderValue::from_static(host)));
        }
    }
}
