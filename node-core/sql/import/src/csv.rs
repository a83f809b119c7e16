//! Reads CSV as people save it.
//!
//! ```text
//! split.rs: rows of cells ─► table.rs: the header, and the rows that are data ─► values.rs: a type for each column
//! ```

mod date;
pub(crate) mod number;
mod split;
mod table;
mod values;

use self::{table::Table, values::Reader};
use crate::{ImportError, target::Target};

pub(crate) fn read(text: &str, target: &mut Target<'_>) -> Result<(), ImportError> {
    let (separator, rows) = split::rows(text, target.options)?;
    let table = Table::find(rows, target)?;
    let placed = target.place(&table.names, table.line)?;
    let columns: Vec<_> =
        table.places.iter().zip(&placed).filter_map(|(at, it)| Some((*at, it.as_ref()?))).collect();
    let readers = Reader::of_all(&table.rows, &columns, separator, target)?;
    let placed: Vec<_> = columns.iter().map(|(_, placed)| *placed).collect();
    target.create(
        table.line,
        &placed.iter().copied().zip(readers.iter().map(Reader::kind)).collect::<Vec<_>>(),
    )?;
    let (start, options) = (target.insert_of(&placed, placed.len()), target.options);
    for row in &table.rows {
        let values = columns
            .iter()
            .zip(&readers)
            .map(|((at, placed), it)| it.literal(row.cell(*at), placed, options));
        let values: Result<Vec<_>, String> = values.collect();
        target.insert(row.line, &start, &values.map_err(|why| ImportError::at(row.line, why))?)?;
    }
    Ok(())
}
