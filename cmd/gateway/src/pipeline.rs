//! Sends the answers to pipelined HTTP requests together. hyper makes one system call for each.
//!
//! Invariant: bytes are held only while the connection's task runs. So no answer waits for a later request, as it
//! does with hyper's own `pipeline_flush`.

use std::{
    future::poll_fn,
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::stream::ClientStream;

/// Most bytes that are held. Longer writes are not copied.
const HELD_BYTES_MAX: usize = 32 << 10;

/// A stream that holds back short writes. Its user must run within [`Self::drive`].
#[derive(Clone)]
pub(crate) struct PipelineStream(Arc<Mutex<Output>>);

struct Output {
    stream: ClientStream,
    held: BytesMut,
    /// True from the first held write until all are sent and flushed.
    is_holding: bool,
    /// True if a write followed the last read. A client that sends one request at a time never has a second answer
    /// then, so its answers are not copied.
    has_answered: bool,
}

impl Output {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_holding {
            return Poll::Ready(Ok(()));
        }
        while !self.held.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.held))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => self.held.advance(sent),
            }
        }
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        // An idle connection keeps no buffer.
        (self.held, self.is_holding) = (BytesMut::new(), false);
        Poll::Ready(Ok(()))
    }
}

impl PipelineStream {
    pub(crate) fn new(stream: ClientStream) -> Self {
        let held = BytesMut::new();
        Self(Arc::new(Mutex::new(Output { stream, held, is_holding: false, has_answered: false })))
    }

    /// Runs `connection`, and sends the held bytes whenever it waits or ends. Ends early if they cannot be sent.
    pub(crate) async fn drive(&self, mut connection: Pin<Box<impl Future<Output = ()>>>) {
        let mut has_ended = false;
        poll_fn(|cx| {
            has_ended = has_ended || connection.as_mut().poll(cx).is_ready();
            match ready!(self.0.lock().poll_send(cx)) {
                Ok(()) if !has_ended => Poll::Pending,
                // An error of the connection needs no handling: the client has seen it.
                _ => Poll::Ready(()),
            }
        })
        .await;
    }
}

impl AsyncRead for PipelineStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut output = self.0.lock();
        let read = ready!(Pin::new(&mut output.stream).poll_read(cx, buf));
        output.has_answered = false;
        Poll::Ready(read)
    }
}

impl AsyncWrite for PipelineStream {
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
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut output = self.0.lock();
        let bytes: usize = slices.iter().map(|slice| slice.len()).sum();
        let follows = std::mem::replace(&mut output.has_answered, true) || output.is_holding;
        if follows && output.held.len() + bytes <= HELD_BYTES_MAX {
            if !std::mem::replace(&mut output.is_holding, true) {
                output.held.reserve(HELD_BYTES_MAX);
            }
            slices.iter().for_each(|slice| output.held.extend_from_slice(slice));
            return Poll::Ready(Ok(bytes));
        }
        ready!(output.poll_send(cx))?;
        Pin::new(&mut output.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.lock().stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut output = self.0.lock();
        if output.is_holding {
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut output.stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut output = self.0.lock();
        ready!(output.poll_send(cx))?;
        Pin::new(&mut output.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

    use super::*;

    fn connected(room: usize) -> (PipelineStream, DuplexStream) {
        let (server, client) = duplex(room);
        (PipelineStream::new(ClientStream::new(Box::new(server), Duration::from_secs(60))), client)
    }

    fn arrived(client: &mut DuplexStream) -> Vec<u8> {
        let mut bytes = Vec::new();
        let _ = client.read_buf(&mut bytes).now_or_never();
        bytes
    }

    #[tokio::test]
    async fn later_answers_leave_together_as_soon_as_the_connection_waits() {
        let (stream, mut client) = connected(1 << 10);
        let mut answers = stream.clone();
        let connection = async {
            for answer in [b"1", b"2", b"3"] {
                answers.write_all(answer).await.expect("written");
                answers.flush().await.expect("flushed");
            }
            assert_eq!(arrived(&mut client), b"1");
            std::future::pending().await
        };
        assert!(stream.drive(Box::pin(connection)).now_or_never().is_none());
        assert_eq!(arrived(&mut client), b"23");
    }

    #[tokio::test]
    async fn a_slow_client_gets_all_bytes_in_order_also_after_the_connection_has_ended() {
        let (stream, mut client) = connected(100);
        let lengths = [5, 300, HELD_BYTES_MAX + 1, 7, HELD_BYTES_MAX, 9, 500];
        let answers: Vec<_> = lengths.into_iter().zip(0..).map(|(n, byte)| vec![byte; n]).collect();
        let expected = answers.concat();
        let serve = async move {
            let mut output = stream.clone();
            let connection = async move {
                for answer in answers {
                    output.write_all(&answer).await.expect("written");
                }
            };
            stream.drive(Box::pin(connection)).await;
        };
        let mut received = Vec::new();
        tokio::join!(serve, client.read_to_end(&mut received)).1.expect("read");
        assert!(received == expected);
    }
}
