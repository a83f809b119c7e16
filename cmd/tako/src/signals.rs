//! Turns signals into a shutdown: the first one asks for an orderly end, the second ends the process at once.
//!
//! A process that serves clients gives them [`Notice`] first, so that load balancers can leave it out.
//!
//! In a process that `tako cluster` started, the end of standard input begins the shutdown too. Thus no
//! process outlives a launcher that was killed.

use std::{
    io::{self, Read as _},
    process::ExitCode,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::Notify,
};
use tokio_util::sync::CancellationToken;

use crate::failure::Failure;

/// Exit code of a process that a second signal ended.
pub(crate) const AT_ONCE: u8 = 130;
/// Signals within this time count as one, because some tools send to a process and to its group.
const TOGETHER: Duration = Duration::from_millis(300);

/// Waits for SIGTERM, for commands without a handler of their own. Otherwise, the first process of a
/// container would ignore the signal.
pub(crate) async fn terminated() -> ExitCode {
    match signal(SignalKind::terminate()) {
        Ok(mut terminate) => drop(terminate.recv().await),
        Err(_) => std::future::pending().await,
    }
    ExitCode::from(AT_ONCE)
}

/// Receives SIGTERM and SIGINT.
pub(crate) struct Stops {
    terminate: Signal,
    interrupt: Signal,
    last: Option<Instant>,
}

impl Stops {
    pub(crate) fn new() -> Result<Self, Failure> {
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
            last: None,
        })
    }

    /// Waits for the next signal; cancel-safe.
    pub(crate) async fn next(&mut self) {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => {}
                _ = self.interrupt.recv() => {}
            }
            if self.last.is_none_or(|last| TOGETHER < last.elapsed()) {
                self.last = Some(Instant::now());
                return;
            }
        }
    }
}

fn listen(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| Failure::unavailable(format!("cannot receive signals: {error}")))
}

/// The time between the first signal and the shutdown, in which a process serves on but is not ready.
#[derive(Clone, Default)]
pub(crate) struct Notice {
    delay: Duration,
    /// False while the process starts, and if it has no HTTP port. Then no load balancer can know it.
    has_readers: Arc<AtomicBool>,
    is_given: Arc<AtomicBool>,
}

impl Notice {
    pub(crate) fn of(delay: Duration) -> Self {
        Self { delay, ..Self::default() }
    }

    /// Returns a flag that the first signal sets. From now on, the shutdown waits for the delay.
    pub(crate) fn subscribe(&self) -> Arc<AtomicBool> {
        self.has_readers.store(true, Ordering::Relaxed);
        self.is_given.clone()
    }

    async fn give(&self) {
        self.is_given.store(true, Ordering::Relaxed);
        if self.has_readers.load(Ordering::Relaxed) && !self.delay.is_zero() {
            tracing::info!("/readyz fails from now on; serving for {:?} more", self.delay);
            tokio::time::sleep(self.delay).await;
        }
    }
}

/// Returns a token that the first signal cancels, after the notice. A second signal ends the process.
pub(crate) fn shutdown(
    stop_with_parent: bool,
    notice: Notice,
) -> Result<CancellationToken, Failure> {
    let token = CancellationToken::new();
    let mut stops = Stops::new()?;
    let stopping = token.clone();
    tokio::spawn(async move {
        stops.next().await;
        tokio::spawn(async move {
            notice.give().await;
            stopping.cancel();
        });
        stops.next().await;
        tracing::warn!("stopped at once by a second signal");
        std::process::exit(AT_ONCE.into());
    });
    if stop_with_parent {
        let stopping = token.clone();
        // This needs a thread of its own, because a read of standard input cannot be cancelled.
        std::thread::spawn(move || {
            let mut ignored = [0; 256];
            loop {
                match io::stdin().read(&mut ignored) {
                    Ok(0) => break,
                    Err(error) if error.kind() != io::ErrorKind::Interrupted => break,
                    _ => {}
                }
            }
            stopping.cancel();
        });
    }
    Ok(token)
}

/// Receives SIGHUP and SIGUSR1, which ask for a new configuration at once.
///
/// It is created before anything else, because such a signal would otherwise end a process that starts.
pub(crate) struct Looks {
    hangup: Signal,
    user: Signal,
}

impl Looks {
    pub(crate) fn new() -> Result<Self, Failure> {
        Ok(Self {
            hangup: listen(SignalKind::hangup())?,
            user: listen(SignalKind::user_defined1())?,
        })
    }

    /// Passes the signals on until the process ends.
    pub(crate) fn pass_to(mut self, look: Arc<Notify>) {
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    _ = self.hangup.recv() => {}
                    _ = self.user.recv() => {}
                }
                look.notify_one();
            }
        });
    }
}
