//! Reads CSV as people save it.
//!
//! ```text
//! split.rs: rows of cells ─► table.rs: the header, and the rows that are data
//!     ─► profile.rs: what the cells of each column have in common ─► values.rs: a type for each column
//! ```

mod date;
mod header;
pub(crate) mod number;
mod profile;
mod split;
mod table;
mod values;

use std::io::{Read, Seek};

use self::{
    table::{Survey, Table},
    values::{Reader, check_spellings},
};
use crate::{
    ImportError, Sink, Statement,
    target::{Placed, Target},
    text::Text,
};

/// The way in which a file's rows become values.
pub(crate) struct Plan {
    table: Table,
    columns: Vec<Taken>,
    /// The beginning of each `INSERT`.
    start: String,
    is_exact: bool,
}

/// A column of the file that the table takes.
struct Taken {
    /// The place of its cells in a row.
    at: usize,
    placed: Placed,
    reader: Reader,
}

impl Plan {
    /// `start` is the beginning of the text.
    pub(crate) fn new(
        text: &mut Text<impl Read + Seek>,
        start: &str,
        target: &mut Target<'_>,
    ) -> Result<Self, ImportError> {
        let mut table = Table::find(text, start, target)?;
        let Survey { names, profiles } = table.survey(text, target)?;
        if target.rows == 0 {
            let cure =
                "if you sent it with curl, use --data-binary @FILE, because -d removes line ends";
            target.note(format!("the file has a header, but no rows; {cure}"));
        }
        let placed = target.place(&names, table.line)?;
        let known = placed
            .into_iter()
            .zip(&profiles)
            .filter_map(|(it, (at, profile))| Some((*at, it?, profile)));
        let known: Vec<_> = known.collect();
        let judged: Vec<_> = known.iter().map(|(_, placed, profile)| (placed, *profile)).collect();
        let readers = Reader::of_all(&judged, table.dialect.separator, target)?;
        let columns = known.iter().zip(readers).map(|((at, placed, _), reader)| Taken {
            at: *at,
            placed: placed.clone(),
            reader,
        });
        let columns: Vec<_> = columns.collect();
        let doubtful = columns
            .iter()
            .zip(&known)
            .filter(|(taken, it)| taken.reader.may_join(&taken.placed, it.2));
        check_spellings(text, &table, &doubtful.map(|(taken, _)| taken).collect::<Vec<_>>())?;
        target.create(table.line, columns.iter().map(|it| (&it.placed, it.reader.kind())));
        let start = target.inserts(columns.len()).start(columns.iter().map(|it| &it.placed));
        target.added_bytes = target.rows * (start.len() + 4 * columns.len() + 2);
        Ok(Self { table, columns, start, is_exact: target.options.is_exact })
    }

    pub(crate) fn rows(
        &self,
        text: &mut Text<impl Read + Seek>,
        take: &mut Sink<'_>,
    ) -> Result<(), ImportError> {
        let mut values = String::new();
        self.table.rows(text, &mut |row| {
            values.clear();
            for Taken { at, placed, reader } in &self.columns {
                let is_empty_text = self.table.has_empty_texts && row.is_quoted(*at);
                let value = reader.literal((row.cell(*at), is_empty_text), placed, self.is_exact);
                values.push(if values.is_empty() { '(' } else { ',' });
                values.push_str(&value.map_err(|why| ImportError::at(row.line, why))?);
            }
            values.extend((!values.is_empty()).then_some(')'));
            Ok(take(Statement { line: row.line, start: &self.start, values: &values }))
        })
    }
}
