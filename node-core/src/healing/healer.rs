//! The owner of background healing on a node: runs scheduled turns and operators' jobs, and keeps
//! the findings.
//!
//! Invariant: one thing is read at a time. Jobs go before scheduled turns, and each job is queued
//! at most once. A running turn speeds up while jobs wait. Every finding is counted and logged, and
//! the latest ones are kept. Reports have only those of each part's last scrub.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tako_flatbuf::{
    JournalScrub, OrphanOrder, OrphanReport, PartitionScrub, RpcError, SCRUB_TEXT_BYTES_MAX,
    ScrubOrder, ScrubReport,
};
use tako_types::{ErrorKind, NodeId, PartitionId, limits::FINDINGS_MAX};
use tokio::{sync::Notify, time::Instant};
use tokio_util::sync::CancellationToken;

use super::{
    judging::Judging,
    overdue::AFTER_START,
    schedule::{Schedule, ScrubPart},
    stored_segments::Lack,
};
use crate::{
    dispatcher::SegmentService,
    engine::Engine,
    identity::IdentityKeeper,
    replica_client::ReplicaClient,
    replication::QuorumClient,
    snapshotter::{Snapshotter, rendezvous},
};

/// Longest wait for a change of the configuration. The change itself also ends the wait.
const IDLE_MAX: Duration = Duration::from_secs(3_600);
/// Longest wait while damage is reported, so that the report ends soon after the cure.
const REVIEW_EVERY: Duration = Duration::from_secs(10);

/// A job that an operator requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ScrubJob {
    Partition(PartitionId),
    Journal,
    Orphans { delete: bool },
}

/// Requested jobs and findings.
#[derive(Debug, Default)]
pub(super) struct State {
    /// The first one may be running.
    orders: VecDeque<ScrubJob>,
    pub(super) partitions: BTreeMap<PartitionId, PartitionScrub>,
    pub(super) journal: JournalScrub,
    pub(super) orphans: OrphanReport,
    /// The segments that are reported as damage.
    pub(super) torn: Vec<Lack>,
    /// The partitions that are reported as damage.
    pub(super) unrepaired: BTreeSet<PartitionId>,
    /// The part whose scrub began last.
    reading: Option<ScrubPart>,
    findings: VecDeque<Finding>,
    found_count: u64,
}

#[derive(Debug)]
struct Finding {
    /// `None` once the part is scrubbed again.
    part: Option<ScrubPart>,
    text: String,
}

/// See the module.
pub struct Healer {
    pub(super) serving: Arc<QuorumClient>,
    pub(super) engine: Arc<Engine>,
    pub(super) snapshotter: Arc<Snapshotter>,
    pub(super) identity: Arc<IdentityKeeper>,
    pub(super) state: Mutex<State>,
    ordered: Notify,
    /// Lower limit for the configured interval.
    interval_min: Duration,
    /// Judges the parts of segments that a scrub reads.
    pub(super) segments: Option<Arc<dyn SegmentService>>,
    pub(super) judging: Judging,
}

impl Healer {
    /// Creates this node's healer; it does nothing before [`Self::run`].
    #[must_use]
    pub fn new(
        serving: Arc<QuorumClient>,
        engine: Arc<Engine>,
        snapshotter: Arc<Snapshotter>,
        identity: Arc<IdentityKeeper>,
        interval_min: Duration,
        segments: Option<Arc<dyn SegmentService>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            serving,
            engine,
            snapshotter,
            identity,
            state: Mutex::default(),
            ordered: Notify::new(),
            interval_min,
            segments,
            judging: Judging::default(),
        })
    }

    /// Runs turns and jobs until the shutdown.
    pub async fn run(self: Arc<Self>, shutdown: CancellationToken) {
        tokio::select! {
            biased;
            () = shutdown.cancelled() => {}
            () = self.work() => {}
        }
    }

    /// Queues the jobs of an order, if it starts any, and returns a report.
    ///
    /// # Errors
    /// `Invalid` for a partition that this node does not hold.
    pub fn on_order(&self, order: &ScrubOrder) -> Result<ScrubReport, RpcError> {
        if order.start {
            let held = self.replica_client().config.current().partitions_of(self.engine.node());
            if let Some(p) = order.partitions.iter().find(|p| !held.contains(p)) {
                let text = format!("{} is no replica of partition {p}", self.engine.node());
                return Err(RpcError::new(ErrorKind::Invalid, text));
            }
            let orphans = match order.orphans {
                OrphanOrder::Leave => None,
                OrphanOrder::Find => Some(ScrubJob::Orphans { delete: false }),
                OrphanOrder::Delete => Some(ScrubJob::Orphans { delete: true }),
            };
            let journal = order.journal.then_some(ScrubJob::Journal);
            let partitions = order.partitions.iter().copied().map(ScrubJob::Partition);
            let mut state = self.state.lock();
            for order in partitions.chain(journal).chain(orphans) {
                if !state.orders.contains(&order) {
                    state.orders.push_back(order);
                }
            }
            drop(state);
            self.ordered.notify_one();
        }
        Ok(self.report())
    }

    /// The results of each part's last scrub, and jobs that are running or waiting.
    #[must_use]
    pub fn report(&self) -> ScrubReport {
        let state = self.state.lock();
        let waiting = state.orders.iter().filter_map(|order| match order {
            ScrubJob::Partition(p) => Some(*p),
            ScrubJob::Journal | ScrubJob::Orphans { .. } => None,
        });
        let current = state.findings.iter().filter(|it| it.part.is_some());
        ScrubReport {
            waiting: waiting.collect(),
            journal_waiting: state.orders.contains(&ScrubJob::Journal),
            orphans_waiting: state.orders.iter().any(|it| matches!(it, ScrubJob::Orphans { .. })),
            partitions: state.partitions.values().copied().collect(),
            journal: state.journal,
            orphans: state.orphans.clone(),
            findings: current.map(|it| it.text.clone()).collect(),
        }
    }

    /// The latest findings, including those of earlier scrubs.
    #[must_use]
    pub fn all_findings(&self) -> Vec<String> {
        self.state.lock().findings.iter().map(|it| it.text.clone()).collect()
    }

    /// Number of findings since the start, including those no longer kept.
    #[must_use]
    pub fn found_count(&self) -> u64 {
        self.state.lock().found_count
    }

    pub(super) fn replica_client(&self) -> &Arc<ReplicaClient> {
        self.serving.replica_client()
    }

    pub(super) fn has_orders(&self) -> bool {
        !self.state.lock().orders.is_empty()
    }

    /// Takes a part's earlier findings out of the reports, because their cures may do harm by now.
    pub(super) fn begin(&self, part: ScrubPart) {
        let mut state = self.state.lock();
        state.reading = Some(part);
        for finding in &mut state.findings {
            finding.part.take_if(|it| *it == part);
        }
    }

    /// Logs a finding and keeps it for reports.
    pub(super) fn find(&self, text: String) {
        tracing::error!("scrub: {text}");
        let mut state = self.state.lock();
        state.found_count += 1;
        if FINDINGS_MAX <= state.findings.len() {
            state.findings.pop_front();
        }
        let part = state.reading;
        state.findings.push_back(Finding { part, text: shortened(text) });
    }

    async fn work(&self) {
        let mut documents = self.replica_client().config.subscribe();
        let began = Instant::now();
        let began_micros = self.engine.clock().now_micros();
        let mut schedule: Option<Schedule> = None;
        let mut unchecked = self.engine.held(&self.replica_client().config.current());
        loop {
            let order = self.state.lock().orders.front().copied();
            if let Some(order) = order {
                self.carry_out(order).await;
                self.state.lock().orders.pop_front();
                continue;
            }
            let (is_torn, is_unrepaired) =
                (self.review_torn().await, self.review_unrepaired().await);
            let wait_max = if is_torn || is_unrepaired { REVIEW_EVERY } else { IDLE_MAX };
            // Time since the task began, because the wall clock may jump.
            let passed = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
            let now = began_micros.saturating_add(passed);
            let current = documents.borrow_and_update().clone();
            let deployment = current.config.active_deployment();
            let wait = if deployment.background_healing {
                let interval = deployment.background_healing_interval.max(self.interval_min);
                let partitions = current.config.partitions;
                if !schedule.as_ref().is_some_and(|it| it.is_of(interval, partitions)) {
                    schedule = None;
                }
                let schedule = schedule.get_or_insert_with(|| {
                    Schedule::new(interval, partitions, self.engine.node(), now)
                });
                match schedule.next(now) {
                    Ok(ScrubPart::Journal) => {
                        self.scrub_journal(false).await;
                        continue;
                    }
                    Ok(ScrubPart::Partition(p)) => {
                        if self.reads_snapshot_of(p) {
                            self.pass(p, Some(schedule.slot())).await;
                        }
                        continue;
                    }
                    Err(wait) if began.elapsed() < AFTER_START => wait.min(AFTER_START),
                    Err(wait) => match unchecked.pop() {
                        Some(p) => {
                            if self.reads_snapshot_of(p) {
                                self.catch_up(p, interval).await;
                            }
                            continue;
                        }
                        None => wait,
                    },
                }
            } else {
                schedule = None;
                IDLE_MAX
            };
            tokio::select! {
                () = self.ordered.notified() => {}
                changed = documents.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
                () = tokio::time::sleep(wait.min(wait_max)) => {}
            }
        }
    }

    async fn carry_out(&self, order: ScrubJob) {
        match order {
            ScrubJob::Partition(p) => self.pass(p, None).await,
            ScrubJob::Journal => self.scrub_journal(true).await,
            ScrubJob::Orphans { delete } => self.look_for_orphans(delete).await,
        }
    }

    /// True if this node must read the partition's snapshot. That is the last live replica in the
    /// order of snapshotters, because the first one is busy with steps.
    fn reads_snapshot_of(&self, p: PartitionId) -> bool {
        let current = self.replica_client().config.current();
        let replicas = &current.placement(p).read.nodes;
        let me = self.engine.node();
        let live =
            |node: &NodeId| node == me || self.replica_client().membership.read_rank(node) == 0;
        rendezvous(p, replicas).into_iter().rfind(|node| live(node)) == Some(me)
    }
}

/// Shortens a text to the size that an answer allows. It cuts the middle, because a finding ends with its cure.
pub(super) fn shortened(mut text: String) -> String {
    const START_BYTES: usize = 70;
    const END_BYTES: usize = SCRUB_TEXT_BYTES_MAX - START_BYTES - "…".len();
    if SCRUB_TEXT_BYTES_MAX < text.len() {
        let end = text.ceil_char_boundary(text.len() - END_BYTES);
        text.replace_range(text.floor_char_boundary(START_BYTES)..end, "…");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_fits_an_answer_whatever_it_says() {
        for text in ["short".to_owned(), "é".repeat(300), "x".repeat(201)] {
            let short = shortened(text.clone());
            assert!(short.len() <= SCRUB_TEXT_BYTES_MAX);
            assert_eq!(short == text, text.len() <= SCRUB_TEXT_BYTES_MAX);
        }
    }
}
