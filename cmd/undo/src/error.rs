//! The error of a revert, or of the search for a past state.

use tako_segments::SegmentError;
use tako_snapshot::backup::BackupError;
use tako_types::ErrorKind;

/// A text for the operator, with the cause and the cure.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{text}")]
pub struct UndoError {
    kind: ErrorKind,
    text: String,
}

impl UndoError {
    /// Makes an error.
    pub fn new(kind: ErrorKind, text: impl Into<String>) -> Self {
        Self { kind, text: text.into() }
    }

    pub(crate) fn unavailable(text: impl Into<String>) -> Self {
        Self::new(ErrorKind::Unavailable, text)
    }

    /// [`ErrorKind::NotFound`] for a time without a state. After [`ErrorKind::Unavailable`], a repetition may succeed.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }
}

impl From<BackupError> for UndoError {
    fn from(error: BackupError) -> Self {
        let cure = match error {
            BackupError::Gaps(_) => {
                "; put the objects back, or give a time before they were written. Only tako ctl restore \
                 --accept-loss can do without them"
            }
            _ => "",
        };
        Self::new(error.kind(), format!("{error}{cure}"))
    }
}

impl From<SegmentError> for UndoError {
    fn from(error: SegmentError) -> Self {
        let kind = match error {
            SegmentError::NotFound => {
                return Self::new(
                    ErrorKind::NotFound,
                    "the store's state of that time has no database of this id",
                );
            }
            SegmentError::Invalid(_) => ErrorKind::Invalid,
            SegmentError::Conflict(_) => ErrorKind::Conflict,
            SegmentError::Script(_) => ErrorKind::Corrupt,
            _ => ErrorKind::Unavailable,
        };
        Self::new(kind, error.to_string())
    }
}
