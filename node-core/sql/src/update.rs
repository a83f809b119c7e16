//! Layer 3: the one way to change a head.
//!
//! ```text
//! read the head ─► the caller decides ─► write it, if it still has that version ─► note when its history expires
//!       ▲                                        │ another change came between
//!       └────────────────────────────────────────┘
//! ```
//! A commit uses the same conditional write (`update/write.rs`), but not this loop: it overlaps the write's first round
//! with SQLite's work, and must find out what became of a write without an answer.

mod expected;
mod expiries;
#[cfg(test)]
mod tests;
mod write;

use std::{future::ready, time::Duration};

use tako_flatbuf::{ChangeOutcome, SegmentHead};
use tako_node_core::replication::QuorumClient;
use tako_types::Version;
use tokio::time::sleep;

pub(crate) use self::{
    expected::Expected,
    write::{head_change, is_usable, write_head},
};
use self::{expiries::Expiries, write::head_deletion};
use crate::{
    base::{SegmentError, SegmentId, TRIES, deadline},
    stored::{StoredHead, load_stored, runs::Sizes},
};

/// Pause after an error, under [`Retry::Always`].
const ERROR_PAUSE: Duration = Duration::from_millis(50);

/// Changes the heads of segments.
#[derive(Debug)]
pub(crate) struct Heads {
    sizes: Sizes,
    pub(crate) expiries: Expiries,
}

/// The failed tries after which an update begins again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retry {
    /// Only those that surely changed nothing. For changes that must not happen twice.
    IfLost,
    /// Also those with an unknown outcome. The caller must recognise a head that an earlier try has left.
    IfUnknown,
    /// Also those with an error. For background work, which has no client that could repeat it.
    Always,
}

/// The caller's decision on a head, with its result once that is carried out.
pub(crate) enum Decision<T> {
    Keep(T),
    Write(SegmentHead, T),
    Delete(T),
}

/// The end of an update.
pub(crate) struct Updated<T> {
    pub(crate) result: T,
    /// `None` after [`Decision::Keep`].
    pub(crate) written: Option<WrittenHead>,
}

/// A write that a majority holds.
pub(crate) struct WrittenHead {
    pub(crate) replaced: Option<Version>,
    pub(crate) version: Version,
    /// `None` after [`Decision::Delete`].
    pub(crate) head: Option<SegmentHead>,
}

/// An update that has not run yet.
pub(crate) struct HeadUpdate<'a> {
    heads: &'a Heads,
    client: &'a QuorumClient,
    id: &'a SegmentId,
    retry: Retry,
    known: Option<StoredHead>,
}

impl Heads {
    pub(crate) fn new(sizes: Sizes) -> Self {
        Self { sizes, expiries: Expiries::default() }
    }

    pub(crate) fn sizes(&self) -> &Sizes {
        &self.sizes
    }

    pub(crate) fn update<'a>(
        &'a self,
        client: &'a QuorumClient,
        id: &'a SegmentId,
        retry: Retry,
    ) -> HeadUpdate<'a> {
        HeadUpdate { heads: self, client, id, retry, known: None }
    }
}

impl HeadUpdate<'_> {
    /// Lets the first try use a head that the caller has, instead of reading it.
    pub(crate) fn starting_with(self, known: Option<StoredHead>) -> Self {
        Self { known, ..self }
    }

    /// Calls `decide` with the stored head, also that of a deleted segment, until its decision is carried out.
    pub(crate) async fn run<T, F: Future<Output = Result<Decision<T>, SegmentError>>>(
        self,
        decide: impl Fn(StoredHead) -> F,
    ) -> Result<Updated<T>, SegmentError> {
        self.run_in_turn(decide, || ready(Ok(None::<()>))).await
    }

    /// [`Self::run`], for a head that a busy writer may change faster. After a failed try, `take_turn` may return a
    /// guard that holds the writer back. It is kept until the end.
    pub(crate) async fn run_in_turn<T, Guard, F, G>(
        mut self,
        decide: impl Fn(StoredHead) -> F,
        take_turn: impl Fn() -> G,
    ) -> Result<Updated<T>, SegmentError>
    where
        F: Future<Output = Result<Decision<T>, SegmentError>>,
        G: Future<Output = Result<Option<Guard>, SegmentError>>,
    {
        let mut turn = None;
        for _ in 0..TRIES {
            match self.try_once(&decide).await {
                Ok(Some(updated)) => return Ok(updated),
                Ok(None) => {}
                Err(error) if self.retry != Retry::Always => return Err(error),
                Err(_) => sleep(ERROR_PAUSE).await,
            }
            if turn.is_none() {
                turn = take_turn().await?;
            }
        }
        Err(SegmentError::Unavailable("other writes of this database kept winning; retry".into()))
    }

    /// Returns `None` if the update must begin again.
    async fn try_once<T, F: Future<Output = Result<Decision<T>, SegmentError>>>(
        &mut self,
        decide: &impl Fn(StoredHead) -> F,
    ) -> Result<Option<Updated<T>>, SegmentError> {
        let Self { heads, client, id, retry, .. } = *self;
        let old = match self.known.take() {
            Some(known) => known,
            None => load_stored(client, id).await?,
        };
        let (replaced, now) = (old.version, client.clock().now_micros());
        let (head, result) = match decide(old).await? {
            Decision::Keep(result) => return Ok(Some(Updated { result, written: None })),
            Decision::Write(head, result) => (Some(head), result),
            Decision::Delete(result) => (None, result),
        };
        let change = match &head {
            Some(head) => head_change(id, replaced, head, now, &heads.sizes),
            None => head_deletion(id, replaced),
        };
        let version = match client.change_from_here(&change, deadline(client)).await? {
            ChangeOutcome::Done { version, .. } => version,
            ChangeOutcome::Unknown { reason } if retry == Retry::IfLost => {
                return Err(SegmentError::Unknown(reason));
            }
            ChangeOutcome::Fails { .. } | ChangeOutcome::Unknown { .. } => return Ok(None),
            ChangeOutcome::Cannot(misfit) => {
                return Err(SegmentError::Unavailable(format!("{misfit:?}")));
            }
        };
        if let Some(head) = &head {
            heads.expiries.note(client, id, head);
        }
        Ok(Some(Updated { result, written: Some(WrittenHead { replaced, version, head }) }))
    }
}
