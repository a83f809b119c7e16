//! Chooses between the text and the binary protocol. A connection may change it from request to request.

use bytes::BytesMut;
use tako_types::HybridClock;

use super::{
    binary,
    request::{Next, Outcome},
    text,
};

/// Cuts the first request from the received bytes, which must not be empty. `looked` is as for [`text::next`].
pub(super) fn next(
    input: &mut BytesMut,
    looked: &mut usize,
    now_micros: u64,
    value_bytes_max: usize,
) -> Next<Reply> {
    match input[0] {
        binary::REQUEST => binary::next(input, now_micros, value_bytes_max).map(Reply::Binary),
        _ => text::next(input, looked, now_micros, value_bytes_max).map(Reply::Text),
    }
}

/// Data for a request's answer, by protocol.
pub(super) enum Reply {
    Text(text::TextReply),
    Binary(binary::BinaryReply),
}

impl Reply {
    /// Writes the value of one operation, if the answer is a list of values. Then [`Self::write`] must get
    /// [`Outcome::Missing`] in its place.
    pub(super) fn write_value(&self, at: usize, outcome: &Outcome, out: &mut BytesMut) -> bool {
        matches!(self, Self::Text(reply) if reply.write_value(at, outcome, out))
    }

    /// Writes the answer. `outcomes` has one entry for each operation, in order.
    pub(super) fn write(&self, outcomes: &[Outcome], clock: &HybridClock, out: &mut BytesMut) {
        match self {
            Self::Text(reply) => reply.write(outcomes, clock, out),
            Self::Binary(reply) => reply.write(outcomes, out),
        }
    }
}
