//! The scripts and transactions that wait for the writer of a segment, and the batch that it takes from them.

use std::{collections::VecDeque, convert::Infallible, sync::Arc, time::Duration};

use tokio::{
    sync::{Semaphore, mpsc},
    task::yield_now,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{job::Job, lead::Lead, turn::Ask};
use crate::{
    base::{KEPT_BY_TRANSACTION, SegmentError},
    pool::Lane,
};

/// Most scripts of one commit, unless more have waited for a transaction.
const BATCH_MAX: usize = 64;
/// A batch is complete once the other tasks had so many turns in a row, and sent no script.
const QUIET_TURNS: usize = 3;
/// Time for which anybody waits for an open transaction.
pub(crate) const PATIENCE: Duration = Duration::from_secs(10);
/// Most that wait for open transactions on a node. They hold memory, and calls of connections that others need.
pub(crate) const WAITERS_MAX: usize = 1_024;
/// Most of them for one segment.
const SEGMENT_WAITERS_MAX: usize = WAITERS_MAX / 4;
/// Interval at which their times are checked.
const LOOK: Duration = Duration::from_millis(250);

/// One who waits for the writer.
pub(crate) enum Waiter {
    /// Boxed, because the channel of each writer has room for 32 from the start.
    Script(Box<Job>),
    Transaction(Ask),
}

pub(super) struct Queue {
    waiting: mpsc::Receiver<Waiter>,
    pub(super) lead: Arc<Lead>,
    /// The scripts that the writer has taken, and not yet answered.
    pub(super) batch: Vec<Job>,
    /// The transactions that it has taken, in the order of their arrival.
    asks: VecDeque<Ask>,
    /// True until [`Self::gather`] has run for this batch.
    is_open: bool,
    /// True if the last batch had several scripts.
    was_shared: bool,
    /// True if the last script was long. The next one of a load would waste its time among the short ones.
    pub(super) is_loading: bool,
}

impl Queue {
    pub(super) fn new(waiting: mpsc::Receiver<Waiter>) -> Self {
        Self {
            waiting,
            lead: Arc::default(),
            batch: Vec::new(),
            asks: VecDeque::new(),
            is_open: false,
            was_shared: false,
            is_loading: false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.batch.is_empty() && self.asks.is_empty()
    }

    /// True if somebody waits, or will likely come soon.
    pub(super) fn is_busy(&self) -> bool {
        self.was_shared || !self.is_empty()
    }

    /// Waits for a script or a transaction, and begins a batch. Cancelling it loses none.
    pub(super) async fn wait(&mut self) {
        if self.is_empty()
            && let Some(waiter) = self.waiting.recv().await
        {
            self.take(waiter);
        }
        while self.batch.len() < BATCH_MAX
            && let Ok(waiter) = self.waiting.try_recv()
        {
            self.take(waiter);
        }
        if self.is_loading
            && let [only] = &mut self.batch[..]
        {
            only.lane = Lane::Long;
        }
        self.is_open = true;
    }

    fn take(&mut self, waiter: Waiter) {
        match waiter {
            Waiter::Script(job) => self.batch.push(*job),
            Waiter::Transaction(ask) if self.asks.len() < SEGMENT_WAITERS_MAX => {
                self.asks.push_back(ask)
            }
            // Dropping it refuses it.
            Waiter::Transaction(_) => {}
        }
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
                Ok(waiter) => {
                    self.take(waiter);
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

    /// True if a transaction waits.
    pub(super) fn has_ask(&self) -> bool {
        !self.asks.is_empty()
    }

    /// The first transaction that still waits.
    pub(super) fn next_ask(&mut self) -> Option<Ask> {
        std::iter::from_fn(|| self.asks.pop_front()).find(|ask| !ask.is_closed())
    }

    /// Keeps those who come while a transaction has the turn, within their limits of number and time. Cancels
    /// `wanted` if there is one. Cancelling it loses none.
    pub(super) async fn hold(
        &mut self,
        room: &Arc<Semaphore>,
        wanted: &CancellationToken,
    ) -> Infallible {
        let refuse = |job: Job| {
            let _ = job.answer.send(Err(SegmentError::Unavailable(KEPT_BY_TRANSACTION.into())));
        };
        loop {
            self.asks.retain(|ask| !ask.is_closed());
            let is_over = |job: &mut Job| job.answer.is_closed() || PATIENCE < job.since.elapsed();
            self.batch.extract_if(.., is_over).for_each(refuse);
            if !self.is_empty() {
                wanted.cancel();
            }
            match timeout(LOOK, self.waiting.recv()).await {
                Ok(Some(Waiter::Script(mut job))) => {
                    job.room = room.clone().try_acquire_owned().ok();
                    match job.room.is_some() && self.batch.len() < SEGMENT_WAITERS_MAX {
                        true => self.batch.push(*job),
                        false => refuse(*job),
                    }
                }
                Ok(Some(waiter)) => self.take(waiter),
                Ok(None) => return std::future::pending().await,
                Err(_) => {}
            }
        }
    }

    pub(super) fn fail_batch(&mut self, error: &SegmentError) {
        for job in self.batch.drain(..) {
            let _ = job.answer.send(Err(error.clone()));
        }
    }
}
