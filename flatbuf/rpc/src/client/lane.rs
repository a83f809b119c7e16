//! One of a peer's connections. A single task opens it when it is first needed, and all callers
//! wait for that task.
//!
//! After a failed attempt, calls fail at once during a pause. The pause doubles with each failure,
//! up to one second. The first call after the pause tries again.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tako_codec::RpcError;
use tako_types::ErrorKind;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, timeout, timeout_at},
};

use super::{
    Callee, PeerOptions,
    connection::{Connection, Remote},
};
use crate::{
    Network,
    metrics::{OpenConnection, add},
};

/// First pause after a failed attempt.
const PAUSE_MIN: Duration = Duration::from_millis(20);

/// Longest pause.
const PAUSE_MAX: Duration = Duration::from_secs(1);

type Attempt = Option<Result<Arc<Connection>, RpcError>>;

/// One connection to a peer, opened when needed.
pub(super) struct Lane {
    shared: Arc<LaneShared>,
    /// The task of the current connection; aborted when the lane is dropped.
    tasks: Mutex<JoinSet<()>>,
}

struct LaneShared {
    network: Arc<dyn Network>,
    address: String,
    options: PeerOptions,
    slot: Mutex<Slot>,
}

struct Slot {
    state: LaneState,
    /// Length of the pause after the next failure.
    pause: Duration,
    remote: Option<Remote>,
}

enum LaneState {
    Idle,
    Connecting(watch::Receiver<Attempt>),
    Open(Arc<Connection>),
    Failed { until: Instant, error: RpcError },
}

impl Lane {
    pub(super) fn new(network: Arc<dyn Network>, address: &str, options: PeerOptions) -> Self {
        let slot = Mutex::new(Slot { state: LaneState::Idle, pause: PAUSE_MIN, remote: None });
        let shared = LaneShared { network, address: address.to_owned(), options, slot };
        Self { shared: Arc::new(shared), tasks: Mutex::default() }
    }

    pub(super) fn remote(&self) -> Option<Remote> {
        self.shared.slot.lock().remote.clone()
    }

    /// Describes the process that answered the last Hello, if it is not `callee`.
    pub(super) fn stranger(&self, callee: Callee<'_>) -> Option<String> {
        let address = &self.shared.address;
        match &self.shared.slot.lock().state {
            LaneState::Open(it) if !it.is_closed() => callee.stranger(it.remote(), address),
            LaneState::Failed { error, .. } if is_refusal(error) => Some(callee.foreign(address)),
            _ => None,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(&self.shared.slot.lock().state, LaneState::Open(it) if !it.is_closed())
    }

    /// Returns the open connection, or opens a new one.
    pub(super) async fn connection(&self, until: Instant) -> Result<Arc<Connection>, RpcError> {
        let mut attempt = {
            let mut slot = self.shared.slot.lock();
            match &slot.state {
                LaneState::Open(connection) if !connection.is_closed() => {
                    return Ok(Arc::clone(connection));
                }
                LaneState::Failed { until, error } if Instant::now() < *until => {
                    return Err(error.clone());
                }
                LaneState::Connecting(attempt) => attempt.clone(),
                LaneState::Open(_) | LaneState::Failed { .. } | LaneState::Idle => {
                    let (done, attempt) = watch::channel(None);
                    slot.state = LaneState::Connecting(attempt.clone());
                    let mut tasks = self.tasks.lock();
                    while tasks.try_join_next().is_some() {}
                    let serving = run(Arc::clone(&self.shared), done);
                    match &self.shared.options.runtime {
                        Some(runtime) => tasks.spawn_on(serving, runtime),
                        None => tasks.spawn(serving),
                    };
                    attempt
                }
            }
        };
        match timeout_at(until, attempt.wait_for(Option::is_some)).await {
            Err(_) => {
                add(&self.shared.options.metrics.calls_late, 1);
                Err(RpcError::deadline())
            }
            Ok(Ok(attempt)) => match &*attempt {
                Some(result) => result.clone(),
                None => Err(RpcError::unavailable("the connection attempt ended")),
            },
            Ok(Err(_)) => Err(RpcError::unavailable("the connection attempt was given up")),
        }
    }
}

/// True if a connection attempt failed because the peer belongs to another cluster than this process.
pub(super) fn is_refusal(error: &RpcError) -> bool {
    error.kind == ErrorKind::Invalid
}

/// Connects, passes the result to all waiting callers, and runs the connection until it ends.
async fn run(shared: Arc<LaneShared>, done: watch::Sender<Attempt>) {
    let options = &shared.options;
    let opened =
        timeout(options.connect_max, Connection::open(&*shared.network, &shared.address, options));
    let error = match opened.await {
        Ok(Ok((connection, driver))) => {
            let _open = OpenConnection::new(&options.metrics);
            {
                let mut slot = shared.slot.lock();
                slot.state = LaneState::Open(Arc::clone(&connection));
                slot.pause = PAUSE_MIN;
                slot.remote = Some(connection.remote().clone());
            }
            done.send_replace(Some(Ok(connection)));
            driver.run().await;
            return;
        }
        Ok(Err(error)) => error,
        Err(_) => RpcError::unavailable(format!("the peer at {} did not answer", shared.address)),
    };
    add(&options.metrics.connects_failed, 1);
    {
        let mut slot = shared.slot.lock();
        slot.state = LaneState::Failed { until: Instant::now() + slot.pause, error: error.clone() };
        slot.pause = (slot.pause * 2).min(PAUSE_MAX);
    }
    done.send_replace(Some(Err(error)));
}
