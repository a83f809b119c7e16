//! Warms the caches of a node that starts or gets a partition: it reads the keys that were hot before.
//!
//! ```text
//! file `hot-keys` of the last run ─┐
//! the partition's other holders ───┴─► this node's sample (`engine/hot.rs`) ─► reads in the background
//! ```
//! Invariant: only keys are passed on. Their records are read as for a client, so a wrong or old list costs
//! time, and changes no answer. The reads end when the record cache is full.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::join_all;
use tako_flatbuf::{Request, Response, decode_hot_keys, encode_hot_keys};
use tako_journal::{read_up_to, replace_file};
use tako_types::{
    PartitionId, StoredKey,
    limits::{CALL_DEADLINE, HOT_KEY_BYTES_MAX, HOT_KEYS_MAX},
};
use tokio::time::{Instant, sleep, sleep_until};

use super::Node;
use crate::membership::PeerStatus;

const FILE: &str = "hot-keys";
/// A key takes four more bytes in the file, and the rest is small.
const FILE_BYTES_MAX: usize = HOT_KEYS_MAX * (HOT_KEY_BYTES_MAX + 5);
/// Interval at which the file is written, for a start after a crash.
const SAVE_EVERY: Duration = Duration::from_secs(300);
/// Pause before a partition without a view is checked again.
const AGAIN_AFTER: Duration = Duration::from_millis(250);
/// Keys that are read at the same time.
const AT_ONCE: usize = 16;
/// Longest pause after these. It is three times as long as the reads, so that requests get the processor.
/// Reads that took longer mostly waited for the store.
const REST_MAX: Duration = Duration::from_millis(5);
/// Pauses are so many times longer in a slow move, whose second writes and steps need the processor too.
const SLOWER_IN_MOVE: u32 = 8;
/// The record cache counts as full with less room than this.
const FREE_BYTES_MIN: usize = 1 << 20;

impl Node {
    /// Warms each partition that comes to this node, and saves the hot keys regularly. Never returns.
    pub(super) async fn keep_warm(self: Arc<Self>) {
        self.load_hot_keys().await;
        let engine = self.replica.engine();
        let mut documents = self.config.subscribe();
        let mut warmed = BTreeSet::new();
        let (mut saved, mut save_at) = (Vec::new(), Instant::now() + SAVE_EVERY);
        loop {
            let own = documents.borrow_and_update().partitions_of(engine.node());
            warmed.retain(|p| own.contains(p));
            let mut cold = own.clone();
            cold.retain(|p| engine.view(*p).is_some() && warmed.insert(*p));
            // All are asked first, because the old holders leave seconds after a move began.
            for p in &cold {
                self.ask_for_hot_keys(*p).await;
            }
            for p in cold {
                self.read_hot_keys(p).await;
            }
            tokio::select! {
                biased;
                Ok(()) = documents.changed() => {}
                () = sleep(AGAIN_AFTER), if warmed.len() < own.len() => {}
                () = sleep_until(save_at) => {
                    let keys = self.hot_keys();
                    if keys != saved {
                        self.save_hot_keys(&keys).await;
                    }
                    (saved, save_at) = (keys, Instant::now() + SAVE_EVERY);
                }
            }
        }
    }

    async fn ask_for_hot_keys(&self, partition: PartitionId) {
        let (client, current) = (self.serving.replica_client(), self.config.current());
        let may_answer = |node| client.membership.with(node, PeerStatus::is_live).unwrap_or(true);
        let holders = current.placement(partition).holders.iter();
        for node in holders.filter(|node| **node != client.me && may_answer(node)) {
            // Nodes of the first release give another answer.
            let answer = client.call(node, CALL_DEADLINE, Request::HotKeys { partition }).await;
            if let Ok(Response::HotKeys { keys }) = answer {
                self.replica.engine().add_hot_keys(&keys);
            }
        }
    }

    /// Ends early at the first error, and when the record cache is full.
    async fn read_hot_keys(&self, p: PartitionId) {
        let engine = self.replica.engine();
        for keys in engine.hot_keys(p).chunks(AT_ONCE) {
            let begun = Instant::now();
            if engine.free_cache_bytes() < FREE_BYTES_MIN
                || join_all(keys.iter().map(|key| engine.vote(p, key)))
                    .await
                    .iter()
                    .any(Result::is_err)
            {
                return;
            }
            let slower = if self.config.current().moves_slowly() { SLOWER_IN_MOVE } else { 1 };
            sleep((3 * begun.elapsed()).min(REST_MAX) * slower).await;
        }
    }

    /// The hot keys of all partitions that the configuration places here.
    pub(super) fn hot_keys(&self) -> Vec<StoredKey> {
        self.replica.held().into_iter().flat_map(|p| self.replica.engine().hot_keys(p)).collect()
    }

    /// Writes the file, unless there are no keys.
    pub(super) async fn save_hot_keys(&self, keys: &[StoredKey]) {
        if keys.is_empty() {
            return;
        }
        let (disk, folder) = (self.folder.disk(), self.folder.data().to_owned());
        let bytes = encode_hot_keys(keys);
        let save = move || replace_file(disk.as_ref(), &folder, FILE, &bytes);
        if let Err(error) = self.replica.engine().journal().blocking().run(save).await {
            tracing::warn!("cannot save the hot keys, so the next start is slower: {error}");
        }
    }

    /// Ignores a missing or damaged file.
    async fn load_hot_keys(&self) {
        let (disk, path) = (self.folder.disk(), self.folder.data().join(FILE));
        let engine = self.replica.engine();
        let load = move || read_up_to(disk.as_ref(), &path, FILE_BYTES_MAX);
        if let Ok(bytes) = engine.journal().blocking().run(load).await
            && let Ok(keys) = decode_hot_keys(&bytes.into())
        {
            engine.add_hot_keys(&keys);
        }
    }
}
