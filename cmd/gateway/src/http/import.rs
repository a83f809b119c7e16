//! `POST /segments/<id>?import=TABLE` loads CSV or ndjson in one transaction. docs/guides/import.md documents it.
//!
//! `tako-import` makes the statements, and they run as any other script.

use axum::{
    Json,
    body::Body,
    http::{StatusCode, request::Parts},
    response::{IntoResponse, Response},
};
use serde::Deserialize;
use serde_json::json;
use tako_import::{COLUMNS_QUERY, Column, Import, ImportError, Options};
use tako_segments::{Script, SegmentError, SegmentId};

use super::{
    access::allowed,
    body::receive,
    key::{Plus, decode},
    problem::Problem,
    sql::{SCRIPT_MILLIS, idempotency_key},
    values::version_headers,
};
use crate::{
    Gateway,
    access::{Grant, Scope},
};

/// Longest file, and most bytes of its statements. These must fit into a call to another node, as JSON.
const FILE_BYTES_MAX: usize = 16 << 20;
const SQL_BYTES_MAX: usize = 32 << 20;

pub(super) async fn import(
    gateway: &Gateway,
    head: &Parts,
    id: &SegmentId,
    body: Body,
) -> Result<Response, Problem> {
    // Errors tell the table's columns and keys.
    allowed(head, Scope::Read, id.as_str())?;
    let (table, options) = query_of(head)?;
    let limit = (FILE_BYTES_MAX, "the longest import; IMPORT in tako sql takes longer files");
    let mut received = receive(gateway, &head.headers, body, limit).await?;
    let token = head.extensions.get::<Grant>().map(|grant| grant.name().to_owned());
    let usual = Script { token, time_millis: SCRIPT_MILLIS, ..Script::default() };
    let columns = columns_of(gateway, id, &table, usual.clone()).await?;
    let file = received.bytes.clone();
    received
        .grow_to(gateway, Import::memory_for(&file) + 2 * SQL_BYTES_MAX.min(8 * file.len()))
        .await?;
    let read = tokio::task::spawn_blocking(move || {
        let import = Import::new(&file, &table, &columns, &options)?;
        Ok::<_, ImportError>((import.script(), import.rows, import.notes))
    });
    let (sql, rows, notes) = read.await.map_err(|error| internal(&error))??;
    let script = Script { sql, key: idempotency_key(&head.headers)?, ..usual };
    let version = match script.sql.is_empty() {
        true => None,
        false => gateway.segments().run(&gateway.serving, id, script, true).await?.version,
    };
    let headers = version.map(version_headers).unwrap_or_default();
    Ok((headers, Json(json!({ "rows": rows, "notes": notes }))).into_response())
}

/// The table, and the other options.
fn query_of(head: &Parts) -> Result<(String, Options), Problem> {
    let (mut table, mut options) = (String::new(), Options::default());
    options.sql_bytes_max = Some(SQL_BYTES_MAX);
    for pair in head.uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let value = decode(value.as_bytes(), Plus::Space)?;
        let value =
            str::from_utf8(&value).map_err(|_| Problem::invalid(format!("{name} is not UTF-8")))?;
        match name {
            "import" => value.clone_into(&mut table),
            _ => options.set(name, value)?,
        }
    }
    Ok((table, options))
}

/// The columns of a table; none if it does not exist.
async fn columns_of(
    gateway: &Gateway,
    id: &SegmentId,
    table: &str,
    usual: Script,
) -> Result<Vec<Column>, Problem> {
    #[derive(Deserialize)]
    struct Found {
        rows: Vec<Column>,
    }
    let script = Script { sql: COLUMNS_QUERY.into(), params: json!([table]), ..usual };
    match gateway.segments().run(&gateway.serving, id, script, false).await {
        Err(SegmentError::NotFound) => Ok(Vec::new()),
        answer => {
            let found = serde_json::from_slice::<Found>(&answer?.rows.whole().await?);
            Ok(found.map_err(|error| internal(&error))?.rows)
        }
    }
}

fn internal(error: &impl ToString) -> Problem {
    Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "internal error").detail(error.to_string())
}

impl From<ImportError> for Problem {
    fn from(error: ImportError) -> Self {
        match error {
            ImportError::Invalid(text) => Self::invalid(text),
            ImportError::TooLarge => {
                Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too large").detail(error.to_string())
            }
        }
    }
}
