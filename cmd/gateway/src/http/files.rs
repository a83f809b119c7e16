//! `/files`: the report of the last scan of SQLite files, and the orders to scan and to take one.
//! docs/guides/files.md documents it.

use std::sync::Arc;

use axum::{
    Json,
    extract::State,
    http::{Method, request::Parts},
};
use tako_segments::{FilesOrder, FilesReport};

use super::{
    key::{Plus, decode},
    problem::Problem,
    segments::option,
};
use crate::Gateway;

pub(super) async fn on_files(
    State(gateway): State<Arc<Gateway>>,
    head: Parts,
) -> Result<Json<FilesReport>, Problem> {
    let order = match (&head.method, option(&head, "scan"), option(&head, "take")) {
        (&Method::GET | &Method::HEAD, ..) => FilesOrder::Report,
        (&Method::POST, Some(_), None) => FilesOrder::Scan,
        (&Method::POST, None, Some(path)) => FilesOrder::Take(
            String::from_utf8_lossy(&decode(path.as_bytes(), Plus::Space)?).into_owned(),
        ),
        (&Method::POST, ..) => return Err(Problem::invalid("add either ?scan or ?take=PATH")),
        _ => return Err(Problem::method("GET, HEAD, POST")),
    };
    Ok(Json(gateway.segments().order_files(&gateway.serving, order).await?))
}
