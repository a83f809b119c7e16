//! A vector index and its table: finds the rows that it covers, and keeps vectors of another shape out of them.
//!
//! Temporary triggers check the vectors that are written, so the stored schema needs no function of Tako. Another
//! SQLite may have written any value, so a search checks each one again.

use rusqlite::{Connection, Error, Result, Row, types::ValueRef};

use super::{
    Definition,
    distance::Metric,
    foreign,
    value::{DIMENSIONS_MAX, Kind, Vector},
};
use crate::{
    schema::{Column, columns_of, refusal, rowid_of, texts},
    words::identifier,
};

/// The type of a column of vectors.
#[derive(Debug, Clone, Copy)]
pub(super) struct Shape {
    pub(super) kind: Kind,
    pub(super) dimensions: usize,
}

impl Shape {
    /// Reads a type such as `F32_BLOB(384)`.
    fn of(type_name: &str) -> Option<Self> {
        let (name, dimensions) = type_name.strip_suffix(')')?.split_once('(')?;
        let name = name.trim();
        let size =
            name.strip_prefix("FLOAT").or_else(|| name.strip_prefix('F')?.strip_suffix("_BLOB"))?;
        Some(Self {
            kind: Kind::ALL.into_iter().find(|kind| kind.size().eq_ignore_ascii_case(size))?,
            dimensions: dimensions
                .trim()
                .parse()
                .ok()
                .filter(|it| (1..=DIMENSIONS_MAX).contains(it))?,
        })
    }

    /// Reads a vector that must have this shape. Errors name the `action`.
    pub(super) fn read<'a>(self, value: ValueRef<'a>, action: &str) -> Result<Vector<'a>> {
        let vector = Vector::read(value)?;
        let fault = if vector.dimensions != self.dimensions {
            format!("dimensions are different: {} != {}", vector.dimensions, self.dimensions)
        } else if vector.kind != self.kind {
            format!(
                "vector type differs from column type; convert it with vector{}()",
                self.kind.size()
            )
        } else {
            return vector.check_finite().map(|()| vector);
        };
        Err(refusal(format!("vector index({action}): {fault}")))
    }
}

/// An index that fits its table. Its texts are SQL.
#[derive(Debug)]
pub(super) struct Index {
    pub(super) shape: Shape,
    pub(super) metric: Metric,
    table: String,
    /// The rowid, or else the primary key.
    key: String,
    column: String,
    condition: Option<String>,
}

impl Index {
    pub(super) fn find(connection: &Connection, name: &str) -> Result<Self> {
        let all = Definition::all(connection)?;
        let mut names = [Some(name), name.strip_prefix("main.")].into_iter().flatten();
        match names.find_map(|name| all.iter().find(|it| it.name.eq_ignore_ascii_case(name))) {
            Some(definition) => Self::of(connection, definition),
            None => Err(refusal(format!(
                "vector index(search): index not found: no vector index is named {name:.100}"
            ))),
        }
    }

    fn of(connection: &Connection, definition: &Definition) -> Result<Self> {
        let (table, column, metric) =
            (&definition.table, definition.column(), definition.metric()?);
        let Column { type_name, .. } = Column::of(connection, table, &column)?;
        let shape = Shape::of(&type_name).ok_or_else(|| refusal(format!(
            "vector index: unexpected vector column type: {type_name}; declare {column} as F32_BLOB(n), with n from 1 to {DIMENSIONS_MAX}"
        )))?;
        metric.check_kind(shape.kind)?;
        if definition.reads_clock() {
            return Err(refusal("vector index: its WHERE must not depend on the present time"));
        }
        let (key, condition) = (key_of(connection, table)?, definition.condition.clone());
        Ok(Self {
            shape,
            metric,
            table: identifier(table),
            key,
            column: identifier(&column),
            condition,
        })
    }

    /// The query for the keys and vectors of the rows whose key passes `test`, such as `> ?`, in the order of the keys.
    pub(super) fn rows(&self, test: &str) -> String {
        let Self { table, key, column, .. } = self;
        let condition = self.condition.as_deref().unwrap_or("1");
        format!(
            "SELECT {key}, {column} FROM main.{table} WHERE {key} {test} AND {column} NOT NULL AND ({condition}) ORDER BY 1"
        )
    }

    /// [`Self::rows`] for the key `?1`. A primary key may be stricter than its column's collation.
    pub(super) fn row(&self) -> String {
        self.rows(&format!("= ?1 AND +{} = ?1 COLLATE BINARY", self.key))
    }

    /// The vector in one of these rows.
    pub(super) fn vector_in<'a>(&self, row: &'a Row<'_>) -> Result<Vector<'a>> {
        self.shape.read(row.get_ref(1)?, "row").map_err(|error| {
            let key = match row.get_ref(0) {
                Ok(ValueRef::Integer(key)) => key.to_string(),
                Ok(ValueRef::Text(key)) => format!("'{:.100}'", String::from_utf8_lossy(key)),
                _ => "?".to_owned(),
            };
            refusal(format!(
                "{error}; correct or delete the row of {} where {} = {key}",
                self.table, self.key
            ))
        })
    }

    fn check_rows(&self, connection: &Connection) -> Result<()> {
        let mut all = connection.prepare(&self.rows("NOT NULL"))?;
        all.query_map([], |row| self.vector_in(row).map(drop))?.collect()
    }

    fn create_triggers(&self, connection: &Connection, number: usize) -> Result<()> {
        let Self { table, key, column, shape: Shape { kind, dimensions }, .. } = self;
        let is_covered = match self.condition {
            Some(_) => format!("EXISTS ({})", self.rows(&format!("= new.{key}"))),
            None => format!("new.{column} NOT NULL"),
        };
        for event in ["insert", "update"] {
            let sql = format!(
                "CREATE TEMP TRIGGER tako_vector_{event}_{number} AFTER {event} ON main.{table} WHEN {is_covered} \
                 BEGIN SELECT tako_check_vector(new.{column}, {}, {dimensions}); END",
                *kind as u8
            );
            connection.execute(&sql, [])?;
        }
        Ok(())
    }
}

fn key_of(connection: &Connection, table: &str) -> Result<String> {
    if let Some(rowid) = rowid_of(connection, table)? {
        return Ok(rowid.to_owned());
    }
    let mut keys = columns_of(connection, table)?;
    keys.retain(|name| Column::of(connection, table, name).is_ok_and(|it| it.is_key));
    match &keys[..] {
        [key] => Ok(identifier(key)),
        _ => Err(refusal(
            "vector index: unsupported for tables without ROWID and composite primary key",
        )),
    }
}

/// Runs `CREATE INDEX` for a vector index.
pub(crate) fn create_index(connection: &Connection, definition: &Definition) -> Result<()> {
    // In the stored form, SQLite would not look at the condition.
    connection.prepare(&definition.foreign_sql())?;
    if connection.table_exists(Some("temp"), definition.table.as_str())? {
        return Err(refusal(
            "vector index: a temporary table cannot have one; order its rows by their distance",
        ));
    }
    let named =
        "SELECT 1 FROM main.sqlite_schema WHERE type = 'index' AND name = ?1 COLLATE NOCASE";
    if connection.prepare(named)?.exists([&definition.name])? {
        return Ok(());
    }
    Index::of(connection, definition)?.check_rows(connection)?;
    connection.execute(&definition.stored_sql(), [])?;
    // A dump from libSQL has brought it.
    foreign::drop_graph(connection, &definition.name)?;
    watch_vectors(connection)
}

/// Checks the indexes of a column whose definition has changed.
pub(crate) fn check_column(connection: &Connection, table: &str, column: &str) -> Result<()> {
    for definition in Definition::all(connection)? {
        if definition.table.eq_ignore_ascii_case(table)
            && definition.column().eq_ignore_ascii_case(column)
        {
            Index::of(connection, &definition)?.check_rows(connection)?;
            watch_vectors(connection)?;
        }
    }
    Ok(())
}

/// Lets a connection refuse vectors that do not fit the present indexes. Call it again after `DROP INDEX`.
///
/// # Errors
/// SQLite's.
pub fn watch_vectors(connection: &Connection) -> Result<()> {
    let old =
        "SELECT name FROM sqlite_temp_schema WHERE type = 'trigger' AND name GLOB 'tako_vector_*'";
    for name in texts(connection, old, [])? {
        connection.execute(&format!("DROP TRIGGER temp.{}", identifier(&name)), [])?;
    }
    for (number, definition) in Definition::all(connection)?.iter().enumerate() {
        match Index::of(connection, definition) {
            Ok(index) => index.create_triggers(connection, number)?,
            // An uploaded index does not fit its table. Each search says so, and `DROP INDEX` must still work.
            Err(Error::SqliteFailure(error, _)) if error.code == rusqlite::ErrorCode::Unknown => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
