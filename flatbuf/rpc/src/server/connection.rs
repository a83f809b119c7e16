//! One connection of the server.
//!
//! One task both reads and writes. It collects the answers that are ready at once while it handles
//! buffered requests. When the reader must wait, they go out in one write. Only calls that are not
//! ready at once get their own task. Invariant: at most `calls_max` calls are in progress or have
//! an unwritten answer.

use std::{pin::Pin, sync::Arc, task::Poll, time::Duration};

use tako_codec::{
    CallHead, Request, RequestClass, RpcError, WireError,
    wire::{Answer, decode_request, encode_response},
};
use tako_types::NodeId;
use tokio::{
    io::ReadHalf,
    sync::{OwnedSemaphorePermit, Semaphore},
    task::JoinSet,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{Caller, ServeOptions, Service, seen::SeenCalls};
use crate::{
    BoxStream,
    metrics::{OpenConnection, RpcMetrics, add},
    stream::{FrameMemory, FrameReader, Outbox, Outgoing, ReadEnd, Received, write_frames},
};

type CallFuture = Pin<Box<dyn Future<Output = Answer> + Send>>;

/// The reason why the reader stopped.
enum ReaderEnd {
    /// Calls in progress are still answered.
    Graceful,
    /// Calls in progress are dropped.
    Broken,
}

/// Serves one connection until it ends.
pub(super) async fn run<S: Service + ?Sized>(
    stream: BoxStream,
    address: String,
    service: Arc<S>,
    options: ServeOptions,
    budget: Arc<Semaphore>,
    shutdown: CancellationToken,
) {
    let _open = OpenConnection::new(&options.metrics);
    let (read_half, write_half) = tokio::io::split(stream);
    let outbox = Arc::new(Outbox::new(options.answer_bytes_max));
    // The journal copies a record once.
    let memory = FrameMemory { budget: service.budget(), copies: 2, wait_max: options.frame_max };
    let mut connection = ServedConnection {
        reader: FrameReader::new(read_half, Some(budget), options.frame_max).counting(memory),
        service,
        outbox: Arc::clone(&outbox),
        calls: JoinSet::new(),
        seen: SeenCalls::new(),
        slots: Arc::new(Semaphore::new(options.calls_max)),
        options: options.clone(),
    };
    let reading = async {
        let end = match connection.hello(address).await {
            Some(caller) => connection.read_calls(caller, shutdown).await,
            None => ReaderEnd::Graceful,
        };
        match end {
            ReaderEnd::Graceful => while connection.calls.join_next().await.is_some() {},
            ReaderEnd::Broken => connection.calls.shutdown().await,
        }
        outbox.close();
    };
    let writing = write_frames(&outbox, write_half, options.frame_max, &options.metrics);
    let mut writing = std::pin::pin!(writing);
    // The writer ends first only if it fails. Then nobody can receive the remaining answers.
    let wrote = tokio::select! {
        biased;
        () = reading => writing.await,
        wrote = &mut writing => wrote,
    };
    if let Err(error) = wrote {
        tracing::debug!(%error, "a connection broke while answers were written");
    }
}

struct ServedConnection<S: ?Sized> {
    reader: FrameReader<ReadHalf<BoxStream>>,
    service: Arc<S>,
    outbox: Arc<Outbox>,
    calls: JoinSet<()>,
    seen: SeenCalls,
    slots: Arc<Semaphore>,
    options: ServeOptions,
}

/// The time after which a call is given up.
fn deadline(head: &CallHead, class: RequestClass, call_max: Duration) -> Duration {
    /// A client's own request may take long, such as `VACUUM` or the check of a large upload.
    const FORWARDED_MAX: Duration = Duration::from_secs(2 * 3_600);
    let longest = if class == RequestClass::Forwarded { FORWARDED_MAX } else { call_max };
    match head.deadline_ms {
        0 => call_max,
        ms => Duration::from_millis(ms.into()).min(longest),
    }
}

impl<S: Service + ?Sized> ServedConnection<S> {
    /// Reads the first frame, which must be a Hello, and returns the caller if the service accepts
    /// it.
    async fn hello(&mut self, address: String) -> Option<Arc<Caller>> {
        let received = match self.reader.next(self.options.frame_max).await {
            Ok(received) => received,
            Err(end) => {
                self.count(&end, &address);
                return None;
            }
        };
        add(&self.options.metrics.frames_received, 1);
        let (head, node, request) = match decode_hello(&received) {
            Ok(hello) => hello,
            Err(error) => {
                self.count(&ReadEnd::Bad(error), &address);
                return None;
            }
        };
        let caller = Arc::new(Caller { node, address });
        let deadline = deadline(&head, request.class(), self.options.call_max);
        let answer = timeout(deadline, self.service.call(&caller, &head, request)).await;
        let answer = answer.unwrap_or_else(|_| Err(RpcError::deadline()));
        let accepted = answer.is_ok();
        send(&self.outbox, &self.options.metrics, head.id, &answer, None);
        accepted.then_some(caller)
    }

    async fn read_calls(&mut self, caller: Arc<Caller>, shutdown: CancellationToken) -> ReaderEnd {
        // A token of its own, because each wait locks the token.
        let mut stopped = std::pin::pin!(shutdown.child_token().cancelled_owned());
        loop {
            while self.calls.try_join_next().is_some() {}
            let received = tokio::select! {
                biased;
                () = &mut stopped => return ReaderEnd::Graceful,
                received = self.next() => received,
            };
            let (received, slot) = match received {
                Ok(received) => received,
                Err(ReadEnd::Finished) => return ReaderEnd::Graceful,
                Err(ReadEnd::Idle) if self.calls.is_empty() => return ReaderEnd::Graceful,
                Err(ReadEnd::Idle) => continue,
                Err(end) => {
                    self.count(&end, &caller.address);
                    return ReaderEnd::Broken;
                }
            };
            if let Err(error) = self.start(&caller, received, slot) {
                self.count(&ReadEnd::Bad(error), &caller.address);
                return ReaderEnd::Broken;
            }
        }
    }

    /// Waits until there is room for another call and its answer, then reads the next frame.
    async fn next(&mut self) -> Result<(Received, OwnedSemaphorePermit), ReadEnd> {
        self.outbox.has_room().await;
        let slot = Arc::clone(&self.slots).acquire_owned().await;
        let slot = slot.map_err(|_| ReadEnd::Finished)?;
        Ok((self.reader.next(self.options.idle_max).await?, slot))
    }

    /// Polls the call once. Sends the answer if it is ready; otherwise gives the call its own task.
    fn start(
        &mut self,
        caller: &Arc<Caller>,
        received: Received,
        slot: OwnedSemaphorePermit,
    ) -> Result<(), WireError> {
        let metrics = &self.options.metrics;
        add(&metrics.frames_received, 1);
        add(&metrics.bytes_received, received.frame.wire_bytes() as u64);
        let (head, request) = decode_request(&received.frame)?;
        let id = head.id;
        if !self.seen.is_new(id) {
            add(&metrics.frames_repeated, 1);
            return Ok(());
        }
        let request = match request {
            Ok(request) => request,
            Err(error) => {
                add(&metrics.records_bad, 1);
                send(&self.outbox, metrics, id, &Err(error.into()), Some(slot));
                return Ok(());
            }
        };
        // A forwarded request waits for other transfers, so it takes a share of an earlier stage itself.
        let share = (request.class() != RequestClass::Forwarded).then_some(received.share);
        let deadline = deadline(&head, request.class(), self.options.call_max);
        let (service, caller) = (Arc::clone(&self.service), Arc::clone(caller));
        let mut call: CallFuture =
            Box::pin(async move { service.call(&caller, &head, request).await });
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        if let Poll::Ready(answer) = call.as_mut().poll(&mut context) {
            send(&self.outbox, metrics, id, &answer, Some(slot));
            return Ok(());
        }
        add(&metrics.calls_spawned, 1);
        let (outbox, metrics) = (Arc::clone(&self.outbox), Arc::clone(metrics));
        self.calls.spawn(async move {
            let answer = timeout(deadline, call).await.unwrap_or_else(|_| {
                add(&metrics.calls_late, 1);
                Err(RpcError::deadline())
            });
            drop((received.budget, share));
            send(&outbox, &metrics, id, &answer, Some(slot));
        });
        Ok(())
    }

    fn count(&self, end: &ReadEnd, address: &str) {
        let metrics = &self.options.metrics;
        match end {
            ReadEnd::Bad(error) => {
                add(&metrics.frames_bad, 1);
                tracing::warn!(%error, address, "closing a connection after a bad frame");
            }
            ReadEnd::Torn => add(&metrics.frames_torn, 1),
            ReadEnd::Failed(error) => tracing::debug!(%error, address, "a connection broke"),
            ReadEnd::Finished | ReadEnd::Idle => {}
        }
    }
}

fn decode_hello(received: &Received) -> Result<(CallHead, NodeId, Request), WireError> {
    let (head, request) = decode_request(&received.frame)?;
    match request? {
        Request::Hello { cluster, node, protocol } => {
            let caller = node.clone();
            Ok((head, caller, Request::Hello { cluster, node, protocol }))
        }
        _ => Err(WireError::Field { field: "hello" }),
    }
}

/// Queues an answer. If it does not fit in a frame, an error is sent instead.
fn send(
    outbox: &Outbox,
    metrics: &RpcMetrics,
    id: u64,
    answer: &Answer,
    permit: Option<OwnedSemaphorePermit>,
) {
    let frame = encode_response(id, answer).or_else(|error| {
        tracing::error!(%error, "an answer does not fit a frame");
        add(&metrics.frames_bad, 1);
        let kind = tako_types::ErrorKind::Internal;
        encode_response(id, &Err(RpcError::new(kind, "the answer does not fit a frame")))
    });
    if let Ok(frame) = frame {
        // The outbox is closed only after the connection has ended.
        let _closed = outbox.push_answer(Outgoing { id, frame, permit });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_forwarded_request_outlasts_the_longest_call() {
        let seconds = |deadline_ms, request: Request| {
            let head = CallHead { deadline_ms, ..CallHead::default() };
            deadline(&head, request.class(), Duration::from_secs(60)).as_secs()
        };
        let partition = tako_types::PartitionId(0);
        let script = || Request::Segment { partition, call: "{}".into(), body: "".into() };
        assert_eq!([0, 5_000, 3_600_000].map(|ms| seconds(ms, script())), [60, 5, 3_600]);
        assert_eq!(seconds(3_600_000, Request::Standing { from: partition }), 60);
    }
}
