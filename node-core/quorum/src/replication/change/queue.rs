//! Conditional writes that found their key busy. They wait here, and then share rounds.
//!
//! Invariants:
//! - A key has a queue exactly while one task runs its rounds. So no client that goes away ends a round of others.
//! - A write whose caller was told that nothing happened is never sent.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
};

use parking_lot::Mutex;
use tako_flatbuf::ChangeOutcome;
use tako_types::StoredKey;
use tokio::{
    sync::oneshot,
    task::yield_now,
    time::{Instant, timeout_at},
};

use super::{Change, QuorumClient, RequestError, Rounds};

/// Largest number of writes in one round.
const ROUND_WRITES_MAX: usize = 256;
/// A round begins once no write has come for this many turns of the runtime.
const QUIET_TURNS: u32 = 3;

/// A conditional write in this process, and how far it has come.
pub(super) struct Pending {
    pub(super) change: Change,
    pub(super) until: Instant,
    stage: Mutex<Stage>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// No replica holds it.
    Here,
    /// Replicas may hold it.
    Out,
    /// Its caller no longer waits.
    Withdrawn,
}

impl Pending {
    pub(super) fn new(change: Change, until: Instant) -> Arc<Self> {
        Arc::new(Self { change, until, stage: Mutex::new(Stage::Here) })
    }

    /// Notes that replicas may hold it from now on; false if it was withdrawn.
    pub(super) fn send(&self) -> bool {
        self.enter(Stage::Out)
    }

    /// Notes that no replica holds it after all.
    pub(super) fn recall(&self) {
        self.enter(Stage::Here);
    }

    /// Excludes it from further rounds. Returns true if replicas may hold it.
    pub(super) fn withdraw(&self) -> bool {
        std::mem::replace(&mut *self.stage.lock(), Stage::Withdrawn) == Stage::Out
    }

    fn enter(&self, next: Stage) -> bool {
        let mut stage = self.stage.lock();
        let is_wanted = *stage != Stage::Withdrawn;
        if is_wanted {
            *stage = next;
        }
        is_wanted
    }
}

/// A write in a queue, and the way to its caller.
type Waiter = (Arc<Pending>, oneshot::Sender<Result<ChangeOutcome, RequestError>>);

/// The queues of all keys.
#[derive(Default)]
pub(crate) struct Queues(Mutex<HashMap<StoredKey, VecDeque<Waiter>>>);

impl Queues {
    /// Adds a write; true if the queue is new.
    fn push(&self, key: StoredKey, waiter: Waiter) -> bool {
        let mut queues = self.0.lock();
        let is_new = !queues.contains_key(&key);
        queues.entry(key).or_default().push_back(waiter);
        is_new
    }

    /// Waits for the writes whose requests are being read now. Clients that were answered together come back
    /// together, and would otherwise need several rounds.
    async fn gather(&self, key: &StoredKey) {
        let count = || self.0.lock().get(key).map_or(0, VecDeque::len);
        let (mut seen, mut quiet) = (count(), 0);
        while quiet < QUIET_TURNS && seen < ROUND_WRITES_MAX {
            yield_now().await;
            let before = std::mem::replace(&mut seen, count());
            quiet = if before == seen { quiet + 1 } else { 0 };
        }
    }

    /// The writes of the next round, beginning with those that the last one `left`. If there are none, the queue
    /// ends.
    fn next_round(&self, key: &StoredKey, left: Vec<Waiter>) -> Option<Vec<Waiter>> {
        let mut queues = self.0.lock();
        let queue = queues.get_mut(key)?;
        let waiting = left.into_iter().chain(std::iter::from_fn(|| queue.pop_front()));
        let round: Vec<_> =
            waiting.filter(|(_, caller)| !caller.is_closed()).take(ROUND_WRITES_MAX).collect();
        if round.is_empty() {
            queues.remove(key);
            return None;
        }
        Some(round)
    }
}

impl QuorumClient {
    /// Runs a write in a round with the others that wait for its key.
    pub(super) async fn queue_change(
        &self,
        pending: &Arc<Pending>,
    ) -> Result<ChangeOutcome, RequestError> {
        let (key, (caller, answer)) = (pending.change.key().detached(), oneshot::channel());
        if self.queues.push(key.clone(), (pending.clone(), caller))
            && let Some(client) = self.me.upgrade()
        {
            self.finishing.spawn(client.run_queue(key));
        }
        match timeout_at(pending.until, answer).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) | Err(_) => Err(super::too_many_waiting()),
        }
    }

    /// Runs rounds until the key's queue is empty. Each round carries the promise of the next.
    async fn run_queue(self: Arc<Self>, key: StoredKey) {
        let mut turn = self.key_locks.of(&key).await;
        let (mut rounds, mut left) = (Rounds::default(), Vec::new());
        while let Some(round) = self.queues.next_round(&key, std::mem::take(&mut left)) {
            let (writes, callers): (Vec<_>, Vec<_>) = round.into_iter().unzip();
            let until = writes.iter().map(|write| write.until).max().unwrap_or_else(Instant::now);
            rounds.continues = !turn.is_wanted();
            match timeout_at(until, self.try_ballots(&writes, &mut rounds, until)).await {
                Ok(Ok(outcomes)) => {
                    for (waiter, outcome) in writes.into_iter().zip(callers).zip(outcomes) {
                        match outcome {
                            // The caller may be gone.
                            Some(outcome) => drop(waiter.1.send(Ok(outcome))),
                            None => left.push(waiter),
                        }
                    }
                }
                Ok(Err(error)) => {
                    callers.into_iter().for_each(|caller| drop(caller.send(Err(error.clone()))));
                }
                // The deadlines of all callers have passed, too.
                Err(_) => {}
            }
            self.queues.gather(&key).await;
            if turn.is_wanted() {
                // The other holder's ballot will replace the promise.
                drop((turn, rounds.first.take()));
                turn = self.key_locks.of(&key).await;
            }
        }
    }
}
