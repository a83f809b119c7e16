//! `consistency: available`: lowers R and W of plain requests while a majority does not answer.
//!
//! A request begins with the replicas that are not known to fail. If it still gets too few answers, it tries
//! again with one. Steps merge all journals, and purge nothing before every replica has reported. So no other
//! code is needed for replicas that return.

use std::time::Duration;

use bytes::Bytes;
use tako_flatbuf::{ChangeOutcome, Condition, Edit};
use tako_types::{Kind, NodeId, config::ReplicaSet};
use tokio::time::Instant;

use super::{Change, QuorumClient, Read, RequestError, Write, request_context::RequestContext};

impl QuorumClient {
    /// The number of replicas that a request settles for, if that is less than the quorum.
    pub(super) fn lowered(&self, context: &RequestContext) -> Option<usize> {
        if !context.may_lower() {
            return None;
        }
        let is_unknown = |node: &NodeId| {
            !self.replica_client.is_local(node)
                && self.replica_client.membership.read_rank(node) == 2
        };
        let short = |set: &ReplicaSet| {
            let living =
                set.nodes.iter().filter(|node| self.serves(node) || is_unknown(node)).count();
            (living < set.quorum.w).then_some(living.max(1))
        };
        context.placement().write_sets().filter_map(short).min()
    }

    /// [`Self::change_with_retries`], for memcached. Its `delete` is conditional only to tell if there was a value.
    /// So without a majority, it becomes a read and a plain deletion.
    ///
    /// # Errors
    /// Those of [`Self::change`] and [`Self::put`].
    pub async fn change_or_delete(
        &self,
        change: &Change,
        deadline: Duration,
    ) -> Result<ChangeOutcome, RequestError> {
        let (key, until) = (change.key(), Instant::now() + deadline);
        let left = || until.saturating_duration_since(Instant::now());
        let context =
            RequestContext::begin(&self.replica_client, &key, self.clock.now_micros(), until);
        let is_delete = (change.condition(), change.edit(), change.leaves())
            == (&Condition::Present, Edit::Write, Kind::Tombstone);
        if !is_delete || !context.may_lower() {
            return self.change_with_retries(change, deadline).await;
        }
        if self.lowered(&context).is_none()
            && let Ok(outcome) = self.change(change, deadline / 2).await
        {
            return Ok(outcome);
        }
        let found = self.get_with_retries(&Read { key: key.clone(), r: None }, left()).await?;
        // The tombstone is written in any case, because a silent replica may have a value.
        let write = Write {
            key,
            kind: Kind::Tombstone,
            value: Bytes::new(),
            content_type: None,
            flags: 0,
            expires_at_micros: 0,
            timestamp_micros: None,
            w: None,
        };
        let version = self.put_with_retries(&write, left()).await?.version;
        Ok(match found.is_some_and(|it| it.is_live_at(self.clock.now_micros())) {
            true => ChangeOutcome::Done { version, record: None },
            false => ChangeOutcome::Fails { version: None },
        })
    }
}
