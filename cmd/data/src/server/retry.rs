//! Decides whether and when a failed request is repeated.

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use super::Server;
use crate::{
    error::{DataError, Result},
    terminal::note,
};

const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The user hears of failures when the pause has grown to this, so short ones pass quietly.
const PAUSE_NOTED: Duration = PAUSE_MIN.saturating_mul(16);

/// A series of failures without progress.
pub(crate) struct Retries<'a> {
    server: &'a Server,
    limit: Duration,
    first_failure: Option<Instant>,
    pause: Duration,
}

impl<'a> Retries<'a> {
    pub(crate) fn new(server: &'a Server, limit: Duration) -> Self {
        Self { server, limit, first_failure: None, pause: PAUSE_MIN }
    }

    pub(crate) fn run<T>(mut self, mut work: impl FnMut() -> Result<T>) -> Result<T> {
        loop {
            match work() {
                Ok(done) => return Ok(done),
                Err(error) => self.pause_after(error)?,
            }
        }
    }

    /// Waits for the next try, or returns the error if there is none.
    pub(crate) fn pause_after(&mut self, error: DataError) -> Result<()> {
        let is_late = self.limit <= self.first_failure.get_or_insert_with(Instant::now).elapsed();
        if is_late || !error.is_transient() || !self.server.has_answered() {
            return Err(error);
        }
        if self.pause == PAUSE_NOTED {
            note(error.and("trying again"));
        }
        sleep(self.pause);
        self.pause = PAUSE_MAX.min(2 * self.pause);
        Ok(())
    }
}
