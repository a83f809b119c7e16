//! Finds the table among the rows of a file: its header, and the rows that are data.
//!
//! Spreadsheets put titles above it, units below the header, and totals at the end. Such a row is skipped only if the
//! data show what it is, and always with a note.

use super::{date, number::Number, split::Row, values::is_missing};
use crate::{
    ImportError,
    options::Decimal,
    target::{COLUMNS_MAX, Target},
};

/// Most rows above the header.
const ABOVE_MAX: usize = 30;
/// Rows by which the values of a column are judged here.
const SAMPLE_ROWS: usize = 100;
const TOTALS: [&str; 8] =
    ["total", "totals", "grand total", "sum", "summe", "gesamt", "totale", "合計"];

/// See the module.
pub(super) struct Table<'a> {
    /// The line of the header.
    pub(super) line: usize,
    pub(super) names: Vec<String>,
    /// For each name, the place of its cells in a row.
    pub(super) places: Vec<usize>,
    pub(super) rows: Vec<Row<'a>>,
}

impl<'a> Table<'a> {
    pub(super) fn find(
        mut rows: Vec<Row<'a>>,
        target: &mut Target<'_>,
    ) -> Result<Self, ImportError> {
        let is_exact = target.options.is_exact;
        let above = if is_exact { 0 } else { rows_above(&rows, target) };
        let Some(header) = rows.drain(..rows.len().min(above + 1)).next_back() else {
            return Err(ImportError::Invalid(
                "the file is empty; its first line must name the columns".into(),
            ));
        };
        let (line, width) = (header.line, header.cells.len());
        if 0 < above {
            target.note(format!("line {line} is the header; the lines above it were skipped"));
        }
        if COLUMNS_MAX < width {
            return Err(ImportError::at(
                line,
                format!("a table has at most {COLUMNS_MAX} columns"),
            ));
        } else if !is_exact && is_figure(header.cell(0)) && !target.has_column(header.cell(0)) {
            return Err(ImportError::at(
                line,
                "this looks like data; add a first line with the names of the columns",
            ));
        }
        check_lengths(&header, &rows, target)?;
        if !is_exact {
            skip_units_and_total(&mut rows, width, target);
        }
        let is_used = |at: &usize| {
            !header.cell(*at).is_empty() || rows.iter().any(|row| !row.cell(*at).is_empty())
        };
        let places: Vec<usize> = (0..width).filter(is_used).collect();
        let name = |at: &usize| match header.cell(*at) {
            "" => format!("column_{}", at + 1),
            name => name.to_owned(),
        };
        Ok(Self { line, names: places.iter().map(name).collect(), places, rows })
    }
}

fn number(cell: &str) -> Option<Number> {
    Number::parse(cell, Decimal::Point).or_else(|| Number::parse(cell, Decimal::Comma))
}

fn is_figure(cell: &str) -> bool {
    number(cell).is_some() || date::is_any(cell)
}

/// True if a column of these rows has numbers or dates, and nothing else.
fn has_figures(rows: &[Row<'_>], at: usize) -> bool {
    let mut cells = rows
        .iter()
        .take(SAMPLE_ROWS)
        .map(|row| row.cell(at))
        .filter(|it| !is_missing(it))
        .peekable();
    cells.peek().is_some() && cells.all(is_figure)
}

/// The number of rows above the header.
fn rows_above(rows: &[Row<'_>], target: &Target<'_>) -> usize {
    let is_comment = |row: &Row<'_>| row.cell(0).starts_with("# ");
    let known = |row: &Row<'_>| row.filled().filter(|cell| target.has_column(cell)).count();
    let is_header = |at: &usize| {
        let (above, row, below) = (&rows[..*at], &rows[*at], &rows[*at + 1..]);
        if !target.is_new() {
            return 0 < known(row) && above.iter().all(|row| known(row) == 0);
        }
        let widest = above.iter().filter(|it| !is_comment(it)).map(|it| it.filled().count()).max();
        let count = row.filled().count();
        let heads_figures =
            || (0..row.cells.len()).any(|at| !is_missing(row.cell(at)) && has_figures(below, at));
        match widest {
            _ if is_comment(row) || is_figure(row.cell(0)) => false,
            None => true,
            Some(widest) if count <= widest || row.filled().any(is_figure) => false,
            Some(_) => row.follows_gap || heads_figures(),
        }
    };
    (1..rows.len().min(ABOVE_MAX + 1)).find(is_header).unwrap_or(0)
}

/// Refuses rows whose cells cannot be those of the header.
fn check_lengths(
    header: &Row<'_>,
    rows: &[Row<'_>],
    target: &mut Target<'_>,
) -> Result<(), ImportError> {
    let width = header.cells.len();
    let named = header.cells.iter().rposition(|cell| !cell.is_empty()).map_or(0, |at| at + 1);
    let mut first_short = None;
    for (at, row) in rows.iter().enumerate() {
        let count = row.cells.len();
        let wrong = |cure: &str| {
            let text = format!(
                "this row has {count} values, but the header in line {} has {named}; {cure}",
                header.line
            );
            Err(ImportError::at(row.line, text))
        };
        if row.cells.iter().skip(width).any(|cell| !cell.is_empty()) {
            return wrong(
                "put values that contain the separator in quotes, and nothing above the header",
            );
        } else if named <= count {
            continue;
        } else if at + 1 == rows.len() && first_short.is_none() {
            return wrong(
                "the file may be cut off; otherwise delete the line, or add the separators",
            );
        } else if 2 * count < named {
            return wrong("delete the line if it is no data, or add the separators");
        }
        first_short.get_or_insert(row.line);
    }
    if let Some(line) = first_short {
        target.note(format!(
            "some rows, first in line {line}, lack their last values; these are empty"
        ));
    }
    Ok(())
}

fn skip_units_and_total(rows: &mut Vec<Row<'_>>, width: usize, target: &mut Target<'_>) {
    if let [data @ .., last] = &rows[..]
        && is_total(last, data)
    {
        target.note(format!("line {} has the totals, and was skipped", last.line));
        rows.pop();
    }
    // It has words only where all other rows have numbers.
    if let [first, data @ ..] = &rows[..]
        && 1 < data.len()
        && 1 < width
        && first.filled().all(|cell| !is_figure(cell) && !is_missing(cell))
        && (0..width).all(|at| first.cell(at).is_empty() || has_figures(data, at))
    {
        target.note(format!("line {} has units, and was skipped", first.line));
        rows.remove(0);
    }
}

/// True if a row is called a total, and has the sum of a column.
fn is_total(row: &Row<'_>, data: &[Row<'_>]) -> bool {
    let is_called = |cell: &str| TOTALS.contains(&&cell.trim_end_matches(':').to_lowercase()[..]);
    let is_sum = |at: usize, decimal: Decimal| {
        let value =
            |row: &Row<'_>| Number::parse(row.cell(at), decimal).map(|number| number.value());
        let sum: f64 = data.iter().filter_map(value).sum();
        // Each value may be rounded to cents.
        let slack = 0.005 * (data.len() + 1) as f64 + sum.abs() * 1e-9;
        value(row).is_some_and(|total| (total - sum).abs() <= slack)
    };
    row.filled().next().is_some_and(is_called)
        && (0..row.cells.len()).any(|at| is_sum(at, Decimal::Point) || is_sum(at, Decimal::Comma))
}
