//! Checks an uploaded database: it has no damage, and scripts can read each of its tables.

use super::{Failure, ScriptError, Session, failure::message};

impl Session {
    pub(super) fn check(&self) -> Result<(), Failure> {
        let found: String =
            self.connection.query_row("PRAGMA quick_check(1)", [], |row| row.get(0))?;
        if found != "ok" {
            return Err(ScriptError::Damaged(found.replace('\n', " ")).into());
        }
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
        let quoted = |name: &str| format!("\"{}\"", name.replace('"', "\"\""));
        let all = self.connection.prepare(&format!("SELECT * FROM {}", quoted(table)))?;
        if is_virtual
            || self.database.lock().bytes() <= self.limits.value_bytes.unsigned_abs().into()
        {
            return Ok(0);
        }
        // `octet_length` does not read the value itself.
        let lengths = all.column_names().map(|name| format!("max(octet_length({}))", quoted(name)));
        let lengths: Vec<String> = lengths.collect();
        let sql = format!("SELECT {} FROM {}", lengths.join(", "), quoted(table));
        self.connection.query_row(&sql, [], |row| {
            (0..lengths.len()).try_fold(0, |most: i64, at| {
                Ok(most.max(row.get::<_, Option<i64>>(at)?.unwrap_or(0)))
            })
        })
    }
}
