//! The scripts that wait for the writer of a segment, and the batch that it takes from them.

use tokio::{sync::mpsc, task::yield_now};

use super::Job;
use crate::SegmentError;

/// Most scripts of one commit.
const BATCH_MAX: usize = 64;
/// A batch is complete once the other tasks had so many turns in a row, and sent no script.
const QUIET_TURNS: usize = 3;

pub(super) struct Queue {
    waiting: mpsc::Receiver<Job>,
    /// The scripts that the writer has taken, and not yet answered.
    pub(super) batch: Vec<Job>,
    /// True until [`Self::gather`] has run for this batch.
    is_open: bool,
    /// True if the last batch had several scripts.
    was_shared: bool,
}

impl Queue {
    pub(super) fn new(waiting: mpsc::Receiver<Job>) -> Self {
        Self { waiting, batch: Vec::new(), is_open: false, was_shared: false }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// True if a script waits, or will likely come soon.
    pub(super) fn is_busy(&self) -> bool {
        self.was_shared || !self.is_empty()
    }

    /// Waits for a script, and begins a batch. Cancelling it loses none.
    pub(super) async fn wait(&mut self) {
        self.waiting.recv_many(&mut self.batch, BATCH_MAX).await;
        self.is_open = true;
    }

    /// Adds the scripts whose requests are being read now. Clients that were answered together come back together.
    /// Without this, the first of them would get a commit of its own, and all others would wait for it.
    pub(super) async fn gather(&mut self) {
        if !std::mem::take(&mut self.is_open) {
            return;
        }
        let mut quiet = 0;
        while self.was_shared && quiet < QUIET_TURNS && self.batch.len() < BATCH_MAX {
            match self.waiting.try_recv() {
                Ok(job) => {
                    self.batch.push(job);
                    quiet = 0;
                }
                Err(_) => {
                    yield_now().await;
                    quiet += 1;
                }
            }
        }
        self.was_shared = 1 < self.batch.len();
    }

    pub(super) fn fail_batch(&mut self, error: &SegmentError) {
        for job in self.batch.drain(..) {
            let _ = job.answer.send(Err(error.clone()));
        }
    }
}
