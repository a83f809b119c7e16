//! A plain write that met a conditional write of its key. It ends like a conditional write without
//! a condition.
//!
//! Replicas may hold the plain write under the version that it was sent with. There are two cases:
//! - The conditional write saw it. If the plain write got a version above that, it would happen twice.
//!   Example: a `DELETE` releases a lock, another client takes the lock, and the `DELETE` releases it again.
//! - The conditional write did not see it. Then the plain write would be lost below the other record.
//!
//! So a majority first promises and shows its records. The record of a conditional write names the
//! plain write that it goes back to ([`Record::root`]), which tells the two cases apart.

use tako_flatbuf::Record;
use tako_types::{Version, limits::CHANGE_TRIES_MAX};
use tokio::time::{sleep, timeout_at};

use super::{
    BARRED_PAUSE, OVERTAKEN, RetryPolicy, Write, Written, WrittenBack,
    count::{AckCount, MaybeStored, TooFew, WriteOutcome},
};
use crate::replication::{
    QuorumClient, RequestError,
    change::{AcceptOutcome, MajorityRecord, PAUSE_MIN, PromiseRound, give_way},
    request_context::{Halt, Level, RequestContext},
};

/// The write as it was sent when it met the conditional one.
pub(super) struct Sent<'a> {
    pub(super) write: &'a Write,
    pub(super) version: Version,
    /// The version of the conditional write, as far as it is known.
    pub(super) newest: Version,
}

impl QuorumClient {
    /// Checks that a write may count as overwritten by the newer record that it met.
    ///
    /// It may not if reads find a conditional write that missed it. The replicas' answers need not show that one:
    /// an unfinished plain write can hide it, and a replica recognises it only while the record is in memory.
    pub(super) async fn check_winner(
        &self,
        Sent { write, version, newest }: Sent<'_>,
        context: &RequestContext,
        level: Level,
    ) -> WriteOutcome {
        let (set, also) = context.needs(level);
        // Conditional writes may miss a write to fewer replicas, which must not depend on a majority.
        if !set.is_majority() || also.is_some_and(|also| !also.is_majority()) {
            return WriteOutcome::Superseded(newest);
        }
        match self.get_settled(&write.key, context.until).await {
            Ok(Some(found)) if found.root().is_some_and(|root| root < version) => {
                WriteOutcome::Changed(found.version())
            }
            Ok(_) => WriteOutcome::Superseded(newest),
            Err(error) => {
                let count = AckCount { got: 0, need: set.w };
                let reason = format!("a newer record of the key cannot be read: {error}");
                let stored = MaybeStored::Some(count);
                WriteOutcome::TooFew(TooFew { count, reason, busy: false, stored })
            }
        }
    }

    /// Finishes the write. If a conditional write was based on it, it is done already.
    pub(super) async fn put_beside_changes(
        &self,
        sent: Sent<'_>,
        context: RequestContext,
        retry: &mut RetryPolicy,
    ) -> Result<Written, RequestError> {
        // Boxed, because most writes meet no conditional write and do not need it.
        let put = Box::pin(self.put_by_ballots(sent, context, retry));
        put.await.map_err(|error| match error {
            // Replicas may hold the write from before.
            RequestError::TooFewVotes { got, need, reason } => {
                RequestError::TooFewAcks { got, need, reason }
            }
            error => error,
        })
    }

    /// Tries one ballot after the other, as a conditional write does.
    async fn put_by_ballots(
        &self,
        Sent { write, version, newest }: Sent<'_>,
        mut context: RequestContext,
        retry: &mut RetryPolicy,
    ) -> Result<Written, RequestError> {
        let Ok(_turn) = timeout_at(context.until, self.key_locks.of(&write.key)).await else {
            return Err(RequestError::Contended);
        };
        // Versions under which replicas may hold this write.
        let mut own = vec![version];
        let mut below = newest.max(version);
        let mut pause = PAUSE_MIN;
        let mut tries = 0..CHANGE_TRIES_MAX;
        while tries.next().is_some() {
            let ballot = self.above(below).await?;
            below = ballot;
            match self.prepare_all(&context, &write.key, ballot).await {
                Ok(PromiseRound::Promised(held)) => {
                    below = below.max(held.version());
                    let root = held.record.as_ref().and_then(Record::root);
                    // A silent replica may hold this write above that record. Unless the write is made again,
                    // that copy could take effect after the acknowledgement.
                    let is_above_own = own.iter().all(|it| *it < held.version());
                    if is_above_own && root.is_some_and(|root| own.contains(&root)) {
                        if let Some(record) = &held.record
                            && self.stays(&held, write, &context).await
                        {
                            self.reach_level(context, record, write).await?;
                            return Ok(Written { version: held.version(), won: false });
                        }
                        continue;
                    }
                    let record = write.record(ballot);
                    match self
                        .accept_all(&mut context, held.version(), record.clone(), &mut None)
                        .await?
                    {
                        AcceptOutcome::Done => {
                            self.reach_level(context, &record, write).await?;
                            return Ok(Written { version: ballot, won: true });
                        }
                        AcceptOutcome::ByNone { highest } => below = below.max(highest),
                        AcceptOutcome::InDoubt(_) => own.push(ballot),
                    }
                }
                Ok(PromiseRound::Refused(version)) => below = below.max(version),
                Ok(PromiseRound::LayoutChanged) => {
                    context = context.begin_again(&self.replica_client)?
                }
                Err(error @ RequestError::TooFewVotes { .. }) => {
                    let Some(pause) = retry.next_pause(context.until) else {
                        return Err(error);
                    };
                    sleep(pause).await;
                    context = context.once_more(&self.replica_client);
                    tries = 0..CHANGE_TRIES_MAX;
                }
                Err(error) => return Err(error),
            }
            give_way(&mut pause, ballot).await;
        }
        let need = context.needs(write.w.into()).0.w;
        Err(RequestError::TooFewAcks { got: 0, need, reason: OVERTAKEN.to_owned() })
    }

    /// True if a majority holds the record that was based on this write, or something newer.
    async fn stays(&self, held: &MajorityRecord, write: &Write, context: &RequestContext) -> bool {
        held.is_settled
            || self
                .get_settled(&write.key, context.until)
                .await
                .is_ok_and(|found| found.is_some_and(|it| held.version() <= it.version()))
    }

    /// Brings a record that a majority took to as many replicas as the client asked for. A replica that has only
    /// promised something newer does not count, because it still shows its older record.
    async fn reach_level(
        &self,
        mut context: RequestContext,
        record: &Record,
        write: &Write,
    ) -> Result<(), RequestError> {
        if write.w.is_none() {
            return Ok(());
        }
        loop {
            match self.write_back(&context, record, write.w.into()).await {
                Ok(WrittenBack::Done | WrittenBack::Overtaken) => return Ok(()),
                Ok(WrittenBack::Barred) => sleep(BARRED_PAUSE).await,
                Err(Halt::LayoutChanged) => context = context.begin_again(&self.replica_client)?,
                Err(Halt::Failed(error)) => return Err(error),
            }
        }
    }
}
