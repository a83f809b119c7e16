//! Reads objects of JSON as rows: one on each line, or all in an array. Their values keep the types that they have.

use std::{borrow::Cow, collections::HashMap, fmt};

use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, Visitor},
};
use serde_json::value::RawValue;

use crate::{
    ImportError, Options,
    csv::number::Number,
    options::Decimal,
    target::{COLUMNS_MAX, Placed, Target, Wanted, folded, shown, text_literal},
};

/// The members of an object, in their order.
struct Members<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: Deserializer<'de>>(object: D) -> Result<Self, D::Error> {
        object.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Members<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object, such as {\"id\": 1}")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut object: A) -> Result<Self, A::Error> {
        while let Some(member) = object.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

/// An object: its line, and each value after the number of its column.
type Row<'a> = (usize, Vec<(usize, &'a str)>);

pub(crate) fn is_json(text: &str) -> bool {
    let start = after_comments(text);
    let inside = start.strip_prefix('[').map(after_comments);
    let object = inside.unwrap_or(start).strip_prefix('{').map(str::trim_start);
    // A header such as `[id],[name]` is CSV.
    object.is_some() || inside.is_some_and(|rest| rest.starts_with([']', '[', '"']))
}

/// The text after white space, commas and `//` comments.
fn after_comments(mut text: &str) -> &str {
    loop {
        text =
            text.trim_start_matches(|c: char| c.is_whitespace() || matches!(c, ',' | '\u{feff}'));
        match text.starts_with("//") {
            true => text = text.find(['\n', '\r']).map_or("", |end| &text[end..]),
            false => return text,
        }
    }
}

pub(crate) fn read(text: &str, target: &mut Target<'_>) -> Result<(), ImportError> {
    let (names, rows) = parse(text)?;
    let line = rows.first().map_or(1, |row| row.0);
    if names.is_empty() && target.is_new() {
        return Err(ImportError::Invalid(
            "the file has no keys that could name the columns of the new table".into(),
        ));
    }
    let placed = if names.is_empty() { Vec::new() } else { target.place(&names, line)? };
    let mut kinds = vec![None; names.len()];
    for (at, value) in rows.iter().flat_map(|row| &row.1) {
        kinds[*at] = match (kinds[*at], kind_of(value)) {
            (kind, None) | (None, kind) => kind,
            (old, new) if old == new => new,
            (Some("INTEGER" | "REAL"), Some("INTEGER" | "REAL")) => Some("REAL"),
            _ => Some(""),
        };
    }
    let columns =
        placed.iter().flatten().zip(kinds).map(|(placed, kind)| (placed, kind.unwrap_or_default()));
    target.create(line, &columns.collect::<Vec<_>>())?;
    for (line, members) in rows {
        let (mut columns, mut values) = (Vec::new(), Vec::new());
        for (at, value) in members {
            let Some(placed) = &placed[at] else { continue };
            values.push(
                literal(value, placed, target.options).map_err(|why| ImportError::at(line, why))?,
            );
            columns.push(placed);
        }
        let start = target.insert_of(&columns, names.len());
        target.insert(line, &start, &values)?;
    }
    Ok(())
}

/// Returns all keys in the order in which they first appear, and the rows.
fn parse(text: &str) -> Result<(Vec<String>, Vec<Row<'_>>), ImportError> {
    let (mut names, mut numbers, mut rows) = (Vec::new(), HashMap::new(), Vec::new());
    let line_ends = |part: &str| {
        part.matches('\n').count() + part.matches('\r').count() - part.matches("\r\n").count()
    };
    let is_array = after_comments(text).starts_with('[');
    let mut rest = after_comments(&after_comments(text)[usize::from(is_array)..]);
    let (mut line, mut counted) = (1, 0);
    loop {
        line += line_ends(&text[counted..text.len() - rest.len()]);
        counted = text.len() - rest.len();
        match rest.strip_prefix(']').filter(|_| is_array).map(after_comments) {
            Some("") => return Ok((names, rows)),
            None if rest.is_empty() && is_array => {
                return Err(ImportError::at(line, "the array has no end; the file may be cut off"));
            }
            _ => {}
        }
        let mut objects = serde_json::Deserializer::from_str(rest).into_iter::<Members<'_>>();
        let Some(object) = objects.next() else { return Ok((names, rows)) };
        let Members(members) = object.map_err(|error| {
            let text = error.to_string();
            let why = text.rsplit_once(" at line ").map_or(&text[..], |(why, _)| why);
            let line = if error.is_eof() { line } else { line + error.line().saturating_sub(1) };
            let cure = if why == "expected value" {
                "; JSON has no NaN or Infinity, so write null"
            } else {
                ""
            };
            ImportError::at(line, format!("this is no valid JSON object: {why}{cure}"))
        })?;
        let mut row = Vec::with_capacity(members.len());
        for (name, value) in members {
            let at = *numbers.entry(folded(&name)).or_insert(names.len());
            if at == names.len() {
                names.push(name);
            }
            row.push((at, value.get()));
        }
        row.sort_by_key(|(at, _)| *at);
        if let Some(pair) = row.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            return Err(ImportError::at(
                line,
                format!("the key {} appears twice", shown(&names[pair[0].0])),
            ));
        } else if COLUMNS_MAX < names.len() {
            return Err(ImportError::at(
                line,
                format!("a table has at most {COLUMNS_MAX} columns"),
            ));
        }
        rows.push((line, row));
        rest = after_comments(&rest[objects.byte_offset()..]);
    }
}

/// The type of a column for this value; `None` for null.
fn kind_of(value: &str) -> Option<&'static str> {
    match value.as_bytes().first()? {
        b'n' => None,
        b't' | b'f' => Some("INTEGER"),
        b'"' | b'[' | b'{' => Some("TEXT"),
        _ => Some(Number::parse(value, Decimal::Point).map_or("TEXT", |number| number.kind())),
    }
}

/// A value as SQL. Arrays, objects and integers beyond 64 bits become text.
fn literal<'a>(
    value: &'a str,
    placed: &Placed<'_>,
    options: &Options,
) -> Result<Cow<'a, str>, String> {
    let wants_number = placed.column.is_some_and(|column| column.wanted() == Wanted::Number);
    let text = match value.as_bytes().first() {
        Some(b'n') => return Ok("NULL".into()),
        Some(b't') => return Ok("1".into()),
        Some(b'f') => return Ok("0".into()),
        Some(b'"') => serde_json::from_str::<String>(value).map_err(|error| error.to_string())?,
        _ if kind_of(value) == Some("TEXT") => compact(value),
        _ => return Ok(value.into()),
    };
    match text.trim() {
        _ if !wants_number || options.is_exact => Ok(text_literal(&text, options).into()),
        "" => Ok("NULL".into()),
        number if Number::is_plain(number) => Ok(number.to_owned().into()),
        _ => Err(format!(
            "{} is no number, but the column {} holds numbers",
            shown(&text),
            placed.quoted
        )),
    }
}

/// Valid JSON without the white space between its parts. Parsing it would reorder keys, and round numbers.
fn compact(json: &str) -> String {
    let (mut is_in_text, mut is_escaped) = (false, false);
    let keeps = |c: &char| {
        is_in_text ^= *c == '"' && !is_escaped;
        is_escaped = *c == '\\' && !is_escaped;
        is_in_text || !c.is_whitespace()
    };
    json.chars().filter(keeps).collect()
}
