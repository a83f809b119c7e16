//! Two kinds of random choices that `fastrand` lacks.
//!
//! The seed decides the time of each fault and the requests of the clients. It does not control how the
//! operating system schedules the processes, so a run does not repeat exactly.

use std::time::Duration;

use fastrand::Rng;

/// See the module.
pub trait Chance {
    /// Returns true with this probability, from 0 to 1.
    fn yes(&mut self, probability: f64) -> bool;

    /// Returns a time between two limits; short times are more likely.
    fn time(&mut self, least: Duration, most: Duration) -> Duration;
}

impl Chance for Rng {
    fn yes(&mut self, probability: f64) -> bool {
        self.f64() < probability
    }

    fn time(&mut self, least: Duration, most: Duration) -> Duration {
        least + most.saturating_sub(least).mul_f64(self.f64().powi(2))
    }
}
