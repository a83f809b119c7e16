//! Divides the disk between the copies and the hybrid cache, and keeps that cache open at its size.
//!
//! Copies are faster and denser, so they get all that they need while the tables fit. Beyond that, hot rows lie in
//! all tables, and only the hybrid cache can hold them apart from the cold ones.

use std::{
    collections::HashMap,
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout},
};
use tracing::{info, warn};

use super::{Copies, PAUSE_MAX, fetch::LOOK_EVERY};
use crate::hybrid::{BYTES_MIN, Hybrid};

/// While the tables fit, the hybrid cache holds only what is not copied yet. It gets one part in this many of the
/// disk, up to [`SMALL_BYTES_MAX`]. Copies always keep the same part.
const SMALL_PART: u64 = 16;
const SMALL_BYTES_MAX: u64 = 64 << 20;
/// The index of the hybrid cache takes at most one part in this many of the memory for filters and indexes.
const INDEX_PART: usize = 3;
/// The cache is closed while its size changes. So it grows by at least one part in this many.
const GROWTH_PART: u64 = 16;
/// It shrinks if it was too large by one part in this many for [`SHRINK_AFTER`].
const SHRINK_PART: u64 = 4;
/// By then, a starting node has opened its partitions.
const SHRINK_AFTER: Duration = Duration::from_secs(180);
/// Least time between two decisions.
const SETTLE: Duration = Duration::from_secs(1);

/// The size of the hybrid cache, for a disk of `room` and tables of `data` bytes. `limit` is the largest size whose
/// index fits into memory.
///
/// It takes twice the bytes that the disk lacks. Then it holds the rest of any hot set that would fit into it if it
/// had the whole disk.
pub(super) fn hybrid_bytes(room: u64, data: u64, limit: u64) -> u64 {
    if room < 2 * BYTES_MIN {
        return 0;
    }
    let small = (room / SMALL_PART).clamp(BYTES_MIN, SMALL_BYTES_MAX);
    let lacking = data.saturating_add(small).saturating_sub(room);
    small
        .saturating_add(lacking.saturating_mul(2))
        .min(room - room / SMALL_PART)
        .min(limit)
        .max(small)
}

impl Copies {
    /// Runs until it is cancelled. `memory` tells the memory for filters and indexes, and how much of it
    /// they leave unused.
    pub(crate) async fn share_disk(self: Arc<Self>, memory: impl Fn() -> (usize, usize)) {
        let Some(hybrid) = &self.hybrid else { return };
        // The size that was asked for last. The files have a little less.
        let mut size = None;
        let mut needed_at = Instant::now();
        loop {
            let waiting = std::mem::take(&mut *self.emptying.lock());
            for answer in waiting {
                size = None;
                // The caller may have left.
                let _ = answer.send(hybrid.resize(0).await);
            }
            let (room, (all, spare)) = (self.room(), memory());
            let limit = hybrid.bytes_within(spare.min(all / INDEX_PART) as u64);
            let for_files = self.for_files.load(Ordering::Relaxed).min(room / 2).min(limit);
            let wanted = hybrid_bytes(room, self.data_bytes(), limit).max(for_files);
            let present = size.unwrap_or_else(|| hybrid.disk_bytes());
            if present - present / SHRINK_PART <= wanted {
                needed_at = Instant::now();
            }
            let changes = present + present / GROWTH_PART < wanted
                || room < present
                || SHRINK_AFTER <= needed_at.elapsed();
            let next = if changes { wanted } else { present };
            if size.replace(next) != Some(next)
                && let Err(error) = self.resize(hybrid, next).await
            {
                self.go_without(hybrid, &error.to_string()).await;
                size = None;
                continue;
            }
            let news = async {
                sleep(SETTLE).await;
                let _ = timeout(LOOK_EVERY, self.data_grew.notified()).await;
            };
            tokio::select! {
                () = hybrid.failed() => {
                    self.go_without(hybrid, "its files cannot be read or written").await;
                    size = None;
                }
                () = news => {}
            }
        }
    }

    /// Has [`Self::share_disk`] delete the files of the hybrid cache, and begin anew.
    pub(crate) async fn empty_hybrid(&self) -> std::io::Result<()> {
        let (answer, answered) = oneshot::channel();
        self.emptying.lock().push(answer);
        self.data_grew.notify_one();
        answered.await.map_err(std::io::Error::other)?
    }

    /// Lets the hybrid cache grow by twice the bytes that were fetched of a file, up to half of the disk. Once files
    /// are read, it keeps the size that an earlier run gave it.
    pub(crate) fn note_file_read(&self, fetched_bytes: u64) {
        let present = self.hybrid().map_or(0, Hybrid::disk_bytes);
        let _ = self.for_files.compare_exchange(0, present, Ordering::Relaxed, Ordering::Relaxed);
        let wanted = self.for_files.fetch_add(2 * fetched_bytes, Ordering::Relaxed);
        if 0 < fetched_bytes && 2 * present < wanted {
            self.data_grew.notify_one();
        }
    }

    async fn resize(self: &Arc<Self>, hybrid: &Hybrid, bytes: u64) -> std::io::Result<()> {
        self.promised.store(bytes, Ordering::Relaxed);
        let copies = self.clone();
        tokio::task::spawn_blocking(move || copies.shrink()).await?;
        hybrid.resize(bytes).await?;
        if SMALL_BYTES_MAX < bytes {
            info!(
                bytes,
                "the hybrid cache holds the hot parts of tables and files that have no copy"
            );
        }
        Ok(())
    }

    /// Deletes the hybrid cache after a disk error, and waits until it may be tried again.
    async fn go_without(self: &Arc<Self>, hybrid: &Hybrid, error: &str) {
        self.failures.fetch_add(1, Ordering::Relaxed);
        warn!(
            error,
            "disk error: the node goes on without its hybrid cache for {PAUSE_MAX:?}; tables without a \
             copy are read from the object store"
        );
        // A disk that failed may not even delete files.
        let _ = self.resize(hybrid, 0).await;
        sleep(PAUSE_MAX).await;
    }

    /// Bytes of the tables of each database's newest open state.
    fn data_bytes(&self) -> u64 {
        let states: Vec<_> = self.in_use.lock().iter().filter_map(Weak::upgrade).collect();
        let newest: HashMap<_, _> =
            states.iter().map(|state| (&state.database, state.bytes)).collect();
        newest.values().sum()
    }
}
