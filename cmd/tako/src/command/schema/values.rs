//! Reads the answer to a query on many segments that has one value for each, in the format `stream`.
//!
//! Each value is reduced as it arrives. The lists of scripts of a million segments would take gigabytes.

use std::collections::BTreeMap;

use serde_json::Value;
use tako_segments::Report;

use crate::http::{Answer, HttpError};

/// The result of the query.
pub(super) struct Values<T> {
    pub(super) found: BTreeMap<String, T>,
    pub(super) report: Report,
}

/// An answer of which some pieces have arrived.
struct Reader<T> {
    found: BTreeMap<String, T>,
    /// The segment of the next row.
    segment: String,
    line: Vec<u8>,
}

impl<T> Values<T> {
    /// Reads the whole answer. The inner error is one that the answer itself has.
    pub(super) async fn read(
        mut answer: Answer,
        reduce: impl Fn(&Value) -> T,
    ) -> Result<Result<Self, String>, HttpError> {
        let mut reader = Reader::new();
        while let Some(piece) = answer.piece().await? {
            if let Some(end) = reader.add(&piece, &reduce).transpose() {
                return Ok(end.map(|report| Self { found: reader.found, report }));
            }
        }
        Ok(Err("the answer is incomplete".to_owned()))
    }
}

impl<T> Reader<T> {
    fn new() -> Self {
        Self { found: BTreeMap::new(), segment: String::new(), line: Vec::new() }
    }

    /// Reads a piece. Returns the report if the answer ends in it.
    fn add(
        &mut self,
        piece: &[u8],
        reduce: impl Fn(&Value) -> T,
    ) -> Result<Option<Report>, String> {
        for part in piece.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(part);
            if !part.ends_with(b"\n") {
                break;
            }
            let line = serde_json::from_slice(&std::mem::take(&mut self.line));
            let line: Value =
                line.map_err(|error| format!("the answer is not Tako's ({error})"))?;
            if line.is_array() {
                self.found.insert(self.segment.clone(), reduce(&line[0]));
            } else if let Some(id) = line["segment"].as_str() {
                id.clone_into(&mut self.segment);
            } else if let Some(error) = line["error"].as_str() {
                return Err(error.to_owned());
            } else if let Ok(report) = serde_json::from_value(line) {
                return Ok(Some(report));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_read_however_it_is_cut() {
        let body = r#"{"segment":"ä","columns":["n"]}
[1]
{"progress":1}
{"segment":"b","columns":["n"]}
[2]
{"segments":2,"failures":0,"failed":[]}
"#;
        for length in 1..=body.len() {
            let mut reader = Reader::new();
            let mut pieces = body.as_bytes().chunks(length);
            let report = pieces.find_map(|piece| reader.add(piece, Value::as_u64).expect("read"));
            assert_eq!(report.map(|it| it.segments), Some(2));
            assert_eq!(reader.found, [("ä".to_owned(), Some(1)), ("b".to_owned(), Some(2))].into());
        }
    }
}
