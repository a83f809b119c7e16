//! Requests that wait for replicas that are away for a moment. A request that failed and changed
//! nothing is tried again until the deadline. Plain writes are retried in `write.rs`, because they
//! continue as the same write.

use std::time::Duration;

use tako_flatbuf::{ChangeOutcome, Record};
use tako_types::ErrorKind;
use tokio::time::{Instant, sleep};

use super::{Change, QuorumClient, Read, RequestError, Rounds};

/// First pause before a retry; it doubles each time.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(640);

impl QuorumClient {
    /// [`Self::get`], but begins again while too few replicas answer.
    ///
    /// # Errors
    /// Those of [`Self::get`], at the deadline, or at once if waiting does not help.
    pub async fn get_with_retries(
        &self,
        read: &Read,
        deadline: Duration,
    ) -> Result<Option<Record>, RequestError> {
        let mut tries = Tries::until(Instant::now() + deadline);
        loop {
            match self.get(read, tries.left()).await {
                Err(error) => tries.pause_after(error, self.clock.now_micros()).await?,
                found => return found,
            }
        }
    }

    /// [`Self::change`], but begins again while nothing could be written.
    ///
    /// # Errors
    /// Those of [`Self::change`], at the deadline, or at once if waiting does not help.
    pub async fn change_with_retries(
        &self,
        change: &Change,
        deadline: Duration,
    ) -> Result<ChangeOutcome, RequestError> {
        self.repeat_change(change, deadline, false).await
    }

    /// [`Self::change_with_retries`], but runs the write in this process. For callers that already are at the
    /// replica that other processes would choose, or that must not wait for it.
    ///
    /// # Errors
    /// Those of [`Self::change`].
    pub async fn change_from_here(
        &self,
        change: &Change,
        deadline: Duration,
    ) -> Result<ChangeOutcome, RequestError> {
        self.repeat_change(change, deadline, true).await
    }

    /// [`Self::change_from_here`], with a first round of the same key that may have run already.
    ///
    /// # Errors
    /// Those of [`Self::change`].
    pub async fn change_after(
        &self,
        rounds: &mut Rounds,
        change: &Change,
        deadline: Duration,
    ) -> Result<ChangeOutcome, RequestError> {
        let begun = Instant::now();
        match self.run_change(change, rounds, deadline).await {
            // Nothing was written, so the write may begin again.
            Err(_) => {
                let left = deadline.saturating_sub(begun.elapsed());
                self.change_from_here(change, left).await
            }
            outcome => outcome,
        }
    }

    async fn repeat_change(
        &self,
        change: &Change,
        deadline: Duration,
        is_here: bool,
    ) -> Result<ChangeOutcome, RequestError> {
        let mut tries = Tries::until(Instant::now() + deadline);
        loop {
            let changed = match is_here {
                true => self.run_change(change, &mut Rounds::default(), tries.left()).await,
                false => self.change(change, tries.left()).await,
            };
            match changed {
                Err(error) => tries.pause_after(error, self.clock.now_micros()).await?,
                outcome => return outcome,
            }
        }
    }
}

/// Retries until the deadline.
struct Tries {
    until: Instant,
    pause: Duration,
}

impl Tries {
    fn until(until: Instant) -> Self {
        Self { until, pause: PAUSE_MIN }
    }

    fn left(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }

    /// Waits before the next try. Returns the error if a retry does not help or has no time left.
    async fn pause_after(
        &mut self,
        error: RequestError,
        now_micros: u64,
    ) -> Result<(), RequestError> {
        // The pause varies, so that requests that failed together do not come back together.
        let part = u32::try_from(now_micros % 64).unwrap_or(0);
        let pause = self.pause + self.pause * part / 64;
        // The next try needs time for its answer. Otherwise a write that surely failed ends with an unknown outcome.
        if !helps_to_repeat(&error) || self.left() <= pause + self.pause / 2 {
            return Err(error);
        }
        tracing::debug!("tried again after {pause:?}: {error}");
        sleep(pause).await;
        self.pause = (2 * self.pause).min(PAUSE_MAX);
        Ok(())
    }
}

/// True if the same request may succeed in a moment.
fn helps_to_repeat(error: &RequestError) -> bool {
    use ErrorKind::{Busy, Conflict, StaleEpoch, Unavailable};
    matches!(error.kind(), Busy | Conflict | StaleEpoch | Unavailable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn no_try_begins_just_before_the_deadline() {
        let error = || RequestError::TooFewVotes { got: 1, need: 2, reason: String::new() };
        for micros in 0..64 {
            let mut tries = Tries::until(Instant::now() + Duration::from_secs(2));
            while tries.pause_after(error(), micros).await.is_ok() {}
            let left = tries.left();
            assert!(PAUSE_MAX / 4 <= left && left < 2 * PAUSE_MAX, "{micros}: {left:?}");
        }
    }
}
