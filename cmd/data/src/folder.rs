//! A folder with a file for each value. See docs/formats/export.md.
//!
//! Invariants:
//! - No key, index or symbolic link leads to a file outside the folder (`root.rs`).
//! - Memory does not grow with the number of files, because lists of them are in a temporary database.

mod names;
mod root;
mod walk;

use rusqlite::Connection;

pub(crate) use self::{names::Names, root::Root, walk::Files};

/// The stream in an exported folder that has the key and the attributes of each file.
pub(crate) const INDEX: &str = ".tako-export.ndjson";

/// Opens a database that SQLite moves to a nameless temporary file when it grows.
fn scratch(tables: &str) -> rusqlite::Result<Connection> {
    let db = Connection::open("")?;
    db.execute_batch(&format!("PRAGMA journal_mode = OFF; BEGIN; {tables}"))?;
    Ok(db)
}
