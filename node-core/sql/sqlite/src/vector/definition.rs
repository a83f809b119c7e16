//! The statement that defines a vector index, in libSQL's form and in the stored one.
//!
//! ```text
//! CREATE INDEX i ON t (libsql_vector_idx(v, 'metric=l2')) WHERE year > 2000
//! CREATE INDEX i ON t (v /* libsql_vector_idx, 'metric=l2' */) WHERE 0 AND (year > 2000)
//! ```
//! For any SQLite, the stored form is a sound index without entries, which follows the names of its table and column.

use rusqlite::{Connection, Result};

use super::distance::Metric;
use crate::{
    schema::refusal,
    words::{Reader, name_of, words},
};

const MARKER: &str = "libsql_vector_idx";

/// A vector index as its statement describes it.
#[derive(Debug, Default)]
pub(crate) struct Definition {
    /// The statement up to and with its first bracket.
    head: String,
    pub(super) name: String,
    pub(super) table: String,
    /// With its quotes, if it has any.
    column_word: String,
    options: Vec<String>,
    pub(super) condition: Option<String>,
    /// True if it was in libSQL's form.
    pub(crate) is_foreign: bool,
}

impl Definition {
    /// All vector indexes of a database.
    pub(crate) fn all(connection: &Connection) -> Result<Vec<Self>> {
        let sql = "SELECT sql FROM main.sqlite_schema WHERE type = 'index' AND instr(lower(sql), 'libsql_vector_idx')";
        let all = crate::schema::texts(connection, sql, [])?;
        all.iter().filter_map(|sql| Self::parse(sql).transpose()).collect()
    }

    /// Reads either form; `None` for any other statement.
    pub(crate) fn parse(sql: &str) -> Result<Option<Self>> {
        let Some((mut this, rest)) = Self::parse_head(sql) else { return Ok(None) };
        let mut pairs = words(rest.0).zip(words(rest.0).skip(1));
        this.is_foreign = pairs.any(|(name, next)| next == "(" && is_marker(name));
        if !this.is_foreign {
            return Ok(this.parse_stored(rest).map(|()| this));
        }
        match this.parse_foreign(rest) {
            Some(()) => Ok(Some(this)),
            None => Err(refusal(format!(
                "vector index: {} must have exactly one column, as in ({MARKER}(embedding, 'metric=l2'))",
                this.name
            ))),
        }
    }

    fn parse_head(sql: &str) -> Option<(Self, Reader<'_>)> {
        let mut rest = Reader(sql);
        rest.take(&["create"])?;
        rest.take(&["unique"]);
        rest.take(&["index"])?;
        rest.take(&["if", "not", "exists"]);
        let (_, name) = rest.qualified_name()?;
        rest.take(&["on"])?;
        let table = name_of(rest.word()?);
        rest.take(&["("])?;
        let head = sql[..sql.len() - rest.0.len()].to_owned();
        Some((Self { head, name, table, ..Self::default() }, rest))
    }

    fn parse_foreign(&mut self, mut rest: Reader<'_>) -> Option<()> {
        let brackets = std::iter::from_fn(|| rest.take(&["("])).count();
        rest.word().filter(|it| is_marker(it))?;
        rest.take(&["("])?;
        let mut column = words(rest.item()).skip_while(|it| *it == "(");
        self.column_word = column
            .next()
            .filter(|it| !it.starts_with('\'') && column.all(|it| it == ")"))?
            .to_owned();
        self.parse_options(&mut rest)?;
        (0..=brackets).try_for_each(|_| rest.take(&[")"]))?;
        rest.take(&["asc"]).or_else(|| rest.take(&["desc"]));
        rest.take(&[")"])?;
        self.condition = rest.take(&["where"]).map(|()| rest.item().to_owned());
        rest.is_at_end().then_some(())
    }

    fn parse_stored(&mut self, mut rest: Reader<'_>) -> Option<()> {
        self.column_word = rest.word()?.to_owned();
        let mut comment = Reader(rest.0.trim_start().strip_prefix("/*")?);
        comment.take(&[MARKER])?;
        self.parse_options(&mut comment)?;
        rest.take(&[")", "where", "0"])?;
        if rest.take(&["and", "("]).is_some() {
            self.condition = Some(rest.item().to_owned());
            rest.take(&[")"])?;
        }
        rest.is_at_end().then_some(())
    }

    fn parse_options(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        while rest.take(&[","]).is_some() {
            let option = name_of(rest.word().filter(|it| it.starts_with(['\'', '"']))?);
            // It must end neither its quotes nor the comment.
            self.options.push(Some(option).filter(|it| !it.contains(['\'', '*']))?);
        }
        Some(())
    }

    /// True if the condition may read the clock, as in `unixepoch()`. SQLite only notices that when it fills an index.
    pub(super) fn reads_clock(&self) -> bool {
        let all: String = words(self.condition.as_deref().unwrap_or_default()).collect();
        ["('now'", ",'now'", "date()", "time()", "day()", "epoch()"]
            .iter()
            .any(|it| all.to_ascii_lowercase().contains(it))
    }

    pub(super) fn column(&self) -> String {
        name_of(&self.column_word)
    }

    /// Reads the options. All but the metric tune libSQL's graph, so they are only checked. Values may be abbreviated.
    pub(super) fn metric(&self) -> Result<Metric> {
        let mut metric = Metric::Cosine;
        for option in &self.options {
            let lower = option.to_ascii_lowercase();
            let (name, value) = lower.split_once('=').unwrap_or_default();
            let is = |values: &str| values.split(' ').any(|it| it.starts_with(value));
            match name {
                "metric" if is("cosine") => metric = Metric::Cosine,
                "metric" if is("l2") => metric = Metric::L2,
                "type" if is("diskann") => {}
                "compress_neighbors" if is("float1bit float8 float16 floatb16 float32") => {}
                "alpha" if value.trim().parse::<f64>().is_ok() => {}
                "search_l" | "insert_l" | "max_neighbors"
                    if value.trim().parse().is_ok_and(|it: u32| 0 < it) => {}
                _ => {
                    return Err(refusal(format!(
                        "vector index: invalid vector index parameter '{option}'; use 'metric=cosine' or 'metric=l2'"
                    )));
                }
            }
        }
        Ok(metric)
    }

    pub(crate) fn foreign_sql(&self) -> String {
        let condition =
            self.condition.as_ref().map(|it| format!(" WHERE {it}")).unwrap_or_default();
        format!("{}{MARKER}({}{})){condition}", self.head, self.column_word, self.option_list())
    }

    pub(super) fn stored_sql(&self) -> String {
        let condition =
            self.condition.as_ref().map(|it| format!(" AND ({it})")).unwrap_or_default();
        format!(
            "{}{} /* {MARKER}{} */) WHERE 0{condition}",
            self.head,
            self.column_word,
            self.option_list()
        )
    }

    fn option_list(&self) -> String {
        self.options.iter().flat_map(|it| [", '", it, "'"]).collect()
    }
}

fn is_marker(word: &str) -> bool {
    name_of(word).eq_ignore_ascii_case(MARKER)
}
