//! Finds the separator of a file, and splits it into rows of cells.
//!
//! The crate `csv` is not used: it reads a quote after a space as text, and one without an end as the rest of the file.

use std::{borrow::Cow, collections::BTreeMap};

use crate::{ImportError, Options};

const SEPARATORS: [u8; 4] = *b"\t;|,";
/// Rows by which the separator is chosen.
const SAMPLE_ROWS: usize = 100;

/// A row that has a value.
#[derive(Debug)]
pub(super) struct Row<'a> {
    /// The line on which it begins.
    pub(super) line: usize,
    pub(super) cells: Vec<Cow<'a, str>>,
    /// True if an empty row stands before it.
    pub(super) follows_gap: bool,
}

impl Row<'_> {
    pub(super) fn cell(&self, at: usize) -> &str {
        self.cells.get(at).map_or("", |cell| cell)
    }

    pub(super) fn filled(&self) -> impl Iterator<Item = &str> {
        self.cells.iter().map(|cell| &cell[..]).filter(|cell| !cell.is_empty())
    }
}

/// Returns the separator, and the rows.
pub(super) fn rows<'a>(
    text: &'a str,
    options: &Options,
) -> Result<(u8, Vec<Row<'a>>), ImportError> {
    // Excel's first line `sep=;`. Its line end stays, so that the lines keep their numbers.
    let (named, text) = match text.as_bytes() {
        [b's' | b'S', b'e' | b'E', b'p' | b'P', b'=', separator @ ..0x80, b'\n' | b'\r', ..] => {
            (Some(*separator), &text[5..])
        }
        _ => (None, text),
    };
    let split = |separator| Splitter { rest: text, line: 1, separator, trims: !options.is_exact };
    // The separator that gives most rows the same number of cells. The last of equals wins, so the comma is first.
    let score = |separator: &u8| {
        let mut counts = BTreeMap::new();
        for row in split(*separator)
            .take(SAMPLE_ROWS)
            .map_while(Result::ok)
            .filter(|row| 1 < row.cells.len())
        {
            *counts.entry(row.cells.len()).or_insert(0) += 1;
        }
        counts.into_iter().map(|(cells, rows)| (rows, cells)).max()
    };
    let best = SEPARATORS.into_iter().rev().max_by_key(score).filter(|best| score(best).is_some());
    let separator = options.separator.or(named).or(best).unwrap_or(b',');
    Ok((separator, split(separator).collect::<Result<_, _>>()?))
}

struct Splitter<'a> {
    rest: &'a str,
    line: usize,
    separator: u8,
    /// True if white space around a value is dropped, unless it is in quotes.
    trims: bool,
}

impl<'a> Iterator for Splitter<'a> {
    type Item = Result<Row<'a>, ImportError>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut follows_gap = false;
        while !self.rest.is_empty() {
            let line = self.line;
            let row = match self.cells() {
                Ok(cells) => Row { line, cells, follows_gap },
                Err(error) => {
                    self.rest = "";
                    return Some(Err(error));
                }
            };
            if row.filled().next().is_some() || (!self.trims && 1 < row.cells.len()) {
                return Some(Ok(row));
            }
            follows_gap = true;
        }
        None
    }
}

impl<'a> Splitter<'a> {
    /// The cells up to the end of a row.
    fn cells(&mut self) -> Result<Vec<Cow<'a, str>>, ImportError> {
        let mut cells = Vec::new();
        loop {
            cells.push(self.cell()?);
            let end = self.rest.as_bytes().first().copied();
            self.rest = self.rest.strip_prefix("\r\n").or(self.rest.get(1..)).unwrap_or_default();
            if end != Some(self.separator) {
                self.line += 1;
                return Ok(cells);
            }
        }
    }

    /// Reads a cell, and stops before the separator or the line end.
    fn cell(&mut self) -> Result<Cow<'a, str>, ImportError> {
        let (separator, trims) = (char::from(self.separator), self.trims);
        let is_end = |c: char| c == separator || c == '\n' || c == '\r';
        let is_space = |c: char| (c.is_whitespace() || c == '\u{feff}') && !is_end(c);
        let Some(inside) = self.rest.trim_start_matches(|c| trims && is_space(c)).strip_prefix('"')
        else {
            let plain;
            (plain, self.rest) =
                self.rest.split_at(self.rest.find(is_end).unwrap_or(self.rest.len()));
            return Ok(plain.trim_matches(|c| trims && is_space(c)).into());
        };
        let mut end = 0;
        loop {
            let open = || {
                ImportError::at(
                    self.line,
                    "a quote begins here and has no end; write \"\" for a quote in a value",
                )
            };
            end += inside[end..].find('"').ok_or_else(open)?;
            if !inside[end + 1..].starts_with('"') {
                break;
            }
            end += 2;
        }
        let value = &inside[..end];
        self.rest = inside[end + 1..].trim_start_matches(is_space);
        if self.rest.starts_with(|c| !is_end(c)) {
            let text =
                "text follows the closing quote of a value; write \"\" for a quote in a value";
            return Err(ImportError::at(self.line, text));
        }
        self.line += value.matches(['\n', '\r']).count() - value.matches("\r\n").count();
        Ok(if value.contains('"') { value.replace("\"\"", "\"").into() } else { value.into() })
    }
}
