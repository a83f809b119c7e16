//! Finds a request's route in the table, and runs its handler.
//!
//! ```text
//! path ─► its rows of table.rs ─► method, selector ─► right (access.rs) ─► options, headers (admit.rs) ─► handler
//! ```
//! Invariant: a handler runs only through its row, and a row has a right. A request without a row is refused.

mod admit;
#[cfg(test)]
mod described;
mod route;
mod table;

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

use axum::{
    Router,
    body::Body,
    extract::State,
    http::{Request, StatusCode, request::Parts},
    middleware::Next,
    response::{IntoResponse, Response},
    routing::any,
};

pub(crate) use self::route::Port;
use self::{
    route::{Handler, Route, Selector},
    table::{DB, ROUTES, VALUE},
};
use super::{
    access::{Right, authorize},
    changes, db,
    problem::Problem,
    sleep::hold,
    values,
};
use crate::Gateway;

/// The routes of one path.
type Routes = &'static [&'static Route];

/// The table by port and path.
static PATHS: LazyLock<BTreeMap<(Port, &'static str), Vec<&'static Route>>> = LazyLock::new(|| {
    let mut paths = BTreeMap::<_, Vec<&'static Route>>::new();
    for route in ROUTES {
        paths.entry((route.port, route.path)).or_default().push(route);
    }
    // A wildcard matches no empty key. Such a request goes to the handler too, which says what is missing.
    for route in ROUTES.iter().filter(|it| it.port == Port::Main && it.path.contains("{*")) {
        let routes = paths.entry((route.port, route.folder())).or_default();
        let is_own = |other: &&Route| other.path == route.folder();
        let is_served = |other: &&Route| other.methods.iter().any(|it| route.methods.contains(it));
        if !routes.iter().any(|other| is_own(other) && is_served(other)) {
            routes.push(route);
        }
    }
    paths
});

/// Each route as a line of text: port, methods, path and selector.
#[must_use]
pub fn route_names() -> Vec<String> {
    ROUTES.iter().map(Route::name).collect()
}

fn routes_at(port: Port, path: &str) -> Routes {
    let found = PATHS.iter().find(|(key, _)| key.0 == port && key.1 == path);
    found.map_or(&[], |(_, routes)| routes.as_slice())
}

/// The router of one port of a node or proxy.
pub(crate) fn router(port: Port, gateway: Arc<Gateway>) -> Router {
    let serving = |routes: Routes| {
        any(move |State(gateway): State<Arc<Gateway>>, request: Request<Body>| {
            serve(routes, gateway, request)
        })
    };
    let paths = PATHS.iter().filter(|(key, _)| key.0 == port);
    let router = paths.fold(Router::new(), |router, (key, routes)| {
        router.route(key.1, serving(routes.as_slice()))
    });
    router.fallback_service(serving(&[]).with_state(gateway.clone())).with_state(gateway)
}

async fn serve(routes: Routes, gateway: Arc<Gateway>, request: Request<Body>) -> Response {
    let (mut head, body) = request.into_parts();
    let found = find(routes, &head);
    if let Some(route) = found.filter(|route| route.is_feed) {
        return Box::pin(serve_feed(route, &gateway, head, body)).await;
    }
    let (right, folder) = match found {
        Some(route) => (route.right, route.folder()),
        None => (routes.first().map_or(Right::Token, |it| it.right.for_mistakes()), ""),
    };
    if let Err(denial) = authorize(&gateway, right, folder, &mut head) {
        return denial.into_response();
    }
    match found {
        Some(route) => answer(route, &gateway, &mut head, body).await,
        None => unserved(routes, &head),
    }
}

/// [`serve`] for the feed, whose clients may be an `EventSource`.
async fn serve_feed(
    route: &Route,
    gateway: &Arc<Gateway>,
    mut head: Parts,
    body: Body,
) -> Response {
    let admitted = changes::take_token(&mut head)
        .and_then(|()| Ok(authorize(gateway, route.right, route.folder(), &mut head)?));
    let answer = match admitted {
        Ok(()) => answer(route, gateway, &mut head, body).await,
        Err(problem) => problem.into_response(),
    };
    changes::for_event_source(&head, answer).await
}

/// Answers an item of a batch, whose rights the batch has checked.
pub(super) async fn serve_item(gateway: &Arc<Gateway>, request: Request<Body>) -> Response {
    static OF_A_VALUE: LazyLock<Routes> = LazyLock::new(|| routes_at(Port::Main, VALUE));
    let (mut head, body) = request.into_parts();
    match find(*OF_A_VALUE, &head) {
        Some(route) => answer(route, gateway, &mut head, body).await,
        None => unserved(*OF_A_VALUE, &head),
    }
}

/// Passes a request on to the coordinator's own handlers, if the table admits it.
pub(crate) async fn serve_coordinator(request: Request<Body>, next: Next) -> Response {
    let (mut head, body) = request.into_parts();
    let routes = routes_at(Port::Coordinator, head.uri.path());
    let Some(route) = find(routes, &head) else { return unserved(routes, &head) };
    match admit::check(route, &mut head) {
        Ok(false) => next.run(Request::from_parts(head, body)).await,
        Ok(true) => {
            let conditions = head.headers.clone();
            admit::judged(&conditions, next.run(Request::from_parts(head, body)).await)
        }
        Err(problem) => problem.into_response(),
    }
}

fn find(routes: Routes, head: &Parts) -> Option<&'static Route> {
    routes.iter().copied().find(|route| route.takes_method(head) && route.is_selected(head))
}

async fn answer(route: &Route, gateway: &Arc<Gateway>, head: &mut Parts, body: Body) -> Response {
    let is_judged = match admit::check(route, head) {
        Ok(is_judged) => is_judged,
        Err(problem) => return refusal(route, problem),
    };
    if route.waits_for_nodes
        && let Err(problem) = Box::pin(hold(gateway, head)).await
    {
        return problem.into_response();
    }
    let answer = match route.handler {
        Handler::ReadValue => values::get(gateway, head).await.into_response(),
        Handler::Boxed(handler) => handler(gateway, head, body).await,
        Handler::OfCoordinator => unserved(&[], head),
    };
    if is_judged { admit::judged(&head.headers, answer) } else { answer }
}

/// An error in the form that the route's clients read.
fn refusal(route: &Route, problem: Problem) -> Response {
    if route.path == DB { db::refusal(problem) } else { problem.into_response() }
}

/// The answer to a request that none of the routes of its path takes.
fn unserved(routes: Routes, head: &Parts) -> Response {
    let Some(first) = routes.first() else { return unknown_path(head).into_response() };
    // Below `/db/`, the selector is a part of the path.
    let routes = || routes.iter().filter(|route| route.path != DB || route.is_selected(head));
    if routes().next().is_none() {
        return refusal(first, db::unknown_path());
    }
    let selectors: Vec<_> = routes()
        .filter(|route| route.takes_method(head))
        .filter_map(|route| match route.selector {
            Selector::Switch(name) => Some(format!("?{name}")),
            Selector::Named(name) => Some(format!("?{name}=…")),
            _ => None,
        })
        .collect();
    if !selectors.is_empty() {
        let text = format!("this request needs an option; add {}", admit::one_of(&selectors));
        let hint = if first.path == table::SEGMENT { "; scripts go to /sql/<id>" } else { "" };
        return Problem::invalid(text + hint).into_response();
    }
    let mut allowed = vec!["GET", "HEAD", "PUT", "POST", "DELETE"];
    allowed.retain(|method| routes().any(|route| route.methods.contains(method)));
    refusal(first, Problem::method(&allowed.join(", ")))
}

pub(super) fn unknown_path(head: &Parts) -> Problem {
    let (method, path) = (&head.method, head.uri.path());
    Problem::new(StatusCode::NOT_FOUND, "not found").detail(format!(
        "{method} {path} is unknown at this port; the main port of a node or proxy has /, /values/<key>, \
         /values/?prefix=, /changes/, /stat/<key>, /store/<key>, /sql/<id>, /db/<id>/, /segments/<id>, \
         /schemas/<id>, /files, /batch, /token, /cluster, /traffic, /backups, /events, \
         /log-level, /metrics, /healthz, /readyz and /openapi.json"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn future_bytes<F: Future>(_: impl FnOnce(Routes, Arc<Gateway>, Request<Body>) -> F) -> usize {
        size_of::<F>()
    }

    #[test]
    fn a_read_carries_no_room_for_what_writes_keep() {
        // This future moves to the heap for each request.
        let bytes = future_bytes(serve);
        assert!(bytes < 4 << 10, "{bytes} bytes");
    }
}
