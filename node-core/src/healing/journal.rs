//! Checks the node's own journal files, and appends the entries of damaged ones again.
//!
//! Invariant: damage found at run time never becomes lost state silently. Entries that are still
//! needed are appended again from memory, from the readable part of the file, or from other
//! replicas. The file is then unneeded and disappears after the next steps.
//!
//! If an entry exists nowhere, the folder is marked, so that the next start refills it, as after a
//! failed sync.

use std::time::Duration;

use tako_flatbuf::{Record, Request, Response};
use tako_journal::JournalError;
use tako_types::{PartitionId, StoredKey, limits::CALL_DEADLINE};
use tokio::time::{Instant, sleep};

use super::{Healer, read_rate::ReadRate, schedule::ScrubPart};

/// Time limit of a forced step, the same as for a draining node.
const STEP_DEADLINE: Duration = Duration::from_secs(20);

impl Healer {
    /// Reads every complete file of the journal, and reports the entries that steps keep leaving out.
    pub(super) async fn scrub_journal(&self, by_hand: bool) {
        self.begin(ScrubPart::Journal);
        let journal = self.engine.journal().clone();
        let (mut file_count, mut bad_count, mut lost_count) = (0, 0, 0);
        for file in journal.complete_files() {
            let began = Instant::now();
            let reading = journal.clone();
            let check = move || reading.check_file(file);
            let (bytes, damage) = match journal.blocking().run(check).await {
                Ok(None) => continue,
                Ok(Some((bytes, damage))) => (bytes, damage.map(|it| it.to_string())),
                Err(error @ JournalError::Io { .. }) => (0, Some(error.to_string())),
                Err(error) => {
                    tracing::debug!(file, "cannot check a journal file: {error}");
                    continue;
                }
            };
            file_count += 1;
            if let Some(damage) = damage {
                bad_count += 1;
                lost_count += self.on_bad_file(file, &damage).await;
            }
            let read_rate = if by_hand || self.has_orders() {
                ReadRate::by_hand()
            } else {
                ReadRate::background(0, Duration::ZERO)
            };
            sleep(read_rate.pause(bytes, began.elapsed())).await;
        }
        for text in self.snapshotter.lasting_waits() {
            bad_count += 1;
            self.find(text);
        }
        let mut state = self.state.lock();
        state.journal.ended_micros = self.engine.clock().now_micros();
        state.journal.files = file_count;
        state.journal.bad = bad_count;
        state.journal.lost = lost_count;
    }

    /// Appends the needed entries of a bad file again; returns the number of entries that exist
    /// nowhere.
    async fn on_bad_file(&self, file: u64, damage: &str) -> u64 {
        let lacking = match self.engine.rewrite_damaged_file(file).await {
            Ok(lacking) => lacking,
            Err(error) => {
                self.find(format!("{damage}; its entries cannot be appended again: {error}"));
                return 0;
            }
        };
        let mut lost = 0;
        for (p, key) in lacking {
            if !self.restore(p, &key).await && self.engine.needs_of_file(p, &key, file) {
                lost += 1;
            }
        }
        if lost == 0 {
            self.find(format!("{damage}; its needed entries were appended again"));
        } else {
            self.distrust().await;
            let me = self.engine.node();
            let text = format!(
                "the journal of {me} has lost entries; restart {me}, and it recovers from the other replicas"
            );
            self.engine.findings().damage("the journal", text);
            self.find(format!(
                "{damage}; {lost} of its entries exist nowhere else: restart this node, it will refill its data directory from the other replicas"
            ));
        }
        self.cover_everything().await;
        lost
    }

    /// Fetches a lost journal entry of this node from another replica and appends it.
    async fn restore(&self, p: PartitionId, key: &StoredKey) -> bool {
        let current = self.replica_client().config.current();
        let me = self.engine.node();
        for node in current.placement(p).holders.iter().filter(|node| *node != me) {
            let request = Request::Fetch { partition: p, keys: vec![key.clone()] };
            let found: Option<Record> =
                match self.replica_client().call(node, CALL_DEADLINE, request).await {
                    Ok(Response::Fetch { records, .. }) => records.into_iter().next(),
                    _ => None,
                };
            let Some(record) = found else { continue };
            match self.engine.restore_entry(p, &record).await {
                Ok(true) => return true,
                Ok(false) => {}
                Err(error) => tracing::warn!(partition = p.0, "lost entry not appended: {error}"),
            }
        }
        false
    }

    /// Makes the next start refill the folder.
    async fn distrust(&self) {
        let marked = self
            .identity
            .change(|identity| {
                identity.recovered = false;
                identity.refilled.clear();
            })
            .await;
        if let Err(error) = marked {
            tracing::error!("cannot mark the data folder for recovery: {error}");
        }
    }

    /// Forces snapshot steps for all uncovered records, so that old files can be deleted; best
    /// effort.
    async fn cover_everything(&self) {
        let current = self.replica_client().config.current();
        for p in self.engine.held(&current) {
            if self.engine.partition_status(p).uncovered == 0 {
                continue;
            }
            let first = self.snapshotter.first_in_line(p);
            let request = Request::ForceStep { partition: p };
            if let Err(error) = self.replica_client().call(&first, STEP_DEADLINE, request).await {
                tracing::warn!(partition = p.0, "cannot force a snapshot: {}", error.message);
            }
        }
    }
}
