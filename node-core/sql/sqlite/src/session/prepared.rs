//! Prepared statements that a session keeps, so that SQLite parses a repeated one only once.
//!
//! Invariant: a kept statement only reads or changes rows, and was prepared for the present schema. So the
//! guard need not judge it again, and the names of its columns are right.

use std::collections::HashMap;

use foldhash::fast::FixedState;
use rusqlite::{CachedStatement, Connection, Statement};

use crate::guard::{Findings, Guard};

/// Most statements that a session keeps.
const KEPT_MAX: usize = 16;
/// Longest statement that is kept.
const SQL_BYTES_MAX: usize = 2_048;

/// Texts of the kept statements; `true` for one that inserts.
#[derive(Default)]
pub(super) struct KeptStatements {
    inserts: HashMap<String, bool, FixedState>,
    /// True if the present script may have changed the schema. Its rollback would change it again.
    is_suspended: bool,
}

/// A statement that is ready to run.
pub(super) enum Prepared<'a> {
    Once(Statement<'a>),
    Kept(CachedStatement<'a>),
}

impl<'a> Prepared<'a> {
    pub(super) fn statement(&mut self) -> &mut Statement<'a> {
        match self {
            Self::Once(statement) => statement,
            Self::Kept(statement) => statement,
        }
    }
}

impl KeptStatements {
    /// Notes that another script begins.
    pub(super) fn begin_script(&mut self) {
        self.is_suspended = false;
    }

    /// Drops all statements, and keeps no more of this script, because it may change the schema.
    pub(super) fn suspend(&mut self, connection: &Connection) {
        self.is_suspended = true;
        self.inserts.clear();
        connection.flush_prepared_statement_cache();
    }

    /// Prepares a statement, or finds it. Only one that `may_repeat` is kept.
    pub(super) fn prepare<'a>(
        &mut self,
        connection: &'a Connection,
        guard: &Guard,
        sql: &str,
        may_repeat: bool,
    ) -> (rusqlite::Result<Prepared<'a>>, Findings) {
        if may_repeat && let Some(&inserts) = self.inserts.get(sql) {
            let kept = connection.prepare_cached(sql).map(Prepared::Kept);
            return (kept, Findings { inserts, ..Findings::default() });
        }
        // Findings about earlier statements do not count.
        guard.take();
        let prepared = connection.prepare(sql).map(Prepared::Once);
        let findings = guard.take();
        if findings.is_special {
            self.suspend(connection);
        }
        if may_repeat && !self.is_suspended && prepared.is_ok() && sql.len() <= SQL_BYTES_MAX {
            if self.inserts.len() == KEPT_MAX {
                self.inserts.clear();
            }
            self.inserts.insert(sql.to_owned(), findings.inserts);
        }
        (prepared, findings)
    }
}
