//! The temporary table `results`, which gathers the rows of many segments for a script that reduces them.

use rusqlite::types::ValueRef;

use super::{Failure, ScriptError, Session};
use crate::{ItemKind, items, output::distinct};

impl Session {
    /// Adds rows to `results`, each with the id of its segment. The first piece creates the table.
    ///
    /// # Errors
    /// [`ScriptError::TooLarge`] if the temporary file is full.
    pub fn load_results(&mut self, columns: &[String], piece: &[u8]) -> Result<(), ScriptError> {
        self.insert_results(columns, piece).map_err(|failure| failure.judged(&self.limits))
    }

    fn insert_results(&self, columns: &[String], piece: &[u8]) -> Result<(), Failure> {
        let quoted = |name: &String| format!("\"{}\"", name.replace('"', "\"\""));
        let names: Vec<String> = with_segment(columns).iter().map(quoted).collect();
        let names = names.join(",");
        self.connection
            .execute_batch(&format!("BEGIN; CREATE TEMP TABLE IF NOT EXISTS results ({names})"))?;
        let insert = format!("INSERT INTO results VALUES (?{})", ",?".repeat(columns.len()));
        let mut insert = self.connection.prepare(&insert)?;
        let mut segment = ValueRef::Null;
        for item in items(piece) {
            let item = item?;
            match item.kind {
                ItemKind::Segment => segment = item.values.first().copied().unwrap_or(segment),
                ItemKind::Row => {
                    for (at, value) in [segment].into_iter().chain(item.values).enumerate() {
                        insert.raw_bind_parameter(at + 1, value)?;
                    }
                    insert.raw_execute()?;
                }
                _ => {}
            }
        }
        Ok(self.connection.execute_batch("COMMIT")?)
    }
}

/// The column `segment`, then `columns`. A repeated name gets a number, as in SQLite's views: `id:1`.
#[must_use]
pub fn with_segment(columns: &[String]) -> Vec<String> {
    distinct(
        ["segment"].into_iter().chain(columns.iter().map(String::as_str)),
        str::to_ascii_lowercase,
    )
}
