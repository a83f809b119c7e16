//! The turn: a segment's writer lends it to one open transaction at a time, and commits nothing else meanwhile.
//!
//! ```text
//! ask ─► the writer reads the head from a majority ─► Turn ─► changed pages ─► the writer commits them
//! ```
//! The turn only keeps transactions from failing at their commit. Safety rests on the conditional write alone.
//!
//! Invariant: the writer's task makes the commit, so a client that leaves cannot interrupt it.

use std::sync::Arc;

use tako_flatbuf::SegmentHead;
use tako_node_core::replication::QuorumClient;
use tako_telemetry::{Active, Context, Kind::Internal, child, resumed, within};
use tokio::{sync::oneshot, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{
    Base, Writers,
    attempt::{Attempt, Attempted},
    queue::{PATIENCE, Queue, Waiter},
};
use crate::{
    base::{SegmentError, SegmentId, StreamError, TRIES},
    pool::{Private, Ran},
    stored::ContentId,
};

/// A transaction that waits for the turn.
pub(crate) type Ask = oneshot::Sender<Result<Turn, SegmentError>>;

/// The right to write a segment next. Dropping it gives it back.
pub(crate) struct Turn {
    /// The content that the segment has.
    pub(crate) content: ContentId,
    pub(crate) head: SegmentHead,
    wanted: CancellationToken,
    back: oneshot::Sender<Commit>,
}

/// Pages that SQLite has committed, and that the writer is to store.
struct Commit {
    session: Private,
    ran: Ran,
    /// The span in which the transaction waits, if its request is traced.
    trace: Option<Context>,
    answer: oneshot::Sender<Result<(), StreamError>>,
}

impl Turn {
    /// A token that is cancelled once others wait for the turn.
    pub(crate) fn wanted(&self) -> CancellationToken {
        self.wanted.clone()
    }

    /// Stores the changes of a session, and gives the turn back.
    pub(crate) async fn commit(self, session: Private, ran: Ran) -> Result<(), StreamError> {
        let (answer, answered) = oneshot::channel();
        let span = child(Internal, "sql commit");
        let trace = span.as_ref().map(Active::context);
        // If this fails, so does the wait.
        let _ = self.back.send(Commit { session, ran, trace, answer });
        within(span, answered)
            .await
            .unwrap_or_else(|_| Err(StreamError::unknown("the writer has ended")))
    }
}

impl Writers {
    /// Waits for the turn of a segment.
    pub(crate) async fn take_turn(
        self: &Arc<Self>,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
    ) -> Result<Turn, StreamError> {
        self.resources.activity.count(id);
        let crowded = || StreamError::busy("too many transactions wait to write; retry");
        let _room = self.waiters.try_acquire().map_err(|_| crowded())?;
        let (ask, given) = oneshot::channel();
        self.enqueue(client, id, Waiter::Transaction(ask))?;
        let late = |_| {
            StreamError::busy(&format!(
                "a VACUUM or other transactions kept it for {PATIENCE:?}; retry"
            ))
        };
        let given = within(child(Internal, "sql turn"), timeout(PATIENCE, given)).await;
        Ok(given.map_err(late)?.map_err(|_| crowded())??)
    }

    /// Waits for the turn, to change the head without a commit.
    pub(crate) async fn turn_for_head(
        self: &Arc<Self>,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
    ) -> Result<Turn, SegmentError> {
        self.take_turn(client, id).await.map_err(|error| SegmentError::Unavailable(error.message))
    }

    /// Lends the turn to the transaction that has waited longest, if there is one, and commits it.
    pub(super) async fn lend_turn(
        &self,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
        queue: &mut Queue,
        base: &mut Option<Base>,
    ) {
        if !queue.has_ask() {
            return;
        }
        let _leading = self.take_lead(client, id, queue).await;
        let Some(ask) = queue.next_ask() else { return };
        // Another node may have committed, and the transaction's results leave before its own write shows that.
        let Base { version, head, .. } = match Base::load(client, id).await {
            Ok(newest) => {
                let known = base.take().filter(|known| known.version == newest.version);
                base.insert(known.unwrap_or(newest))
            }
            Err(error) => return drop(ask.send(Err(error))),
        };
        let (wanted, (back, returned)) = (CancellationToken::new(), oneshot::channel());
        let turn = Turn {
            content: ContentId::of(*version, head),
            head: head.clone(),
            wanted: wanted.clone(),
            back,
        };
        drop(ask.send(Ok(turn)));
        let lead = queue.lead.clone();
        let wanted_elsewhere = async {
            lead.wanted().await;
            wanted.cancel();
            std::future::pending().await
        };
        let returned = tokio::select! {
            biased;
            returned = returned => returned,
            never = wanted_elsewhere => never,
            never = queue.hold(&self.waiters, &wanted) => match never {},
        };
        let Ok(Commit { session, ran, trace, answer }) = returned else { return };
        let committing = self.commit_transaction(client, id, session.content(), &ran, base);
        let committed = resumed(trace, committing).await;
        if let (Ok(()), Some(Base { version, head, .. })) = (&committed, &base) {
            // Before the answer, so that the client's next transaction finds it.
            session.keep(Some(ContentId::of(*version, head)));
        }
        let _ = answer.send(committed);
    }

    /// Stores changes on top of this content. After success, `base` is this commit or `None`.
    async fn commit_transaction(
        &self,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
        content: ContentId,
        ran: &Ran,
        base: &mut Option<Base>,
    ) -> Result<(), StreamError> {
        let attempt = Attempt::of_transaction(self, client, id, ran)?;
        for _ in 0..TRIES {
            let old = match base.take() {
                Some(base) => base,
                None => Base::load(client, id).await?,
            };
            if ContentId::of(old.version, &old.head) != content {
                break;
            }
            if let Attempted::Done(_) = attempt.commit_pages(old, ran, base).await? {
                return Ok(());
            }
        }
        Err(StreamError::busy(
            "it was replaced, deleted, or written by another node meanwhile; run the transaction again",
        ))
    }
}
