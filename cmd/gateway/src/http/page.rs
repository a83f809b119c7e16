//! The console: `/`, and the files that it loads from `/page/`. All are part of the program.
//!
//! This module owns the files' bytes, their types and the policy under which a browser runs them.
//! The files hold no data: the console fetches it from the public routes of this process.

use axum::{
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header, request::Parts},
    response::{IntoResponse, Response},
};

use super::{key::path_parameter, problem::Problem, routes::unknown_path};

/// Browsers load only what this process serves, and run no script or style that stands inside the page.
/// They also refuse to make markup of a text.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
                      img-src 'self' data:; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'; require-trusted-types-for 'script'";

/// A file of the console.
struct Asset {
    name: &'static str,
    text: &'static str,
}

macro_rules! assets {
    ($($name:literal,)*) => {
        &[$(Asset { name: $name, text: include_str!(concat!("page/", $name)) }),*]
    };
}

const PAGE: Asset = Asset { name: "index.html", text: include_str!("page/index.html") };

/// Files that the page loads, by their names below `/page/`.
static PARTS: &[Asset] = assets![
    "core/address.js",
    "core/api.js",
    "core/bytes.js",
    "core/monitor.js",
    "databases/actions.js",
    "databases/database.js",
    "databases/editor.js",
    "databases/grid.js",
    "databases/history.js",
    "databases/list.js",
    "databases/rows.js",
    "databases/schema.js",
    "databases/select.js",
    "databases/sql.js",
    "main.js",
    "nodes/cluster.js",
    "nodes/events.js",
    "nodes/metrics.js",
    "nodes/process.js",
    "nodes/ring.js",
    "nodes/view.js",
    "overview/backups.js",
    "overview/health.js",
    "overview/traffic.js",
    "overview/view.js",
    "sign-in.js",
    "styles/base.css",
    "styles/cluster.css",
    "styles/data.css",
    "styles/frame.css",
    "ui/chart.js",
    "ui/code.js",
    "ui/dialog.js",
    "ui/dom.js",
    "ui/format.js",
    "ui/icons.js",
    "ui/preview.js",
    "ui/region.js",
    "ui/widgets.js",
    "values/edit.js",
    "values/folders.js",
    "values/list.js",
    "values/live.js",
    "values/remove.js",
    "values/store.js",
    "values/undo.js",
    "values/upload.js",
    "values/value.js",
];

pub(super) async fn on_page(headers: &HeaderMap) -> Response {
    PAGE.answer(headers)
}

pub(super) async fn on_part(head: &mut Parts) -> Result<Response, Problem> {
    let name = path_parameter(head).await.map_err(|_| unknown_path(head))?;
    match PARTS.iter().find(|part| part.name == name) {
        Some(part) => Ok(part.answer(&head.headers)),
        None => Err(Problem::new(StatusCode::NOT_FOUND, "not found")
            .detail(format!("the page has no part {name}"))),
    }
}

impl Asset {
    fn content_type(&self) -> &'static str {
        match self.name.rsplit('.').next() {
            Some("js") => "text/javascript; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            _ => "text/html; charset=utf-8",
        }
    }

    /// Answers with the file, or with 304 if the browser has this version. `no-cache` makes
    /// browsers ask each time, so the page never runs with the script of another version.
    fn answer(&self, asked: &HeaderMap) -> Response {
        let etag = format!("\"{:08x}-{}\"", crc32c::crc32c(self.text.as_bytes()), self.text.len());
        let had = asked.get(header::IF_NONE_MATCH).and_then(|value| value.to_str().ok());
        let is_own = |tag: &str| tag == "*" || tag.strip_prefix("W/").unwrap_or(tag) == etag;
        let is_had = had.is_some_and(|had| had.split(',').any(|tag| is_own(tag.trim())));
        let mut response = match is_had {
            true => StatusCode::NOT_MODIFIED.into_response(),
            false => self.text.into_response(),
        };
        let headers = response.headers_mut();
        let mut set = |name: HeaderName, value: &'static str| {
            headers.insert(name, HeaderValue::from_static(value));
        };
        set(header::CONTENT_TYPE, self.content_type());
        set(header::CACHE_CONTROL, "no-cache");
        set(header::CONTENT_SECURITY_POLICY, POLICY);
        set(header::X_CONTENT_TYPE_OPTIONS, "nosniff");
        set(header::REFERRER_POLICY, "no-referrer");
        if let Ok(etag) = HeaderValue::try_from(etag) {
            headers.insert(header::ETAG, etag);
        }
        response
    }
}
