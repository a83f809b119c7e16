//! Replaces the crate `fastant`, which foyer uses as the clock of its I/O limits.
//!
//! The original measures the processor's clock before `main`, in a busy loop of at least 20 ms. Every command and
//! every SQL process would pay that. This crate has the few items that foyer uses, on the standard clock.

use std::sync::{Mutex, PoisonError, atomic::Ordering};
pub use std::time::Instant;

/// An [`Instant`] that threads share.
#[derive(Debug)]
pub struct Atomic(Mutex<Instant>);

impl Atomic {
    /// Shares an instant.
    #[must_use]
    pub fn new(instant: Instant) -> Self {
        Self(Mutex::new(instant))
    }

    /// Reads the instant.
    pub fn load(&self, _: Ordering) -> Instant {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the instant.
    pub fn store(&self, instant: Instant, _: Ordering) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = instant;
    }
}
