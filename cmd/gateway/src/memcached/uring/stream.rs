//! A TCP stream whose short reads and writes go through its thread's batch.
//!
//! Invariants:
//! - Bytes keep their order. A socket has at most one read and one write in progress, in the batch or outside.
//! - A write is sent without a further poll, as if the kernel had taken it. Its error shows at the next write.
//! - A stream holds at most `RECEIVE_BYTES` and `SEND_BYTES_MAX`, and nothing while it is idle.
//!
//! On another thread than the batch's, the stream makes its own system calls.

use std::{
    io::{self, ErrorKind, IoSlice},
    net::Shutdown,
    os::fd::{AsFd, BorrowedFd},
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, Wake, Waker, ready},
};

use parking_lot::Mutex;
use socket2::SockRef;
use tokio::{
    io::{AsyncRead, AsyncWrite, Interest, ReadBuf},
    net::TcpStream,
    task::AbortHandle,
};

use super::{Batch, RECEIVE_BYTES, SEND_BYTES_MAX};

/// The part of a stream that the batch uses too.
pub(super) struct Socket {
    stream: TcpStream,
    batch: Arc<Batch>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    input: Input,
    /// True after a read that filled its buffer. The stream then reads the rest itself, without a wait.
    has_more: bool,
    reader: Option<Waker>,
    output: Output,
    writer: Option<Waker>,
}

#[derive(Default)]
enum Input {
    #[default]
    Idle,
    /// The batch may receive, as soon as the socket is readable.
    Wanted,
    Receiving,
    /// Bytes that the reader has not taken yet. None at all means the end of the stream.
    Received(Vec<u8>),
    Failed(io::Error),
}

#[derive(Default)]
enum Output {
    #[default]
    Idle,
    Queued,
    /// The kernel's buffer was full. This task sends the rest.
    Rest(AbortHandle),
    Failed(ErrorKind),
    /// The stream was dropped, so nothing waits for room any more.
    Dropped,
}

impl Socket {
    /// False if the reader no longer wants the batch to receive.
    pub(super) fn begin_receiving(&self) -> bool {
        let mut state = self.state.lock();
        let is_wanted = matches!(state.input, Input::Wanted);
        if is_wanted {
            state.input = Input::Receiving;
        }
        is_wanted
    }

    pub(super) fn received(&self, result: io::Result<&[u8]>) {
        let has_more = result.as_ref().is_ok_and(|bytes| bytes.len() == RECEIVE_BYTES);
        let was_made = !result.as_ref().is_err_and(|error| error.kind() == ErrorKind::Interrupted);
        if was_made && !has_more {
            self.clear_readable();
        }
        let input = match result {
            Ok(bytes) => Input::Received(bytes.to_vec()),
            Err(error) if is_temporary(&error) => Input::Idle,
            Err(error) => Input::Failed(error),
        };
        let mut state = self.state.lock();
        (state.input, state.has_more) = (input, has_more);
        wake(&mut state.reader);
    }

    /// Tells the runtime that the socket has no more bytes.
    fn clear_readable(&self) {
        let _is_the_given_error =
            self.stream.try_io(Interest::READABLE, || Err::<(), _>(ErrorKind::WouldBlock.into()));
    }

    /// Takes the result of sending `bytes`.
    pub(super) fn sent(self: Arc<Self>, bytes: &[u8], result: io::Result<usize>) {
        let rest = match result {
            Ok(length) if length == bytes.len() => return self.end_sending(Ok(())),
            Ok(length) => bytes[length..].to_vec(),
            Err(error) if is_temporary(&error) => bytes.to_vec(),
            Err(error) => return self.end_sending(Err(error)),
        };
        let mut state = self.state.lock();
        if let Output::Queued = state.output {
            let socket = self.clone();
            let send = async move { socket.end_sending(socket.send_all(&rest).await) };
            state.output = Output::Rest(tokio::spawn(send).abort_handle());
        }
    }

    async fn send_all(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            self.stream.writable().await?;
            match self.stream.try_write(bytes) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                sent => bytes = &bytes[sent?..],
            }
        }
        Ok(())
    }

    fn end_sending(&self, result: io::Result<()>) {
        let mut state = self.state.lock();
        state.output = result.map_or_else(|error| Output::Failed(error.kind()), |()| Output::Idle);
        wake(&mut state.writer);
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

fn is_temporary(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

/// Queues a socket when it becomes readable. Its connection is woken only when the bytes are there.
struct WhenReadable(Weak<Socket>);

impl Wake for WhenReadable {
    fn wake(self: Arc<Self>) {
        if let Some(socket) = self.0.upgrade() {
            socket.batch.receive_later(socket.clone());
        }
    }
}

pub(super) struct BatchedStream {
    socket: Arc<Socket>,
    when_readable: Waker,
}

impl BatchedStream {
    pub(super) fn new(stream: TcpStream, batch: Arc<Batch>) -> Self {
        let socket = Arc::new(Socket { stream, batch, state: Mutex::default() });
        let when_readable = Arc::new(WhenReadable(Arc::downgrade(&socket))).into();
        Self { socket, when_readable }
    }

    /// Reads with a system call of its own.
    fn poll_read_alone(&self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Socket { stream, state, .. } = &*self.socket;
        loop {
            ready!(stream.poll_read_ready(cx))?;
            let mut length = None;
            let room = buf.remaining();
            let result = stream.try_io(Interest::READABLE, || {
                let got = stream.try_read_buf(buf)?;
                length = Some(got);
                // A short read has emptied the socket. This error saves the call that would show it.
                if 0 < got && got < room { Err(ErrorKind::WouldBlock.into()) } else { Ok(()) }
            });
            state.lock().has_more = length == Some(room);
            match result {
                Err(error) if error.kind() != ErrorKind::WouldBlock => {
                    return Poll::Ready(Err(error));
                }
                _ if length.is_some() => return Poll::Ready(Ok(())),
                _ => {}
            }
        }
    }

    /// Waits until the kernel has all earlier bytes. Then the output changes to `next`.
    fn poll_sent(&self, cx: &Context<'_>, next: Output) -> Poll<io::Result<()>> {
        let mut state = self.socket.state.lock();
        match state.output {
            Output::Idle | Output::Dropped => state.output = next,
            Output::Failed(kind) => return Poll::Ready(Err(kind.into())),
            Output::Queued | Output::Rest(_) => {
                state.writer = Some(cx.waker().clone());
                return Poll::Pending;
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for BatchedStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Socket { stream, batch, state } = &*self.socket;
        let mut state = state.lock();
        match std::mem::take(&mut state.input) {
            Input::Received(mut bytes) => {
                let length = bytes.len().min(buf.remaining());
                buf.put_slice(&bytes[..length]);
                if length < bytes.len() {
                    bytes.drain(..length);
                    state.input = Input::Received(bytes);
                }
                return Poll::Ready(Ok(()));
            }
            Input::Failed(error) => return Poll::Ready(Err(error)),
            Input::Receiving => {
                (state.input, state.reader) = (Input::Receiving, Some(cx.waker().clone()));
                return Poll::Pending;
            }
            Input::Idle | Input::Wanted => {}
        }
        if state.has_more || !batch.is_usable_here() {
            drop(state);
            return self.poll_read_alone(cx, buf);
        }
        (state.input, state.reader) = (Input::Wanted, Some(cx.waker().clone()));
        drop(state);
        ready!(stream.poll_read_ready(&mut Context::from_waker(&self.when_readable)))?;
        batch.receive_later(self.socket.clone());
        Poll::Pending
    }
}

impl AsyncWrite for BatchedStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Socket { stream, batch, .. } = &*self.socket;
        let length = parts.iter().map(|part| part.len()).sum();
        if length <= SEND_BYTES_MAX && batch.is_usable_here() {
            ready!(self.poll_sent(cx, Output::Queued))?;
            batch.send_later(self.socket.clone(), parts);
            return Poll::Ready(Ok(length));
        }
        ready!(self.poll_sent(cx, Output::Idle))?;
        loop {
            ready!(stream.poll_write_ready(cx))?;
            let sent = match parts {
                [only] => stream.try_write(only),
                _ => stream.try_write_vectored(parts),
            };
            match sent {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                sent => return Poll::Ready(sent),
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Does not wait, because queued bytes leave by themselves.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_sent(cx, Output::Idle))?;
        Poll::Ready(SockRef::from(&self.socket.stream).shutdown(Shutdown::Write))
    }
}

impl Drop for BatchedStream {
    fn drop(&mut self) {
        let mut state = self.socket.state.lock();
        state.input = Input::Idle;
        if let Output::Rest(task) = std::mem::replace(&mut state.output, Output::Dropped) {
            task.abort();
        }
    }
}
