//! How often old objects leave the store, and for how long they outlive the setting `history`.
//!
//! Upkeep is hourly, because its requests cost money. A history of less than an hour makes it as frequent as the history is
//! long. Otherwise the store would hold three hours of writes for a history of five minutes.

use std::time::Duration;

const EVERY_MIN: Duration = Duration::from_secs(5 * 60);
const EVERY_MAX: Duration = Duration::from_secs(3_600);
/// Least time that a backup or a restore has to read what it has found.
const READING_MIN: Duration = Duration::from_secs(30 * 60);

/// The times of upkeep for one length of the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// Time between two checkpoints for the history, two collections of a partition, or two sweeps of the log.
    pub every: Duration,
}

impl Retention {
    /// The times without a history, and with one of an hour or more.
    pub const HOURLY: Self = Self { every: EVERY_MAX };

    /// The times for this setting `history`.
    #[must_use]
    pub fn of(history: Option<Duration>) -> Self {
        history.map_or(Self::HOURLY, |it| Self { every: it.clamp(EVERY_MIN, EVERY_MAX) })
    }

    /// Time for which a checkpoint outlives the history: the states up to the next one need it, and a restore takes time.
    pub(crate) fn checkpoint_margin(self) -> Duration {
        self.every + self.reading()
    }

    /// The same for objects of the log. A state also needs the flushes since its step, and the next step may be late.
    #[must_use]
    pub fn log_margin(self, step_interval: Duration) -> Duration {
        (2 * step_interval).clamp(self.every, EVERY_MAX) + self.reading()
    }

    fn reading(self) -> Duration {
        self.every.max(READING_MIN)
    }
}
