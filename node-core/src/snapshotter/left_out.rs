//! Follows the segments whose records steps leave out: has them mended, and reports them as damage if that lasts.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tako_flatbuf::Record;
use tako_types::{KeyMap, PartitionId, StepNumber, StoredKey};
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use super::{
    Snapshotter,
    segments::{LeftOut, segment_of},
};
use crate::healing::Mender;

/// A wait counts as damage once steps have lacked the same part for so long. Shorter ones come with any restart, and on
/// slow nodes each step may lack the newest part.
const LASTING: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// The partitions whose last step on this node has left records out.
#[derive(Default)]
pub(super) struct Waits {
    partitions: Mutex<BTreeMap<PartitionId, Waiting>>,
    news: Notify,
}

#[derive(Default)]
struct Waiting {
    step: StepNumber,
    /// The first of the steps in a row that lacked each part.
    since: BTreeMap<StoredKey, Instant>,
    /// The heads that no mender has seen since that step, with the tombstones that wait for them.
    unchecked: BTreeMap<StoredKey, KeyMap<Record>>,
    /// The text of the damage, once it is reported.
    damage: Option<String>,
}

fn subject(p: PartitionId) -> String {
    format!("records that snapshots of partition {p} leave out")
}

impl Snapshotter {
    /// Notes the segments that a committed step has left out.
    pub(super) fn note_left_out(&self, p: PartitionId, step: StepNumber, left_out: LeftOut) {
        let mut partitions = self.waits.partitions.lock();
        let before = partitions.remove(&p).unwrap_or_default().since;
        let now = Instant::now();
        let since = |key: StoredKey| (key.clone(), before.get(&key).copied().unwrap_or(now));
        let since: BTreeMap<_, _> = left_out.awaited().map(since).collect();
        let lasting = since.iter().filter(|(_, since)| LASTING <= now - **since);
        let lasting: BTreeSet<_> = lasting.filter_map(|(part, _)| segment_of(part)).collect();
        let damage = lasting.first().map(|first| {
            let name = String::from_utf8_lossy(first.key().bytes()).into_owned();
            let more = match lasting.len() - 1 {
                0 => String::new(),
                count => format!(" and {count} more"),
            };
            format!(
                "snapshots of partition {p} leave out database {name}{more}, because some of its pages are missing; \
                 start all its replicas, or else restore or delete the database"
            )
        });
        match &damage {
            Some(text) => self.engine.findings().damage(&subject(p), text),
            None => self.engine.findings().mended(&subject(p)),
        }
        if !since.is_empty() {
            partitions.insert(p, Waiting { step, since, unchecked: left_out.heads, damage });
            self.waits.news.notify_one();
        }
    }

    /// The texts of the damage that steps of this node have found.
    pub(crate) fn lasting_waits(&self) -> Vec<String> {
        self.waits.partitions.lock().values().filter_map(|it| it.damage.clone()).collect()
    }

    /// Mends the segments that steps leave out, and ends their damage. Runs until it is dropped.
    pub(crate) async fn tend_left_out(self: Arc<Self>) {
        loop {
            let partitions: Vec<_> = self.waits.partitions.lock().keys().copied().collect();
            if partitions.is_empty() {
                self.waits.news.notified().await;
                continue;
            }
            for p in partitions {
                self.mend_left_out(p).await;
                self.forget_if_over(p);
            }
            sleep(LOOK_EVERY).await;
        }
    }

    async fn mend_left_out(&self, p: PartitionId) {
        // A cure goes back no further than the view. An earlier view lacks the commits that the step took from the log.
        let shown = self.engine.step(p);
        let take = |waiting: &mut Waiting| {
            (waiting.step <= shown).then(|| std::mem::take(&mut waiting.unchecked))
        };
        let heads = self.waits.partitions.lock().get_mut(&p).and_then(take).unwrap_or_default();
        let mender = Mender { client: &self.replica_client, engine: &self.engine, p, excused: &[] };
        for (key, deletions) in heads {
            if let Err(error) = mender.mend(&key, deletions).await {
                tracing::debug!(partition = p.0, ?key, "not mended: {}", error.message);
            }
        }
    }

    /// Forgets a partition if nothing waits any more, or if another node takes its steps. That one reports by itself.
    fn forget_if_over(&self, p: PartitionId) {
        let (is_over, step) = (!self.may_step(p) || !self.has_news(p), self.engine.step(p));
        let mut partitions = self.waits.partitions.lock();
        if partitions.get(&p).is_some_and(|waiting| is_over || waiting.step < step) {
            partitions.remove(&p);
            self.engine.findings().mended(&subject(p));
        }
    }
}
