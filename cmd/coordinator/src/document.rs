//! A published configuration, as the coordinator holds and serves it.

use std::sync::Arc;

use bytes::Bytes;
use tako_types::config::Published;

/// A published configuration, with its encoded bytes.
#[derive(Debug)]
pub(crate) struct Document {
    pub(crate) published: Published,
    pub(crate) bytes: Bytes,
    /// [`Published::digest_of`] these bytes.
    pub(crate) digest: String,
}

impl Document {
    /// The value of its `ETag` header.
    pub(crate) fn etag(&self) -> String {
        let epoch = self.published.epoch;
        format!("\"{}-{}\"", epoch.number, hex(&epoch.sha256))
    }

    /// True if a list as in `If-Match` names this configuration.
    pub(crate) fn is_one_of(&self, known: &str) -> bool {
        let etag = self.etag();
        known.split(',').any(|one| one.trim() == etag || one.trim() == "*")
    }
}

pub(crate) fn into_document(published: Published) -> Arc<Document> {
    let bytes = Bytes::from(published.encode());
    Arc::new(Document { published, digest: Published::digest_of(&bytes), bytes })
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
