//! Purges a segment at its writer: its records, its promoted files, and later its bytes in the tables.
//!
//! ```text
//! wait for promotions ─► write the marker for the tables ─► delete head and parts ─► delete promoted files
//! ```
//! Invariants:
//! - A file is deleted only if a promotion wrote its bytes.
//! - A purge that ends early can be repeated, because the note of the deletion names the file.
//!
//! Reasons: docs/decisions/0043-past-and-end-of-files.md.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

use super::{BucketFiles, remove::delete_promoted};
use crate::{
    base::{SegmentError, SegmentId},
    engine::{Changed, HeadChange},
    stored::ask_for_erasure,
};

/// A lock for each segment that is being promoted or purged. Without it, a promotion could write its file after a purge.
#[derive(Debug, Default)]
pub(crate) struct FileLocks(Mutex<HashMap<SegmentId, Weak<AsyncMutex<()>>>>);

impl FileLocks {
    pub(crate) async fn lock(&self, id: &SegmentId) -> OwnedMutexGuard<()> {
        let lock = {
            let mut all = self.0.lock();
            all.retain(|_, lock| 0 < lock.strong_count());
            let lock = all.get(id).and_then(Weak::upgrade).unwrap_or_default();
            all.insert(id.clone(), Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
    }
}

impl BucketFiles<'_> {
    /// Makes a change for which [`HeadChange::is_purge`] holds, on a node.
    pub(crate) async fn purge_here(
        self,
        id: &SegmentId,
        change: HeadChange,
    ) -> Result<Changed, SegmentError> {
        let _no_promotion = self.state.locks.lock(id).await;
        ask_for_erasure(self.client, id).await?;
        let changed = match self.engine.change_here(self.client, id, change, None).await {
            Err(SegmentError::NotFound) => None,
            changed => Some(changed?),
        };
        let had_file = delete_promoted(self.client, id).await.map_err(|error| {
            SegmentError::Unknown(format!(
                "the database is gone, but a promoted file may be left ({error}); repeat the purge"
            ))
        })?;
        let of_file =
            || had_file.then(|| Changed { version: self.client.clock().peek(), micros: 0 });
        changed.or_else(of_file).ok_or(SegmentError::NotFound)
    }
}

#[cfg(test)]
mod tests;
