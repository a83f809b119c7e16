//! Counts the memory of a WebSocket against the budget, while its bytes arrive.
//!
//! The library's buffers keep the size of the longest message in each direction. So these sizes count until the
//! socket closes.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
};

use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tako_node_core::budget::{Budget, Share};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::{HEAD_BYTES_MAX, share::BUSY};

/// Memory that a socket may have without a share, like the buffers of any connection.
const FREE_BYTES: usize = 256 << 10;

/// The connection of a WebSocket.
pub(super) struct Metered {
    io: TokioIo<Upgraded>,
    budget: Budget,
    share: Share,
    /// True while it has a share.
    pub(super) holds_much: Arc<AtomicBool>,
    is_admitted: bool,
    /// Bytes that were read since the last message.
    arrived: usize,
    longest_in: usize,
    longest_out: usize,
    /// Memory of the streams and the stored SQL.
    kept: usize,
}

impl Metered {
    pub(super) fn new(io: TokioIo<Upgraded>, budget: Budget) -> Self {
        let (share, holds_much, is_admitted) = Default::default();
        Self {
            io,
            budget,
            share,
            holds_much,
            is_admitted,
            arrived: 0,
            longest_in: 0,
            longest_out: 0,
            kept: 0,
        }
    }

    /// Notes the end of a message, and the memory that the socket keeps now.
    pub(super) fn after_message(&mut self, kept: usize, is_admitted: bool) {
        (self.arrived, self.kept, self.is_admitted) = (0, kept, is_admitted);
    }

    /// Notes the end of a ping or a pong. It may stand within a long message.
    pub(super) fn after_control(&mut self, bytes: usize) {
        self.arrived = self.arrived.saturating_sub(bytes + 6);
    }

    pub(super) fn before_sending(&mut self, bytes: usize) {
        self.longest_out = self.longest_out.max(bytes);
        let bytes = self.bytes();
        self.budget.count(&mut self.share, bytes);
    }

    fn bytes(&self) -> usize {
        let bytes = (self.longest_in + self.longest_out + self.kept).saturating_sub(FREE_BYTES);
        self.holds_much.fetch_or(0 < bytes, Ordering::Relaxed);
        bytes
    }
}

impl AsyncRead for Metered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (this, before) = (&mut *self, buf.filled().len());
        ready!(Pin::new(&mut this.io).poll_read(cx, buf))?;
        this.arrived += buf.filled().len() - before;
        this.longest_in = this.longest_in.max(this.arrived);
        let bytes = this.bytes();
        Poll::Ready(if !this.is_admitted && HEAD_BYTES_MAX < this.arrived {
            Err(io::Error::other("the first message must be a short hello"))
        } else if this.budget.try_grow(&mut this.share, bytes) {
            Ok(())
        } else {
            Err(io::Error::other(BUSY))
        })
    }
}

impl AsyncWrite for Metered {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
