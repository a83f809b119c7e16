//! Judges the replicas' answers to one sending of a record. It sends nothing and does not wait.
//!
//! Invariant: if the record did not reach enough replicas, the outcome says whether some may hold it
//! ([`MaybeStored`]), because a read may have shown it then. Not here: which acknowledgements count (`../quorum.rs`).

use std::time::Duration;

use tako_flatbuf::{PutOutcome, RpcError};
use tako_types::{ErrorKind, Incarnation, NodeId, Version};
use tokio::time::Instant;

use super::VersionSource;
use crate::replication::{
    quorum::{OnNewer, Outcome, SetNeed, Tally},
    reason,
    request_context::Halt,
};

/// Milliseconds that a client waits if its timestamp is below a promise.
const PROMISE_WAIT_MS: u64 = 1_000;
const RECOVERING: &str = "too many replicas are recovering";
const RESTARTED: &str =
    "nodes have just restarted and refuse old timestamps for up to 140 s; repeat the write later";
/// Time to wait for the other replicas once one reported that the key moved, or a conditional write. A live
/// replica has synced by then, or refused. A missing answer may cost the write its result, but no more.
pub(super) const REST_WAIT: Duration = Duration::from_millis(100);

/// Result of one attempt to send a record.
pub(super) enum WriteOutcome {
    Done,
    /// Some replicas hold something newer. If that settles the write, this is its version. Otherwise it is
    /// the highest version that any write can have that was complete before this one began.
    Superseded(Version),
    /// A replica promised this ballot to a conditional write.
    Promised(Version),
    /// A conditional write of the key reached this version or is about to, and replicas may hold
    /// the record. See `changed.rs`.
    Changed(Version),
    /// A newer configuration requires other sets.
    LayoutChanged(MaybeStored),
    /// Too few replicas took it. The same record may be sent again.
    TooFew(TooFew),
    /// Enough replicas hold it but too few of them vote, and something newer came meanwhile. See `write.rs`.
    InDoubt(AckCount),
}

/// Reason why too few replicas took a record.
pub(super) struct TooFew {
    pub(super) count: AckCount,
    pub(super) reason: String,
    pub(super) busy: bool,
    pub(super) stored: MaybeStored,
}

/// State of the replicas after a record reached too few.
#[derive(Debug, Clone, Copy)]
pub(super) enum MaybeStored {
    /// No replica took it.
    None,
    /// Replicas may hold it.
    Some(AckCount),
    /// Replicas may hold it, and N−W+1 voting replicas of each set took it. So every write that was
    /// complete before this one began is older.
    Newest(AckCount),
}

impl MaybeStored {
    fn of(count: AckCount, may_be_held: bool, overtaken: bool, tally: &Tally<'_>) -> Self {
        match may_be_held {
            false => Self::None,
            true if !overtaken && tally.knows_newest() => Self::Newest(count),
            true => Self::Some(count),
        }
    }

    /// The same, but at least `Some`, because that many replicas held the record before.
    pub(super) fn or_some(self, count: AckCount) -> Self {
        match self {
            Self::None => Self::Some(count),
            known => known,
        }
    }
}

impl TooFew {
    pub(super) fn of(count: AckCount, error: Option<&RpcError>, stored: MaybeStored) -> Self {
        let busy = error.is_some_and(|error| error.kind == ErrorKind::Busy);
        let reason = error.map_or_else(|| RECOVERING.to_owned(), reason);
        Self { count, reason, busy, stored }
    }
}

/// Acknowledgements that came, and the number needed, in the set that is worst off.
#[derive(Debug, Clone, Copy)]
pub(super) struct AckCount {
    pub(super) got: usize,
    pub(super) need: usize,
}

/// W of each set hold the record, but too few of them vote yet.
pub(super) struct Unjudged(pub(super) AckCount);

/// A replica's answer, or the reason why there is none.
pub(super) type PutResult = Result<PutOutcome, Halt<RpcError>>;

/// The next thing to do after an answer.
pub(super) enum Noted {
    /// Send the record again to these nodes, whose acknowledgements have become void. Usually there are none.
    Resend(Vec<NodeId>),
    /// Send it above this promise at once. Replicas that took this version will replace it by the next one.
    Promised(Version),
    /// The key moved. The next attempt sends the record to all of its replicas again.
    Moved,
}

/// The answers so far.
pub(super) struct Count<'a> {
    tally: Tally<'a>,
    source: VersionSource,
    newer: OnNewer,
    /// False for a write to less than a majority, which cannot find out what became of a conditional write.
    minds_changes: bool,
    /// True if a replica took the record, or may have.
    taken: bool,
    /// The highest newer record, and the highest promise, that were in the way.
    winner: Option<Version>,
    promised: Option<Version>,
    /// The highest conditional write that was met, and the time until which further answers count then.
    changed: Option<(Version, Instant)>,
    last_error: Option<RpcError>,
}

impl<'a> Count<'a> {
    /// `known` has the newest data folders that this process knows of.
    pub(super) fn new(
        (set, also): (SetNeed<'a>, Option<SetNeed<'a>>),
        (source, newer): (VersionSource, OnNewer),
        known: &[(NodeId, Incarnation)],
    ) -> Self {
        let minds_changes = source == VersionSource::Own
            && set.is_majority()
            && also.iter().all(SetNeed::is_majority);
        let mut tally = Tally::new(set, also, newer);
        tally.learn(known);
        let (winner, promised, changed, last_error) = (None, None, None, None);
        Self {
            tally,
            source,
            newer,
            minds_changes,
            taken: false,
            winner,
            promised,
            changed,
            last_error,
        }
    }

    /// The time after which no further answer is awaited, if there is one.
    pub(super) fn waits_until(&self) -> Option<Instant> {
        self.changed.map(|(_, until)| until)
    }

    pub(super) fn note(&mut self, node: &NodeId, answer: PutResult) -> Noted {
        match answer {
            Ok(PutOutcome::Accepted { incarnation, voting, known }) => {
                self.taken = true;
                return Noted::Resend(self.tally.ack(node, incarnation, voting, &known));
            }
            Ok(PutOutcome::Changed { version } | PutOutcome::Promised { version })
                if self.minds_changes =>
            {
                let before = self.changed.unwrap_or((version, Instant::now() + REST_WAIT));
                self.changed = Some((before.0.max(version), before.1));
                self.tally.fail(node);
            }
            Ok(PutOutcome::Superseded { version } | PutOutcome::Changed { version }) => {
                self.winner = self.winner.max(Some(version));
                self.tally.newer(node);
            }
            Ok(PutOutcome::Promised { version }) if self.source == VersionSource::Own => {
                return Noted::Promised(version);
            }
            Ok(PutOutcome::Promised { version }) => {
                self.promised = self.promised.max(Some(version));
                self.tally.fail(node);
                self.last_error = Some(under_promise());
            }
            Err(Halt::LayoutChanged) => {
                self.tally.fail(node);
                return Noted::Moved;
            }
            Err(Halt::Failed(error)) => {
                self.taken |= !error.did_nothing();
                self.tally.fail(node);
                self.last_error = Some(error);
            }
        }
        Noted::Resend(Vec::new())
    }

    /// The outcome, if the missing answers cannot change it.
    pub(super) fn decided(&self) -> Option<WriteOutcome> {
        if self.tally.outcome() == Outcome::Reached {
            let overtaken = self.winner.filter(|_| self.newer == OnNewer::Settles);
            return Some(overtaken.map_or(WriteOutcome::Done, WriteOutcome::Superseded));
        }
        // Send above it at once. Replicas that took this version will replace it by the next one.
        let winner = self.winner?;
        (self.newer == OnNewer::Refuses && self.changed.is_none() && self.tally.knows_newest())
            .then_some(WriteOutcome::Superseded(winner))
    }

    /// True if the missing answers are of no use. If one set lacks only votes, those of the other one are: then
    /// all of them can get the record again.
    pub(super) fn is_hopeless(&self) -> bool {
        let tally = &self.tally;
        tally.outcome() == Outcome::Impossible && (tally.lacks_judges() || !tally.may_be_held())
    }

    /// The outcome of a write that met a conditional one, and was not decided all the same.
    pub(super) fn met_change(&self) -> Option<WriteOutcome> {
        self.changed.map(|(version, _)| WriteOutcome::Changed(version))
    }

    /// The outcome if too few took the record. `is_open` is true if some have not answered, and may still take it.
    pub(super) fn failure(self, is_open: bool) -> Result<WriteOutcome, Unjudged> {
        if let (VersionSource::WriteBack, Some(version)) = (self.source, self.promised) {
            return Ok(WriteOutcome::Promised(version));
        }
        if self.tally.lacks_judges() {
            return Err(Unjudged(self.acks()));
        }
        let (count, overtaken) = (self.acks(), self.winner.is_some());
        let stored = MaybeStored::of(count, self.taken || is_open, overtaken, &self.tally);
        Ok(WriteOutcome::TooFew(TooFew::of(count, self.last_error.as_ref(), stored)))
    }

    /// True if the other answers matter after the key moved. A write that settles for something newer needs none.
    pub(super) fn needs_rest(&self) -> bool {
        self.newer == OnNewer::Refuses
    }

    /// Notes an answer that comes after the key moved. It only tells who may hold the record.
    pub(super) fn note_after_move(&mut self, node: &NodeId, answer: PutResult) {
        match answer {
            Ok(PutOutcome::Accepted { incarnation, voting, known }) => {
                self.taken = true;
                self.tally.ack(node, incarnation, voting, &known);
            }
            Ok(PutOutcome::Superseded { version } | PutOutcome::Changed { version }) => {
                self.winner = self.winner.max(Some(version));
            }
            Ok(PutOutcome::Promised { .. }) | Err(Halt::LayoutChanged) => {}
            Err(Halt::Failed(error)) => self.taken |= !error.did_nothing(),
        }
    }

    /// The state of the replicas after the key moved. `is_open` is as for [`Self::failure`].
    pub(super) fn stored_after_move(&self, is_open: bool) -> MaybeStored {
        let overtaken = self.winner.is_some() || self.changed.is_some();
        MaybeStored::of(self.acks(), self.taken || is_open, overtaken, &self.tally)
    }

    fn acks(&self) -> AckCount {
        let (got, need) = self.tally.progress();
        AckCount { got, need }
    }
}

/// The outcome if a key's only replica is this process, and gives this answer.
pub(super) fn of_own_replica(
    answer: PutResult,
    source: VersionSource,
) -> Result<WriteOutcome, Unjudged> {
    let none = AckCount { got: 0, need: 1 };
    Ok(match answer {
        Ok(PutOutcome::Accepted { voting: true, .. }) => WriteOutcome::Done,
        Ok(PutOutcome::Accepted { .. }) => return Err(Unjudged(AckCount { got: 1, need: 1 })),
        Ok(PutOutcome::Superseded { version } | PutOutcome::Changed { version }) => {
            WriteOutcome::Superseded(version)
        }
        Ok(PutOutcome::Promised { version }) if source != VersionSource::Client => {
            WriteOutcome::Promised(version)
        }
        Ok(PutOutcome::Promised { .. }) => {
            WriteOutcome::TooFew(TooFew::of(none, Some(&under_promise()), MaybeStored::None))
        }
        Err(Halt::LayoutChanged) => WriteOutcome::LayoutChanged(MaybeStored::None),
        Err(Halt::Failed(error)) => {
            let stored =
                if error.did_nothing() { MaybeStored::None } else { MaybeStored::Some(none) };
            WriteOutcome::TooFew(TooFew::of(none, Some(&error), stored))
        }
    })
}

/// The error of a write that must keep its version but met a promise above it. Usually that ends
/// within seconds. The answer of a replica does not tell a promise from the floor that a restart leaves.
fn under_promise() -> RpcError {
    let text = format!("a conditional write above this timestamp is under way, or {RESTARTED}");
    RpcError::busy(text, PROMISE_WAIT_MS)
}

/// The reason why a write fails that stays [`Unjudged`]. A replica's floor keeps only an old version from counting.
pub(super) fn why_unjudged(source: VersionSource) -> String {
    match source {
        VersionSource::Client => format!("{RECOVERING}, or {RESTARTED}"),
        VersionSource::Own | VersionSource::WriteBack => RECOVERING.to_owned(),
    }
}
