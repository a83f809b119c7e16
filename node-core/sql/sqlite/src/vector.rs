//! libSQL's vectors: its functions, its statement for an index, and `vector_top_k`, which here is exact.
//!
//! ```text
//! functions.rs ─► value.rs (bytes, text) ─► distance.rs (libSQL's arithmetic)
//! top_k.rs ─► search.rs ─► sketch.rs rules most rows out ─► distance.rs ranks the others
//! CREATE INDEX ─► definition.rs ─► index.rs          a file from libSQL ─► foreign.rs
//! ```
//! An index has no entries. It names a column and a metric, and a search reads the table. Reasons:
//! docs/decisions/0052-vectors.md.

mod definition;
mod distance;
pub(crate) mod foreign;
mod functions;
mod index;
mod search;
mod sketch;
#[allow(unsafe_code, reason = "SQLite calls a virtual table through C pointers")]
mod top_k;
mod value;

use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::{Connection, Result};

pub use self::index::watch_vectors;
pub(crate) use self::{
    definition::Definition,
    index::{check_column, create_index},
    search::Searches,
};
use crate::Database;

/// Adds the functions to a connection to `database`.
pub(crate) fn add(connection: &Connection, database: Arc<Mutex<Database>>) -> Result<()> {
    functions::add(connection)?;
    top_k::add(connection, database)
}

/// Prepares a file for writes outside of a session: converts libSQL's indexes, and calls [`watch_vectors`].
///
/// # Errors
/// SQLite's.
pub fn adopt_vectors(connection: &Connection) -> Result<()> {
    foreign::convert(connection)?;
    watch_vectors(connection)
}
