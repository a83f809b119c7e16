//! Errors of reading and writing a snapshot, and what the caller should do next.
//!
//! Invariant: [`SnapshotError::kind`] and the variant decide, never a text. [`SnapshotError::Gone`] and
//! [`SnapshotError::Fenced`] are part of normal operation.

use std::{error::Error as StdError, sync::Arc, time::Duration};

use slatedb_txn_obj::TransactionalObjectError;
use tako_types::ErrorKind;

use crate::store::{StoreError, WrongChecksum};

/// An error of a snapshot. After any error of a writer or reader, drop the handle and open another.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// The object store refused the request, or cannot be reached.
    #[error("object store: {0}")]
    Store(#[from] StoreError),
    /// SlateDB could not reach the store within its retries.
    #[error("the snapshot's store is unavailable")]
    Unavailable(#[source] slatedb::Error),
    /// Another writer took over. Later steps of this writer have no effect.
    #[error("another snapshotter took this partition over")]
    Fenced,
    /// The reader's files or checkpoint were garbage-collected: ask for a newer checkpoint.
    #[error("the checkpoint's files were garbage-collected")]
    Gone,
    /// The deadline passed. If it was a step, its outcome is unknown until a new writer reads the meta row.
    #[error("the snapshot did not answer within {0:?}")]
    Deadline(Duration),
    /// A database could not be opened in time.
    #[error(
        "{path} was not opened within {after:?}: the store is slow, or `{path}/manifest` holds a \
         file that SlateDB did not write"
    )]
    Opening {
        /// Path of the database in the store.
        path: String,
        /// The time that the caller waited.
        after: Duration,
    },
    /// Bytes in the store differ from the bytes that were written.
    #[error("the snapshot is damaged: {0}")]
    Corrupt(String),
    /// The handle was closed, or an earlier call on it failed.
    #[error("the snapshot handle is closed")]
    Closed,
    /// The caller's rows or options cannot be stored.
    #[error("cannot be stored in a snapshot: {0}")]
    Invalid(String),
    /// Its values are too large for the memory of this node.
    #[error(
        "its largest values need {} MiB, but this node has {} MiB for work; give it more memory",
        bytes >> 20,
        budget >> 20
    )]
    Memory {
        /// The memory that the work needs.
        bytes: u64,
        /// The node's memory for work.
        budget: u64,
    },
    /// A bug in this crate or in SlateDB.
    #[error("snapshot engine failed")]
    Internal(#[source] slatedb::Error),
}

impl SnapshotError {
    /// The kind of the error, which decides what the caller does next.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Store(error) => error.kind(),
            Self::Unavailable(_) => ErrorKind::Unavailable,
            Self::Fenced => ErrorKind::Conflict,
            Self::Gone => ErrorKind::NotFound,
            Self::Deadline(_) | Self::Opening { .. } => ErrorKind::Deadline,
            Self::Corrupt(_) => ErrorKind::Corrupt,
            Self::Closed => ErrorKind::Closed,
            Self::Memory { .. } => ErrorKind::Busy,
            Self::Invalid(_) => ErrorKind::Invalid,
            Self::Internal(_) => ErrorKind::Internal,
        }
    }
}

impl From<slatedb::Error> for SnapshotError {
    fn from(error: slatedb::Error) -> Self {
        if causes(&error).any(is_not_found) {
            return Self::Gone;
        }
        if let Some(wrong) = causes(&error).find(|cause| cause.is::<WrongChecksum>()) {
            return Self::Corrupt(wrong.to_string());
        }
        match error.kind() {
            slatedb::ErrorKind::Closed(slatedb::CloseReason::Fenced) => Self::Fenced,
            slatedb::ErrorKind::Closed(_) => Self::Closed,
            slatedb::ErrorKind::Unavailable | slatedb::ErrorKind::Transaction => {
                Self::Unavailable(error)
            }
            slatedb::ErrorKind::Data => Self::Corrupt(error.to_string()),
            _ if causes(&error).any(is_undecodable) => Self::Corrupt(error.to_string()),
            _ => Self::Internal(error),
        }
    }
}

/// The error and its whole chain of sources, because the block cache wraps its loader's errors.
fn causes(error: &slatedb::Error) -> impl Iterator<Item = &(dyn StdError + 'static)> {
    std::iter::successors(Some(error as &dyn StdError), |&error| error.source())
}

/// True if an object that should exist is missing.
fn is_not_found(error: &(dyn StdError + 'static)) -> bool {
    let found = error
        .downcast_ref::<object_store::Error>()
        .or_else(|| error.downcast_ref::<Arc<object_store::Error>>().map(AsRef::as_ref));
    matches!(found, Some(object_store::Error::NotFound { .. }))
}

/// True if a manifest is no valid FlatBuffer. SlateDB reports that as an internal error of its decoder.
fn is_undecodable(error: &(dyn StdError + 'static)) -> bool {
    let found = error.downcast_ref::<Arc<TransactionalObjectError>>().map(AsRef::as_ref);
    matches!(found, Some(TransactionalObjectError::CallbackError(_)))
}
