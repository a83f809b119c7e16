//! Turns a file of CSV or ndjson into the statements that load it into a table. It does no I/O.
//!
//! ```text
//! bytes ─► text.rs ─► csv.rs, or json.rs ─► columns of the table (target.rs) ─► one INSERT for each row
//! ```
//! Invariants:
//! - Names and values of the file are only ever quoted. None can become SQL.
//! - A value that has two meanings is refused with the option that decides. What is skipped or converted gets a note.
//!
//! Calls: tako-types. Called by: the gateway, and the shell. docs/guides/import.md has the rules for users.

mod csv;
mod json;
mod options;
mod target;
mod text;

pub use self::{
    options::Options,
    target::{COLUMNS_QUERY, Column},
};

/// The statements for a file. They must run as one transaction.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Import {
    /// Each with the line of the file that it comes from. None has a line break.
    pub statements: Vec<(usize, String)>,
    /// Number of rows.
    pub rows: usize,
    /// What was skipped, guessed or converted.
    pub notes: Vec<String>,
}

/// The reason why a file is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ImportError {
    /// Cause and cure, most often after the line.
    #[error("{0}")]
    Invalid(String),
    /// Its statements would exceed [`Options::sql_bytes_max`].
    #[error("the file has too many values for one request; split it, or use IMPORT in tako sql")]
    TooLarge,
}

impl ImportError {
    fn at(line: usize, text: impl std::fmt::Display) -> Self {
        Self::Invalid(format!("line {line}: {text}"))
    }
}

impl Import {
    /// Reads a file for a table. `existing` has its columns, and is empty if the table must be created.
    ///
    /// # Errors
    /// [`ImportError`].
    pub fn new(
        file: &[u8],
        table: &str,
        existing: &[Column],
        options: &Options,
    ) -> Result<Self, ImportError> {
        if table.is_empty() || table.contains(char::is_control) {
            return Err(ImportError::Invalid(
                "the table needs a name without control characters".into(),
            ));
        }
        let mut target = target::Target::new(table, existing, options);
        let text = text::decoded(file, options, &mut target.import.notes)?;
        match json::is_json(&text) {
            true => json::read(&text, &mut target)?,
            false => csv::read(&text, &mut target)?,
        }
        Ok(target.import)
    }

    /// Most bytes of memory that reading this file takes, without its statements.
    #[must_use]
    pub fn memory_for(file: &[u8]) -> usize {
        let cells = file.iter().filter(|byte| b",;\t|\n\r".contains(byte)).count();
        4 * file.len() + 96 * cells
    }

    /// The statements as one script, each on the line of its row. So an error of the script names a line of the file.
    #[must_use]
    pub fn script(&self) -> String {
        let (mut script, mut last) = (String::new(), 1);
        for (line, sql) in &self.statements {
            script.extend((last..*line).map(|_| '\n').chain(sql.chars()).chain([';']));
            last = last.max(*line);
        }
        script
    }
}

#[cfg(test)]
mod tests;
