//! The statements that libSQL adds to SQLite. They are recognised by their text, and run as several of SQLite's.

use rusqlite::{Connection, Result};

use crate::{
    alter_column::AlterColumn,
    guard::Guard,
    schema::atomically,
    vector::{self, Definition},
};

/// One such statement.
pub struct Extension<'a>(Kind<'a>);

enum Kind<'a> {
    AlterColumn(AlterColumn<'a>),
    CreateVectorIndex(Definition),
}

impl<'a> Extension<'a> {
    /// Reads a statement; `None` if it is for SQLite.
    ///
    /// # Errors
    /// The reason why a vector index is malformed.
    pub fn of(sql: &'a str) -> Result<Option<Self>> {
        let kind = match AlterColumn::parse(sql) {
            Some(statement) => Some(Kind::AlterColumn(statement)),
            None => Definition::parse(sql)?.map(Kind::CreateVectorIndex),
        };
        Ok(kind.map(Self))
    }

    /// A statement of SQLite that is complete if and only if this one is; `None` if SQLite can parse this one.
    #[must_use]
    pub fn stand_in(&self) -> Option<String> {
        match &self.0 {
            Kind::AlterColumn(statement) => {
                Some(format!("ALTER TABLE t ADD COLUMN {}", statement.rest.0))
            }
            Kind::CreateVectorIndex(_) => None,
        }
    }

    /// Runs it on a connection that has the functions of [`crate::add_functions`].
    ///
    /// # Errors
    /// Those of the statement, which has then changed nothing.
    pub fn run(&self, connection: &Connection) -> Result<()> {
        self.run_guarded(connection, &Guard::default())
    }

    pub(crate) fn run_guarded(&self, connection: &Connection, guard: &Guard) -> Result<()> {
        atomically(connection, || match &self.0 {
            Kind::AlterColumn(statement) => statement.run(connection, guard),
            Kind::CreateVectorIndex(definition) => vector::create_index(connection, definition),
        })
    }
}
