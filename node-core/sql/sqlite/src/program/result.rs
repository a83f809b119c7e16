//! The results of a program's statements, as lines of JSON.
//!
//! ```text
//! [{"name":"id","decltype":"INTEGER"}]          the columns
//! [{"type":"integer","value":"7"}]              one line for each row
//! {"counters":{…}}                              the end; only this line begins with a brace
//! ```
//! Columns and rows have the form of libSQL's protocol, so a gateway passes them on without parsing them.

use std::ops::Not;

use base64::{Engine as _, prelude::BASE64_STANDARD_NO_PAD};
use bytes::Bytes;
use rusqlite::{Column, types::ValueRef};
use serde::{Deserialize, Serialize};

use super::Counters;
use crate::output::{put_json, put_value};

/// The result of one statement.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StatementResult {
    /// The columns and the rows, without the last line's end. Empty for a statement that never reached SQLite.
    pub lines: Bytes,
    /// Everything else.
    pub end: End,
}

/// The last line of a result.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct End {
    /// The counters after the statement.
    pub counters: Counters,
    /// True for `INSERT`, `UPDATE` and `DELETE`. Only these set the counters.
    #[serde(skip_serializing_if = "Not::not")]
    pub changes_rows: bool,
    /// The facts about a statement that was only described.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub description: Option<Box<Description>>,
}

/// The facts about a prepared statement, besides its columns.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Description {
    /// The names of its parameters; `None` for `?`.
    pub parameters: Vec<Option<String>>,
    /// True if it begins with `EXPLAIN`.
    pub is_explain: bool,
    /// True if it does not write.
    pub is_read_only: bool,
}

impl StatementResult {
    /// Takes the first result from the output of a program; `None` if that is malformed.
    pub fn take(output: &mut Bytes) -> Option<Self> {
        let length = output.windows(2).position(|pair| pair == b"\n{")?;
        let end = length + 1 + output[length + 1..].iter().position(|byte| *byte == b'\n')?;
        let whole = output.split_to(end + 1);
        Some(Self {
            lines: whole.slice(..length),
            end: serde_json::from_slice(&whole[length..]).ok()?,
        })
    }

    /// The columns, as an array in JSON.
    #[must_use]
    pub fn columns(&self) -> &[u8] {
        self.each_line().next().filter(|line| !line.is_empty()).unwrap_or(b"[]")
    }

    /// The rows, each as an array in JSON.
    pub fn rows(&self) -> impl Iterator<Item = &[u8]> {
        self.each_line().skip(1)
    }

    fn each_line(&self) -> impl Iterator<Item = &[u8]> {
        self.lines.split(|byte| *byte == b'\n')
    }
}

/// Results while they are written.
#[derive(Default)]
pub(crate) struct Lines(pub(crate) Vec<u8>);

impl Lines {
    pub(crate) fn columns<'c>(&mut self, columns: impl Iterator<Item = Column<'c>>) {
        self.array(columns, |out, column| {
            out.extend_from_slice(b"{\"name\":");
            put_json(out, &column.name());
            out.extend_from_slice(b",\"decltype\":");
            put_json(out, &column.decl_type());
            out.push(b'}');
        });
    }

    pub(crate) fn row<'r>(&mut self, values: impl Iterator<Item = ValueRef<'r>>) {
        self.array(values, put_typed);
    }

    pub(crate) fn end(&mut self, end: &End) {
        put_json(&mut self.0, end);
        self.0.push(b'\n');
    }

    fn array<T>(&mut self, items: impl Iterator<Item = T>, put: fn(&mut Vec<u8>, T)) {
        self.0.push(b'[');
        for (at, item) in items.enumerate() {
            if 0 < at {
                self.0.push(b',');
            }
            put(&mut self.0, item);
        }
        self.0.extend_from_slice(b"]\n");
    }
}

fn put_typed(out: &mut Vec<u8>, value: ValueRef<'_>) {
    let (before, after) = match value {
        ValueRef::Null => (r#"{"type":"null""#, "}"),
        ValueRef::Integer(_) => (r#"{"type":"integer","value":""#, r#""}"#),
        ValueRef::Real(_) => (r#"{"type":"float","value":"#, "}"),
        ValueRef::Text(_) => (r#"{"type":"text","value":"#, "}"),
        ValueRef::Blob(_) => (r#"{"type":"blob","base64":""#, r#""}"#),
    };
    out.extend_from_slice(before.as_bytes());
    match value {
        ValueRef::Null => {}
        // Go's client refuses padding.
        ValueRef::Blob(bytes) => {
            out.extend_from_slice(BASE64_STANDARD_NO_PAD.encode(bytes).as_bytes())
        }
        value => put_value(out, value),
    }
    out.extend_from_slice(after.as_bytes());
}
