//! Prints rows as tables, JSON or CSV, while they arrive.
//!
//! Values stay the JSON texts that the server sent, so no number is rounded. The rows of several segments form
//! one result, whose first column names the segment.

use std::{collections::HashSet, fmt::Write as _};

use clap::ValueEnum;
use serde_json::Value;
use unicode_width::{UnicodeWidthChar as _, UnicodeWidthStr as _};

use super::screen::Screen;
use crate::failure::Failure;

/// A table gets its widths from so many rows or bytes. Further rows begin another table.
const TABLE_ROWS: usize = 10_000;
const TABLE_BYTES: usize = 16 << 20;
/// Narrowest column that is still readable. If the columns do not fit at this width, each value gets a line.
const COLUMN_MIN: usize = 8;

/// The format of rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Style {
    /// A table that fits the terminal
    Table,
    /// An indented JSON array of objects
    Pretty,
    /// A JSON array, with one object on each line; also named json
    #[value(alias = "json")]
    Raw,
    /// Comma-separated values, after a line of names
    Csv,
}

/// One result, while it is printed.
pub(super) struct Printer {
    style: Style,
    pub(super) screen: Screen,
    columns: Vec<String>,
    /// Rows of the present table, and their bytes.
    cells: Vec<Vec<String>>,
    bytes: usize,
    /// The last object of a JSON array. It waits until it is known if a comma follows.
    object: Option<String>,
    pub(super) rows: u64,
}

impl Printer {
    pub(super) fn new(style: Style, screen: Screen) -> Self {
        Self {
            style,
            screen,
            columns: Vec::new(),
            cells: Vec::new(),
            bytes: 0,
            object: None,
            rows: 0,
        }
    }

    /// Names the columns of the following rows.
    pub(super) fn columns(&mut self, mut names: Vec<String>) -> Result<(), Failure> {
        if matches!(self.style, Style::Pretty | Style::Raw) {
            names = distinct(&names);
        }
        if names == self.columns {
            return Ok(());
        }
        if self.style == Style::Csv {
            if !self.columns.is_empty() {
                return Err(Failure::invalid(
                    "the databases have different columns, but CSV has one header; name the columns",
                ));
            }
            self.csv_line(names.iter().cloned().map(Some).collect());
        }
        self.end_table();
        self.columns = names;
        Ok(())
    }

    /// Prints a row of JSON texts.
    pub(super) fn row(&mut self, values: &[&str]) {
        self.rows += 1;
        match self.style {
            Style::Table => {
                let cell = |value: &&str| {
                    text_in(value).map_or("<null>".to_owned(), |text| printable(&text))
                };
                self.cells.push(values.iter().map(cell).collect());
                self.bytes += values.iter().map(|value| value.len()).sum::<usize>();
                if TABLE_ROWS <= self.cells.len() || TABLE_BYTES <= self.bytes {
                    self.end_table();
                }
            }
            Style::Csv => self.csv_line(values.iter().map(|value| text_in(value)).collect()),
            Style::Pretty | Style::Raw => {
                let field = |(name, value): (&String, &&str)| {
                    printable_json(&format!("{}: {value}", Value::from(name.as_str())))
                };
                let fields: Vec<String> = self.columns.iter().zip(values).map(field).collect();
                let object = match self.style {
                    Style::Pretty => format!("  {{\n    {}\n  }}", fields.join(",\n    ")),
                    _ => format!("{{{}}}", fields.join(", ")),
                };
                let before = self.object.replace(object);
                self.screen.line(&before.map_or("[".to_owned(), |object| object + ","));
            }
        }
    }

    /// Ends a complete result. Only a table shows `summary`.
    pub(super) fn end(&mut self, summary: Option<&str>) {
        match self.style {
            Style::Table => {
                if self.rows == 0 && !self.columns.is_empty() {
                    self.screen.line("<no results>");
                }
                self.end_table();
                summary.inspect(|summary| self.screen.line(summary));
            }
            Style::Pretty | Style::Raw if !self.columns.is_empty() => {
                self.screen
                    .line(&self.object.take().map_or("[]".to_owned(), |object| object + "\n]"));
            }
            _ => {}
        }
    }

    fn csv_line(&mut self, values: Vec<Option<String>>) {
        let field = |value: Option<String>| match value {
            // An empty text is quoted, so that it differs from NULL. Many readers drop the spaces around a plain value.
            Some(text)
                if text.is_empty()
                    || text.trim() != text
                    || text.contains([',', '"', '\r', '\n']) =>
            {
                format!("\"{}\"", text.replace('"', "\"\""))
            }
            text => text.unwrap_or_default(),
        };
        let line = values.into_iter().map(field).collect::<Vec<_>>().join(",");
        self.screen.line(&if self.screen.is_terminal { printable(&line) } else { line });
    }

    fn end_table(&mut self) {
        let (cells, names) =
            (std::mem::take(&mut self.cells), self.columns.iter().map(|it| printable(it)));
        self.bytes = 0;
        if !cells.is_empty() {
            table(&names.collect::<Vec<_>>(), &cells, self.screen.width, &mut |line| {
                self.screen.line(&line)
            });
        }
    }
}

/// The content of a JSON value; a blob in base64. `None` for NULL.
fn text_in(json: &str) -> Option<String> {
    match json.as_bytes().first()? {
        b'n' => None,
        b'"' if !json.contains('\\') => Some(json.trim_matches('"').to_owned()),
        b'"' => json.parse::<Value>().ok()?.as_str().map(str::to_owned),
        b'{' => json.parse::<Value>().ok()?["base64"].as_str().map(str::to_owned),
        _ => Some(json.to_owned()),
    }
}

/// Escapes control characters, so that stored text cannot steer the terminal.
pub(crate) fn printable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() { out.extend(c.escape_default()) } else { out.push(c) }
    }
    out
}

/// Escapes the control characters that JSON allows in its texts: DEL, and those above ASCII.
fn printable_json(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for c in json.chars() {
        if c.is_control() {
            // Writing to a string cannot fail.
            let _ = write!(out, "\\u{:04x}", u32::from(c));
        } else {
            out.push(c);
        }
    }
    out
}

/// The names as keys of an object. A repeated one gets a number, as in SQLite's views: `id:1`.
fn distinct(names: &[String]) -> Vec<String> {
    let mut taken = HashSet::new();
    let free = |name: &String| {
        let (mut free, mut number) = (name.clone(), 0);
        while !taken.insert(free.clone()) {
            number += 1;
            free = format!("{name}:{number}");
        }
        free
    };
    names.iter().map(free).collect()
}

/// Pads a text to a width, or shortens it.
fn fitted(text: &str, width: usize) -> String {
    let mut text = text.to_owned();
    if width < text.width() {
        let mut used = 0;
        let is_within = |c: &char| {
            used += c.width().unwrap_or(0);
            used < width
        };
        text = text.chars().take_while(is_within).chain(['…']).collect();
    }
    let padding = " ".repeat(width.saturating_sub(text.width()));
    text + &padding
}

/// Prints a table. If it is wider than `room`, its widest columns are shortened.
fn table(
    names: &[String],
    rows: &[Vec<String>],
    room: Option<usize>,
    print: &mut dyn FnMut(String),
) {
    let mut widths: Vec<usize> = names.iter().map(|name| name.width()).collect();
    let names_width = widths.iter().copied().max().unwrap_or(0);
    for row in rows {
        widths.iter_mut().zip(row).for_each(|(width, cell)| *width = cell.width().max(*width));
    }
    if let Some(room) = room {
        let fits =
            |most: &usize| widths.iter().map(|width| width.min(most) + 3).sum::<usize>() < room;
        let Some(most) = (COLUMN_MIN..room).rev().find(fits) else {
            for row in rows {
                print("-".repeat(room));
                for (name, cell) in names.iter().zip(row) {
                    let line = format!("{} | {cell}", fitted(name, names_width.min(room / 2)));
                    print(fitted(&line, room).trim_end().to_owned());
                }
            }
            return;
        };
        widths.iter_mut().for_each(|width| *width = most.min(*width));
    }
    let rule = widths.iter().map(|width| "-".repeat(width + 2)).collect::<Vec<_>>().join("+");
    let line = |row: &[String]| {
        let cells: Vec<_> =
            row.iter().zip(&widths).map(|(cell, width)| fitted(cell, *width)).collect();
        format!("| {} |", cells.join(" | "))
    };
    print(format!("+{rule}+\n{}\n+{rule}+", line(names)));
    rows.iter().for_each(|row| print(line(row)));
    print(format!("+{rule}+"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_fits_any_terminal_and_shortens_only_long_values() {
        let names = ["id", "title", "text"].map(String::from);
        let rows = [vec!["1234".to_owned(), "蛸".repeat(30), "x".repeat(70)]];
        for room in 16..160 {
            let mut text = String::new();
            table(&names, &rows, Some(room), &mut |line| text += &(line + "\n"));
            assert!(
                text.lines().all(|line| line.width() <= room) && text.contains("1234"),
                "{room}:\n{text}"
            );
            assert_eq!(text.contains('…'), room < 144, "{room}:\n{text}");
        }
    }

    #[test]
    fn stored_text_cannot_steer_the_terminal() {
        assert_eq!(printable("a\x1b[2J\nü"), "a\\u{1b}[2J\\nü");
    }
}
