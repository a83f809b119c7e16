//! Runs scripts on one database, each as one transaction.
//!
//! ```text
//! BEGIN ─► known request? ─► statement after statement ─► note the request ─► COMMIT ─► changed pages
//! ```
//! A session has one connection. No state of a script reaches the next one: after a script that made temporary
//! tables or settings, the connection is opened anew.

mod params;
mod prepared;
mod results;
mod together;

use std::{
    cell::RefCell,
    io,
    ops::Not,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rusqlite::{
    Connection, ErrorCode, OpenFlags, Statement, config::DbConfig, hooks::TransactionOperation,
    limits::Limit,
};
use serde::{Deserialize, Serialize};
pub use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

pub use self::results::with_segment;
use self::{params::Params, prepared::KeptStatements};
use crate::{
    database::Database,
    functions,
    guard::{Findings, Guard},
    output::{Format, Output},
    statements::split,
    vfs,
};

/// Steps of SQLite's virtual machine between two looks at the clock.
const STEPS_PER_LOOK: i32 = 10_000;
/// Longest answer that is kept for a repeated request.
const KEPT_ANSWER_BYTES_MAX: usize = 64 << 10;
/// Time for which requests with a key are remembered.
const REMEMBERED_SECONDS: i64 = 24 * 3600;
/// The table of these requests. The index finds the expired ones.
const REQUESTS: &str = "CREATE TABLE IF NOT EXISTS tako_requests \
    (key TEXT PRIMARY KEY, body INTEGER, at INTEGER, answer BLOB) WITHOUT ROWID; \
    CREATE INDEX IF NOT EXISTS tako_requests_at ON tako_requests (at)";
/// Forgets some expired requests: more than a script adds, but not a whole day's at once.
const FORGET: &str =
    "DELETE FROM tako_requests WHERE key IN (SELECT key FROM tako_requests WHERE at < ?1 LIMIT 16)";

/// Sizes that a script may reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Most bytes of the database.
    pub database_bytes: u64,
    /// Most bytes of the pages that a script changes.
    pub changed_bytes: u64,
    /// Longest text or blob.
    pub value_bytes: i32,
}

/// A script of SQL, and how to run it.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Script {
    /// The statements.
    pub sql: String,
    /// Parameters: an array for `?`, an object for `:name`; `null` for none. A blob is `{"base64": "…"}`.
    pub params: Value,
    /// Refuses statements that write.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_read_only: bool,
    /// Format of the rows.
    pub format: Format,
    /// Identifies the request, so that a repeated one is not run again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Milliseconds that the script may take.
    pub time_millis: u64,
    /// The present time, in seconds since 1970.
    pub now_seconds: i64,
    /// Runs only if there is no database yet, and makes one even if it writes nothing.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_first: bool,
    /// Runs on an empty database, which is dropped afterwards.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_trial: bool,
    /// Leaves foreign keys unchecked, as clients of Trough expect.
    #[serde(skip_serializing_if = "Not::not")]
    pub ignores_foreign_keys: bool,
}

/// The result of a script besides its rows.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Summary {
    /// Number of rows that the script changed.
    pub changes: u64,
    /// True if the request was run before, and its answer is that of the first time.
    pub is_repeated: bool,
}

/// The reason why a script failed. Nothing of it was committed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum ScriptError {
    /// The script is wrong, or the database refuses it.
    #[error("{0}")]
    Sql(String),
    /// A constraint does not hold.
    #[error("{0}")]
    Constraint(String),
    /// The script writes, but must only read.
    #[error("the script writes, but may only read")]
    Writes,
    /// The script took too long.
    #[error("the script was stopped after {0} ms")]
    Time(u64),
    /// The script needs more than a limit allows.
    #[error("{0}")]
    TooLarge(String),
    /// The database is damaged.
    #[error("the database is damaged: {0}")]
    Damaged(String),
    /// The request's key belongs to another request.
    #[error("this Idempotency-Key was used with another body")]
    KeyReused,
    /// The process that runs the script failed.
    #[error("{0}")]
    Process(String),
}

/// The transaction under way.
#[derive(Default)]
struct Transaction {
    /// True if it holds several scripts (`together.rs`).
    is_shared: bool,
    /// True if the connection may behave differently afterwards.
    changes_connection: bool,
}

/// A database with its connection; see the module.
pub struct Session {
    database: Arc<Mutex<Database>>,
    limits: Limits,
    connection: Connection,
    guard: Guard,
    /// True if the next script needs a new connection.
    is_stale: bool,
    kept: RefCell<KeptStatements>,
    /// Microseconds after `begun` at which the script must end.
    ends_micros: Arc<AtomicU64>,
    begun: Instant,
}

impl Session {
    /// Opens a connection to a database.
    ///
    /// # Errors
    /// [`ScriptError`] if SQLite refuses it.
    pub fn open(database: Database, limits: Limits) -> Result<Self, ScriptError> {
        Self::connect(Arc::new(Mutex::new(database)), limits, true)
            .map_err(|error| judged(&error, 0))
    }

    /// Opens a connection for one script that only reads.
    pub(crate) fn open_to_read(database: Database, limits: Limits) -> Result<Self, ScriptError> {
        Self::connect(Arc::new(Mutex::new(database)), limits, false)
            .map_err(|error| judged(&error, 0))
    }

    /// The pages.
    #[must_use]
    pub fn database(&self) -> &Mutex<Database> {
        &self.database
    }

    fn connect(
        database: Arc<Mutex<Database>>,
        limits: Limits,
        may_write: bool,
    ) -> rusqlite::Result<Self> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let name = format!("segment-{}", NEXT.fetch_add(1, Ordering::Relaxed));
        vfs::offer(&name, &database);
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE
            | OpenFlags::SQLITE_OPEN_CREATE
            | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let mut connection = Connection::open_with_flags_and_vfs(&name, flags, vfs::NAME)?;
        if may_write {
            // Each commit is caught by the VFS, so SQLite needs neither a journal on disk nor a sync.
            connection.execute_batch(
                "PRAGMA journal_mode=MEMORY; PRAGMA synchronous=OFF; PRAGMA cache_size=-8192",
            )?;
        }
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_TRUSTED_SCHEMA, false)?;
        connection.set_limit(Limit::SQLITE_LIMIT_LENGTH, limits.value_bytes)?;
        functions::add(&connection)?;
        let (begun, ends_micros) = (Instant::now(), Arc::new(AtomicU64::new(u64::MAX)));
        let ends = ends_micros.clone();
        let is_late =
            move || u128::from(ends.load(Ordering::Relaxed)) < begun.elapsed().as_micros();
        connection.progress_handler(STEPS_PER_LOOK, Some(is_late))?;
        let guard = Guard::watch(&mut connection)?;
        Ok(Self {
            database,
            limits,
            connection,
            guard,
            is_stale: false,
            kept: RefCell::default(),
            ends_micros,
            begun,
        })
    }

    /// Runs a script, and writes its rows to `sink`. After an error, the database is as before.
    ///
    /// # Errors
    /// [`ScriptError`].
    pub fn run(
        &mut self,
        script: &Script,
        sink: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<Summary, ScriptError> {
        self.transact(script, script.time_millis, |session, transaction| {
            session.run_script(script, sink, transaction)
        })
    }

    /// Runs `work` as one transaction, with the settings of `script`.
    fn transact<T>(
        &mut self,
        script: &Script,
        time_millis: u64,
        work: impl FnOnce(&Self, &mut Transaction) -> Result<T, Failure>,
    ) -> Result<T, ScriptError> {
        if self.is_stale {
            *self = Self::connect(self.database.clone(), self.limits, true)
                .map_err(|error| judged(&error, 0))?;
        }
        self.database.lock().set_read_only(script.is_read_only);
        let ends = self.begun.elapsed() + Duration::from_millis(time_millis);
        self.ends_micros.store(ends.as_micros() as u64, Ordering::Relaxed);
        let mut transaction = Transaction::default();
        let checks = !script.ignores_foreign_keys;
        let set = self.connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, checks);
        set.map_err(|error| judged(&error, 0))?;
        let done = match script.is_read_only {
            true => work(self, &mut transaction),
            false => self.begin_and_commit(|| work(self, &mut transaction)),
        };
        let mut changes_connection = transaction.changes_connection;
        self.ends_micros.store(u64::MAX, Ordering::Relaxed);
        let mut done = done.map_err(|error| match error {
            Failure::Sqlite(error) => judged(&error, time_millis),
            Failure::Script(error) => error,
        });
        if !self.connection.is_autocommit() && self.connection.execute_batch("ROLLBACK").is_err() {
            changes_connection = true;
        }
        // Some statements write although SQLite calls them read-only, such as `PRAGMA optimize`.
        if self.database.lock().has_dropped_commit() {
            (done, changes_connection) = (Err(ScriptError::Writes), true);
        }
        self.is_stale = changes_connection;
        done
    }

    fn begin_and_commit<T>(&self, work: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
        self.connection.prepare_cached("BEGIN IMMEDIATE")?.raw_execute()?;
        let done = work()?;
        // A commit that is interrupted could have happened, although the script fails.
        self.ends_micros.store(u64::MAX, Ordering::Relaxed);
        self.connection.prepare_cached("COMMIT")?.raw_execute()?;
        Ok(done)
    }

    fn run_script(
        &self,
        script: &Script,
        sink: &mut dyn FnMut(&[u8]) -> io::Result<()>,
        transaction: &mut Transaction,
    ) -> Result<Summary, Failure> {
        match &script.key {
            Some(key) if !script.is_read_only => self.run_once(script, key, sink, transaction),
            _ => self.run_statements(script, sink, transaction),
        }
    }

    /// Runs a request with a key, unless it was run before.
    fn run_once(
        &self,
        script: &Script,
        key: &str,
        sink: &mut dyn FnMut(&[u8]) -> io::Result<()>,
        transaction: &mut Transaction,
    ) -> Result<Summary, Failure> {
        self.connection.execute_batch(REQUESTS)?;
        let body = digest(script);
        let known = self
            .connection
            .prepare_cached("SELECT body, answer FROM tako_requests WHERE key = ?1")?
            .query_row([key], |row| Ok((row.get::<_, i64>(0)?, row.get::<_, Option<Vec<u8>>>(1)?)));
        match known {
            Ok((known, _)) if known != body => return Err(ScriptError::KeyReused.into()),
            Ok((_, answer)) => {
                sink(&answer.unwrap_or_default()).map_err(|error| unsent(&error))?;
                return Ok(Summary { changes: 0, is_repeated: true });
            }
            Err(rusqlite::Error::QueryReturnedNoRows) => {}
            Err(error) => return Err(error.into()),
        }
        let mut answer = Vec::new();
        let mut kept = |piece: &[u8]| {
            if answer.len() <= KEPT_ANSWER_BYTES_MAX {
                answer.extend_from_slice(piece);
            }
            sink(piece)
        };
        let summary = self.run_statements(script, &mut kept, transaction)?;
        let answer = Some(answer).filter(|answer| answer.len() <= KEPT_ANSWER_BYTES_MAX);
        let now = script.now_seconds;
        self.connection.prepare_cached(FORGET)?.execute([now - REMEMBERED_SECONDS])?;
        self.connection
            .prepare_cached("INSERT INTO tako_requests VALUES (?1, ?2, ?3, ?4)")?
            .execute((key, body, now, answer))?;
        Ok(summary)
    }

    fn run_statements(
        &self,
        script: &Script,
        sink: &mut dyn FnMut(&[u8]) -> io::Result<()>,
        transaction: &mut Transaction,
    ) -> Result<Summary, Failure> {
        let mut kept = self.kept.borrow_mut();
        kept.begin_script();
        // Without parameters, the values are in the text, so it seldom comes again.
        let may_repeat = !script.params.is_null();
        let statements = split(&script.sql);
        let before = self.connection.total_changes();
        let mut output = Output::new(script.format);
        let mut params = Params::new(&script.params)?;
        let mut inserts = false;
        for (at, sql) in statements.iter().enumerate() {
            let (prepared, findings) = kept.prepare(&self.connection, &self.guard, sql, may_repeat);
            transaction.changes_connection |= findings.changes_connection;
            if transaction.is_shared && findings.is_special && findings.transaction.is_none() {
                return Err(together::apart());
            }
            inserts |= findings.inserts;
            if let Some(refusal) = findings.refusal {
                return Err(ScriptError::Sql(refusal).into());
            }
            let mut prepared = prepared?;
            let statement = prepared.statement();
            let is_last = at + 1 == statements.len();
            if is_outer(&findings, at == 0, is_last)? {
                continue;
            }
            if script.is_read_only && !statement.readonly() {
                return Err(ScriptError::Writes.into());
            }
            params.bind(statement)?;
            run_statement(statement, is_last.then_some(&mut output), sink)?;
            if !script.is_read_only && self.connection.is_autocommit() {
                let text = "a statement ended the transaction, so nothing of the script was stored";
                return Err(ScriptError::Sql(text.into()).into());
            }
        }
        params.end()?;
        let changes = self.connection.total_changes() - before;
        let rowid = if inserts { Some(self.connection.last_insert_rowid()) } else { None };
        output.end(changes, rowid);
        sink(&output.take()).map_err(|error| unsent(&error))?;
        Ok(Summary { changes, is_repeated: false })
    }
}

/// True for a `BEGIN` at the start of a script, and a `COMMIT` at its end: every script is a transaction anyway.
fn is_outer(findings: &Findings, is_first: bool, is_last: bool) -> Result<bool, Failure> {
    match findings.transaction {
        None => Ok(false),
        Some(TransactionOperation::Begin) if is_first => Ok(true),
        // SQLite names the end of a transaction `COMMIT`, also if it was written as `END`.
        Some(TransactionOperation::Unknown) if is_last => Ok(true),
        Some(_) => Err(ScriptError::Sql(
            "each script is one transaction: BEGIN may only be its first statement and COMMIT its last; \
             use SAVEPOINT within it"
                .into(),
        )
        .into()),
    }
}

/// Runs a statement to its end. Its rows go to `output`, if there is one.
fn run_statement(
    statement: &mut Statement<'_>,
    mut output: Option<&mut Output>,
    sink: &mut dyn FnMut(&[u8]) -> io::Result<()>,
) -> Result<(), Failure> {
    let columns = statement.column_count();
    if let Some(output) = &mut output
        && 0 < columns
    {
        output.columns(statement.column_names());
    }
    let mut rows = statement.raw_query();
    while let Some(row) = rows.next()? {
        if let Some(output) = &mut output {
            let values =
                (0..columns).map(|at| row.get_ref(at).unwrap_or(rusqlite::types::ValueRef::Null));
            output.row(values);
            if output.is_full() {
                sink(&output.take()).map_err(|error| unsent(&error))?;
            }
        }
    }
    Ok(())
}

/// A number for the content of a request, by which a repeated one is recognised.
fn digest(script: &Script) -> i64 {
    xxh3_64(format!("{}\0{}", script.sql, script.params).as_bytes()) as i64
}

enum Failure {
    Sqlite(rusqlite::Error),
    Script(ScriptError),
}

impl From<rusqlite::Error> for Failure {
    fn from(error: rusqlite::Error) -> Self {
        Self::Sqlite(error)
    }
}

impl From<ScriptError> for Failure {
    fn from(error: ScriptError) -> Self {
        Self::Script(error)
    }
}

fn unsent(error: &io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::StorageFull => ScriptError::TooLarge(error.to_string()),
        _ => ScriptError::Process(format!("the rows could not be sent: {error}")),
    }
    .into()
}

/// Converts SQLite's error. `time_millis` is the time that the script had.
fn judged(error: &rusqlite::Error, time_millis: u64) -> ScriptError {
    let text = match error {
        rusqlite::Error::SqliteFailure(_, Some(text)) => text.clone(),
        rusqlite::Error::SqlInputError { msg, .. } => msg.clone(),
        error => error.to_string(),
    };
    match error.sqlite_error_code() {
        Some(ErrorCode::OperationInterrupted) => ScriptError::Time(time_millis),
        Some(ErrorCode::ConstraintViolation) => ScriptError::Constraint(text),
        Some(ErrorCode::DiskFull) => {
            ScriptError::TooLarge("the database, or a sorted result, would be too large".into())
        }
        Some(ErrorCode::OutOfMemory) => {
            ScriptError::TooLarge("the script needs more memory than SQL may use".into())
        }
        Some(ErrorCode::TooBig) => ScriptError::TooLarge(text),
        Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase) => ScriptError::Damaged(text),
        _ => ScriptError::Sql(text),
    }
}

#[cfg(test)]
mod tests;
