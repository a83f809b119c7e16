//! Writes a database as SQL, in the layout of sqld's `/dump` and of `.dump` in `sqlite3`.
//!
//! The last line is `COMMIT;`, so a dump that was cut off loads nothing.

use std::io;

use rusqlite::{Connection, types::ValueRef};
use serde::{Deserialize, Serialize};

use super::{Failure, Session, failure::unsent};
use crate::{
    output::PIECE_BYTES,
    schema::{rowid_of, texts},
    vector::Definition,
    words::{identifier, place_in, words},
};

/// Rows come before the triggers that they would fire. The statistics of `ANALYZE` are left out.
const OBJECTS: &str = "SELECT name, type = 'table', sql FROM main.sqlite_schema \
    WHERE sql NOT NULL AND (name NOT GLOB 'sqlite_*' OR name = 'sqlite_sequence') \
    ORDER BY type = 'trigger', type <> 'table', name = 'sqlite_sequence', rowid";

/// The options of a dump.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dump {
    /// True if rows keep their rowids, also in tables without an `INTEGER PRIMARY KEY`.
    pub keeps_rowids: bool,
}

struct Writer<'a> {
    connection: &'a Connection,
    sink: &'a mut dyn FnMut(&[u8]) -> io::Result<()>,
    text: String,
}

impl Session {
    pub(super) fn send_dump(
        &self,
        dump: Dump,
        sink: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<(), Failure> {
        let connection = &self.connection;
        let mut out = Writer {
            connection,
            sink,
            text: "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n".into(),
        };
        let mut objects = connection.prepare(OBJECTS)?;
        for object in objects.query_map([], |row| <(String, bool, String)>::try_from(row))? {
            let (name, is_table, sql) = object?;
            if !is_table {
                out.statement(&Definition::parse(&sql)?.map_or(sql, |index| index.foreign_sql()))?;
            } else if name == "sqlite_sequence" {
                out.sequences()?;
            } else if words(&sql).nth(1).is_some_and(|it| it.eq_ignore_ascii_case("virtual")) {
                out.virtual_table(&name, &sql)?;
            } else {
                out.statement(&sql.replacen("CREATE TABLE ", "CREATE TABLE IF NOT EXISTS ", 1))?;
                out.rows(&name, dump.keeps_rowids)?;
            }
        }
        for name in ["user_version", "application_id"] {
            let value: i32 =
                connection.query_row(&format!("PRAGMA {name}"), [], |row| row.get(0))?;
            if value != 0 {
                out.statement(&format!("PRAGMA {name}={value}"))?;
            }
        }
        out.statement("COMMIT")?;
        out.send()
    }
}

impl Writer<'_> {
    /// Writes a statement without a last comment, which would hide the semicolon.
    fn statement(&mut self, sql: &str) -> Result<(), Failure> {
        self.text += &sql[..words(sql).last().map_or(0, |last| place_in(sql, last).end)];
        self.end(";\n")
    }

    /// Only lists it in the schema. `CREATE` would also fill the tables that hold its data, which follow.
    fn virtual_table(&mut self, name: &str, sql: &str) -> Result<(), Failure> {
        self.text += "PRAGMA writable_schema=ON;\nINSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)VALUES(";
        self.values(
            ["table".into(), name.into(), name.into(), ValueRef::Integer(0), sql.into()]
                .into_iter(),
        )?;
        self.statement("PRAGMA writable_schema=OFF")
    }

    /// Writes the counters of `AUTOINCREMENT`. If there are none, the new database may lack their table.
    fn sequences(&mut self) -> Result<(), Failure> {
        if self.connection.prepare("SELECT 1 FROM main.sqlite_sequence")?.exists([])? {
            self.statement("DELETE FROM sqlite_sequence")?;
        }
        self.rows("sqlite_sequence", false)
    }

    fn rows(&mut self, name: &str, keeps_rowids: bool) -> Result<(), Failure> {
        // This list has no generated columns.
        let columns =
            texts(self.connection, "SELECT name FROM pragma_table_info(?1, 'main')", [name])?;
        let rowid = rowid_of(self.connection, name)?.filter(|_| keeps_rowids);
        let columns: Vec<_> = rowid
            .map(String::from)
            .into_iter()
            .chain(columns.iter().map(|it| identifier(it)))
            .collect();
        let (table, list) = (identifier(name), columns.join(","));
        let insert = match rowid {
            Some(_) => format!("INSERT INTO {table}({list}) VALUES("),
            None => format!("INSERT INTO {table} VALUES("),
        };
        let mut all =
            self.connection.prepare(&format!("SELECT {list} FROM main.{table} NOT INDEXED"))?;
        let mut rows = all.raw_query();
        while let Some(row) = rows.next()? {
            self.text += &insert;
            self.values((0..columns.len()).map(|at| row.get_ref(at).unwrap_or(ValueRef::Null)))?;
        }
        Ok(())
    }

    fn values<'v>(&mut self, values: impl Iterator<Item = ValueRef<'v>>) -> Result<(), Failure> {
        for (at, value) in values.enumerate() {
            self.text.extend((0 < at).then_some(','));
            self.text += &literal(value);
        }
        self.end(");\n")
    }

    fn end(&mut self, end: &str) -> Result<(), Failure> {
        self.text += end;
        if self.text.len() < PIECE_BYTES { Ok(()) } else { self.send() }
    }

    fn send(&mut self) -> Result<(), Failure> {
        (self.sink)(self.text.as_bytes()).map_err(|error| unsent(&error))?;
        self.text.clear();
        Ok(())
    }
}

fn literal(value: ValueRef<'_>) -> String {
    match value {
        ValueRef::Null => "NULL".to_owned(),
        ValueRef::Integer(number) => number.to_string(),
        ValueRef::Real(number) if number.is_infinite() => format!("{}e999", number.signum()),
        // From the shortest digits of a long number, SQLite sometimes reads its neighbour.
        ValueRef::Real(number) => match format!("{number:?}") {
            short if short.split_once('.').is_some_and(|(_, rest)| rest.len() <= 2) => short,
            _ => format!("{number:.17e}"),
        },
        ValueRef::Text(bytes) => match std::str::from_utf8(bytes) {
            // `sqlite3` drops a CR at the end of a line.
            Ok(text) if !text.contains(['\0', '\r']) => format!("'{}'", text.replace('\'', "''")),
            _ => format!("CAST({} AS TEXT)", literal(ValueRef::Blob(bytes))),
        },
        ValueRef::Blob(bytes) => {
            let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
            let digits = digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)]));
            "X'".chars().chain(digits).chain(['\'']).collect()
        }
    }
}
