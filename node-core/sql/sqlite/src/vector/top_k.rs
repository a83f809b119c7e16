//! `vector_top_k(index, vector, k)` as a virtual table of SQLite. Its column `id` has the keys of the nearest rows.

use std::{
    borrow::Cow,
    ffi::{CStr, c_int},
    panic::AssertUnwindSafe,
    sync::Arc,
};

use parking_lot::Mutex;
use rusqlite::{
    Connection, Result, ffi,
    types::{Value, ValueRef},
    vtab::{
        Context, Filters, IndexConstraintOp, IndexInfo, Module, VTab, VTabConnection, VTabCursor,
    },
};

use super::search::nearest;
use crate::{Database, schema::refusal};

/// Most rows of one search, which holds all their keys in memory.
const COUNT_MAX: usize = 100_000;
const COLUMNS: &CStr = c"CREATE TABLE x (idx HIDDEN, vector HIDDEN, k HIDDEN, id)";
const ARGUMENTS: usize = 3;

pub(super) fn add(connection: &Connection, database: Arc<Mutex<Database>>) -> Result<()> {
    const MODULE: Module<TopK> = Module::eponymous_only_module();
    connection.create_module(c"vector_top_k", &MODULE, Some(AssertUnwindSafe(database)))
}

#[repr(C)]
struct TopK {
    base: ffi::sqlite3_vtab,
    handle: *mut ffi::sqlite3,
    database: Arc<Mutex<Database>>,
    /// Held during a search, so that the condition of an uploaded index cannot begin another.
    searching: Mutex<()>,
}

// SAFETY: its pointers belong to its connection, and it changes threads only together with that.
unsafe impl Send for TopK {}

// SAFETY: the struct has the layout of C, and begins with SQLite's.
unsafe impl VTab for TopK {
    type Aux = AssertUnwindSafe<Arc<Mutex<Database>>>;
    type Cursor<'a> = Cursor<'a>;

    fn connect(
        connection: &mut VTabConnection,
        database: Option<&Self::Aux>,
        _module: &str,
        _schema: &str,
        _table: &str,
        _arguments: &[&str],
    ) -> Result<(Cow<'static, CStr>, Self)> {
        // SAFETY: the handle is only used for queries.
        let handle = unsafe { connection.handle() };
        let database = database.map(|it| Arc::clone(it)).unwrap_or_default();
        Ok((
            COLUMNS.into(),
            Self {
                base: ffi::sqlite3_vtab::default(),
                handle,
                database,
                searching: Mutex::new(()),
            },
        ))
    }

    /// Refuses plans in which an argument comes from a table that is joined later.
    fn best_index(&self, plan: &mut IndexInfo) -> Result<bool> {
        let mut are_usable = [None; ARGUMENTS];
        for (constraint, mut usage) in plan.constraints_and_usages() {
            if constraint.operator() == IndexConstraintOp::SQLITE_INDEX_CONSTRAINT_EQ
                && let Some(is_usable @ (None | Some(false))) =
                    are_usable.get_mut(constraint.column() as usize)
                && *is_usable.insert(constraint.is_usable())
            {
                usage.set_argv_index(constraint.column() + 1);
                usage.set_omit(true);
            }
        }
        if are_usable.contains(&None) {
            // SQLite also asks about each side of an OR alone, so this is no error yet.
            plan.constraints_and_usages().for_each(|(_, mut usage)| usage.set_argv_index(0));
            plan.set_estimated_cost(f64::MAX);
            return Ok(true);
        }
        // With this cost, SQLite searches once, and not for each row of another table.
        plan.set_estimated_cost(1e9);
        plan.set_estimated_rows(10);
        Ok(!are_usable.contains(&Some(false)))
    }

    fn open(&self) -> Result<Cursor<'_>> {
        Ok(Cursor {
            base: ffi::sqlite3_vtab_cursor::default(),
            table: self,
            keys: Vec::new(),
            at: 0,
        })
    }
}

#[repr(C)]
struct Cursor<'a> {
    base: ffi::sqlite3_vtab_cursor,
    table: &'a TopK,
    keys: Vec<Value>,
    at: usize,
}

// SAFETY: the struct has the layout of C, and begins with SQLite's.
unsafe impl VTabCursor for Cursor<'_> {
    fn filter(&mut self, _: c_int, _: Option<&CStr>, arguments: &Filters<'_>) -> Result<()> {
        let [ValueRef::Text(index), vector, count] = arguments.iter().collect::<Vec<_>>()[..]
        else {
            return Err(refusal(
                "vector index(search): vector_top_k takes the name of an index as a text, a vector, and k",
            ));
        };
        let _only = self
            .table
            .searching
            .try_lock()
            .ok_or_else(|| refusal("vector index: its WHERE must not call vector_top_k"))?;
        // SAFETY: the connection is running this statement, so it is open. This wrapper does not close it.
        let connection = unsafe { Connection::from_handle(self.table.handle) }?;
        let wanted = (&*String::from_utf8_lossy(index), vector, count_of(count)?);
        (self.keys, self.at) = (nearest(&connection, &self.table.database, wanted)?, 0);
        Ok(())
    }

    fn next(&mut self) -> Result<()> {
        self.at += 1;
        Ok(())
    }

    fn eof(&self) -> bool {
        self.keys.len() <= self.at
    }

    fn column(&self, context: &mut Context, column: c_int) -> Result<()> {
        context.set_result(self.keys.get(self.at).filter(|_| column as usize == ARGUMENTS))
    }

    /// LangChain joins by this.
    fn rowid(&self) -> Result<i64> {
        Ok(match self.keys.get(self.at) {
            Some(Value::Integer(rowid)) => *rowid,
            _ => self.at as i64,
        })
    }
}

/// Reads `k`. JavaScript's clients send each number as a float.
fn count_of(value: ValueRef<'_>) -> Result<usize> {
    let count = match value {
        ValueRef::Integer(count) => count,
        ValueRef::Real(count) if count.fract() == 0.0 => count as i64,
        _ => -1,
    };
    usize::try_from(count).ok().filter(|it| *it <= COUNT_MAX).ok_or_else(|| {
        refusal(format!(
            "vector index(search): third parameter (k) must be an integer from 0 to {COUNT_MAX}"
        ))
    })
}
