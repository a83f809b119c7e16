//! Errors with their line in the shell's input.

use tako_shell::{Command, TransactionError};
use tako_types::ErrorKind;

use crate::failure::Failure;

/// An error, and the line that caused it, if that is known.
pub(super) struct Placed {
    line: Option<usize>,
    error: Failure,
}

impl Placed {
    /// The error of one command.
    pub(super) fn of(command: &Command, error: Failure) -> Self {
        Self::of_script(error, |line| command.line.checked_add(line.checked_sub(1)?)).or_at(command)
    }

    /// The error of a script. The server names a line of the script, which `input_line` converts.
    pub(super) fn of_script(error: Failure, input_line: impl Fn(usize) -> Option<usize>) -> Self {
        // The error of a query begins with its database, which the server calls a segment there.
        let error = match error.to_string().strip_prefix("segment ") {
            Some(rest) => Failure::new(error.kind(), format!("database {rest}")),
            None => error,
        };
        let text = error.to_string();
        let start = if text.starts_with("database ") {
            text.find(": line ").map_or(0, |at| at + 2)
        } else {
            0
        };
        let (segment, rest) = text.split_at(start);
        let named = rest.strip_prefix("line ").and_then(|rest| rest.split_once(": "));
        match named.and_then(|(line, rest)| Some((input_line(line.parse().ok()?)?, rest))) {
            Some((line, rest)) => Self {
                line: Some(line),
                error: Failure::new(error.kind(), format!("{segment}{rest}")),
            },
            None => error.into(),
        }
    }

    /// Blames a command, unless the line is known.
    pub(super) fn or_at(self, command: &Command) -> Self {
        Self { line: self.line.or(Some(command.line)), ..self }
    }

    pub(super) fn into_failure(self, names_line: bool) -> Failure {
        match self.line.filter(|_| names_line) {
            Some(line) => Failure::new(self.error.kind(), format!("line {line}: {}", self.error)),
            None => self.error,
        }
    }

    pub(super) fn in_file(self, name: &str) -> Failure {
        let line = self.line.map(|line| format!(", line {line}")).unwrap_or_default();
        Failure::new(self.error.kind(), format!("{name}{line}: {}", self.error))
    }
}

impl From<Failure> for Placed {
    fn from(error: Failure) -> Self {
        Self { line: None, error }
    }
}

impl From<TransactionError> for Placed {
    fn from(error: TransactionError) -> Self {
        let kind = if error.is_conflict { ErrorKind::Conflict } else { ErrorKind::Invalid };
        Self { line: error.line, error: Failure::new(kind, error.text) }
    }
}
