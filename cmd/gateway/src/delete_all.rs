//! Deletes all values with a prefix, with one plain delete for each.
//!
//! Invariant: no value stays that was acknowledged before. Values that are written meanwhile may stay or go.
//!
//! Bounds: a page of keys, and `AT_ONCE` deletes. Each call has a deadline; the whole has none, as long as it makes
//! progress.

use bytes::Bytes;
use futures::{StreamExt, stream};
use tako_node_core::replication::{List, RequestError, Write};
use tako_types::{Kind, NAMESPACE_VALUES, StoredKey};

use crate::Gateway;

/// Number of keys that are listed at once.
const PAGE: usize = 1_000;
const AT_ONCE: usize = 64;

impl Gateway {
    /// Counts the values in `deleted`, also if an error ends the work.
    pub(crate) async fn delete_all(
        &self,
        prefix: Bytes,
        deleted: &mut u64,
    ) -> Result<(), RequestError> {
        let (serving, deadline) = (&self.serving, self.deadline());
        serving.check_clock()?;
        let begun_micros = serving.clock().next().micros;
        let mut lister = serving.list(List { namespace: NAMESPACE_VALUES, prefix, after: None });
        loop {
            let page = lister.next(serving, PAGE, deadline).await?;
            let is_last = page.len() < PAGE;
            let deletes = page.into_iter().filter_map(|(key, stat)| {
                Some(Write {
                    key: StoredKey::new(NAMESPACE_VALUES, &key).ok()?,
                    kind: Kind::Tombstone,
                    value: Bytes::new(),
                    content_type: None,
                    flags: 0,
                    expires_at_micros: 0,
                    // The writer's clock may have been ahead of this one.
                    timestamp_micros: Some(begun_micros.max(stat.version.micros + 1)),
                    w: None,
                })
            });
            let deletes = stream::iter(deletes.collect::<Vec<_>>());
            let deletes = deletes
                .map(|write| async move { serving.put_with_retries(&write, deadline).await });
            let mut deletes = deletes.buffer_unordered(AT_ONCE);
            while let Some(written) = deletes.next().await {
                *deleted += u64::from(written?.won);
            }
            if is_last {
                return Ok(());
            }
        }
    }
}
