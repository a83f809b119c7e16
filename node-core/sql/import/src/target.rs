//! The table that gets the rows: matches the file's columns with its own, and writes the statements.

use std::{
    borrow::Cow,
    collections::{HashMap, HashSet},
};

use icu_normalizer::ComposingNormalizerBorrowed;
use serde::{Deserialize, Deserializer};

use crate::{Import, ImportError, Options};

/// Most columns of a table in SQLite.
pub(crate) const COLUMNS_MAX: usize = 2_000;

/// Returns a row for each [`Column`] of the table in its parameter.
pub const COLUMNS_QUERY: &str =
    "SELECT name, type, \"notnull\", pk OR dflt_value NOT NULL FROM pragma_table_info(?)";

/// A column of a table that exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Column {
    name: String,
    /// Its type in capitals.
    declared: String,
    pub(crate) is_required: bool,
    /// True if SQLite may fill it.
    has_default: bool,
}

/// Reads a row of [`COLUMNS_QUERY`], as an array.
impl<'de> Deserialize<'de> for Column {
    fn deserialize<D: Deserializer<'de>>(row: D) -> Result<Self, D::Error> {
        let (name, declared, required, default) = <(String, String, u8, u8)>::deserialize(row)?;
        Ok(Self {
            name,
            declared: declared.to_uppercase(),
            is_required: required != 0,
            has_default: default != 0,
        })
    }
}

/// The values that a column's type asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    Text,
    Number,
    Date,
    Truth,
    /// The file decides.
    Any,
}

impl Column {
    pub(crate) fn wanted(&self) -> Wanted {
        let has = |words: &[&str]| words.iter().any(|word| self.declared.contains(word));
        if has(&["CHAR", "CLOB", "TEXT"]) {
            Wanted::Text
        } else if has(&["INT", "REAL", "FLOA", "DOUB", "NUM", "DEC"]) {
            Wanted::Number
        } else if has(&["DATE", "TIMESTAMP"]) {
            Wanted::Date
        } else if has(&["BOOL"]) {
            Wanted::Truth
        } else {
            Wanted::Any
        }
    }
}

/// See the module.
pub(crate) struct Target<'a> {
    table: String,
    existing: &'a [Column],
    by_name: HashMap<String, &'a Column>,
    pub(crate) options: &'a Options,
    pub(crate) import: Import,
    sql_bytes: usize,
}

/// A column of the file, as the statements name it.
#[derive(Debug, Clone)]
pub(crate) struct Placed<'a> {
    /// Its name in quotes.
    pub(crate) quoted: String,
    /// `None` in a new table.
    pub(crate) column: Option<&'a Column>,
}

impl<'a> Target<'a> {
    pub(crate) fn new(table: &str, existing: &'a [Column], options: &'a Options) -> Self {
        let by_name = existing.iter().map(|column| (folded(&column.name), column)).collect();
        Self {
            table: quoted(table),
            existing,
            by_name,
            options,
            import: Import::default(),
            sql_bytes: 0,
        }
    }

    pub(crate) fn is_new(&self) -> bool {
        self.existing.is_empty()
    }

    pub(crate) fn has_column(&self, name: &str) -> bool {
        self.by_name.contains_key(&folded(name))
    }

    pub(crate) fn note(&mut self, text: String) {
        self.import.notes.push(text);
    }

    /// Finds the place of each name in the file's line; `None` for one that the table lacks.
    pub(crate) fn place(
        &mut self,
        names: &[String],
        line: usize,
    ) -> Result<Vec<Option<Placed<'a>>>, ImportError> {
        if COLUMNS_MAX < names.len() {
            return Err(ImportError::at(
                line,
                format!("a table has at most {COLUMNS_MAX} columns"),
            ));
        }
        let mut seen = HashSet::new();
        if let Some(twice) = names.iter().find(|name| !seen.insert(folded(name))) {
            return Err(ImportError::at(
                line,
                format!("two columns have the name {}; rename one", shown(twice)),
            ));
        }
        if self.is_new() {
            let new = |name: &String| Some(Placed { quoted: quoted(&tidy(name)), column: None });
            return Ok(names.iter().map(new).collect());
        }
        let unknown: Vec<&str> =
            names.iter().filter(|it| !self.has_column(it)).map(String::as_str).collect();
        let lacking = self.existing.iter().filter(|column| !seen.contains(&folded(&column.name)));
        let lacking = lacking.filter(|it| !it.has_default || unknown.len() == names.len());
        let lacking: Vec<&str> = lacking.map(|column| &column.name[..]).collect();
        if !unknown.is_empty() && !lacking.is_empty() {
            // Most likely they are the same columns, under other names.
            let (unknown, lacking) = (listed(&unknown), listed(&lacking));
            let text = format!(
                "the table has no column {unknown}, and the file has no {lacking}; give them the same names"
            );
            return Err(ImportError::at(line, text));
        } else if !unknown.is_empty() {
            self.note(format!(
                "the table has no column {}, so those values were left out",
                listed(&unknown)
            ));
        }
        let placed =
            |column: &&'a Column| Placed { quoted: quoted(&column.name), column: Some(*column) };
        Ok(names.iter().map(|name| self.by_name.get(&folded(name)).map(placed)).collect())
    }

    /// Creates the table, if it is new. Each column comes with its type.
    pub(crate) fn create(
        &mut self,
        line: usize,
        columns: &[(&Placed<'_>, &str)],
    ) -> Result<(), ImportError> {
        if !self.is_new() {
            return Ok(());
        }
        let columns = columns
            .iter()
            .map(|(placed, kind)| format!("{} {kind}", placed.quoted).trim_end().to_owned());
        self.push(
            line,
            format!("CREATE TABLE {} ({})", self.table, columns.collect::<Vec<_>>().join(", ")),
        )
    }

    /// The beginning of an INSERT of these columns. `count` is the number of columns in a new table.
    pub(crate) fn insert_of(&self, columns: &[&Placed<'_>], count: usize) -> String {
        let is_in_order = |(placed, column): (&&Placed<'_>, &Column)| placed.column == Some(column);
        let count = if self.is_new() { count } else { self.existing.len() };
        if columns.is_empty() {
            format!("INSERT INTO {} DEFAULT VALUES", self.table)
        } else if columns.len() == count && columns.iter().zip(self.existing).all(is_in_order) {
            format!("INSERT INTO {} VALUES", self.table)
        } else {
            let names: Vec<&str> = columns.iter().map(|placed| &placed.quoted[..]).collect();
            format!("INSERT INTO {}({})VALUES", self.table, names.join(","))
        }
    }

    pub(crate) fn insert(
        &mut self,
        line: usize,
        start: &str,
        values: &[Cow<'_, str>],
    ) -> Result<(), ImportError> {
        self.import.rows += 1;
        self.push(
            line,
            if values.is_empty() {
                start.to_owned()
            } else {
                format!("{start}({})", values.join(","))
            },
        )
    }

    fn push(&mut self, line: usize, sql: String) -> Result<(), ImportError> {
        self.sql_bytes += sql.len();
        if self.options.sql_bytes_max.is_some_and(|most| most < self.sql_bytes) {
            return Err(ImportError::TooLarge);
        }
        self.import.statements.push((line, sql));
        Ok(())
    }
}

/// A text as SQL on one line. Unless it must stay exact, accents become one character with their letters.
pub(crate) fn text_literal(text: &str, options: &Options) -> String {
    let text = if options.is_exact { text.into() } else { composed(text) };
    match text.contains(['\0', '\n', '\r']) {
        true => {
            format!("'{}'->>'$'", serde_json::Value::from(text).to_string().replace('\'', "''"))
        }
        false => format!("'{}'", text.replace('\'', "''")),
    }
}

fn composed(text: &str) -> Cow<'_, str> {
    if text.is_ascii() {
        text.into()
    } else {
        ComposingNormalizerBorrowed::new_nfc().normalize(text)
    }
}

/// A name with single spaces between its words.
fn tidy(name: &str) -> String {
    let name = composed(name);
    let words =
        name.split(|c: char| c.is_whitespace() || c.is_control()).filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join(" ")
}

/// The form in which names are compared.
pub(crate) fn folded(name: &str) -> String {
    tidy(name).to_lowercase()
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// A value of the file for a message: short, in quotes, without control characters.
pub(crate) fn shown(text: &str) -> String {
    let start: String = text.chars().take(40).collect();
    format!("{start:?}{}", if start.len() < text.len() { "…" } else { "" })
}

fn listed(names: &[&str]) -> String {
    let first: Vec<String> = names.iter().take(5).map(|name| shown(name)).collect();
    format!("{}{}", first.join(", "), if first.len() < names.len() { ", …" } else { "" })
}
