//! The error of a command: a text with cause and cure, and a kind that gives the exit code.

use std::{fmt::Display, io, path::Path};

use tako_types::ErrorKind;

use crate::text::{shown, shown_path};

pub(crate) type Result<T> = std::result::Result<T, DataError>;

/// The text that commands show for the status 401.
pub const NEEDS_TOKEN: &str = "the server needs a valid token; give the token itself by TAKO_TOKEN, or its file by --token-file";

/// The reason why a command for data failed.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct DataError {
    kind: ErrorKind,
    text: String,
    /// The status with which Tako refused a request.
    pub(crate) status: Option<u16>,
}

impl DataError {
    /// The kind, from which a caller decides how to react.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    pub(crate) fn new(kind: ErrorKind, text: impl Into<String>) -> Self {
        Self { kind, text: text.into(), status: None }
    }

    pub(crate) fn invalid(text: impl Into<String>) -> Self {
        Self::new(ErrorKind::Invalid, text)
    }

    pub(crate) fn conflict(text: impl Into<String>) -> Self {
        Self::new(ErrorKind::Conflict, text)
    }

    pub(crate) fn unavailable(text: impl Into<String>) -> Self {
        Self::new(ErrorKind::Unavailable, text)
    }

    /// The error for an answer that Tako would not give.
    pub(crate) fn foreign(why: impl Display) -> Self {
        Self::invalid(format!("the answer is not Tako's ({}); check --url", shown(why.to_string())))
    }

    /// The error for Tako's refusal of a request, or of an item of a batch.
    pub(crate) fn refused(status: u16, detail: &str) -> Self {
        let kind = match status {
            404 | 410 => ErrorKind::NotFound,
            409 | 412 => ErrorKind::Conflict,
            429 => ErrorKind::Busy,
            408 | 504 => ErrorKind::Deadline,
            502 | 503 => ErrorKind::Unavailable,
            400..500 => ErrorKind::Invalid,
            _ => ErrorKind::Internal,
        };
        let text = match status {
            401 => NEEDS_TOKEN.into(),
            _ => shown(detail),
        };
        Self { kind, text, status: Some(status) }
    }

    /// Puts the subject before the text.
    pub(crate) fn about(self, subject: impl AsRef<[u8]>) -> Self {
        Self { text: format!("{}: {}", shown(subject), self.text), ..self }
    }

    /// Adds a consequence or a cure to the text.
    pub(crate) fn and(self, more: impl Display) -> Self {
        Self { text: format!("{}; {more}", self.text), ..self }
    }

    /// Replaces the text of a refusal with this status.
    pub(crate) fn if_status(self, status: u16, text: &str) -> Self {
        if self.status == Some(status) { Self { text: text.to_owned(), ..self } } else { self }
    }

    /// True if the same request may succeed later.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self.kind, ErrorKind::Busy | ErrorKind::Unavailable | ErrorKind::Deadline)
    }

    pub(crate) fn is_closed_pipe(&self) -> bool {
        self.kind == ErrorKind::Closed
    }
}

impl From<rusqlite::Error> for DataError {
    fn from(error: rusqlite::Error) -> Self {
        Self::unavailable(format!("cannot keep the list of files: {error}; check TMPDIR"))
    }
}

/// Names the file in the error of an operation on it.
pub(crate) trait AtPath<T> {
    fn at(self, path: &Path) -> Result<T>;
}

impl<T, E: Into<io::Error>> AtPath<T> for std::result::Result<T, E> {
    fn at(self, path: &Path) -> Result<T> {
        self.map_err(|error| {
            let error = error.into();
            let kind = match error.kind() {
                io::ErrorKind::NotFound => ErrorKind::NotFound,
                io::ErrorKind::IsADirectory
                | io::ErrorKind::FileTooLarge
                | io::ErrorKind::InvalidData => ErrorKind::Invalid,
                _ => ErrorKind::Unavailable,
            };
            DataError::new(kind, format!("{}: {error}", shown_path(path)))
        })
    }
}
