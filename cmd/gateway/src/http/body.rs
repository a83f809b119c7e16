//! Reads a request's body within a size limit, a memory budget and a timeout for stalled clients.
//!
//! A body's share grows with the bytes that have arrived, so a client cannot hold memory by announcing a length. It
//! never waits for memory while it holds some: it waits in a file instead.

use std::{io::Write as _, time::Duration};

use axum::{
    body::Body,
    http::{HeaderMap, StatusCode, header},
};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use tako_node_core::budget::{FREE_BYTES, Share};
use tako_segments::{LargeFile, SCRIPT_COPIES};
use tokio::{
    task::spawn_blocking,
    time::{Instant, timeout_at},
};

use super::problem::Problem;
use crate::{
    BODY_BYTES_PER_SECOND_MIN, Gateway,
    share::{BUSY, time_to_spool},
    spool::Spooled,
};

/// Bytes that are gathered before they are written to a temporary file.
const FILE_WRITE_BYTES: usize = 1 << 20;

/// A body in memory, with its share of the memory budget.
pub(crate) struct Received {
    pub(crate) bytes: Bytes,
    pub(super) share: Share,
}

impl Received {
    /// Grows the share to the `bytes` that the body takes when it is parsed.
    pub(super) async fn grow_to(&mut self, gateway: &Gateway, bytes: usize) -> Result<(), Problem> {
        if self.share.covers(bytes) {
            return Ok(());
        }
        if gateway.budget().bytes() < bytes {
            return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too large").detail(format!(
                "the request has so many values that it needs {} MiB, and this process has {} MiB for \
                 requests; split it",
                bytes >> 20,
                gateway.budget().bytes() >> 20,
            )));
        }
        gateway
            .grow(&mut self.share, bytes, gateway.options.body_stall)
            .await
            .then_some(())
            .ok_or_else(busy)
    }
}

/// [`receive_for`] a script, or another body that SQL processes get.
pub(crate) async fn receive(
    gateway: &Gateway,
    headers: &HeaderMap,
    body: Body,
    limit: (usize, &'static str),
) -> Result<Received, Problem> {
    receive_for(gateway, headers, body, limit, SCRIPT_COPIES).await
}

/// Reads a whole body of at most `limit` bytes, and takes a share for so many copies of it. `whose` names the limit in
/// the error message.
pub(super) async fn receive_for(
    gateway: &Gateway,
    headers: &HeaderMap,
    body: Body,
    (limit, whose): (usize, &'static str),
    copies: usize,
) -> Result<Received, Problem> {
    let mut pieces = Pieces::of(gateway, headers, body, (limit as u64, whose))?;
    let length = pieces.announced.and_then(|length| usize::try_from(length).ok());
    let (budget, began) = (gateway.budget(), pieces.began);
    let (mut share, mut gathered) = (Share::default(), Gathered::default());
    let is_complete = loop {
        let piece = tokio::select! {
            biased;
            piece = pieces.next() => piece?,
            () = time_to_spool(budget, began), if 0 < share.bytes() => break false,
        };
        let Some(piece) = piece else { break true };
        gathered.push(piece, length);
        if !budget.try_grow(&mut share, copies.min(1) * pieces.total_bytes()) {
            break false;
        }
    };
    let mut bytes = gathered.into_bytes();
    if !is_complete || !budget.try_grow(&mut share, copies * bytes.len()) {
        let mut file = None;
        if !is_complete || FREE_BYTES < bytes.len() {
            let held = std::mem::take(&mut share).attach(std::mem::take(&mut bytes));
            file = Some(Box::pin(spool(gateway, held, &mut pieces, is_complete)).await?);
        }
        if !gateway.grow(&mut share, copies * pieces.total_bytes(), pieces.stall).await {
            return Err(busy());
        }
        if let Some(file) = file {
            bytes = file.read(0..pieces.total_bytes()).await.map_err(not_spooled)?;
        }
    }
    Ok(Received { bytes, share })
}

/// Moves the beginning of a body to a file, and adds the rest as it comes.
async fn spool(
    gateway: &Gateway,
    beginning: Bytes,
    pieces: &mut Pieces,
    is_complete: bool,
) -> Result<Spooled, Problem> {
    let mut file = gateway.spool.keep(beginning).await.map_err(not_spooled)?;
    while !is_complete && let Some(piece) = pieces.next().await? {
        file.append(piece).await.map_err(not_spooled)?;
    }
    Ok(file)
}

fn busy() -> Problem {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "busy").detail(BUSY)
}

fn not_spooled(error: std::io::Error) -> Problem {
    busy().detail(format!("the body cannot wait in a temporary file ({error}), and {BUSY}"))
}

/// The pieces of a body in memory. A small body is a single one, which is kept without a copy.
#[derive(Default)]
struct Gathered {
    first: Option<Bytes>,
    all: BytesMut,
}

impl Gathered {
    fn push(&mut self, piece: Bytes, announced: Option<usize>) {
        let Some(first) = &self.first else {
            self.first = Some(piece);
            return;
        };
        if self.all.is_empty() {
            self.all.reserve(announced.unwrap_or(0).max(first.len() + piece.len()));
            self.all.extend_from_slice(first);
        }
        self.all.extend_from_slice(&piece);
    }

    fn into_bytes(self) -> Bytes {
        if self.all.is_empty() { self.first.unwrap_or_default() } else { self.all.freeze() }
    }
}

/// Writes a whole body of at most `limit` bytes to a temporary file.
pub(crate) async fn receive_file(
    gateway: &Gateway,
    headers: &HeaderMap,
    body: Body,
    limit: (u64, &'static str),
) -> Result<LargeFile, Problem> {
    let failed = |error: &dyn std::fmt::Display| {
        let text = format!("cannot keep the body in a temporary file: {error}");
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "busy").detail(text)
    };
    let mut pieces = Pieces::of(gateway, headers, body, limit)?;
    let mut file = LargeFile::from(tempfile::tempfile().map_err(|error| failed(&error))?);
    let mut waiting = BytesMut::new();
    loop {
        let piece = pieces.next().await?;
        waiting.extend_from_slice(piece.as_deref().unwrap_or_default());
        if piece.is_none() || FILE_WRITE_BYTES <= waiting.len() {
            let bytes = waiting.split();
            let written = spawn_blocking(move || (&*file).write_all(&bytes).map(|()| file)).await;
            file = written.map_err(|error| failed(&error))?.map_err(|error| failed(&error))?;
        }
        if piece.is_none() {
            return Ok(file);
        }
    }
}

/// The pieces of a body, as they come.
struct Pieces {
    body: Body,
    limit: (u64, &'static str),
    /// The length that the client announced.
    announced: Option<u64>,
    stall: Duration,
    began: Instant,
    total: u64,
}

impl Pieces {
    fn of(
        gateway: &Gateway,
        headers: &HeaderMap,
        body: Body,
        limit: (u64, &'static str),
    ) -> Result<Self, Problem> {
        let announced = announced_length(headers);
        if announced.is_some_and(|length| length > limit.0) {
            return Err(too_large(limit));
        }
        let (stall, began) = (gateway.options.body_stall, Instant::now());
        Ok(Self { body, limit, announced, stall, began, total: 0 })
    }

    fn total_bytes(&self) -> usize {
        usize::try_from(self.total).unwrap_or(usize::MAX)
    }

    /// The next piece; `None` at the end.
    async fn next(&mut self) -> Result<Option<Bytes>, Problem> {
        let stall = self.stall;
        loop {
            let pace = Duration::from_secs(self.total / BODY_BYTES_PER_SECOND_MIN as u64);
            let until = (self.began + stall + pace).min(Instant::now() + stall);
            let frame = match timeout_at(until, self.body.frame()).await {
                Ok(None) => return Ok(None),
                Ok(Some(Ok(frame))) => frame,
                Ok(Some(Err(_))) => {
                    return Err(Problem::invalid(
                        "the body ended before its announced length, or its chunks are malformed; \
                         nothing was stored, send it again",
                    ));
                }
                Err(_) => {
                    return Err(Problem::new(StatusCode::REQUEST_TIMEOUT, "timeout").detail(
                        format!(
                            "the body stood still for {stall:?} or came at less than \
                         {BODY_BYTES_PER_SECOND_MIN} bytes a second; nothing was stored, send it \
                         again"
                        ),
                    ));
                }
            };
            let Ok(data) = frame.into_data() else { continue };
            self.total += data.len() as u64;
            if self.total > self.limit.0 {
                return Err(too_large(self.limit));
            }
            return Ok(Some(data));
        }
    }
}

/// The length that a client announced for its body.
pub(crate) fn announced_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

fn too_large((limit, whose): (u64, &'static str)) -> Problem {
    Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too large")
        .detail(format!("the limit is {limit} bytes ({whose})"))
        .limit(limit)
}
