//! Reads whole frames from a stream.
//!
//! Invariant: memory for a frame is allocated only after its lengths were checked. If there is a
//! budget, the frame's bytes are also taken from it first. A frame that has begun must be complete
//! before its deadline. Small frames are copied out of the read buffer, so that keeping a frame
//! does not keep the buffer.

use std::{io, sync::Arc, time::Duration};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tako_budget::{Budget, Share, Stage};
use tako_codec::{
    WireError,
    wire::{Frame, PREFIX_BYTES, Prefix},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, error::Elapsed, timeout, timeout_at},
};

/// Bytes to request from the stream at once: at first, and at most. Most connections of a large cluster carry only
/// gossip, and keep the small buffer.
const READ_BYTES_MIN: usize = 1 << 10;
const READ_BYTES_MAX: usize = 64 << 10;
/// A connection that is quiet for this long gets the small buffer again.
const QUIET: Duration = Duration::from_secs(1);

/// Longest frame that never waits for memory, because it shares its connection with small calls.
const UNDELAYED_BYTES_MAX: usize = 256 << 10;

/// A whole frame.
pub(crate) struct Received {
    pub(crate) frame: Frame,
    /// The frame's share of the budget, which is released when this is dropped.
    pub(crate) budget: Option<OwnedSemaphorePermit>,
    /// Its share of the process's memory.
    pub(crate) share: Share,
}

/// How large frames count in the memory of the process.
pub(crate) struct FrameMemory {
    pub(crate) budget: Budget,
    /// Number of copies that the receiver of a frame makes, the frame included.
    pub(crate) copies: usize,
    /// Time after which a frame is read even without room.
    pub(crate) wait_max: Duration,
}

impl FrameMemory {
    async fn share_for(&self, body_bytes: usize) -> Share {
        let (mut share, bytes) = (Share::of(Stage::Transfer), self.copies * body_bytes);
        if body_bytes <= UNDELAYED_BYTES_MAX
            || timeout(self.wait_max, Box::pin(self.budget.grow(&mut share, bytes))).await.is_err()
        {
            self.budget.count(&mut share, bytes);
        }
        share
    }
}

/// The reason why there is no further frame.
#[derive(Debug)]
pub(crate) enum ReadEnd {
    /// The other side closed the stream between two frames.
    Finished,
    /// No frame began within the allowed time.
    Idle,
    /// A frame broke off or was late.
    Torn,
    /// The bytes are not a frame.
    Bad(WireError),
    /// The stream failed.
    Failed(io::Error),
}

/// Splits a stream into frames.
pub(crate) struct FrameReader<R> {
    stream: R,
    buffer: BytesMut,
    /// Room that the next read gets.
    read_bytes: usize,
    /// Budget for all frames that are being read or handled, shared by all connections.
    budget: Option<Arc<Semaphore>>,
    memory: Option<FrameMemory>,
    frame_max: Duration,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    /// `frame_max` limits the time from a frame's first byte to its last, including the wait for
    /// the budget.
    pub(crate) fn new(stream: R, budget: Option<Arc<Semaphore>>, frame_max: Duration) -> Self {
        Self {
            stream,
            buffer: BytesMut::new(),
            read_bytes: READ_BYTES_MIN,
            budget,
            memory: None,
            frame_max,
        }
    }

    /// Counts the frames that are longer than the read buffer.
    pub(crate) fn counting(self, memory: FrameMemory) -> Self {
        Self { memory: Some(memory), ..self }
    }

    /// Returns the next frame, and waits at most `idle_max` for its first byte. Not cancel-safe: a
    /// caller that stops waiting must close the stream.
    pub(crate) async fn next(&mut self, idle_max: Duration) -> Result<Received, ReadEnd> {
        if self.buffer.is_empty() {
            match self.first_bytes(idle_max).await {
                Err(_) => return Err(ReadEnd::Idle),
                Ok(Err(error)) => return Err(ReadEnd::Failed(error)),
                Ok(Ok(0)) => return Err(ReadEnd::Finished),
                Ok(Ok(_)) => {}
            }
        }
        if let Some(frame) = self.buffered().map_err(ReadEnd::Bad)? {
            return Ok(frame);
        }
        let deadline = Instant::now() + self.frame_max;
        timeout_at(deadline, self.rest_of_frame()).await.unwrap_or(Err(ReadEnd::Torn))
    }

    /// Fills the empty buffer.
    async fn first_bytes(&mut self, mut idle_max: Duration) -> Result<io::Result<usize>, Elapsed> {
        if READ_BYTES_MIN < self.read_bytes && QUIET < idle_max {
            if let Ok(read) = timeout(QUIET, self.fill()).await {
                return Ok(read);
            }
            (self.buffer, self.read_bytes) = (BytesMut::new(), READ_BYTES_MIN);
            idle_max -= QUIET;
        }
        timeout(idle_max, self.fill()).await
    }

    /// Returns a frame that is complete in the buffer, if the budget has room without waiting.
    fn buffered(&mut self) -> Result<Option<Received>, WireError> {
        let Some(prefix) = self.prefix()? else { return Ok(None) };
        if self.buffer.len() - PREFIX_BYTES < prefix.body_bytes {
            return Ok(None);
        }
        let budget = match &self.budget {
            None => None,
            Some(budget) => match Arc::clone(budget).try_acquire_many_owned(permits(prefix)) {
                Ok(permit) => Some(permit),
                Err(_) => return Ok(None),
            },
        };
        Ok(Some(self.take_buffered(prefix, budget)))
    }

    async fn rest_of_frame(&mut self) -> Result<Received, ReadEnd> {
        let prefix = loop {
            match self.prefix().map_err(ReadEnd::Bad)? {
                Some(prefix) => break prefix,
                None => match self.fill().await {
                    Ok(0) => return Err(ReadEnd::Torn),
                    Ok(_) => {}
                    Err(error) => return Err(ReadEnd::Failed(error)),
                },
            }
        };
        let budget = match &self.budget {
            None => None,
            // The budget is never closed.
            Some(budget) => Arc::clone(budget).acquire_many_owned(permits(prefix)).await.ok(),
        };
        if prefix.body_bytes <= self.buffer.len() - PREFIX_BYTES {
            return Ok(self.take_buffered(prefix, budget));
        }
        let share = match &self.memory {
            Some(memory) => memory.share_for(prefix.body_bytes).await,
            None => Share::default(),
        };
        self.buffer.advance(PREFIX_BYTES);
        let mut body = BytesMut::with_capacity(prefix.body_bytes);
        body.extend_from_slice(&self.buffer);
        self.buffer.clear();
        while body.len() < prefix.body_bytes {
            let mut rest = (&mut body).limit(prefix.body_bytes);
            let missing = prefix.body_bytes - rest.get_ref().len();
            rest.set_limit(missing);
            match self.stream.read_buf(&mut rest).await {
                Ok(0) => return Err(ReadEnd::Torn),
                Ok(_) => {}
                Err(error) => return Err(ReadEnd::Failed(error)),
            }
        }
        Ok(Received { frame: Frame::received(prefix, body.freeze()), budget, share })
    }

    fn take_buffered(&mut self, prefix: Prefix, budget: Option<OwnedSemaphorePermit>) -> Received {
        self.buffer.advance(PREFIX_BYTES);
        let body = Bytes::copy_from_slice(&self.buffer[..prefix.body_bytes]);
        self.buffer.advance(prefix.body_bytes);
        Received { frame: Frame::received(prefix, body), budget, share: Share::default() }
    }

    fn prefix(&self) -> Result<Option<Prefix>, WireError> {
        self.buffer.first_chunk::<PREFIX_BYTES>().map(|bytes| Prefix::read(*bytes)).transpose()
    }

    /// Reads the bytes that are available; returns 0 at the end of the stream.
    async fn fill(&mut self) -> io::Result<usize> {
        self.buffer.reserve(self.read_bytes);
        let read = self.stream.read_buf(&mut self.buffer).await?;
        if self.read_bytes <= read {
            self.read_bytes = READ_BYTES_MAX.min(4 * self.read_bytes);
        }
        Ok(read)
    }
}

fn permits(prefix: Prefix) -> u32 {
    // The length was checked against a limit far below `u32::MAX`.
    u32::try_from(prefix.body_bytes).unwrap_or(u32::MAX)
}
