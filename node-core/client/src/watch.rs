//! The change feed.

use std::time::Duration;

use bytes::Bytes;
use tako_quorum::replication::{FeedError, Watcher};
use tako_types::{DELETED_SEGMENT_EXPIRY, NAMESPACE_SEGMENTS, NAMESPACE_VALUES, RecordStat};

use super::{Client, ClientError};

/// A key that has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Changed {
    /// The key, or the id of a segment.
    pub key: Bytes,
    /// True if it has no value now.
    pub is_deleted: bool,
    /// Its present version, length and expiry.
    pub stat: RecordStat,
}

/// A watch of the keys with one prefix.
pub struct Watch<'a> {
    client: &'a Client,
    watcher: Watcher,
    is_of_segments: bool,
}

impl Client {
    /// Watches the values whose keys begin with `prefix`: after a [cursor](Watch::cursor), or from now on.
    ///
    /// # Errors
    /// [`ClientError`]; `Invalid` if the feed is off or the cursor is damaged.
    pub async fn watch(
        &self,
        prefix: impl AsRef<[u8]>,
        cursor: Option<&str>,
    ) -> Result<Watch<'_>, ClientError> {
        self.watch_in(NAMESPACE_VALUES, prefix.as_ref(), cursor).await
    }

    /// [`Self::watch`] for the commits of the segments whose ids begin with `prefix`.
    ///
    /// # Errors
    /// Those of [`Self::watch`].
    pub async fn watch_segments(
        &self,
        prefix: &str,
        cursor: Option<&str>,
    ) -> Result<Watch<'_>, ClientError> {
        self.watch_in(NAMESPACE_SEGMENTS, prefix.as_bytes(), cursor).await
    }

    async fn watch_in(
        &self,
        namespace: u8,
        prefix: &[u8],
        cursor: Option<&str>,
    ) -> Result<Watch<'_>, ClientError> {
        let watcher = self.serving().watch((namespace, prefix), cursor, self.deadline()).await;
        Ok(Watch {
            client: self,
            watcher: watcher.map_err(of_feed)?,
            is_of_segments: namespace == NAMESPACE_SEGMENTS,
        })
    }
}

impl Watch<'_> {
    /// Returns the next changes as soon as there are some, or none after `wait`. A key may come more than once.
    ///
    /// A call may be dropped, and repeated after an error, without losing a change.
    ///
    /// # Errors
    /// [`ClientError`]; `Gone` if the changes after the cursor are not known any more.
    pub async fn next(&mut self, wait: Duration) -> Result<Vec<Changed>, ClientError> {
        let changed = self.watcher.next(wait, self.client.deadline()).await.map_err(of_feed)?;
        let now = self.client.now_micros();
        let changed = changed.into_iter().map(|(key, stat)| {
            let is_gone = self.is_of_segments && stat.expires_at_micros == DELETED_SEGMENT_EXPIRY;
            Changed { key, is_deleted: is_gone || !stat.is_live_at(now), stat }
        });
        Ok(changed.collect())
    }

    /// The place after the changes that were returned. It also works over HTTP.
    #[must_use]
    pub fn cursor(&self) -> String {
        self.watcher.cursor()
    }
}

fn of_feed(error: FeedError) -> ClientError {
    match error {
        FeedError::Request(error) => ClientError::of_nothing_done(error),
        FeedError::Off | FeedError::Damaged => ClientError::Invalid(error.to_string()),
        FeedError::Foreign | FeedError::Gone => ClientError::Gone(error.to_string()),
    }
}
