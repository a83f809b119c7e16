//! Shares of the process's memory for clients' requests and answers, and the treatment of slow clients.
//!
//! Invariant: while other work waits for memory, no client holds a share for long only because it is slow. Its value
//! moves to a file (`spool.rs`). Where that is not possible, its connection ends.

use std::time::Duration;

use tako_flatbuf::Record;
use tako_node_core::{
    budget::{Budget, Share},
    replication::{Read, RequestError},
};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::Gateway;

/// The error if no share is available.
pub(crate) const BUSY: &str = "the memory for requests is used up; try again";
/// Copies of a value while it is written: the body, the record, and the journal's buffer.
pub(crate) const WRITE_COPIES: usize = 3;
/// Time after which a value that is being sent or received may move to a file.
const SPOOL_AFTER: Duration = Duration::from_millis(500);
/// A client is slow if it is [`LAG_MAX`] behind this pace.
const BYTES_PER_SECOND_MIN: u32 = 4 << 20;
const LAG_MAX: Duration = Duration::from_secs(2);

impl Gateway {
    pub(crate) fn budget(&self) -> &Budget {
        self.serving.replica_client().budget()
    }

    /// Grows a share. Returns `false` if the budget had no room within `patience`.
    pub(crate) async fn grow(&self, share: &mut Share, bytes: usize, patience: Duration) -> bool {
        self.budget().try_grow(share, bytes)
            || timeout(patience, Box::pin(self.budget().grow(share, bytes))).await.is_ok()
    }

    /// Reads a record, and takes a share for so many copies of it.
    pub(crate) async fn read(
        &self,
        read: &Read,
        copies: usize,
    ) -> Result<(Option<Record>, Share), RequestError> {
        let (mut share, mut until) = (Share::default(), None);
        loop {
            let record = self.get(read, self.deadline()).await?;
            let bytes = copies * record.as_ref().map_or(0, |record| record.bytes().len());
            if self.budget().try_grow(&mut share, bytes) {
                return Ok((record, share));
            }
            drop((record, std::mem::take(&mut share)));
            let until = *until.get_or_insert_with(|| Instant::now() + self.deadline());
            if timeout_at(until, Box::pin(self.budget().grow(&mut share, bytes))).await.is_err() {
                return Err(RequestError::Busy(BUSY.to_owned()));
            }
        }
    }
}

/// Returns when a value whose transfer began then should move to a file.
pub(crate) async fn time_to_spool(budget: &Budget, began: Instant) {
    sleep_until(began + SPOOL_AFTER).await;
    budget.shortage().await;
}

/// The time by which a client is behind the slowest pace.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Lag(Duration);

impl Lag {
    /// Notes that the transfer of so many bytes took this long.
    pub(crate) fn note(&mut self, bytes: usize, took: Duration) {
        let allowed = Duration::from_secs(bytes as u64) / BYTES_PER_SECOND_MIN;
        self.0 = (self.0 + took).saturating_sub(allowed);
    }

    /// Returns when the client has been waited for too long, and other work waits for memory.
    pub(crate) async fn is_in_the_way(self, budget: &Budget) {
        sleep(LAG_MAX.saturating_sub(self.0)).await;
        budget.shortage().await;
    }
}
