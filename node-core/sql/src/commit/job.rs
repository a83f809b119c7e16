//! A script that waits for its commit, and its sender, who waits only until the time limit.
//!
//! Invariant: a script whose sender was told that the time is up is not committed. So the writer holds a lock from
//! the moment it runs the script until the outcome is known, and the sender gives up only with that lock.

use std::sync::Arc;

use tako_sqlite::Script;
use tako_telemetry::Context;
use tokio::{
    sync::{Mutex, OwnedMutexGuard, OwnedSemaphorePermit, oneshot},
    time::{Instant, sleep_until},
};

use crate::{
    base::{Answer, SegmentError},
    pool::{Lane, TimeLimit},
    update::Expected,
};

/// The writer's end.
pub(crate) struct Job {
    pub(super) script: Script,
    /// The condition of the script. Such a script has a commit of its own.
    pub(super) expected: Option<Expected>,
    /// [`Lane::Long`] once it took too long among others. Then it runs alone.
    pub(super) lane: Lane,
    limit: TimeLimit,
    pub(super) since: Instant,
    /// The span in which its sender waits, if that is traced.
    pub(super) trace: Option<Context>,
    /// Its place among those that wait for open transactions.
    pub(super) room: Option<OwnedSemaphorePermit>,
    /// Dropped before `held`, so a sender that gets the lock sees if the writer has ended.
    pub(super) answer: oneshot::Sender<Result<Answer, SegmentError>>,
    lock: Arc<Mutex<()>>,
    held: Option<OwnedMutexGuard<()>>,
}

/// The sender's end.
pub(super) struct JobSender {
    limit: TimeLimit,
    answered: oneshot::Receiver<Result<Answer, SegmentError>>,
    lock: Arc<Mutex<()>>,
}

impl Job {
    pub(super) fn new(script: Script) -> (Self, JobSender) {
        let (answer, answered) = oneshot::channel();
        let (limit, lock) = (TimeLimit::of(&script), Arc::<Mutex<()>>::default());
        let sender = JobSender { limit, answered, lock: lock.clone() };
        let (lane, since) = (Lane::Short, Instant::now());
        (
            Self {
                script,
                expected: None,
                lane,
                limit,
                since,
                trace: None,
                room: None,
                answer,
                lock,
                held: None,
            },
            sender,
        )
    }

    /// The script to run, with the time that it has left; `None` if its sender has given up.
    pub(super) fn take(&mut self) -> Option<Script> {
        self.held = self.lock.clone().try_lock_owned().ok().filter(|_| !self.answer.is_closed());
        self.held.as_ref().map(|_| self.limit.rest_of(&self.script))
    }

    /// Notes that the script is not committed, and waits again.
    pub(super) fn put_back(&mut self) {
        self.held = None;
    }
}

impl JobSender {
    pub(super) async fn answer(self) -> Result<Answer, SegmentError> {
        let Self { limit, mut answered, lock } = self;
        let give_up = async {
            sleep_until(limit.ends).await;
            lock.lock().await
        };
        let answer = tokio::select! {
            biased;
            answer = &mut answered => answer.ok(),
            _held = give_up => match answered.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => {
                    answered.close();
                    return Err(limit.reached());
                }
                answer => answer.ok(),
            },
        };
        let answer = answer.ok_or_else(|| SegmentError::Unknown("the writer has ended".into()))?;
        answer.map_err(|error| limit.named_in(error))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tako_sqlite::ScriptError;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn a_sender_gives_up_only_while_its_script_waits_and_then_it_never_runs() {
        let (mut job, sender) = Job::new(Script { time_millis: 1, ..Script::default() });
        let mut answer = std::pin::pin!(sender.answer());
        assert!(job.take().is_some());
        let waited = timeout(Duration::from_millis(20), &mut answer).await;
        assert!(waited.is_err(), "the script may be committed");
        job.put_back();
        assert!(job.take().is_none(), "the sender has asked for the lock first");
        assert_eq!(answer.await.err(), Some(ScriptError::Time(1).into()));
        assert!(job.take().is_none());
    }
}
