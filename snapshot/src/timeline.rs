//! A *timeline* is a range of step numbers. The step that accepts a loss begins the next one
//! (docs/decisions/0040-store-that-went-back.md).

use tako_types::StepNumber;

/// Steps of one timeline. A partition with 100 steps a second would need 300 years for them.
pub const TIMELINE_STEPS: u64 = 1_000_000_000_000;

/// The number of the timeline that a step belongs to.
#[must_use]
pub fn timeline(step: StepNumber) -> u64 {
    step.0 / TIMELINE_STEPS
}
