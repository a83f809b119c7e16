//! Queues frames, and writes them to the stream.
//!
//! Many tasks add frames, and one loop writes them. All frames that arrive during a write go out
//! together in the next one. The first frame of a batch also waits for all tasks that were ready to
//! run when it arrived. Invariant: at most `bytes_max` bytes wait, except that a single frame may
//! be larger. Bytes count until they are written.

use std::{collections::VecDeque, io, io::IoSlice, time::Duration};

use bytes::{Buf, Bytes, BytesMut};
use parking_lot::Mutex;
use tako_codec::wire::Frame;
use tokio::{
    io::{AsyncWrite, AsyncWriteExt},
    sync::{Notify, OwnedSemaphorePermit},
    time::timeout,
};

use crate::metrics::{RpcMetrics, add};

/// Pieces up to this length are copied together. Longer ones are written from their own memory.
const COPY_BYTES_MAX: usize = 8 << 10;

/// Approximate number of bytes in one write.
const BATCH_BYTES: usize = 512 << 10;

/// A frame, and a permit that is released when the frame is written.
pub(crate) struct Outgoing {
    pub(crate) id: u64,
    pub(crate) frame: Frame,
    #[expect(dead_code, reason = "held, not read")]
    pub(crate) permit: Option<OwnedSemaphorePermit>,
}

/// The reason why a frame was not queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PushError {
    Full,
    Closed,
}

/// The queue of frames for one stream.
pub(crate) struct Outbox {
    queue: Mutex<Queue>,
    bytes_max: usize,
    /// Notified when there is a frame to write, or the outbox is closed.
    filled: Notify,
    /// Notified when frames were written.
    drained: Notify,
}

#[derive(Default)]
struct Queue {
    frames: VecDeque<Outgoing>,
    /// Bytes of all frames that are queued or being written.
    bytes: usize,
    closed: bool,
}

impl Outbox {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let queue = Mutex::new(Queue::default());
        Self { queue, bytes_max, filled: Notify::new(), drained: Notify::new() }
    }

    /// Queues a frame if there is room.
    pub(crate) fn push(&self, outgoing: Outgoing) -> Result<(), PushError> {
        self.push_within(outgoing, self.bytes_max)
    }

    /// Queues a frame regardless of the limit. The caller bounds the number of frames.
    pub(crate) fn push_answer(&self, outgoing: Outgoing) -> Result<(), PushError> {
        self.push_within(outgoing, usize::MAX)
    }

    fn push_within(&self, outgoing: Outgoing, bytes_max: usize) -> Result<(), PushError> {
        let bytes = outgoing.frame.wire_bytes();
        let mut queue = self.queue.lock();
        if queue.closed {
            return Err(PushError::Closed);
        }
        if queue.bytes != 0 && bytes_max < queue.bytes.saturating_add(bytes) {
            return Err(PushError::Full);
        }
        let was_empty = queue.frames.is_empty();
        queue.bytes += bytes;
        queue.frames.push_back(outgoing);
        drop(queue);
        if was_empty {
            self.filled.notify_one();
        }
        Ok(())
    }

    /// Removes a frame from the queue if it still waits, because nobody needs its answer any more.
    pub(crate) fn forget(&self, id: u64) {
        let mut queue = self.queue.lock();
        if let Some(index) = queue.frames.iter().position(|outgoing| outgoing.id == id)
            && let Some(outgoing) = queue.frames.remove(index)
        {
            queue.bytes -= outgoing.frame.wire_bytes();
        }
    }

    /// Waits until at most `bytes_max` bytes wait to be written.
    pub(crate) async fn has_room(&self) {
        loop {
            let mut drained = std::pin::pin!(self.drained.notified());
            drained.as_mut().enable();
            if self.queue.lock().bytes <= self.bytes_max {
                return;
            }
            drained.await;
        }
    }

    /// Rejects further frames. Queued ones are still written.
    pub(crate) fn close(&self) {
        self.queue.lock().closed = true;
        self.filled.notify_one();
    }

    /// Rejects further frames and drops the queued ones.
    pub(crate) fn abandon(&self) {
        let mut queue = self.queue.lock();
        queue.closed = true;
        let frames = std::mem::take(&mut queue.frames);
        drop(queue);
        drop(frames);
        self.filled.notify_one();
    }

    /// Waits for frames and returns those to write together; `None` if the outbox is closed and
    /// empty.
    async fn take(&self) -> Option<Vec<Outgoing>> {
        loop {
            {
                let mut queue = self.queue.lock();
                let mut bytes = 0;
                let mut batch = Vec::new();
                while bytes < BATCH_BYTES
                    && let Some(outgoing) = queue.frames.pop_front()
                {
                    bytes += outgoing.frame.wire_bytes();
                    batch.push(outgoing);
                }
                if !batch.is_empty() {
                    return Some(batch);
                }
                if queue.closed {
                    return None;
                }
            }
            self.filled.notified().await;
            // A group commit of the journal wakes many tasks that send answers. Without this yield,
            // the loop would run after the first of them and write each answer separately. A write
            // costs more than all other work for a frame.
            tokio::task::yield_now().await;
        }
    }

    fn written(&self, bytes: usize) {
        let mut queue = self.queue.lock();
        queue.bytes = queue.bytes.saturating_sub(bytes);
        drop(queue);
        self.drained.notify_waiters();
    }
}

/// Writes frames until the outbox is closed and empty, then shuts down the stream's writing half.
///
/// # Errors
/// Those of the stream; `TimedOut` if it accepts no byte for `stall_max`.
pub(crate) async fn write_frames<W: AsyncWrite + Unpin>(
    outbox: &Outbox,
    mut stream: W,
    stall_max: Duration,
    metrics: &RpcMetrics,
) -> io::Result<()> {
    while let Some(batch) = outbox.take().await {
        let frames = batch.len();
        let mut pieces = Pieces::of(&batch);
        let bytes = pieces.remaining();
        while pieces.has_remaining() {
            match timeout(stall_max, stream.write_buf(&mut pieces)).await {
                Err(_) => return Err(io::ErrorKind::TimedOut.into()),
                Ok(Err(error)) => return Err(error),
                Ok(Ok(0)) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(Ok(_)) => add(&metrics.writes, 1),
            }
        }
        timeout(stall_max, stream.flush()).await.unwrap_or(Err(io::ErrorKind::TimedOut.into()))?;
        add(&metrics.frames_sent, frames as u64);
        add(&metrics.bytes_sent, bytes as u64);
        drop(batch);
        outbox.written(bytes);
    }
    timeout(stall_max, stream.shutdown()).await.unwrap_or(Err(io::ErrorKind::TimedOut.into()))
}

/// Many pieces that act as one buffer, written in a single vectored write if the stream supports
/// it.
struct Pieces {
    pieces: VecDeque<Bytes>,
    remaining: usize,
}

impl Pieces {
    fn of(batch: &[Outgoing]) -> Self {
        let mut pieces = VecDeque::new();
        let remaining: usize = batch.iter().map(|outgoing| outgoing.frame.wire_bytes()).sum();
        // Most frames are small as a whole. Large pieces are not copied, so they need no room here.
        let mut small = BytesMut::with_capacity(remaining.min(COPY_BYTES_MAX * batch.len()));
        for Outgoing { frame, .. } in batch {
            small.extend_from_slice(&frame.prefix_bytes());
            for piece in std::iter::once(&frame.head).chain(&frame.attachments) {
                if piece.len() <= COPY_BYTES_MAX {
                    small.extend_from_slice(piece);
                } else {
                    if !small.is_empty() {
                        pieces.push_back(small.split().freeze());
                    }
                    pieces.push_back(piece.clone());
                }
            }
        }
        if !small.is_empty() {
            pieces.push_back(small.freeze());
        }
        Self { pieces, remaining }
    }
}

impl Buf for Pieces {
    fn remaining(&self) -> usize {
        self.remaining
    }

    fn chunk(&self) -> &[u8] {
        self.pieces.front().map_or(&[], |piece| piece)
    }

    fn chunks_vectored<'a>(&'a self, into: &mut [IoSlice<'a>]) -> usize {
        let mut count = 0;
        for (slot, piece) in into.iter_mut().zip(&self.pieces) {
            *slot = IoSlice::new(piece);
            count += 1;
        }
        count
    }

    fn advance(&mut self, mut count: usize) {
        assert!(count <= self.remaining, "cannot advance past the end");
        self.remaining -= count;
        while let Some(piece) = self.pieces.front_mut() {
            if count < piece.len() {
                piece.advance(count);
                return;
            }
            count -= piece.len();
            self.pieces.pop_front();
        }
    }
}
