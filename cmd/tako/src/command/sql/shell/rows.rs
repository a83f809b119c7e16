//! Sends the shell's SQL, and prints the answers as they come.

use serde_json::{Value, value::RawValue};
use tako_sqlite::with_segment;
use tako_types::ErrorKind;

use super::{
    super::{
        render::{Printer, printable},
        screen::Screen,
        server::{Connected, document, unreadable},
    },
    Shell,
};
use crate::{
    failure::Failure,
    http::{Method, Request, escaped},
};

/// The texts of a JSON array.
pub(super) fn texts(array: &Value) -> Vec<String> {
    array.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

pub(super) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Adds to the error of a write that its outcome is unknown, if the connection broke.
pub(super) fn with_doubt(error: Failure) -> Failure {
    match error.kind() {
        ErrorKind::Closed => {
            Failure::new(error.kind(), format!("{error}; the script may have been committed"))
        }
        _ => error,
    }
}

impl Shell<'_> {
    pub(super) fn printer(&self) -> Printer {
        Printer::new(self.style, Screen::standard(self.is_interactive))
    }

    /// Prints a result of one column.
    pub(super) fn list(&self, name: &str, values: &[String]) -> Result<(), Failure> {
        let mut printer = self.printer();
        printer.columns(vec![name.to_owned()])?;
        values.iter().for_each(|value| printer.row(&[&Value::from(value.as_str()).to_string()]));
        printer.end(None);
        printer.screen.close()
    }

    /// Runs a query on all connected segments.
    pub(super) fn query(&self, sql: &str, reduce: Option<&str>) -> Result<(), Failure> {
        self.some_segments()?;
        self.print(
            self.server.query(&self.connected, &self.at_option(), sql, reduce),
            self.printer(),
        )
    }

    /// Runs a script on the one connected segment.
    pub(super) fn write(&self, sql: &str, has_foreign_keys: bool) -> Result<(), Failure> {
        let (id, schema) = (escaped(self.written_segment()?), escaped(&self.args.schema));
        let keys = if has_foreign_keys { "on" } else { "off" };
        let path = format!("/sql/{id}?format=stream&schema={schema}&foreign_keys={keys}");
        let request = self.server.request(Method::POST, &path);
        self.print(request.body(sql.to_owned()), self.printer()).map_err(with_doubt)
    }

    /// Prints an answer in the format `stream`. It is an error if segments have failed.
    pub(super) fn print(&self, request: Request, mut printer: Printer) -> Result<(), Failure> {
        let is_single = matches!(&self.connected, Connected::Named(ids) if ids.len() == 1);
        let (mut segment, mut end, mut has_columns) = (None::<String>, Value::Null, false);
        let read = self.server.lines(request, &mut |line| {
            if line.starts_with('[') {
                let values: Vec<&RawValue> =
                    serde_json::from_str(line).map_err(|error| unreadable(&error))?;
                let values =
                    segment.as_deref().into_iter().chain(values.iter().map(|value| value.get()));
                printer.row(&values.collect::<Vec<_>>());
                return Ok(printer.screen.is_open());
            }
            let line = document(line)?;
            if let Some(names) = line.get("columns").map(texts) {
                segment = line.get("segment").filter(|_| !is_single).map(Value::to_string);
                has_columns = true;
                printer.columns(if segment.is_some() { with_segment(&names) } else { names })?;
            } else if let Some(done) = line.get("progress") {
                let all = counted(self.connected.ids().len() as u64, "database");
                printer.screen.progress(&format!("{done} of {all}; Ctrl-C ends the query"));
            } else {
                end = line;
            }
            Ok(printer.screen.is_open())
        });
        if read.is_ok() {
            let rows = counted(printer.rows, "row");
            printer.end(Some(&match (end["segments"].as_u64(), end["changes"].as_u64()) {
                (Some(count), _) if !is_single => {
                    format!("{rows} from {}", counted(count, "database"))
                }
                (_, Some(count)) if 0 < count || !has_columns => {
                    format!("{} changed", counted(count, "row"))
                }
                _ => rows,
            }));
        }
        printer.screen.close().and(read)?;
        for failed in end["failed"].as_array().into_iter().flatten() {
            let error = printable(failed["error"].as_str().unwrap_or_default());
            eprintln!(
                "{}{error}",
                failed["segment"]
                    .as_str()
                    .map(|id| format!("database {}: ", printable(id)))
                    .unwrap_or_default()
            );
        }
        match end["failures"].as_u64() {
            None | Some(0) => Ok(()),
            Some(count) => Err(Failure::new(
                ErrorKind::Internal,
                format!("the result is incomplete: {}", counted(count, "failure")),
            )),
        }
    }
}
