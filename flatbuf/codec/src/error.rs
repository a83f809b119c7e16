//! Errors of this crate. The kind of each error tells the caller how to react.
//!
//! [`RecordError`]: the bytes are not a record. [`WireError`]: the bytes are not a frame.
//! [`RpcError`]: the error of a call, and the only one that is sent over the wire.

use tako_types::{
    ErrorKind,
    limits::{CONTENT_TYPE_BYTES_MAX, RECORD_BYTES_MAX},
};

/// The reason why bytes are not an intact record.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecordError {
    /// The record is longer than the limit.
    #[error("the record has {bytes} bytes, the limit is {RECORD_BYTES_MAX}")]
    TooLong {
        /// Length of the bytes.
        bytes: usize,
    },
    /// The FlatBuffers verifier rejected the bytes.
    #[error("the record is not a flatbuffer: {reason}")]
    Malformed {
        /// The verifier's message.
        reason: String,
    },
    /// The record's key is not a valid stored key.
    #[error("the record's key of {bytes} bytes is no stored key")]
    Key {
        /// Length of the key field.
        bytes: usize,
    },
    /// This build does not know the record's kind.
    #[error("the record has the unknown kind {found}")]
    Kind {
        /// The kind's byte.
        found: u8,
    },
    /// The content type is longer than allowed.
    #[error("the content type has {bytes} bytes, the limit is {CONTENT_TYPE_BYTES_MAX}")]
    ContentType {
        /// Length of the content type.
        bytes: usize,
    },
    /// The checksum does not match the fields.
    #[error("the record's checksum is {found:08x}, its fields give {expected:08x}")]
    Checksum {
        /// The checksum computed from the fields.
        expected: u32,
        /// The checksum in the record.
        found: u32,
    },
}

impl RecordError {
    /// Always [`ErrorKind::Corrupt`]: use another copy, and repair this one.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        ErrorKind::Corrupt
    }
}

/// The reason why bytes are not a frame, or why a message does not fit in one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WireError {
    /// The frame, its head or a list in it is longer than allowed.
    #[error("{what} has {found}, the limit is {limit}")]
    TooLong {
        /// The part that is too long.
        what: &'static str,
        /// Its length, in bytes or entries.
        found: usize,
        /// The limit, in the same unit.
        limit: usize,
    },
    /// The lengths of frame, head and attachments contradict each other.
    #[error("the lengths of a frame do not add up: {what}")]
    Lengths {
        /// The length that is wrong.
        what: &'static str,
    },
    /// The FlatBuffers verifier rejected the head.
    #[error("the head is not a flatbuffer: {reason}")]
    Malformed {
        /// The verifier's message.
        reason: String,
    },
    /// A field has a value that is not allowed.
    #[error("the field {field} is out of range")]
    Field {
        /// The field's name in the schema.
        field: &'static str,
    },
    /// The head's body is absent, of an unknown type, or of the wrong direction.
    #[error("the body of type {found} was not expected here")]
    Body {
        /// The union's type number.
        found: u8,
    },
    /// An attached record is damaged.
    #[error(transparent)]
    Record(#[from] RecordError),
}

impl WireError {
    /// [`ErrorKind::Corrupt`] for a damaged record, [`ErrorKind::Invalid`] for everything else.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Record(error) => error.kind(),
            _ => ErrorKind::Invalid,
        }
    }
}

/// The error of a call: from the peer, or from the connection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct RpcError {
    /// The kind of error, which tells the caller how to react.
    pub kind: ErrorKind,
    /// Text for logs; cut to 1,024 bytes on the wire.
    pub message: String,
    /// A number whose meaning depends on `kind`:
    /// - `StaleEpoch`: the callee's epoch number.
    /// - `Busy`: the milliseconds to wait.
    /// - `Unavailable` and `Deadline`: [`RpcError::NOTHING_DONE`] if nothing was done, otherwise 0.
    /// - All others: 0.
    pub detail: u64,
}

impl RpcError {
    /// Makes an error without detail.
    #[must_use]
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), detail: 0 }
    }

    /// The `detail` of an `Unavailable` or `Deadline` error if the call was not sent, or the callee
    /// did not begin it.
    pub const NOTHING_DONE: u64 = 1;

    /// Makes an `Unavailable` error for a call that was not begun. Another peer may be asked
    /// instead.
    #[must_use]
    pub fn nothing_done(message: impl Into<String>) -> Self {
        let detail = Self::NOTHING_DONE;
        Self { kind: ErrorKind::Unavailable, message: message.into(), detail }
    }

    /// Makes the error of a callee whose epoch `number` differs from the caller's.
    #[must_use]
    pub fn stale_epoch(number: u64) -> Self {
        let message = format!("the configuration here is epoch {number}");
        Self { kind: ErrorKind::StaleEpoch, message, detail: number }
    }

    /// Makes the error of an overloaded callee. The caller may try again after `wait_ms`
    /// milliseconds.
    #[must_use]
    pub fn busy(message: impl Into<String>, wait_ms: u64) -> Self {
        Self { kind: ErrorKind::Busy, message: message.into(), detail: wait_ms }
    }

    /// Makes the error for a peer that cannot be reached or a connection that broke. The outcome is
    /// unknown.
    #[must_use]
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Unavailable, message)
    }

    /// Makes the error for a passed deadline. The outcome is unknown.
    #[must_use]
    pub fn deadline() -> Self {
        Self::new(ErrorKind::Deadline, "the call's deadline passed")
    }

    /// True if the callee did nothing and will do nothing, so that another peer may be asked
    /// instead.
    #[must_use]
    pub fn did_nothing(&self) -> bool {
        match self.kind {
            ErrorKind::Unavailable | ErrorKind::Deadline => self.detail == Self::NOTHING_DONE,
            kind => kind == ErrorKind::StaleEpoch,
        }
    }

    /// The kind of error, which tells the caller how to react.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }
}

impl From<WireError> for RpcError {
    fn from(error: WireError) -> Self {
        Self::new(error.kind(), error.to_string())
    }
}

impl From<RecordError> for RpcError {
    fn from(error: RecordError) -> Self {
        Self::new(error.kind(), error.to_string())
    }
}
