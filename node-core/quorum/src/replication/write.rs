//! PUT and DELETE over the replicas of a key, and the write-backs of reads.
//!
//! In a migration there are two sets of replicas. A write goes to all nodes of both, and is
//! complete when each set has its own W acknowledgements. A node in both sets counts in both.
//! Below, W stands for that of each set.
//!
//! ```text
//! put_with_deadline        the deadline, the span and the latency
//! put_until_settled        a version; another one above what is in the way; retries
//! send_until_votes_count   the same record again, while replicas that hold it do not vote yet (send.rs)
//! send_once                to this process alone, to one other replica, or to all (count.rs)
//! ```
//!
//! **A plain write that meets something newer is sent once more, above it.**
//! 1. First sending: a replica that holds something newer only reports how high the next version
//!    must be. Its record may have been complete before this write began, written by a clock that
//!    is ahead. Then this write must replace it. So the write waits for N−W+1 voting replicas: one
//!    of them holds each write that was complete by then.
//! 2. Second sending: the new version is above all that these replicas hold. A record above *that*
//!    was not complete when this write began. So the two are concurrent, and this write may be
//!    ordered just before the other one. It is then acknowledged as if it had been stored and
//!    overwritten, but only if W replicas durably hold it or something newer. The newer record need
//!    not be at W of them, but no read of R replicas finds anything older than this write. First,
//!    `changed.rs` checks that reads do not find a conditional write that missed this one.
//!
//! The alternative is to send again until W replicas take this very version. There, a writer far
//! from the replicas would lose to nearer ones for ever.
//!
//! **A write whose version may have been seen gets no other version.** Example: a client reads `a`,
//! which this write stored at one replica, and replaces it by `b`. If this write were sent again
//! with a higher version, `a` would replace `b`, which may be acknowledged. So it matters what
//! happened between two sendings:
//! - The key moved, or too few replicas took the write, or too few of them vote. If no replica took
//!   the record, it may go above anything newer, because no client saw it. If N−W+1 voting replicas
//!   took it, anything newer is concurrent and settles the write. Otherwise the two cases cannot be
//!   told apart, and the client gets an unknown outcome ([`OVERTAKEN`]). They can if this process made
//!   both writes.
//! - A conditional write changed the key. `changed.rs` finds out whether it saw this write.
//! - None of these. Then the write gets its second version, although the example remains possible:
//!   the read and the write of `b` may both happen between two replicas' answers. To refuse here
//!   would mean to refuse every writer whose clock is behind (docs/decisions/0056-one-round-writes.md).

use std::{pin::pin, sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use tako_flatbuf::{Record, RecordHead};
use tako_telemetry::{Kind::Internal, child, within};
use tako_types::{Kind, StoredKey, Version};
use tokio::time::{Instant, sleep, timeout_at};

pub use self::group::OpenWrite;
pub use self::send::put_until;
use self::{
    changed::Sent,
    count::{AckCount, MaybeStored, TooFew, WriteOutcome},
};
use super::{
    QuorumClient, RequestError, check_levels,
    quorum::OnNewer,
    request_context::{Halt, Level, RequestContext},
};

mod changed;
mod count;
mod first_clock;
mod group;
mod send;

/// Pause before a write-back is repeated that replicas refused because of a promise above its record.
pub(super) const BARRED_PAUSE: Duration = Duration::from_millis(100);
/// Times that a write is sent again above a promise before the client gets an error.
const PROMISED_MAX: usize = 4;
/// First pause before a patient write is sent again that too few replicas took; it doubles each time.
const AGAIN_PAUSE_MIN: Duration = Duration::from_millis(20);
const AGAIN_PAUSE_MAX: Duration = Duration::from_millis(640);
/// Reason of an unknown outcome: the key moved or too few replicas voted, while others wrote the same key.
pub const OVERTAKEN: &str = "a client may have read it, and something newer came meanwhile";

/// A client's write.
#[derive(Debug, Clone)]
pub struct Write {
    /// The key.
    pub key: StoredKey,
    /// Value or tombstone.
    pub kind: Kind,
    /// The value; empty for a tombstone.
    pub value: Bytes,
    /// Content type, if the client gave one.
    pub content_type: Option<String>,
    /// memcached's flags.
    pub flags: u32,
    /// Time when the value expires, in microseconds since the Unix epoch; 0 = never.
    pub expires_at_micros: u64,
    /// The client's own timestamp in microseconds. With one, the record with the greatest timestamp wins.
    pub timestamp_micros: Option<u64>,
    /// W for this request, in the set that reads ask. In a migration the other set needs as many of
    /// its own, or all if it has fewer.
    pub w: Option<usize>,
}

impl Write {
    fn record(&self, version: Version) -> Record {
        Record::encode(&self.key, self.head(version), self.content_type.as_deref(), &self.value)
    }

    fn head(&self, version: Version) -> RecordHead {
        RecordHead {
            version,
            kind: self.kind,
            expires_at_micros: self.expires_at_micros,
            flags: self.flags,
        }
    }
}

/// Result of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Written {
    /// The version in force now: the write's own, or the newer one that it lost against.
    pub version: Version,
    /// True if this write won.
    pub won: bool,
}

/// Decides if a write that too few replicas took is sent again.
enum RetryPolicy {
    None,
    /// It is, after this pause.
    Pause(Duration),
}

/// Origin of the version of a record that is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum VersionSource {
    /// Made by this process. If something newer is held or promised, the record gets another version.
    Own,
    /// Given by the client. The record wins or loses as it is. A promise is not a record that it
    /// could lose against.
    Client,
    /// That of a record that was read. Promises stop it for a moment only.
    WriteBack,
}

/// What a plain write knows from its sendings so far.
struct Course {
    version: Version,
    source: VersionSource,
    newer: OnNewer,
    /// Set if replicas may hold the write under its present version, from before it was sent again.
    seen: Option<AckCount>,
    /// Times that it was sent again above a promise.
    promised: usize,
    /// True once a newer record has made it take another version.
    has_second_version: bool,
}

/// Result of a write-back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WrittenBack {
    /// As many replicas as needed hold the record.
    Done,
    /// As many hold the record or something newer, and at least one holds something newer.
    Overtaken,
    /// Too many replicas promised a conditional write above it, a moment ago.
    Barred,
}

impl QuorumClient {
    /// Writes a record to W replicas and returns. The other replicas get it afterwards.
    ///
    /// # Errors
    /// [`RequestError`]. After `TooFewAcks` and `Deadline` the write may have happened.
    pub async fn put(&self, write: &Write, deadline: Duration) -> Result<Written, RequestError> {
        self.put_with_deadline(write, self.open_write(), deadline, RetryPolicy::None).await
    }

    /// [`Self::put`], but if too few replicas take the write, it is sent again until the deadline.
    /// It stays the same write, so no repetition can overwrite a write that followed it.
    ///
    /// # Errors
    /// Those of [`Self::put`].
    pub async fn put_with_retries(
        &self,
        write: &Write,
        deadline: Duration,
    ) -> Result<Written, RequestError> {
        self.finish_write(write, self.open_write(), deadline).await
    }

    /// [`Self::put_with_retries`] for a write that has begun. The deadline counts from its beginning.
    ///
    /// # Errors
    /// Those of [`Self::put`].
    pub fn finish_write(
        &self,
        write: &Write,
        open: OpenWrite,
        deadline: Duration,
    ) -> impl Future<Output = Result<Written, RequestError>> {
        self.put_with_deadline(write, open, deadline, RetryPolicy::Pause(AGAIN_PAUSE_MIN))
    }

    async fn put_with_deadline(
        &self,
        write: &Write,
        open: OpenWrite,
        deadline: Duration,
        retry: RetryPolicy,
    ) -> Result<Written, RequestError> {
        let until = open.begun + deadline;
        let put = pin!(self.put_until_settled(write, open, until, retry));
        let put = timeout_at(until, within(child(Internal, "write"), put)).await;
        let put = put.unwrap_or(Err(RequestError::Deadline(deadline)));
        self.metrics.write_latency.record(open.begun.elapsed(), put.is_ok());
        put
    }

    /// Sends the write until it is stored, has lost, or has an unknown outcome. The module has the rules.
    async fn put_until_settled(
        &self,
        write: &Write,
        OpenWrite { begun_micros, sent, .. }: OpenWrite,
        until: Instant,
        mut retry: RetryPolicy,
    ) -> Result<Written, RequestError> {
        self.metrics.writes.fetch_add(1, Ordering::Relaxed);
        let mut context =
            RequestContext::begin(&self.replica_client, &write.key, begun_micros, until);
        check_levels(context.placement().read.quorum, None, write.w)?;
        let needs_version = sent.is_none() && write.timestamp_micros.is_none();
        if needs_version && self.replica_client.membership.time.is_unchecked() {
            Box::pin(self.await_first_clock(write, &context, until, &retry)).await?;
        }
        let mut course = self.begin_course(write, sent).await?;
        let mut lowered = self.lowered(&context);
        loop {
            let Course { version, source, newer, .. } = course;
            let w = write.w.or(lowered.filter(|_| context.may_lower()));
            if w != write.w {
                self.metrics.lowered.fetch_add(1, Ordering::Relaxed);
            }
            let record = write.record(version);
            let mut outcome =
                self.send_until_votes_count(&context, &record, w.into(), (source, newer)).await;
            if course.has_second_version
                && let WriteOutcome::Superseded(newest) = outcome
            {
                let sent = Sent { write, version, newest };
                outcome = Box::pin(self.check_winner(sent, &context, w.into())).await;
            }
            match outcome {
                WriteOutcome::Done => return Ok(Written { version, won: true }),
                WriteOutcome::Superseded(winner) if newer == OnNewer::Settles => {
                    return Ok(Written { version: winner, won: false });
                }
                // It is still the same write. It keeps its version, and what it learnt about other writes.
                WriteOutcome::LayoutChanged(stored) => {
                    context = context.begin_again(&self.replica_client)?;
                    course.note(stored);
                }
                WriteOutcome::TooFew(mut few) => {
                    course.note(few.stored);
                    if write.w.is_none() && w != Some(1) && context.may_lower() && !few.busy {
                        lowered = Some(1);
                        continue;
                    }
                    let Some(pause) = retry.next_pause(until) else {
                        self.replica_client.add_cause(context.writers(), &mut few.reason);
                        return Err(few.into_write_error());
                    };
                    tracing::debug!(?version, "a write is sent again: {}", few.reason);
                    sleep(pause).await;
                    context = context.once_more(&self.replica_client);
                }
                WriteOutcome::InDoubt(count) => {
                    return Box::pin(self.settle_doubt(write, version, count, until)).await;
                }
                // See the module: under another version, the write could come back on top of those
                // that followed it.
                _ if let Some(count) = course.seen => {
                    return Box::pin(self.settle_doubt(write, version, count, until)).await;
                }
                WriteOutcome::Changed(newest) => {
                    let sent = Sent { write, version, newest };
                    return self.put_beside_changes(sent, context, &mut retry).await;
                }
                // A promise is not a record, so there is nothing that this write could settle for.
                WriteOutcome::Promised(_) if course.promised == PROMISED_MAX => {
                    return Err(RequestError::Contended);
                }
                WriteOutcome::Promised(ballot) => {
                    course.promised += 1;
                    course.version = self.above(ballot).await?;
                }
                WriteOutcome::Superseded(winner) => {
                    (course.version, course.newer) = (self.above(winner).await?, OnNewer::Settles);
                    course.has_second_version = true;
                }
            }
        }
    }

    /// Gives a write its first version. `sent` is the one under which a replica may hold it already.
    async fn begin_course(
        &self,
        write: &Write,
        sent: Option<Version>,
    ) -> Result<Course, RequestError> {
        let version = match (sent, write.timestamp_micros) {
            (Some(version), _) => version,
            (None, Some(micros)) => {
                let unstamped = write.head(Version::ZERO);
                let content_type = write.content_type.as_deref();
                let origin = Record::client_origin(&unstamped, content_type, &write.value);
                let version = Version { micros, origin };
                self.clock.check(version)?;
                version
            }
            (None, None) => {
                self.check_clock()?;
                self.issue().await?
            }
        };
        // A client's own timestamp is never changed, so anything newer wins.
        let (source, newer) = match write.timestamp_micros {
            Some(_) => (VersionSource::Client, OnNewer::Settles),
            None => (VersionSource::Own, OnNewer::Refuses),
        };
        let seen = sent.map(|_| AckCount { got: 0, need: 1 });
        Ok(Course { version, source, newer, seen, promised: 0, has_second_version: false })
    }

    /// Ends a write that `count` replicas may have shown, and that something newer has overtaken.
    async fn settle_doubt(
        &self,
        write: &Write,
        version: Version,
        count: AckCount,
        until: Instant,
    ) -> Result<Written, RequestError> {
        let later = self.later_write(write, version, until).await;
        later.map(|version| Written { version, won: false }).ok_or_else(|| in_doubt(count))
    }

    /// The version of a plain write that this process issued after `version`, and that is complete now. A
    /// write in doubt may settle for it, because the two are certainly concurrent.
    async fn later_write(
        &self,
        write: &Write,
        version: Version,
        until: Instant,
    ) -> Option<Version> {
        if write.w.is_some() || write.timestamp_micros.is_some() {
            return None;
        }
        let found_micros = self.clock.now_micros();
        let newest = self.get_settled(&write.key, until).await.ok()??;
        let later = newest.version();
        if later.origin != version.origin || later <= version || newest.root().is_some() {
            return None;
        }
        let left = until.saturating_duration_since(Instant::now());
        self.repair(newest, found_micros, left).await.ok().map(|()| later)
    }

    /// Issues a version of this process above another one.
    pub(super) async fn above(&self, other: Version) -> Result<Version, RequestError> {
        self.metrics.restamps.fetch_add(1, Ordering::Relaxed);
        let own = self.issue().await?;
        // Another clock or timestamp is ahead. That concerns only this key.
        Ok(if own > other { own } else { self.clock.just_above(other) })
    }

    /// Writes a record as it is to W replicas of each set, because it was found damaged elsewhere.
    /// `found_micros` is this node's time from before the record was looked for.
    ///
    /// # Errors
    /// [`RequestError`]; then some replicas may have it.
    pub async fn repair(
        &self,
        record: Record,
        found_micros: u64,
        deadline: Duration,
    ) -> Result<(), RequestError> {
        let until = Instant::now() + deadline;
        let work = async {
            let mut context =
                RequestContext::begin(&self.replica_client, &record.key(), found_micros, until);
            loop {
                match self.write_back(&context, &record, Level::Usual).await {
                    Ok(WrittenBack::Done | WrittenBack::Overtaken) => return Ok(()),
                    Ok(WrittenBack::Barred) => sleep(BARRED_PAUSE).await,
                    Err(Halt::Failed(error)) => return Err(error),
                    Err(Halt::LayoutChanged) => {
                        context = context.begin_again(&self.replica_client)?
                    }
                }
            }
        };
        match timeout_at(until, work).await {
            Ok(result) => result,
            Err(_) => Err(RequestError::Deadline(deadline)),
        }
    }

    /// Writes a record to enough replicas of each set before a read returns it.
    pub(super) async fn write_back(
        &self,
        context: &RequestContext,
        record: &Record,
        level: Level,
    ) -> Result<WrittenBack, Halt<RequestError>> {
        self.metrics.write_backs.fetch_add(1, Ordering::Relaxed);
        let how = (VersionSource::WriteBack, OnNewer::Settles);
        match self.send_until_votes_count(context, record, level, how).await {
            WriteOutcome::Done => Ok(WrittenBack::Done),
            WriteOutcome::Superseded(_) => Ok(WrittenBack::Overtaken),
            WriteOutcome::Promised(_) | WriteOutcome::Changed(_) => Ok(WrittenBack::Barred),
            WriteOutcome::LayoutChanged(_) => Err(Halt::LayoutChanged),
            WriteOutcome::TooFew(TooFew { count: AckCount { got, need }, reason, .. }) => {
                Err(RequestError::TooFewVotes { got, need, reason }.into())
            }
            WriteOutcome::InDoubt(AckCount { got, need }) => {
                let reason = OVERTAKEN.to_owned();
                Err(RequestError::TooFewVotes { got, need, reason }.into())
            }
        }
    }
}

impl RetryPolicy {
    /// The pause before a write is sent again; `None`: it is not.
    fn next_pause(&mut self, until: Instant) -> Option<Duration> {
        let Self::Pause(pause) = self else { return None };
        let this = *pause;
        *pause = (2 * this).min(AGAIN_PAUSE_MAX);
        // Without time for another try, return the real reason. Otherwise the client would only get
        // a timeout.
        (Instant::now() + this < until).then_some(this)
    }
}

impl Course {
    /// Notes what the write must know before it is sent again.
    fn note(&mut self, stored: MaybeStored) {
        match stored {
            MaybeStored::None => {}
            MaybeStored::Some(count) => self.seen = Some(count),
            MaybeStored::Newest(count) => (self.seen, self.newer) = (Some(count), OnNewer::Settles),
        }
    }
}

impl TooFew {
    fn into_write_error(self) -> RequestError {
        let Self { count: AckCount { got, need }, reason, busy, .. } = self;
        match busy {
            true => RequestError::Busy(reason),
            false => RequestError::TooFewAcks { got, need, reason },
        }
    }
}

fn in_doubt(AckCount { got, need }: AckCount) -> RequestError {
    RequestError::TooFewAcks { got, need, reason: OVERTAKEN.to_owned() }
}
