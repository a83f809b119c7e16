//! One stream of a WebSocket: a task that carries out its requests in order.
//!
//! Invariant: once Tako has refused a request, all later ones of the stream fail. Clients send them without waiting.

use std::borrow::Cow;

use bytes::{Buf as _, Bytes};
use tako_node_core::budget::Share;
use tako_segments::{Baton, ErrorCode, Step, StepResult, StreamError};
use tako_telemetry::{Active, entered, telling};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_tungstenite::tungstenite::Message;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::super::{
    Database,
    answer::Json,
    failure::Failure,
    plan::{Plan, Shape},
};
use crate::{access::Grant, share::BUSY};

/// Bytes of entries from which a fetch takes no more.
const FETCH_BYTES: usize = 128 << 10;

/// A request, with the memory that is counted for it until its answer is sent.
pub(super) struct Work {
    pub(super) id: i32,
    pub(super) grant: Option<Grant>,
    pub(super) order: Order,
    pub(super) share: Share,
    pub(super) permit: Option<OwnedSemaphorePermit>,
}

pub(super) enum Order {
    Run(Plan),
    OpenCursor(Plan),
    /// Returns at most so many entries of the cursor.
    Fetch(u32),
    CloseCursor,
    Close,
    /// The socket has done the work. The answer has only this type.
    Plain(&'static str),
    /// The socket has refused the request.
    Refuse(Failure),
}

/// The message that answers a request.
pub(super) struct Answer {
    json: Json,
    memory: RequestMemory,
}

/// The counted memory of a request and its answer.
#[derive(Default)]
pub(super) struct RequestMemory {
    _share: Share,
    _permit: Option<OwnedSemaphorePermit>,
}

/// The open transactions of a socket's streams.
#[derive(Clone, Default)]
pub(super) struct Transactions {
    pub(super) open: TaskTracker,
    /// Cancelled when no further one may begin.
    pub(super) last: CancellationToken,
}

struct Stream {
    database: Database,
    transactions: Transactions,
    /// The error once the stream has ended.
    baton: Result<Baton, Failure>,
    /// The token of the last request.
    grant: Option<Grant>,
    /// The entries of the open cursor that were not fetched yet, one on each line.
    cursor: Result<Bytes, Failure>,
}

impl Answer {
    fn of(mut json: Json, id: i32, response: Result<Json, Failure>, memory: RequestMemory) -> Self {
        json.text(r#"{"request_id":"#).value(&id);
        match response {
            Ok(response) => json.text(r#","type":"response_ok","response":"#).bytes(&response.out),
            Err(failure) => json.text(r#","type":"response_error","error":"#).error(&failure),
        };
        json.text("}");
        Self { json, memory }
    }

    pub(super) fn into_message(self) -> (Message, RequestMemory) {
        // The SQL process has replaced all bytes that are not UTF-8.
        (Message::text(String::from_utf8(self.json.out).unwrap_or_default()), self.memory)
    }
}

impl Work {
    /// The answer to a request that needs no stream, or names none that is open.
    pub(super) fn without_stream(self) -> Answer {
        let response = match self.order {
            Order::Plain(kind) => Ok(plain(kind)),
            Order::Close => Ok(plain("close_stream")),
            Order::CloseCursor => Ok(plain("close_cursor")),
            Order::Refuse(failure) => Err(failure),
            _ => Err(not_open()),
        };
        let memory = RequestMemory { _share: self.share, _permit: self.permit };
        Answer::of(Json::default(), self.id, response, memory)
    }
}

fn plain(kind: &'static str) -> Json {
    let mut json = Json::default();
    // It has no result that could have failed.
    let _ = json.response(Shape::Plain(kind), &[]);
    json
}

fn not_open() -> Failure {
    ErrorCode::Invalid.with("no stream or cursor of this id is open").into()
}

/// Carries out the requests of a stream, until it or its socket is closed. Rolls an open transaction back then.
/// `transactions` counts the stream while it has one.
pub(super) async fn serve(
    database: Database,
    mut orders: mpsc::UnboundedReceiver<Work>,
    answers: mpsc::UnboundedSender<Answer>,
    transactions: Transactions,
) {
    let (baton, cursor) = (Ok(Baton::fresh()), Err(not_open()));
    let mut stream = Stream { database, transactions, baton, grant: None, cursor };
    let all = async {
        let mut open = None;
        while let Some(Work { id, grant, order, mut share, permit }) = orders.recv().await {
            stream.grant = grant;
            let response = Box::pin(stream.carry_out(order, &mut share)).await;
            let is_open = stream.baton.as_ref().is_ok_and(|baton| baton.node().is_some());
            open = is_open.then(|| open.take().unwrap_or_else(|| stream.transactions.open.token()));
            let json = stream.database.json();
            let memory = RequestMemory { _share: share, _permit: permit };
            let _ = answers.send(Answer::of(json, id, response, memory));
        }
    };
    tokio::select! {
        biased;
        () = answers.closed() => {}
        () = all => {}
    }
    Box::pin(stream.end(not_open())).await;
}

impl Stream {
    async fn carry_out(&mut self, order: Order, share: &mut Share) -> Result<Json, Failure> {
        let mut json = self.database.json();
        match order {
            Order::Run(plan) => {
                let shape = plan.shapes.first().copied().unwrap_or(Shape::Sequence(0));
                let results = self.run(plan, share).await?;
                json.response(shape, &results).map_err(StreamError::clone)?;
                Ok(json)
            }
            Order::OpenCursor(plan) => {
                let mut share = Share::default();
                self.cursor = self.run(plan, &mut share).await.map(|results| {
                    json.cursor_entries(&results);
                    share.attach(json.out.into())
                });
                self.cursor.as_ref().map(|_| plain("open_cursor")).map_err(Failure::clone)
            }
            Order::Fetch(count) => Ok(fetch(self.cursor.as_mut().map_err(|it| it.clone())?, count)),
            Order::CloseCursor => {
                self.cursor = Err(not_open());
                Ok(plain("close_cursor"))
            }
            Order::Close => {
                self.end(not_open()).await;
                Ok(plain("close_stream"))
            }
            Order::Plain(kind) => Ok(plain(kind)),
            Order::Refuse(failure) => Err(self.end(failure).await),
        }
    }

    /// Runs steps, and grows `share` to the memory of their answer.
    async fn run(&mut self, plan: Plan, share: &mut Share) -> Result<Vec<StepResult>, Failure> {
        let baton = self.baton.clone()?;
        let is_late = self.transactions.last.is_cancelled() && baton.node().is_none();
        if is_late && Step::leave_a_transaction(&plan.steps) {
            let text = "the server stops, and begins no transaction; retry";
            return Err(self.end(ErrorCode::Unavailable.with(text).into()).await);
        }
        let ran = self.database.run(self.grant.as_ref(), baton, plan.steps, false);
        let span = entered(None, || Some(Cow::Borrowed("WebSocket /db/{key}")));
        let ran = match telling(span, ran, tell).await {
            Ok(ran) => ran,
            Err(error) => return Err(self.end(error.into()).await),
        };
        self.baton = Ok(ran.baton);
        let bytes = |result: &StepResult| {
            if let StepResult::Done(it) = result { it.lines.len() } else { 0 }
        };
        if !self
            .database
            .gateway
            .budget()
            .try_grow(share, 2 * ran.results.iter().map(bytes).sum::<usize>())
        {
            let text = format!("the request has run, but its rows were dropped: {BUSY}");
            return Err(self.end(ErrorCode::OutcomeUnknown.with(text).into()).await);
        }
        Ok(ran.results)
    }

    /// Rolls an open transaction back. Later requests fail like the one that has ended the stream.
    async fn end(&mut self, failure: Failure) -> Failure {
        if let Ok(baton) = std::mem::replace(&mut self.baton, Err(failure.clone())) {
            // If this fails, the transaction ends at its time limit.
            let _ = self.database.run(self.grant.as_ref(), baton, Vec::new(), true).await;
        }
        failure
    }
}

fn tell<T>(span: &mut Active, ran: &Result<T, StreamError>) {
    if let Err(error) = ran {
        span.fail(error.code.name().to_owned());
    }
}

/// Takes the next entries of a cursor.
fn fetch(entries: &mut Bytes, count: u32) -> Json {
    let (mut json, mut taken) = (Json::default(), 0);
    let lines =
        entries.split_inclusive(|byte| *byte == b'\n').take(count as usize).take_while(|line| {
            let has_room = taken < FETCH_BYTES;
            taken += if has_room { line.len() } else { 0 };
            has_room
        });
    json.text(r#"{"type":"fetch_cursor","entries":"#)
        .array(lines, |json, line| _ = json.bytes(line));
    entries.advance(taken);
    json.text(r#","done":"#).value(&entries.is_empty()).text("}");
    json
}
