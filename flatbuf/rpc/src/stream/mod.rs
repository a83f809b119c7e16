//! Frames over a byte stream: reads whole frames, and writes several at once.
//!
//! Calls: `frame`. Called by: client and server, which set deadlines and interpret the frames.

mod outbox;
mod reader;
#[cfg(test)]
mod tests;

pub(crate) use outbox::{Outbox, Outgoing, PushError, write_frames};
pub(crate) use reader::{FrameMemory, FrameReader, ReadEnd, Received};
