//! Decides where blocking work runs: on threads, or in place after a simulated delay.
//!
//! In place, a whole cluster runs on one thread under simulated time. The disk is then in memory,
//! and the pace replaces the time that its calls would take.

use std::{fmt, sync::Arc, time::Duration};

/// Returns the time that the next piece of work takes.
pub type Pace = dyn Fn() -> Duration + Send + Sync;

/// See the module.
#[derive(Clone, Default)]
pub enum Blocking {
    /// On the journal's own threads and tokio's blocking threads.
    #[default]
    Threads,
    /// On the calling task, after waiting for the time that the pace returns.
    Here(Arc<Pace>),
}

impl fmt::Debug for Blocking {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if matches!(self, Self::Threads) { "Threads" } else { "Here" })
    }
}

impl Blocking {
    /// Runs a piece of work; a panic in it continues in the caller.
    pub async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        match self {
            Self::Threads => match tokio::task::spawn_blocking(work).await {
                Ok(done) => done,
                Err(error) => match error.try_into_panic() {
                    Ok(panic) => std::panic::resume_unwind(panic),
                    // Blocking work is aborted only if the runtime ends before the work begins.
                    Err(_) => std::future::pending().await,
                },
            },
            Self::Here(pace) => {
                tokio::time::sleep(pace()).await;
                work()
            }
        }
    }
}
