//! A client's stream with two guards that HTTP itself lacks.
//!
//! - A client that does not read its answer is disconnected.
//! - A client that still sends when the answer is complete gets time to read it.
//!
//! Invariant: no write waits longer than `stall`, and no shutdown longer than that and [`LINGER`].
//! Reads are guarded elsewhere: the head by hyper, the body by `http/body.rs`.

use std::{
    future::Future,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use tako_flatbuf::BoxStream;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};

/// Time during which a client's bytes are discarded after the last answer. Closing at once would
/// reset the connection. The client could then lose the answer with the reason (413, 408, 400).
const LINGER: Duration = Duration::from_secs(2);

/// Number of reads to discard before other tasks run and the time is checked.
const LINGER_READS_MAX: usize = 64;

/// A guarded stream.
pub(crate) struct ClientStream {
    inner: BoxStream,
    stall: Duration,
    /// Runs while a write waits, and during the linger at the end.
    timer: Option<Pin<Box<Sleep>>>,
    is_shut: bool,
}

impl ClientStream {
    pub(crate) fn new(inner: BoxStream, stall: Duration) -> Self {
        Self { inner, stall, timer: None, is_shut: false }
    }

    /// Passes on the result of a write. Fails the write if it has waited too long.
    fn guard<T>(
        &mut self,
        cx: &mut Context<'_>,
        result: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if result.is_ready() {
            self.timer = None;
            return result;
        }
        let stall = self.stall;
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(stall)));
        ready!(timer.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(cx, buf)
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.inner).poll_write(cx, bytes);
        self.guard(cx, result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.inner).poll_write_vectored(cx, slices);
        self.guard(cx, result)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    /// Closes the own side, then discards bytes until the client closes its side.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_shut {
            // The stream may still have bytes to send.
            let result = Pin::new(&mut self.inner).poll_shutdown(cx);
            ready!(self.guard(cx, result))?;
            self.is_shut = true;
            self.timer = Some(Box::pin(sleep(LINGER)));
        }
        if self.timer.as_mut().is_none_or(|timer| timer.as_mut().poll(cx).is_ready()) {
            return Poll::Ready(Ok(()));
        }
        let mut space = [0; 4096];
        for _ in 0..LINGER_READS_MAX {
            let mut buf = ReadBuf::new(&mut space);
            match ready!(Pin::new(&mut self.inner).poll_read(cx, &mut buf)) {
                Ok(()) if !buf.filled().is_empty() => {}
                // The end, or a reset: the client does not wait for more.
                _ => return Poll::Ready(Ok(())),
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncWriteExt as _, BufWriter, duplex},
        time::timeout,
    };

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_shutdown_fails_if_the_client_does_not_take_the_last_bytes() {
        let (server, _client) = duplex(1);
        let stall = Duration::from_secs(20);
        let mut stream = ClientStream::new(Box::new(BufWriter::new(server)), stall);
        stream.write_all(b"the last answer").await.expect("buffered");
        let ended = timeout(2 * stall, stream.shutdown()).await.expect("no endless wait");
        assert_eq!(ended.expect_err("not sent").kind(), io::ErrorKind::TimedOut);
    }
}
