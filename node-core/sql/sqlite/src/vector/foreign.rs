//! Vector indexes that libSQL has written.
//!
//! libSQL keeps a graph in the table `<index>_shadow`, and leaves the index's own tree empty. SQLite trusts that tree,
//! and would count no rows. Invariant: no statement of a user runs while SQLite sees such an index.

use rusqlite::{Connection, Result};

use super::{Definition, watch_vectors};
use crate::{
    guard::Guard,
    schema::{atomically, redefine},
    words::identifier,
};

/// The table that lists the graphs.
const GRAPHS: &str = "libsql_vector_meta_shadow";

fn all(connection: &Connection) -> Result<impl Iterator<Item = Definition>> {
    Ok(Definition::all(connection)?.into_iter().filter(|it| it.is_foreign))
}

/// Lets a connection see the indexes in the stored form, but changes no page. SQLite keeps the schema that it has read
/// within the transaction, because the schema's version stays. That lasts as long as the connection only reads.
pub(crate) fn disguise(connection: &Connection, guard: &Guard) -> Result<()> {
    let mut all = all(connection)?;
    guard.trusting(|| connection.execute_batch("PRAGMA journal_mode=MEMORY; BEGIN"))?;
    let done = all.try_for_each(|it| redefine(connection, guard, &it.name, &it.stored_sql()));
    done.and(connection.execute_batch("ROLLBACK"))
}

/// Gives the indexes the stored form, and drops their graphs, which the next write would outdate.
pub(crate) fn convert(connection: &Connection) -> Result<()> {
    all(connection)?.try_for_each(|definition| {
        atomically(connection, || {
            connection.execute(&format!("DROP INDEX main.{}", identifier(&definition.name)), [])?;
            connection.execute(&definition.stored_sql(), [])?;
            drop_graph(connection, &definition.name)?;
            watch_vectors(connection)
        })
    })
}

/// Drops the graph of an index, if it has one.
pub(super) fn drop_graph(connection: &Connection, index: &str) -> Result<()> {
    if connection.table_exists(Some("main"), GRAPHS)?
        && 0 < connection.execute(&format!("DELETE FROM main.{GRAPHS} WHERE name = ?1"), [index])?
    {
        let graph = identifier(&format!("{index}_shadow"));
        connection.execute(&format!("DROP TABLE IF EXISTS main.{graph}"), [])?;
        if !connection.prepare(&format!("SELECT 1 FROM main.{GRAPHS}"))?.exists([])? {
            connection.execute(&format!("DROP TABLE main.{GRAPHS}"), [])?;
        }
    }
    Ok(())
}
