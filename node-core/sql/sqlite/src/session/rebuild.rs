//! Refuses a script that rebuilds a table and thereby changes the rows of others.
//!
//! SQLite alters little in place. So tools create a new table, copy the rows, drop the old one and rename the new
//! one. They expect foreign keys to be off. With foreign keys, `DROP TABLE` deletes all rows first, and actions such
//! as `ON DELETE CASCADE` empty or unlink the child tables.
//!
//! A drop is part of a rebuild if the script ends with a table of the same name, or of the name that the dropped
//! table had before the script renamed it. Children that the script also drops do not count, unless it selects from
//! them in between.

use rusqlite::{Connection, OptionalExtension as _, Result};

use crate::guard::Findings;

pub(super) const CURE: &str =
    "to rebuild a table, begin the script with PRAGMA foreign_keys=OFF, before any BEGIN";

/// For each foreign key of a table that has an action: the parent, and the condition for a row that has a parent.
const ACTIONS: &str = "SELECT k.\"table\", group_concat(format('\"%w\" NOT NULL', k.\"from\"), ' AND ') \
    FROM main.sqlite_schema t, pragma_foreign_key_list(t.name, 'main') k \
    WHERE t.type = 'table' AND t.name = ?1 AND k.on_delete IN ('CASCADE', 'SET NULL', 'SET DEFAULT') GROUP BY k.id";

/// A dropped table whose rows had children.
struct Dropped {
    /// Its names during the script.
    names: Vec<String>,
    /// The tables that have changed; `true` for one that the script has selected from since.
    children: Vec<(String, bool)>,
}

/// The drops of one script.
#[derive(Default)]
pub(super) struct Rebuilds {
    /// Names of altered tables, each with the table's row in `sqlite_schema`, which a new name does not change.
    altered: Vec<(i64, String)>,
    dropped: Vec<Dropped>,
}

impl Rebuilds {
    /// Notes a statement that is about to run.
    pub(super) fn note(
        &mut self,
        connection: &Connection,
        sql: &str,
        found: &Findings,
    ) -> Result<()> {
        if let Some(name) = &found.altered {
            self.altered.extend(row_of(connection, name)?.map(|row| (row, name.clone())));
        }
        if !self.dropped.is_empty() {
            let sql = sql.to_lowercase();
            for (child, is_read) in self.dropped.iter_mut().flat_map(|it| &mut it.children) {
                *is_read |= sql.contains("select") && sql.contains(&child.to_lowercase());
            }
        }
        let Some((name, others)) = found.dropped.split_first() else { return Ok(()) };
        for earlier in &mut self.dropped {
            earlier.children.retain(|(child, is_read)| child != name || *is_read);
        }
        let row = row_of(connection, name)?;
        let former = self.altered.extract_if(.., |(it, _)| Some(*it) == row).map(|(_, name)| name);
        let names = former.chain([name.clone()]).collect();
        let mut children = Vec::new();
        for other in others.iter().filter(|other| !other.starts_with("sqlite_")) {
            if has_parent_among(connection, other, &found.dropped)? {
                children.push((other.clone(), false));
            }
        }
        if !children.is_empty() && has_row(connection, name, "1")? {
            self.dropped.push(Dropped { names, children });
        }
        Ok(())
    }

    /// The reason to refuse the script, after its last statement.
    pub(super) fn refusal(&self, connection: &Connection) -> Result<Option<String>> {
        for Dropped { names, children } in &self.dropped {
            let Some((child, _)) = children.first() else { continue };
            for name in names {
                if row_of(connection, name)?.is_some() {
                    return Ok(Some(format!(
                        "the script replaces the table {name}, and its DROP TABLE would delete or unlink rows of \
                         {child} through a foreign key; {CURE}. If these rows shall change, run DELETE FROM {name} first"
                    )));
                }
            }
        }
        Ok(None)
    }
}

fn row_of(connection: &Connection, table: &str) -> Result<Option<i64>> {
    let sql =
        "SELECT rowid FROM main.sqlite_schema WHERE type = 'table' AND name = ?1 COLLATE NOCASE";
    connection.query_row(sql, [table], |row| row.get(0)).optional()
}

fn has_row(connection: &Connection, table: &str, condition: &str) -> Result<bool> {
    let table = table.replace('"', "\"\"");
    connection.prepare(&format!("SELECT 1 FROM main.\"{table}\" WHERE {condition}"))?.exists([])
}

/// True if a row of `child` refers to one of the other tables, by a foreign key with an action.
fn has_parent_among(connection: &Connection, child: &str, tables: &[String]) -> Result<bool> {
    let mut keys = connection.prepare(ACTIONS)?;
    for key in
        keys.query_map([child], |row| Ok((row.get::<_, String>(0)?, row.get::<_, String>(1)?)))?
    {
        let (parent, condition) = key?;
        let is_parent = |table: &String| table != child && table.eq_ignore_ascii_case(&parent);
        if tables.iter().any(is_parent) && has_row(connection, child, &condition)? {
            return Ok(true);
        }
    }
    Ok(false)
}
