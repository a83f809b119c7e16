//! The loop of a WebSocket: waits for what happens next, and sends at most one message for it.

use std::{convert::Infallible, sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _};
use tako_node_core::budget::Budget;
use tako_types::without_lone_surrogates;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, sleep_until},
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{Error as SocketError, Message, protocol::frame::coding::CloseCode},
};
use tokio_util::sync::CancellationToken;

use super::{
    Closing, FINISH, REQUEST_BYTES_MAX, STREAM_BYTES, Socket,
    metered::Metered,
    stream::{Answer, RequestMemory},
};
use crate::share::{BUSY, Lag};

/// Interval of pings on an idle socket. They keep load balancers from closing it, and find clients that are gone.
const PING: Duration = Duration::from_secs(30);

/// Time for which a process that stops waits for a moment without a transaction. Then it lets no further one begin.
const GRACE: Duration = Duration::from_secs(2);

/// The times at which a socket is closed.
#[derive(Clone, Copy)]
struct CloseTimes {
    /// Counts only until the client is admitted.
    hello_by: Instant,
    /// Present once the process stops.
    stop_by: Option<Instant>,
}

/// An event that the loop waits for. If several are there, the first in this order is taken.
enum SocketEvent {
    Answered(Answer),
    /// The process begins to stop.
    Stopping,
    /// The [`GRACE`] is over.
    GraceIsOver,
    /// One of the [`CloseTimes`] has come.
    TimeIsUp,
    /// `None` at the end of the connection.
    Received(Option<Result<Message, SocketError>>),
    /// Nothing has happened for a while, and other work waits for memory.
    MemoryIsShort,
    /// Nothing has happened for [`PING`].
    Idle,
}

impl Socket {
    /// Reads requests and sends answers, until the socket must close.
    pub(super) async fn exchange(
        &mut self,
        wire: &mut WebSocketStream<Metered>,
        answered: &mut mpsc::UnboundedReceiver<Answer>,
        stop: &CancellationToken,
    ) -> Result<Infallible, Closing> {
        let gateway = self.database.gateway.clone();
        let hello_by = Instant::now() + gateway.options.body_stall;
        let mut times = CloseTimes { hello_by, stop_by: None };
        let holds_much = wire.get_ref().holds_much.clone();
        loop {
            if times.stop_by.is_some() && self.has_finished() {
                return Err((CloseCode::Away, "the server stops".into()));
            }
            // An answer's memory counts until it is sent.
            let (message, _memory) = match self.next_event(wire, answered, stop, times).await {
                SocketEvent::Answered(answer) => answer.into_message(),
                SocketEvent::Stopping => {
                    times.stop_by = Some(Instant::now() + GRACE + FINISH);
                    continue;
                }
                SocketEvent::GraceIsOver => {
                    self.transactions.last.cancel();
                    continue;
                }
                SocketEvent::TimeIsUp => return Err(times.closing()),
                SocketEvent::Received(received) => match self.on_received(wire, received).await? {
                    Some(reply) => (Message::text(reply), RequestMemory::default()),
                    None => continue,
                },
                SocketEvent::MemoryIsShort => {
                    if holds_much.load(Ordering::Relaxed) || !self.cursors.is_empty() {
                        return Err((CloseCode::Again, BUSY.into()));
                    }
                    continue;
                }
                SocketEvent::Idle => (Message::Ping(Bytes::new()), RequestMemory::default()),
            };
            send(wire, message, gateway.budget()).await?;
            // After the sending, so that the client gets the reason in `hello_error`.
            if !self.login.is_admitted() {
                return Err((CloseCode::Policy, "the token is refused".into()));
            }
        }
    }

    /// True if all requests are answered, and no transaction is open.
    fn has_finished(&self) -> bool {
        let is_idle = self.pending.available_permits() == REQUEST_BYTES_MAX;
        is_idle && self.transactions.open.is_empty()
    }

    /// Answers come first, because sending them frees memory. While the process stops, requests are read only as long as
    /// a transaction is open.
    async fn next_event(
        &self,
        wire: &mut WebSocketStream<Metered>,
        answered: &mut mpsc::UnboundedReceiver<Answer>,
        stop: &CancellationToken,
        CloseTimes { hello_by, stop_by }: CloseTimes,
    ) -> SocketEvent {
        let has_room = STREAM_BYTES <= self.pending.available_permits();
        let reads = has_room && (stop_by.is_none() || !self.transactions.open.is_empty());
        let has_limit = stop_by.is_some() || !self.login.is_admitted();
        let grace_end =
            stop_by.filter(|_| !self.transactions.last.is_cancelled()).map(|by| by - FINISH);
        let budget = self.database.gateway.budget();
        tokio::select! {
            biased;
            Some(answer) = answered.recv() => SocketEvent::Answered(answer),
            () = stop.cancelled(), if stop_by.is_none() => SocketEvent::Stopping,
            () = sleep_until(grace_end.unwrap_or(hello_by)), if grace_end.is_some() => SocketEvent::GraceIsOver,
            () = sleep_until(stop_by.unwrap_or(hello_by)), if has_limit => SocketEvent::TimeIsUp,
            received = wire.next(), if reads => SocketEvent::Received(received),
            () = Lag::default().is_in_the_way(budget) => SocketEvent::MemoryIsShort,
            () = sleep(PING) => SocketEvent::Idle,
        }
    }

    /// Handles what the client has sent. Returns the reply to a `hello`.
    async fn on_received(
        &mut self,
        wire: &mut WebSocketStream<Metered>,
        received: Option<Result<Message, SocketError>>,
    ) -> Result<Option<String>, Closing> {
        match received {
            Some(Ok(Message::Text(text))) => {
                let reply = self.on_message(&without_lone_surrogates(&text));
                self.pass_on_lone_pragma().await?;
                let kept = self.stored.bytes() + STREAM_BYTES * self.streams.len();
                wire.get_mut().after_message(kept, self.login.is_admitted());
                reply
            }
            Some(Ok(Message::Binary(_))) => {
                Err((CloseCode::Unsupported, "send JSON as text".into()))
            }
            Some(Ok(Message::Close(_))) | None => Err((CloseCode::Normal, String::new())),
            Some(Ok(control)) => {
                wire.get_mut().after_control(control.len());
                Ok(None)
            }
            Some(Err(error)) => Err(broken(&error)),
        }
    }
}

impl CloseTimes {
    fn closing(self) -> Closing {
        // Another text than after an orderly end, by which clients know that no unanswered request has run.
        let cut = "the server has stopped with requests or transactions open";
        let reason = if self.stop_by.is_some() { cut } else { "no hello came" };
        (CloseCode::Away, reason.into())
    }
}

/// Sends a message, unless the client is slow to take it while other work waits for memory.
async fn send(
    wire: &mut WebSocketStream<Metered>,
    message: Message,
    budget: &Budget,
) -> Result<(), Closing> {
    wire.get_mut().before_sending(message.len());
    tokio::select! {
        biased;
        sent = wire.send(message) => sent.map_err(|error| broken(&error)),
        () = Lag::default().is_in_the_way(budget) => Err((CloseCode::Again, BUSY.into())),
    }
}

fn broken(error: &SocketError) -> Closing {
    match error {
        SocketError::Capacity(_) => (CloseCode::Size, "a message has at most 16 MiB".into()),
        error => (CloseCode::Error, error.to_string()),
    }
}
