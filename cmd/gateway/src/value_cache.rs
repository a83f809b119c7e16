//! A proxy's optional cache of long values: `tako proxy --cache`.
//!
//! Invariant: each read still asks R replicas, and gets a cached record only if all have its version. So the cache
//! saves only the bytes of the value, and no answer differs from that of a proxy without it.

use std::time::Duration;

use foyer::{Cache, CacheBuilder};
use tako_flatbuf::Record;
use tako_node_core::replication::{QuorumClient, Read, RequestError};
use tako_types::StoredKey;
use tokio::time::Instant;

/// A shorter value costs less than the second round after it has changed.
const RECORD_BYTES_MIN: usize = 4 << 10;
/// A record takes at most one part in this many of the cache.
const LONGEST_PART: usize = 8;

/// See the module.
#[derive(Debug)]
pub struct ValueCache {
    records: Cache<StoredKey, Record>,
}

impl ValueCache {
    /// A cache of so many bytes.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        let weigh = |key: &StoredKey, record: &Record| key.as_bytes().len() + record.bytes().len();
        let records = CacheBuilder::new(bytes).with_shards(1).with_weighter(weigh).build();
        Self { records }
    }

    /// [`QuorumClient::get_with_retries`], through the cache.
    pub(crate) async fn get(
        &self,
        serving: &QuorumClient,
        read: &Read,
        deadline: Duration,
    ) -> Result<Option<Record>, RequestError> {
        let begun = Instant::now();
        if let Some(cached) = self.records.get(&read.key).map(|entry| entry.value().clone()) {
            if serving.is_current(read, &cached).await {
                return Ok(Some(cached));
            }
            self.records.remove(&read.key);
        }
        let found =
            serving.get_with_retries(read, deadline.saturating_sub(begun.elapsed())).await?;
        let lengths = RECORD_BYTES_MIN..=self.records.capacity() / LONGEST_PART;
        if let Some(record) =
            found.as_ref().filter(|record| lengths.contains(&record.bytes().len()))
        {
            // A copy, because the record may share the memory of a longer message.
            self.records.insert(read.key.clone(), record.detached());
        }
        Ok(found)
    }
}
