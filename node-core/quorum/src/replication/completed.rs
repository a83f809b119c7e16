//! The records that this process has brought to W replicas of each set during a migration.
//!
//! Such a record is as safe as any acknowledged write: both sets have it, or the barrier will cover it. So a read
//! that finds it need not write it back (`read/answer.rs`). Otherwise each read of a recently written key would
//! be a write to both sets.
//!
//! Invariant: a record counts only under the configuration file of its write, because another one may need more
//! replicas. Forgetting a record costs only a write-back.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;
use tako_flatbuf::Record;
use tako_types::{
    Version,
    config::{Config, Published},
};

/// With more keys, all are forgotten. So many take about 4 MiB.
const KEYS_MAX: usize = 100_000;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Completed {
    noted: Mutex<Option<Noted>>,
    /// True if `noted` is present. Writes outside a migration take no lock.
    is_used: AtomicBool,
}

#[derive(Debug)]
struct Noted {
    config: Arc<Config>,
    /// Version and checksum, by the digest of the key.
    records: HashMap<u64, (Version, u32)>,
}

impl Completed {
    /// Notes that a record has the usual number of acknowledgements under `document`.
    pub(super) fn note(&self, document: &Published, record: &Record) {
        let is_moving = document.migration.is_some();
        if !is_moving && !self.is_used.load(Ordering::Relaxed) {
            return;
        }
        let mut noted = self.noted.lock();
        self.is_used.store(is_moving, Ordering::Relaxed);
        noted.take_if(|it| !is_moving || !it.holds_under(document) || KEYS_MAX <= it.records.len());
        if is_moving {
            let new = || Noted { config: document.config.clone(), records: HashMap::new() };
            let stamp = (record.version(), record.crc());
            noted.get_or_insert_with(new).records.insert(record.key().digest(), stamp);
        }
    }

    /// True if this very record was noted, and counts under `document`.
    pub(super) fn has(&self, document: &Published, record: &Record) -> bool {
        let stamp = (record.version(), record.crc());
        self.noted.lock().as_mut().is_some_and(|noted| {
            noted.holds_under(document) && noted.records.get(&record.key().digest()) == Some(&stamp)
        })
    }
}

impl Noted {
    /// Each phase has its own copy of the file. It is compared once.
    fn holds_under(&mut self, document: &Published) -> bool {
        if !Arc::ptr_eq(&self.config, &document.config) && self.config == document.config {
            self.config = document.config.clone();
        }
        Arc::ptr_eq(&self.config, &document.config)
    }
}
