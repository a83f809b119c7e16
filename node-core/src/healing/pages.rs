//! Reads the pages of a scrub at the allowed speed, and waits while the store does not answer.

use std::time::Duration;

use tako_snapshot::{PartitionScan, ScannedPage, SnapshotError};
use tako_types::{
    PartitionId, StepNumber,
    limits::{HEALING_PAGE_BYTES, TAIL_ENTRIES_MAX},
};
use tokio::time::{Instant, sleep};

use super::{Healer, read_rate::ReadRate};

/// Wait if the store does not answer; it doubles up to the maximum.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
const AGAIN_AFTER_MAX: Duration = Duration::from_secs(60);
/// Times that the snapshot of one page may be deleted during the read, before its files are
/// reported missing.
const GONE_MAX: u32 = 3;

/// The pass ends early: the rest cannot be read, or is no longer this node's task.
pub(super) struct Stopped;

/// The pages of one scan.
pub(super) struct Pages<'a> {
    healer: &'a Healer,
    p: PartitionId,
    pub(super) scan: PartitionScan,
    /// The step that is read. It moves on if its files are collected.
    pub(super) step: StepNumber,
    /// The time over which a pass in the background is spread.
    slot: Option<Duration>,
    page_began: Instant,
    again_after: Duration,
    gone_count: u32,
}

impl<'a> Pages<'a> {
    pub(super) fn new(
        healer: &'a Healer,
        p: PartitionId,
        scan: PartitionScan,
        step: StepNumber,
        slot: Option<Duration>,
    ) -> Self {
        let page_began = Instant::now();
        Self { healer, p, scan, step, slot, page_began, again_after: AGAIN_AFTER, gone_count: 0 }
    }

    pub(super) async fn next(&mut self) -> Result<ScannedPage, Stopped> {
        loop {
            self.page_began = Instant::now();
            match self.scan.page(TAIL_ENTRIES_MAX, HEALING_PAGE_BYTES).await {
                Ok(page) => {
                    (self.gone_count, self.again_after) = (0, AGAIN_AFTER);
                    return Ok(page);
                }
                Err(error) => self.prepare_retry(error).await?,
            }
        }
    }

    /// Waits after a page of this size until the next one is due.
    pub(super) async fn pause(&mut self, bytes: u64) -> Result<(), Stopped> {
        let read_rate = match self.slot.filter(|_| !self.healer.has_orders()) {
            Some(slot) => ReadRate::background(self.scan.total_bytes(), slot),
            None => ReadRate::by_hand(),
        };
        sleep(read_rate.pause(bytes, self.page_began.elapsed())).await;
        self.check_wanted()
    }

    /// Returns when a failed read may be repeated, or else reports why it may not.
    pub(super) async fn prepare_retry(&mut self, error: SnapshotError) -> Result<(), Stopped> {
        let (healer, p) = (self.healer, self.p);
        match error {
            SnapshotError::Gone if self.gone_count < GONE_MAX => {
                self.gone_count += 1;
                match healer.engine.snapshots().reader_latest(p).await {
                    Ok(Some(newest)) => {
                        self.step = newest.meta().step;
                        self.scan.move_to(newest.checkpoint());
                    }
                    Ok(None) | Err(_) => sleep(self.again_after).await,
                }
            }
            SnapshotError::Gone => {
                healer.count(p, |report| report.unreadable += 1);
                healer.find(format!(
                    "partition {p}: files of its newest snapshot are missing in the store; put them \
                     back, or restore a backup that passes `verify`"
                ));
                return Err(Stopped);
            }
            error @ SnapshotError::Memory { .. } => {
                healer.find(format!("partition {p} was not scrubbed: {error}"));
                return Err(Stopped);
            }
            error => {
                tracing::warn!(partition = p.0, "scrub waits for the store: {error}");
                sleep(self.again_after).await;
                self.again_after = (self.again_after * 2).min(AGAIN_AFTER_MAX);
            }
        }
        self.check_wanted()
    }

    fn check_wanted(&self) -> Result<(), Stopped> {
        let current = self.healer.replica_client().config.current();
        let held = current.placement(self.p).holders.contains(self.healer.engine.node());
        let wanted = self.slot.is_none() || current.config.active_deployment().background_healing;
        if held && wanted { Ok(()) } else { Err(Stopped) }
    }
}
