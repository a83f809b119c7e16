//! Errors of a client's calls, and what each means for the stored data.

use tako_flatbuf::Misfit;
use tako_quorum::{configuration::SourceError, proxy::ProxyError, replication::RequestError};
use tako_types::{ErrorKind, Version};

/// Reason why no client could be made.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// No configuration was found in time; the last error.
    #[error("no configuration: {0}")]
    Configuration(#[source] SourceError),
    /// The configuration cannot be used.
    #[error(transparent)]
    Unusable(#[from] ProxyError),
}

/// Reason why a call failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The call is invalid; nothing was done.
    #[error("{0}")]
    Invalid(String),
    /// The condition does not hold; nothing was done.
    #[error("the condition does not hold: {}", there_is(*version))]
    Condition {
        /// Version of the current value; `None` if there is none.
        version: Option<Version>,
    },
    /// The current value does not allow this edit; nothing was done.
    #[error("the current value does not allow this edit: {0:?}")]
    Misfit(Misfit),
    /// The call was retried until the deadline. Nothing was written, or the value could not be read.
    #[error("nothing was done: {0}")]
    Unavailable(#[source] RequestError),
    /// A watch cannot go on from its cursor. Begin a new one, and then list the keys again.
    #[error("{0}")]
    Gone(String),
    /// The write may have happened, or may still happen within seconds. Read the value before you continue.
    #[error("the outcome is unknown: {reason}")]
    Unknown {
        /// The last error.
        reason: String,
    },
}

impl ClientError {
    /// The error of a plain write. The outcome is unknown unless the error shows that no replica took it.
    pub(super) fn of_write(error: RequestError) -> Self {
        match &error {
            RequestError::Invalid(_) | RequestError::Drift(_) => Self::Invalid(error.to_string()),
            RequestError::Clock { .. } => Self::Unavailable(error),
            _ => Self::Unknown { reason: error.to_string() },
        }
    }

    pub(super) fn of_nothing_done(error: RequestError) -> Self {
        match error.kind() {
            ErrorKind::Invalid => Self::Invalid(error.to_string()),
            _ => Self::Unavailable(error),
        }
    }
}

fn there_is(version: Option<Version>) -> String {
    version.map_or("there is no value".to_owned(), |version| format!("there is version {version}"))
}
