//! A sample of the keys that are read most in a partition. A node that starts reads these first
//! (`../node/warming.rs`).
//!
//! Each sampled key replaces the one in its slot. So a key that is read more often is more likely to be there.
//! The sample is only a hint, and no answer depends on it.

use tako_types::{
    PartitionId, StoredKey,
    limits::{HOT_KEY_BYTES_MAX, HOT_KEYS_MAX},
};

use super::Engine;

/// One read in this many is sampled. It is a prime, so that reads in a fixed order rarely skip a key for ever.
const SAMPLE_EVERY: u32 = 31;
/// Limit for one partition, so that its keys fit into one answer.
const SLOTS_MAX: usize = 4_096;

/// See the module.
#[derive(Default)]
pub(crate) struct HotKeys {
    /// Empty until the first key comes.
    slots: Vec<Option<StoredKey>>,
    /// Reads since the last sampled one.
    skipped: u32,
}

impl HotKeys {
    pub(crate) fn on_read(&mut self, key: &StoredKey, partitions_log2: u32) {
        self.skipped += 1;
        if self.skipped == SAMPLE_EVERY {
            self.skipped = 0;
            self.add(key, partitions_log2);
        }
    }

    fn add(&mut self, key: &StoredKey, partitions_log2: u32) {
        if HOT_KEY_BYTES_MAX < key.as_bytes().len() {
            return;
        }
        let count = (HOT_KEYS_MAX >> partitions_log2).min(SLOTS_MAX);
        self.slots.resize(count, None);
        let slot = &mut self.slots[key.digest() as usize % count];
        if slot.as_ref() != Some(key) {
            *slot = Some(key.detached());
        }
    }

    fn keys(&self) -> Vec<StoredKey> {
        self.slots.iter().flatten().cloned().collect()
    }
}

impl Engine {
    /// A sample of the keys that were read most in a partition, also after this node has left it.
    #[must_use]
    pub fn hot_keys(&self, p: PartitionId) -> Vec<StoredKey> {
        self.partition(p).lock().hot.keys()
    }

    /// Adds keys that were hot at another node, or before this one started.
    pub(crate) fn add_hot_keys(&self, keys: &[StoredKey]) {
        let log2 = self.partitions_log2();
        for key in keys {
            self.partition(key.partition(log2)).lock().hot.add(key, log2);
        }
    }

    /// Memory that the record cache may still take, in bytes.
    pub(crate) fn free_cache_bytes(&self) -> usize {
        let cache = &self.memtable.cache;
        cache.capacity_bytes().saturating_sub(cache.usage_bytes())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tako_types::Key;

    use super::*;

    fn key(name: String) -> StoredKey {
        Key::new(0, Bytes::from(name)).expect("short").stored()
    }

    #[test]
    fn the_sample_is_bounded_and_keeps_frequent_keys_among_many_rare_ones() {
        let (mut hot, log2) = (HotKeys::default(), 5);
        for n in 0..400_000 {
            hot.on_read(&key(format!("frequent{}", n % 20)), log2);
            hot.on_read(&key(format!("rare{n}")), log2);
        }
        let keys = hot.keys();
        assert_eq!(keys.len(), HOT_KEYS_MAX >> log2);
        let frequent = (0..20).filter(|n| keys.contains(&key(format!("frequent{n}")))).count();
        assert!(18 <= frequent, "{frequent} of 20");
    }

    #[test]
    fn long_keys_are_left_out() {
        let mut hot = HotKeys::default();
        hot.add(&key("k".repeat(HOT_KEY_BYTES_MAX)), 0);
        assert!(hot.keys().is_empty());
    }
}
