//! An update that replaces the configuration file on the coordinator's disk.
//!
//! In: the text of a configuration, and optionally the version that it was made for (`If-Match`).
//! It goes through a queue to the publisher. The answer is the configuration in force afterwards,
//! or a [`Refusal`].
//!
//! Invariant: updates run one after the other, and only few may wait. Anyone who reaches the port
//! can send one. So it is opened beyond this machine only if the operator demands that.

use std::sync::Arc;

use tako_types::{Epoch, ErrorKind, limits::CONFIGURATION_BYTES_MAX};
use tokio::sync::oneshot;

use crate::{CoordinatorError, document::Document};

/// Number of updates that may wait while another one runs.
pub(crate) const WAITING_MAX: usize = 1;
/// First line of a file that came over HTTP. A file without it was written by hand, and is saved
/// before an update replaces it.
pub(crate) const MARK: &str = "# Ordered over HTTP. What was written here by hand last is kept \
                               beside this file, as .before.\n";
/// Longest text of an update. The file is longer by its first line.
pub(crate) const BODY_BYTES_MAX: usize = CONFIGURATION_BYTES_MAX - MARK.len();

/// A text that is to replace the configuration file.
#[derive(Debug)]
pub(crate) struct ConfigUpdate {
    pub(crate) text: String,
    /// Configurations that the update may follow, as in `If-Match`; `None` allows any.
    pub(crate) unless_changed: Option<String>,
    /// Receives the result.
    pub(crate) reply: oneshot::Sender<Result<Arc<Document>, Refusal>>,
}

/// Reason why an update is refused.
#[derive(Debug)]
pub(crate) enum Refusal {
    /// The text is not a valid configuration.
    Text(String),
    /// The configuration in force does not permit this change.
    NotNow(String),
    /// Another coordinator is the master.
    NotHere { master: String, why: String },
    /// Another configuration is in force than the update was made for.
    Changed(Epoch),
    /// The store or the disk does not respond, or another update is waiting.
    Unavailable(String),
}

impl Refusal {
    /// The refusal for an error before anything was changed.
    pub(crate) fn of(error: &CoordinatorError) -> Self {
        match error {
            CoordinatorError::NotMaster { master, .. } => {
                Self::NotHere { master: master.clone(), why: error.to_string() }
            }
            CoordinatorError::Changed { in_force } => Self::Changed(*in_force),
            // The path is left out, because the file there has another text.
            CoordinatorError::Config { source, .. } => Self::NotNow(source.to_string()),
            error if error.kind() == ErrorKind::Unavailable => Self::Unavailable(error.to_string()),
            error => Self::NotNow(error.to_string()),
        }
    }

    /// The refusal for an error after the file was replaced, if the old one was not restored.
    pub(crate) fn later(error: &CoordinatorError) -> Self {
        if error.is_refusal() {
            return Self::of(error);
        }
        Self::Unavailable(format!("the file is in place and will be published later: {error}"))
    }
}
