//! Freezes a coordinator's process, as SIGSTOP or a paused machine does. Its port stays open.

use std::pin::pin;

use tokio::sync::watch;

use super::Coordinators;

impl Coordinators {
    /// Freezes a coordinator, or lets it go on where it was.
    pub fn set_frozen(&self, n: usize, is_frozen: bool) {
        self.0.places.lock()[n].is_frozen.send_replace(is_frozen);
    }

    /// The number of the configuration that a coordinator has in force, if it runs.
    #[must_use]
    pub fn number_at(&self, n: usize) -> Option<u64> {
        let places = self.0.places.lock();
        Some(places[n].running.as_ref()?.in_force.as_ref()?.published().epoch.number)
    }
}

/// Runs `process` only while it is not frozen.
pub(super) async fn unless(
    mut is_frozen: watch::Receiver<bool>,
    process: impl Future<Output = ()>,
) {
    let mut process = pin!(process);
    while is_frozen.wait_for(|is_frozen| !is_frozen).await.is_ok() {
        tokio::select! {
            biased;
            _ = is_frozen.changed() => {}
            () = &mut process => return,
        }
    }
}
