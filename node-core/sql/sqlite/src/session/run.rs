//! Runs the statements of one script, one after the other.

use std::io;

use rusqlite::{Error, ErrorCode, Statement, hooks::TransactionOperation, types::ValueRef};

use super::{
    Failure, Script, ScriptError, Session, Summary, Transaction,
    failure::{message, unsent},
    params::Params,
    prepared::KeptStatements,
    rebuild::{CURE, Rebuilds},
    text::{Statements, dot_command, may_insert, misplaced_vacuum},
    together,
};
use crate::{Extension, guard::Findings, output::Output, raw, skip_comments};

/// PRAGMAs without effect that SQLite answers with the value in force.
const ECHOED: [&str; 3] = ["busy_timeout", "journal_mode", "locking_mode"];

/// The statement that answers in the place of such a PRAGMA.
pub(super) fn echo(findings: &Findings) -> Option<String> {
    let name = findings.ignored.as_ref()?;
    ECHOED.iter().any(|it| it.eq_ignore_ascii_case(name)).then(|| format!("PRAGMA {name}"))
}

/// A script under way.
struct Run<'a> {
    session: &'a Session,
    script: &'a Script,
    statements: &'a Statements<'a>,
    sink: &'a mut dyn FnMut(&[u8]) -> io::Result<()>,
    transaction: &'a mut Transaction,
    kept: &'a mut KeptStatements,
    params: Params<'a>,
    output: Output,
    /// The place of the statement whose rows go to `output`.
    answering: usize,
    rebuilds: Rebuilds,
    inserts: bool,
    /// The connection's count of changes, without those of the script's own statements.
    other_changes: u64,
    /// True between the script's own `BEGIN` and `COMMIT`.
    has_begun: bool,
}

impl Session {
    pub(super) fn run_statements(
        &self,
        script: &Script,
        sink: &mut dyn FnMut(&[u8]) -> io::Result<()>,
        transaction: &mut Transaction,
    ) -> Result<Summary, Failure> {
        let statements = &Statements::of(&script.sql)?;
        let kept = &mut *self.kept.borrow_mut();
        kept.begin_script();
        raw::set_rowid(&self.connection, 0);
        let mut run = Run {
            session: self,
            script,
            statements,
            sink,
            transaction,
            kept,
            params: Params::new(&script.params)?,
            output: Output::new(script.format),
            answering: statements.answering(),
            rebuilds: Rebuilds::default(),
            inserts: false,
            other_changes: self.connection.total_changes(),
            has_begun: false,
        };
        for (at, sql) in statements.all.iter().enumerate() {
            // SQLite counts the steps of each statement anew, so it never looks at the clock in short ones.
            if 0 < at && self.is_late() {
                return Err(ScriptError::Time(0).into());
            }
            run.statement(at, sql).map_err(|failure| {
                let part = match &failure {
                    Failure::Sqlite(Error::SqlInputError { offset, .. }) => {
                        sql.get(offset.unsigned_abs() as usize..)
                    }
                    _ => None,
                };
                statements.located(failure.judged(&self.limits), part.unwrap_or(skip_comments(sql)))
            })?;
        }
        let Run { params, mut output, rebuilds, inserts, other_changes, sink, .. } = run;
        params.end()?;
        if let Some(refusal) = rebuilds.refusal(&self.connection)? {
            return Err(ScriptError::Constraint(refusal).into());
        }
        let changes = self.connection.total_changes() - other_changes;
        output.end(changes, inserts.then(|| self.connection.last_insert_rowid()));
        sink(&output.take()).map_err(|error| unsent(&error))?;
        Ok(Summary { changes, is_repeated: false })
    }
}

impl Run<'_> {
    fn statement(&mut self, at: usize, sql: &str) -> Result<(), Failure> {
        let Session { connection, guard, .. } = self.session;
        if let Some(extension) = Extension::of(sql)? {
            let before = connection.total_changes();
            self.session.run_extension(&extension, self.script, self.kept, self.transaction)?;
            self.other_changes += connection.total_changes() - before;
            return Ok(());
        }
        // Without parameters, the values are in the text, so it seldom comes again.
        let may_repeat = !self.script.params.is_null();
        let (prepared, mut findings) = self.kept.prepare(connection, guard, sql, may_repeat);
        self.transaction.note(&mut findings)?;
        if self.transaction.is_shared && findings.is_special && findings.transaction.is_none() {
            return Err(together::apart());
        }
        let mut prepared = prepared.map_err(|error| match dot_command(sql) {
            Some(advice) => Failure::from(ScriptError::Sql(advice)),
            None => error.into(),
        })?;
        let statement = prepared.statement();
        // On its first use, an R*Tree prepares inserts, whatever the statement does.
        self.inserts |= findings.inserts && !statement.readonly() && may_insert(sql);
        let is_explained = statement.is_explain() != 0;
        if let Some(operation) = findings.transaction {
            return self.pass_over(operation, at);
        }
        if self.script.is_read_only && !statement.readonly() {
            return Err(ScriptError::Writes.into());
        }
        if let Some(error) = misplaced_vacuum(sql) {
            return Err(error.into());
        }
        if let Some(checks) = findings.foreign_keys.filter(|_| !is_explained) {
            return self.set_foreign_keys(checks);
        }
        if let Some(pragma) = echo(&findings) {
            return self.step(&mut connection.prepare(&pragma)?, at);
        }
        self.params.bind(statement)?;
        if !is_explained {
            self.rebuilds.note(connection, sql, &findings)?;
        }
        let stepped = self.step(statement, at);
        // Virtual tables and some PRAGMAs prepare further statements while they run.
        self.transaction.note(&mut guard.take())?;
        match stepped {
            Err(Failure::Sqlite(error))
                if !findings.dropped.is_empty()
                    && error.sqlite_error_code() == Some(ErrorCode::ConstraintViolation) =>
            {
                Err(ScriptError::Constraint(format!("{}; {CURE}", message(&error))).into())
            }
            Ok(()) if !self.script.is_read_only && connection.is_autocommit() => {
                let text = "a statement ended the transaction, so nothing of the script was stored";
                Err(ScriptError::Sql(text.into()).into())
            }
            stepped => stepped.and_then(|()| self.session.follow_dropped_index(&findings)),
        }
    }

    /// Leaves out a `BEGIN` at the start of the script, and a `COMMIT` at its end: it is a transaction anyway.
    fn pass_over(&mut self, operation: TransactionOperation, at: usize) -> Result<(), Failure> {
        self.has_begun = match operation {
            TransactionOperation::Begin if self.statements.begins_at(at) => true,
            // This is `COMMIT`, also if it was written as `END`.
            TransactionOperation::Unknown if self.statements.ends_at(at) => false,
            _ => {
                let text = "each script is one transaction: BEGIN may only be its first statement and COMMIT \
                    its last; use SAVEPOINT within it";
                return Err(ScriptError::Sql(text.into()).into());
            }
        };
        Ok(())
    }

    /// As in SQLite, this has no effect between `BEGIN` and `COMMIT`.
    fn set_foreign_keys(&self, checks: bool) -> Result<(), Failure> {
        // Its sender would trust that the next request runs with this setting.
        if checks == self.script.ignores_foreign_keys && self.statements.only_sets() {
            let text = "PRAGMA foreign_keys ends with its script; send it together with the statements that need \
                it, or use ?foreign_keys= in each request";
            return Err(ScriptError::Sql(text.into()).into());
        }
        if !self.has_begun {
            self.session.check_foreign_keys(checks)?;
        }
        Ok(())
    }

    /// Runs a statement to its end.
    fn step(&mut self, statement: &mut Statement<'_>, at: usize) -> Result<(), Failure> {
        let columns = statement.column_count();
        let is_answer = at == self.answering && 0 < columns;
        if is_answer {
            self.output.columns(statement.column_names());
        }
        let mut rows = statement.raw_query();
        while let Some(row) = rows.next()? {
            if is_answer {
                self.output.row((0..columns).map(|at| row.get_ref(at).unwrap_or(ValueRef::Null)));
                if self.output.is_full() {
                    (self.sink)(&self.output.take()).map_err(|error| unsent(&error))?;
                }
            }
        }
        Ok(())
    }
}
