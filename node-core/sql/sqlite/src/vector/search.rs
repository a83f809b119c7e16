//! Finds the rows that are nearest to a vector.
//!
//! ```text
//! sketch further rows, while memory lasts ─► least distances ─► read the best rows, until none can be nearer
//!     ─► scan the rows without a sketch
//! ```
//! Invariants:
//! - The result is that of ordering all rows by distance, then by key.
//! - Sketches are those of the first rows of the last commit. A transaction that writes uses none.
//! - The sketches of a database take no more bytes than its pages.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap, HashMap},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rusqlite::{
    Connection, Error, Result, Row, TransactionState, ffi,
    types::{Value, ValueRef},
};

use super::{
    index::Index,
    sketch::{Query, Sketch},
};
use crate::Database;

/// Bytes of sketches from which on a search of a large database leaves the processes for short scripts at once.
/// Otherwise these would keep a second copy of all sketches.
const SHORT_BYTES_MAX: usize = 8 << 20;

/// The sketches of a database, and the limits of the script that runs.
#[derive(Debug, Default)]
pub(crate) struct Searches {
    by_index: HashMap<String, Sketches>,
    /// `None` outside of a session, where nobody reports commits.
    ends: Option<Instant>,
    /// True if the script runs again with more time, should it be interrupted.
    is_short: bool,
}

impl Searches {
    /// Notes that a script may compute for `millis` of its `whole_millis`.
    pub(crate) fn begin_script(&mut self, now: Instant, millis: u64, whole_millis: u64) {
        self.ends = now.checked_add(Duration::from_millis(millis));
        self.is_short = millis < whole_millis;
    }

    /// Drops the sketches, because the content has changed.
    pub(crate) fn forget(&mut self) {
        self.by_index.clear();
    }
}

/// The keys of the `count` nearest rows, the nearest first.
pub(super) fn nearest(
    connection: &Connection,
    database: &Mutex<Database>,
    (index, vector, count): (&str, ValueRef<'_>, usize),
) -> Result<Vec<Value>> {
    let ends = database.lock().searches.ends;
    // SQLite looks at the clock only after many steps, and a whole search is one step.
    if ends.is_some_and(|ends| ends < Instant::now()) {
        return Err(interrupted());
    }
    let keeps =
        ends.is_some() && connection.transaction_state(Some("main"))? != TransactionState::Write;
    let name = index.to_ascii_lowercase();
    // The pages must not be locked while SQLite runs.
    let kept = keeps.then(|| database.lock().searches.by_index.remove(&name)).flatten();
    let mut sketches =
        kept.map_or_else(|| Index::find(connection, index).map(Sketches::new), Ok)?;
    let found = sketches.index.shape.read(vector, "search").and_then(|vector| {
        if keeps {
            sketches.extend(connection, database)?;
        }
        sketches.search(connection, &Query::new(vector, sketches.index.metric), count)
    });
    if keeps {
        database.lock().searches.by_index.insert(name, sketches);
    }
    found
}

fn interrupted() -> Error {
    Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_INTERRUPT), None)
}

/// The sketches of the first rows of an index.
#[derive(Debug)]
struct Sketches {
    index: Index,
    keys: Vec<Value>,
    sketches: Vec<Sketch>,
    bytes: usize,
    is_complete: bool,
}

impl Sketches {
    fn new(index: Index) -> Self {
        Self { index, keys: Vec::new(), sketches: Vec::new(), bytes: 0, is_complete: false }
    }

    /// Sketches further rows. Those of an interrupted call stay.
    fn extend(&mut self, connection: &Connection, database: &Mutex<Database>) -> Result<()> {
        let Self { index, keys, sketches, bytes, is_complete: false } = self else { return Ok(()) };
        let others: usize = database.lock().searches.by_index.values().map(|it| it.bytes).sum();
        self.is_complete = visit_rows(connection, index, keys.last().cloned(), |row| {
            let (sketch, database) = (Sketch::of(&index.vector_in(row)?), database.lock());
            if database.searches.is_short && !database.is_whole() && SHORT_BYTES_MAX < *bytes {
                return Err(interrupted());
            }
            if database.lacks_room() || database.bytes() < (others + *bytes) as u64 {
                return Ok(false);
            }
            let key_bytes = row.get_ref(0)?.as_bytes().map_or(0, <[u8]>::len);
            *bytes += size_of::<(Value, Sketch)>() + key_bytes + sketch.bytes();
            keys.push(row.get(0)?);
            sketches.push(sketch);
            Ok(true)
        })?;
        Ok(())
    }

    fn search(
        &self,
        connection: &Connection,
        query: &Query<'_>,
        count: usize,
    ) -> Result<Vec<Value>> {
        let (index, mut best) = (&self.index, Best { count, rows: BTreeMap::new() });
        let least = self
            .sketches
            .iter()
            .zip(0..)
            .map(|(it, at)| Reverse(Rank::new(query.least_distance(it), at)));
        let mut candidates: BinaryHeap<_> = least.collect();
        let mut by_key = connection.prepare(&index.row())?;
        while let Some(Reverse(least)) = candidates.pop()
            && best.admits(least)
        {
            let key = &self.keys[least.position() as usize];
            let distance =
                by_key.query_row([key], |row| Ok(query.distance(&index.vector_in(row)?)))?;
            best.offer(Rank::new(distance, least.position()), key.clone());
        }
        if !self.is_complete {
            let mut at = self.keys.len() as u32;
            visit_rows(connection, index, self.keys.last().cloned(), |row| {
                let vector = index.vector_in(row)?;
                if best.admits(Rank::new(query.least_distance(&Sketch::of(&vector)), at)) {
                    best.offer(Rank::new(query.distance(&vector), at), row.get(0)?);
                }
                at += 1;
                Ok(true)
            })?;
        }
        Ok(best.rows.into_values().collect())
    }
}

/// Visits the rows after a key, until `visit` returns `false`. Returns `true` if it never did.
fn visit_rows(
    connection: &Connection,
    index: &Index,
    after: Option<Value>,
    mut visit: impl FnMut(&Row<'_>) -> Result<bool>,
) -> Result<bool> {
    let mut statement =
        connection.prepare(&index.rows(if after.is_some() { "> ?1" } else { "NOT NULL" }))?;
    let mut rows = statement.query(rusqlite::params_from_iter(after))?;
    while let Some(row) = rows.next()? {
        if !visit(row)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// A distance and a row's position, as one number that sorts by both.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank(i64);

impl Rank {
    fn new(distance: f32, position: u32) -> Self {
        // The bits of positive floats sort as the floats do.
        let size = i64::from(distance.abs().to_bits());
        Self((if distance < 0.0 { -size } else { size }) << 32 | i64::from(position))
    }

    fn position(self) -> u32 {
        self.0 as u32
    }
}

/// The keys of the nearest rows so far.
struct Best {
    count: usize,
    rows: BTreeMap<Rank, Value>,
}

impl Best {
    fn admits(&self, rank: Rank) -> bool {
        self.rows.len() < self.count
            || self.rows.last_key_value().is_some_and(|(last, _)| rank < *last)
    }

    fn offer(&mut self, rank: Rank, key: Value) {
        self.rows.insert(rank, key);
        if self.count < self.rows.len() {
            self.rows.pop_last();
        }
    }
}
