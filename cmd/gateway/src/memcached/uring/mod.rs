//! Joins the short reads and writes of a thread's connections into few system calls.
//!
//! ```text
//! sockets become readable ─► one call receives for all ─► each connection handles its bytes and writes
//!                                                       ─► one call sends for all
//! ```
//! One task for each thread makes the calls. The runtime runs it after the tasks that are ready now, so there is no
//! timer. This module owns that task and its queues; `stream.rs` owns the state of a connection.

mod ring;
mod stream;
#[cfg(test)]
mod tests;

use std::{
    cell::RefCell,
    future::poll_fn,
    io::{self, IoSlice},
    ops::Range,
    os::fd::AsFd as _,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    task::Poll,
};

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tako_flatbuf::BoxStream;
use tokio::{
    net::TcpStream,
    runtime::{Handle, RuntimeFlavor},
};

use self::{
    ring::{CALLS_MAX, Call, Ring},
    stream::{BatchedStream, Socket},
};

/// Bytes that a batch receives for one socket. The connection reads the rest itself.
const RECEIVE_BYTES: usize = 4 << 10;
/// Longest write that joins a batch. A longer one would cost more to copy than its own system call.
const SEND_BYTES_MAX: usize = 8 << 10;
/// This many writes are sent at once, even if more follow. Their clients can then go on meanwhile.
const SENDS_MAX: usize = 32;
const _: () = assert!(SENDS_MAX <= CALLS_MAX);

thread_local! {
    /// The batch of this thread's runtime. Its task and its streams own it.
    static OF_THREAD: RefCell<Weak<Batch>> = const { RefCell::new(Weak::new()) };
}

/// Lets the streams that this thread accepts from now on share their system calls, until its runtime ends.
///
/// The flush of such a stream does not wait, and up to 8 KiB may be lost if it is dropped without a shutdown.
/// Fails if the runtime has several threads, or the system offers no io_uring.
pub(super) fn start() -> io::Result<()> {
    // With one thread, no event can arrive between a call and the clearing of its socket's readiness.
    if Handle::current().runtime_flavor() != RuntimeFlavor::CurrentThread {
        return Err(io::ErrorKind::Unsupported.into());
    }
    let (ring, input) = (Ring::new()?, vec![0; CALLS_MAX * RECEIVE_BYTES]);
    let batch = Arc::new(Batch {
        readable: Mutex::default(),
        calls: Mutex::new(Calls { ring, sends: Vec::new(), output: Vec::new(), input }),
        works: AtomicBool::new(true),
        task: AtomicWaker::new(),
    });
    OF_THREAD.set(Arc::downgrade(&batch));
    tokio::spawn(batch.run());
    Ok(())
}

/// Adds a stream that this thread has just accepted to the thread's batch, if it has one.
pub(super) fn join(stream: TcpStream) -> BoxStream {
    match OF_THREAD.with_borrow(Weak::upgrade) {
        Some(batch) => Box::new(BatchedStream::new(stream, batch)),
        None => Box::new(stream),
    }
}

/// The calls of one thread that wait to be made.
struct Batch {
    /// Sockets that have become readable.
    readable: Mutex<Vec<Arc<Socket>>>,
    /// Taken before the lock of any socket.
    calls: Mutex<Calls>,
    /// False after the ring has failed. Connections then make their own calls.
    works: AtomicBool,
    task: AtomicWaker,
}

struct Calls {
    ring: Ring,
    /// Each socket that has bytes to send, and their place in `output`.
    sends: Vec<(Arc<Socket>, Range<usize>)>,
    output: Vec<u8>,
    /// `RECEIVE_BYTES` for each call.
    input: Vec<u8>,
}

impl Batch {
    /// True if the caller runs on this batch's thread, and the batch works.
    fn is_usable_here(&self) -> bool {
        OF_THREAD.with_borrow(|own| std::ptr::eq(own.as_ptr(), self))
            && self.works.load(Ordering::Relaxed)
    }

    /// Makes the queued calls, until the runtime ends.
    async fn run(self: Arc<Self>) {
        let mut readable = Vec::new();
        poll_fn(|cx| {
            self.task.register(cx.waker());
            let mut calls = self.calls.lock();
            calls.send();
            std::mem::swap(&mut readable, &mut *self.readable.lock());
            readable.retain(|socket: &Arc<Socket>| socket.begin_receiving());
            readable.chunks(CALLS_MAX).for_each(|sockets| calls.receive(sockets));
            readable.clear();
            self.works.store(calls.ring.works(), Ordering::Relaxed);
            Poll::Pending
        })
        .await
    }

    fn receive_later(&self, socket: Arc<Socket>) {
        self.readable.lock().push(socket);
        self.task.wake();
    }

    fn send_later(&self, socket: Arc<Socket>, parts: &[IoSlice<'_>]) {
        let mut calls = self.calls.lock();
        let start = calls.output.len();
        parts.iter().for_each(|part| calls.output.extend_from_slice(part));
        let place = start..calls.output.len();
        calls.sends.push((socket, place));
        if calls.sends.len() == SENDS_MAX {
            calls.send();
        }
        self.task.wake();
    }
}

impl Calls {
    fn send(&mut self) {
        let Self { ring, sends, output, .. } = self;
        let calls =
            sends.iter().map(|(socket, at)| Call::Send(socket.as_fd(), &output[at.clone()]));
        let results = ring.run(calls);
        for ((socket, at), result) in sends.drain(..).zip(results) {
            socket.sent(&output[at], result);
        }
        output.clear();
    }

    fn receive(&mut self, sockets: &[Arc<Socket>]) {
        let rooms = sockets.iter().zip(self.input.chunks_mut(RECEIVE_BYTES));
        let results =
            self.ring.run(rooms.map(|(socket, room)| Call::Receive(socket.as_fd(), room)));
        for ((socket, room), result) in
            sockets.iter().zip(self.input.chunks(RECEIVE_BYTES)).zip(results)
        {
            socket.received(result.map(|length| &room[..length]));
        }
    }
}
