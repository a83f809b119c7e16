//! The entry point for fuzzers of the reader of frames. A panic is a finding.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures::FutureExt;
use tako_codec::wire::{self, PREFIX_BYTES};
use tokio::io::{AsyncRead, ReadBuf};

use crate::stream::{FrameReader, ReadEnd};

/// Reads a stream of frames that arrives in pieces. The first byte is the length of a piece. The
/// reader must return exactly the frames in the stream, and must tell its end from a torn frame.
///
/// # Panics
/// If that does not hold.
pub fn stream(bytes: &[u8]) {
    let Some((piece, mut rest)) = bytes.split_first() else { return };
    let piece = usize::from(*piece).max(1);
    let mut reader = FrameReader::new(Pieces { rest, piece }, None, Duration::from_secs(1));
    loop {
        // The read never waits, because all pieces are there. Timeouts still need a runtime, which
        // `ready` provides.
        let next = ready(reader.next(Duration::from_secs(1)));
        match next {
            Ok(received) => {
                let length = PREFIX_BYTES + received.frame.prefix().body_bytes;
                assert!(length <= rest.len(), "a frame beyond the stream");
                let (expected, after) = rest.split_at(length);
                let same = wire::parse(&Bytes::copy_from_slice(expected)).expect("the same frame");
                assert_eq!(received.frame.head, same.head);
                assert_eq!(received.frame.attachments, same.attachments);
                rest = after;
            }
            Err(ReadEnd::Finished) => return assert!(rest.is_empty(), "frames passed over"),
            Err(ReadEnd::Torn) => {
                let whole = wire::parse(&Bytes::copy_from_slice(rest));
                return assert!(whole.is_err() && !rest.is_empty(), "a whole frame called torn");
            }
            Err(ReadEnd::Bad(error)) => {
                let whole = wire::parse(&Bytes::copy_from_slice(rest));
                let told = whole.expect_err("a sound frame called bad");
                return assert!(PREFIX_BYTES <= rest.len() && told == error, "{told} for {error}");
            }
            Err(end) => unreachable!("nothing waits or fails here: {end:?}"),
        }
    }
}

/// A stream that delivers its bytes in pieces of one length.
struct Pieces<'a> {
    rest: &'a [u8],
    piece: usize,
}

impl AsyncRead for Pieces<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let length = self.piece.min(self.rest.len()).min(out.remaining());
        let (now, later) = self.rest.split_at(length);
        out.put_slice(now);
        self.rest = later;
        Poll::Ready(Ok(()))
    }
}

/// Returns the result of a future that does not wait.
fn ready<T>(future: impl Future<Output = T>) -> T {
    thread_local! {
        static RUNTIME: tokio::runtime::Runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .expect("a runtime without threads or files");
    }
    RUNTIME.with(|runtime| {
        let _within = runtime.enter();
        future.now_or_never().expect("nothing to wait for")
    })
}
