//! Checks an uploaded database: it has no damage, and scripts can read each of its tables.

use std::io;

use super::{
    Failure, ScriptError, Session, VectorIndexes,
    failure::{message, unsent},
};
use crate::words::identifier;

/// Findings about rows that are older than their column's definition, as `ALTER COLUMN` leaves them. They are no damage.
const OF_OLDER_ROWS: [&str; 5] = [
    "NULL value in ",
    "NUMERIC value in ",
    "TEXT value in ",
    "non-",
    "CHECK constraint failed in ",
];

impl Session {
    /// Sends a byte if it has vector indexes in libSQL's form.
    pub(super) fn check(
        &self,
        sink: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<(), Failure> {
        // Damage of the trees comes first, in one text that grows with the limit.
        if self.check_pages(1)? {
            self.check_pages(i32::MAX)?;
        }
        self.check_tables()?;
        if self.vector_indexes == VectorIndexes::Foreign {
            sink(&[1]).map_err(|error| unsent(&error))?;
        }
        Ok(())
    }

    /// Fails if one of SQLite's first findings is damage. Returns `true` if there are other findings.
    fn check_pages(&self, findings_max: i32) -> Result<bool, Failure> {
        let mut check = self.connection.prepare(&format!("PRAGMA quick_check({findings_max})"))?;
        for found in check.query_map([], |row| row.get::<_, String>(0))? {
            match found? {
                found if found == "ok" => return Ok(false),
                found if OF_OLDER_ROWS.iter().any(|it| found.starts_with(it)) => {}
                found => return Err(ScriptError::Damaged(found.replace('\n', " ")).into()),
            }
        }
        Ok(true)
    }

    fn check_tables(&self) -> Result<(), Failure> {
        let sql = "SELECT name, rootpage = 0 FROM sqlite_schema WHERE type = 'table'";
        let mut tables = self.connection.prepare(sql)?;
        for table in tables.query_map([], |row| Ok((row.get::<_, String>(0)?, row.get(1)?)))? {
            let (name, is_virtual) = table?;
            let unread =
                |why| ScriptError::Sql(format!("its table {name} cannot be read here: {why}"));
            match self.longest_value(&name, is_virtual) {
                Ok(bytes) if bytes <= i64::from(self.limits.value_bytes) => {}
                Ok(bytes) => {
                    let limit = self.limits.value_bytes;
                    return Err(
                        unread(format!("a value has {bytes} bytes, the limit is {limit}")).into()
                    );
                }
                Err(error)
                    if error.sqlite_error_code()
                        == Some(rusqlite::ErrorCode::OperationInterrupted) =>
                {
                    return Err(error.into());
                }
                Err(error) => return Err(unread(message(&error)).into()),
            }
        }
        Ok(())
    }

    /// Length of the longest value in a table, or 0 if none can exceed the limit. A virtual table keeps its values
    /// in other tables.
    fn longest_value(&self, table: &str, is_virtual: bool) -> rusqlite::Result<i64> {
        let all = self.connection.prepare(&format!("SELECT * FROM {}", identifier(table)))?;
        if is_virtual
            || self.database.lock().bytes() <= self.limits.value_bytes.unsigned_abs().into()
        {
            return Ok(0);
        }
        // `octet_length` does not read the value itself.
        let lengths =
            all.column_names().map(|name| format!("max(octet_length({}))", identifier(name)));
        let lengths: Vec<String> = lengths.collect();
        let sql = format!("SELECT {} FROM {}", lengths.join(", "), identifier(table));
        self.connection.query_row(&sql, [], |row| {
            (0..lengths.len()).try_fold(0, |most: i64, at| {
                Ok(most.max(row.get::<_, Option<i64>>(at)?.unwrap_or(0)))
            })
        })
    }
}
