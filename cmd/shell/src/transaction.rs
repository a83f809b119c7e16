//! Gathers statements that are stored together: those from BEGIN to COMMIT, or those of a file.
//!
//! Most transactions become one script. Those that the server cannot take run on a copy (`copy.rs`).

use crate::{
    help::translated,
    input::{Command, is_command},
    syntax::{Syntax, is_surely_whole, reads, sets, sets_foreign_keys, syntax_of, tokens, verb_of},
    words::first_word,
};

/// Longest script that the server takes.
const SCRIPT_BYTES_MAX: usize = 16 << 20;
/// Stands between two statements. The first may end with a comment, so the semicolon has its own line.
const BETWEEN: &str = "\n;";

/// The reason why nothing of a transaction was stored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct TransactionError {
    /// The line of the input, if one statement is the cause.
    pub line: Option<usize>,
    /// The cause.
    pub text: String,
    /// True if a constraint does not hold.
    pub is_conflict: bool,
}

impl TransactionError {
    fn at(command: &Command, text: &str) -> Self {
        Self { line: Some(command.line), text: text.to_owned(), is_conflict: false }
    }
}

/// A statement that begins or ends a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// `BEGIN`
    Begin,
    /// `COMMIT` or `END`
    Commit,
    /// `ROLLBACK`, but not to a savepoint
    Rollback,
}

/// The step that a statement is. With words that SQLite does not allow there, it is none.
#[must_use]
pub fn step_of(sql: &str) -> Option<Step> {
    let step = match first_word(sql).0.as_str() {
        "BEGIN" => Step::Begin,
        "COMMIT" | "END" => Step::Commit,
        "ROLLBACK" if !tokens(sql).any(|token| token.eq_ignore_ascii_case("to")) => Step::Rollback,
        _ => return None,
    };
    (syntax_of(sql) == Syntax::Whole).then_some(step)
}

/// Statements that are stored whole or not at all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transaction {
    /// Each statement, and whether foreign keys are on for it.
    pub(crate) statements: Vec<(Command, bool)>,
    /// True if foreign keys are on for the next statement.
    pub has_foreign_keys: bool,
}

impl Transaction {
    /// A transaction without statements.
    #[must_use]
    pub fn new(has_foreign_keys: bool) -> Self {
        Self { statements: Vec::new(), has_foreign_keys }
    }

    /// The transaction of a file. `None` if the file only reads, or has commands of the shell.
    ///
    /// # Errors
    /// If BEGIN and COMMIT do not match, or as [`Self::add`].
    pub fn of_file(
        commands: &[Command],
        has_foreign_keys: bool,
    ) -> Result<Option<Self>, TransactionError> {
        let mut all = Self::new(has_foreign_keys);
        // The open BEGIN, and the number of statements before it.
        let mut begun: Option<(&Command, usize)> = None;
        let mut has_savepoints = false;
        for command in commands {
            let word = first_word(&command.text).0;
            has_savepoints |= word == "SAVEPOINT";
            if is_command(&command.text) && !(has_savepoints && word == "RELEASE") {
                match translated(&command.text) {
                    Ok(own) if own.is_empty() => continue,
                    Err(text) if word.is_empty() => {
                        return Err(TransactionError::at(command, &text));
                    }
                    _ => return Ok(None),
                }
            }
            match (step_of(&command.text), begun) {
                (Some(Step::Begin), None) => begun = Some((command, all.statements.len())),
                (Some(Step::Commit), Some(_)) => begun = None,
                (Some(Step::Rollback), Some((_, before))) => {
                    all.statements.truncate(before);
                    begun = None;
                }
                (Some(Step::Commit | Step::Rollback), None) => {
                    return Err(TransactionError::at(command, &format!("{word} has no BEGIN")));
                }
                (_, Some(_)) => all.add(command)?,
                (None, None) => match sets_foreign_keys(&command.text) {
                    Some(are_on) => all.has_foreign_keys = are_on,
                    None => all.add(command)?,
                },
            }
        }
        if let Some((begin, _)) = begun {
            return Err(TransactionError::at(
                begin,
                "COMMIT is missing, so nothing of the file was stored",
            ));
        }
        Ok(Some(all).filter(|all| !all.statements.iter().all(|(command, _)| reads(&command.text))))
    }

    /// Adds a statement that stands after BEGIN.
    ///
    /// # Errors
    /// If it is another BEGIN or a broken RELEASE, or tries to turn foreign keys off.
    pub fn add(&mut self, command: &Command) -> Result<(), TransactionError> {
        if step_of(&command.text) == Some(Step::Begin) {
            return Err(TransactionError::at(
                command,
                "a transaction is open already; use SAVEPOINT within it",
            ));
        }
        // RELEASE ends with its line, as a command does. An open quote or comment would swallow the next statement.
        if is_command(&command.text) && !is_surely_whole(&command.text) {
            return Err(TransactionError::at(
                command,
                "RELEASE needs the name of one savepoint on its line",
            ));
        }
        // SQLite ignores this PRAGMA within a transaction. A script that needs it would change other tables.
        match sets_foreign_keys(&command.text) {
            Some(false) if self.has_foreign_keys => {
                let text =
                    "PRAGMA foreign_keys has no effect within a transaction; put it before BEGIN";
                return Err(TransactionError::at(command, text));
            }
            Some(_) => {}
            None => self.statements.push((command.clone(), self.has_foreign_keys)),
        }
        Ok(())
    }

    /// The script for the server. `None` if the transaction must run on a copy: it sets `writable_schema`, is too
    /// long, or changes rows both with and without foreign keys.
    #[must_use]
    pub fn script(&self) -> Option<Script> {
        let (mut sql, mut lines, mut foreign_keys) = (String::new(), Vec::new(), None);
        for (command, are_on) in &self.statements {
            let text = command.text.as_str();
            let depends_on_them = match verb_of(text).as_str() {
                "PRAGMA" if sets(text, "writable_schema").is_some() => return None,
                "PRAGMA" | "CREATE" | "ANALYZE" | "SELECT" | "VALUES" | "EXPLAIN" | "SAVEPOINT"
                | "RELEASE" => false,
                _ => true,
            };
            if depends_on_them && *foreign_keys.get_or_insert(*are_on) != *are_on {
                return None;
            }
            if !lines.is_empty() {
                sql += BETWEEN;
            }
            sql += text;
            lines.extend((command.line..).take(1 + text.matches('\n').count()));
            if SCRIPT_BYTES_MAX < sql.len() {
                return None;
            }
        }
        Some(Script { sql, has_foreign_keys: foreign_keys.unwrap_or(self.has_foreign_keys), lines })
    }
}

/// Statements as one text for the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Script {
    /// The statements.
    pub sql: String,
    /// True if foreign keys are on.
    pub has_foreign_keys: bool,
    /// For each of its lines, that of the input.
    lines: Vec<usize>,
}

impl Script {
    /// The line of the input for a line of the script. Both count from 1.
    #[must_use]
    pub fn input_line(&self, line: usize) -> Option<usize> {
        self.lines.get(line.checked_sub(1)?).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands;

    fn of_file(text: &str) -> Result<Option<Transaction>, TransactionError> {
        Transaction::of_file(&commands(text), true)
    }

    fn script(text: &str) -> Option<Script> {
        of_file(text).expect("valid").expect("it writes").script()
    }

    #[test]
    fn a_file_of_sql_is_one_script_whatever_its_pragmas_and_transactions() {
        let text = ".bail on\nCREATE TABLE t (a);\nPRAGMA foreign_keys=OFF;\nBEGIN; DELETE\nFROM t; COMMIT;\n\
                    BEGIN; DROP TABLE t; ROLLBACK;\nSAVEPOINT s; RELEASE s;\nPRAGMA foreign_keys=ON;";
        let script = script(text).expect("a script");
        assert_eq!(script.sql, "CREATE TABLE t (a)\n;DELETE\nFROM t\n;SAVEPOINT s\n;RELEASE s");
        assert_eq!((script.has_foreign_keys, script.lines), (false, vec![2, 4, 5, 7, 7]));
        assert!(of_file(text).expect("valid").is_some_and(|file| file.has_foreign_keys));
    }

    #[test]
    fn a_transaction_that_the_server_cannot_take_is_no_script() {
        let long = format!("INSERT INTO t VALUES ('{}');", "x".repeat(SCRIPT_BYTES_MAX));
        for text in [
            "PRAGMA writable_schema=ON; DELETE FROM t;",
            "DELETE FROM t; PRAGMA foreign_keys=OFF; DROP TABLE t;",
            &long,
        ] {
            assert!(script(text).is_none(), "{text:.60}");
        }
    }

    #[test]
    fn a_file_that_reads_or_has_commands_is_no_transaction() {
        for text in [
            "PRAGMA foreign_keys=OFF; SELECT 1;",
            "DELETE FROM t;\nCONNECT b",
            "DELETE FROM t;\n.tables",
        ] {
            assert_eq!(of_file(text), Ok(None), "{text}");
        }
    }

    #[test]
    fn a_file_whose_transactions_are_wrong_is_refused_with_the_line() {
        for (text, says) in [
            ("DELETE FROM t;\nBEGIN;\nDELETE FROM u;", "COMMIT is missing"),
            ("DELETE FROM t;\nCOMMIT;", "has no BEGIN"),
            ("BEGIN;\nBEGIN;", "open already"),
            ("SAVEPOINT s;\nRELEASE s /* open\nDELETE FROM t;", "one savepoint"),
            ("BEGIN;\nPRAGMA foreign_keys=OFF;", "before BEGIN"),
            ("DELETE FROM t;\n.once a.csv", "not available"),
        ] {
            let error = of_file(text).expect_err(text);
            assert!(error.line == Some(2) && error.text.contains(says), "{text}: {error:?}");
        }
    }
}
