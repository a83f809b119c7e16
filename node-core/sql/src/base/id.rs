//! The id of a segment.

use std::hash::Hash;

use tako_types::{NAMESPACE_SEGMENTS, StoredKey, limits::SEGMENT_ID_BYTES_MAX};

use super::error::SegmentError;

/// The id of a segment: 1 to 200 bytes of text without control characters.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SegmentId {
    text: String,
    key: StoredKey,
}

impl SegmentId {
    /// Checks an id.
    ///
    /// # Errors
    /// [`SegmentError::Invalid`] with the reason.
    pub fn new(bytes: &[u8]) -> Result<Self, SegmentError> {
        let refused = |text: String| Err(SegmentError::Invalid(text));
        if bytes.is_empty() {
            return refused("the id of the database is empty".into());
        }
        if SEGMENT_ID_BYTES_MAX < bytes.len() {
            let length = bytes.len();
            return refused(format!(
                "the id has {length} bytes, the limit is {SEGMENT_ID_BYTES_MAX}"
            ));
        }
        let text = match std::str::from_utf8(bytes) {
            Ok(text) if !text.contains(char::is_control) => text.to_owned(),
            Ok(_) => return refused("the id of a database has no control characters".into()),
            Err(_) => return refused("the id of a database is text in UTF-8".into()),
        };
        let key = StoredKey::new(NAMESPACE_SEGMENTS, bytes)
            .map_err(|error| SegmentError::Invalid(error.to_string()))?;
        Ok(Self { text, key })
    }

    /// The name of a database that is no segment. No client can use it, because it has a control character.
    pub(crate) fn apart() -> Result<Self, SegmentError> {
        Ok(Self { text: "\0".to_owned(), ..Self::new(b"apart")? })
    }

    /// The id as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The key of the segment's record.
    pub(crate) fn key(&self) -> StoredKey {
        self.key.clone()
    }
}
