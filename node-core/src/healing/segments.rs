//! Makes a segment whole again after some of its parts were lost, as with more disks than the cluster tolerates.
//!
//! | lost | cure |
//! |---|---|
//! | pages of the head | the head goes back to its newest whole point, or to the stored head |
//! | the head that dropped pages, but not their tombstones | the pages come back from the snapshot |
//! | a point of the history, or its pages | a tombstone, so that it reads like an expired point |
//! | a list of points | a new list, with the points that the stored head names |
//!
//! Invariants:
//! - A part counts as lost only if a read would find none: all replicas lack it, or a majority that votes.
//! - A cure has a version just above the record that it replaces. So every later write wins against it, and two nodes
//!   may cure a segment at once. It spreads as a repair, which needs no majority.
//!
//! A refill calls this before the node votes, and the snapshotter for each head that a step has left out. Reasons:
//! docs/decisions/0038-lost-parts.md.

mod past;
mod search;

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use tako_flatbuf::{PutOutcome, Record, RecordHead, Request, Response, RpcError, SegmentHead};
use tako_types::{
    DELETED_SEGMENT_EXPIRY, ErrorKind, KeyMap, Kind, Lsn, NodeId, PartitionId, StoredKey, Version,
    limits::CALL_DEADLINE,
};
use xxhash_rust::xxh3::xxh3_64;

use self::search::Search;
use crate::{
    engine::Engine,
    replica::rpc_error,
    replica_client::ReplicaClient,
    replication::put_until,
    snapshotter::{head_in, segment_of},
};

/// Segments that a refill checks at the same time.
const AT_ONCE: usize = 8;

/// Mends the segments of one partition.
#[derive(Clone, Copy)]
pub(crate) struct Mender<'a> {
    pub(crate) client: &'a ReplicaClient,
    pub(crate) engine: &'a Engine,
    pub(crate) p: PartitionId,
    /// Replicas that are not asked, because a refill has copied their tails or goes on without them.
    pub(crate) excused: &'a [NodeId],
}

/// The records that make a segment whole, and the loss that they settle.
#[derive(Default)]
struct Cure {
    /// Parts come before the head that names them.
    records: Vec<Record>,
    losses: Vec<String>,
}

impl Mender<'_> {
    /// Mends each segment with a record in this node's tail, which must have the tails of all other replicas.
    ///
    /// # Errors
    /// A replica or the store did not answer, so the caller tries again.
    pub(crate) async fn mend_tail(self) -> Result<(), RpcError> {
        let (mut heads, mut after) = (BTreeSet::new(), Some(Lsn(0)));
        while let Some(from) = after {
            let page = self.engine.tail(self.p, from, self.engine.incarnation());
            heads.extend(page.entries.iter().filter_map(|entry| segment_of(&entry.key)));
            after = page.more.then_some(page.upto);
        }
        let mend = |key: StoredKey| async move {
            let newest = self.engine.vote(self.p, &key).await.map_err(rpc_error)?.record;
            self.mend_head(newest, KeyMap::default()).await
        };
        let results: Vec<_> =
            stream::iter(heads).map(mend).buffer_unordered(AT_ONCE).collect().await;
        // Steps report a segment that has no cure.
        let passing = results.into_iter().filter_map(Result::err).find(|it| it.kind.retry());
        passing.map_or(Ok(()), Err)
    }

    /// Mends a segment if it has lost parts. `deletions` are tombstones of its parts that this node may lack.
    ///
    /// # Errors
    /// It is not known yet if parts are lost, or `Corrupt` if no whole head is left.
    pub(crate) async fn mend(
        self,
        key: &StoredKey,
        deletions: KeyMap<Record>,
    ) -> Result<(), RpcError> {
        self.mend_head(self.newest(key).await?, deletions).await
    }

    async fn mend_head(
        self,
        newest: Option<Record>,
        deletions: KeyMap<Record>,
    ) -> Result<(), RpcError> {
        let Some(record) = newest else { return Ok(()) };
        let Some(head) = head_in(&record) else { return Ok(()) };
        // The parts may come back with the right store.
        self.engine.refuse_mismatch(self.p).map_err(rpc_error)?;
        let begun_micros = self.engine.clock().now_micros();
        let cure = Search::begin(self, record, deletions).await?.cure(&head).await?;
        for record in &cure.records {
            self.spread(record, begun_micros).await?;
        }
        cure.losses.into_iter().for_each(|text| self.engine.findings().loss(text));
        Ok(())
    }

    /// Writes a record here, and offers it to the other replicas. Those that miss it get it with the next step.
    async fn spread(self, record: &Record, begun_micros: u64) -> Result<(), RpcError> {
        let (current, me) = (self.client.config.current(), self.engine.node());
        let put = Request::Put {
            partition: self.p,
            record: record.clone(),
            repair: true,
            until_micros: put_until(&current, begun_micros),
            known: 0,
        };
        let own = self.client.call(me, CALL_DEADLINE, put.clone()).await.and_then(Response::put)?;
        if matches!(own, PutOutcome::Promised { .. }) {
            return Err(RpcError::unavailable("a commit is under way"));
        }
        let mut others = current.placement(self.p).writers();
        others.retain(|node| node != me && !self.excused.contains(node));
        let calls = others.iter().map(|node| self.client.call(node, CALL_DEADLINE, put.clone()));
        futures::future::join_all(calls).await;
        Ok(())
    }
}

impl Search<'_> {
    /// Finds the cure for the newest head. It is empty if nothing is lost.
    async fn cure(&mut self, head: &SegmentHead) -> Result<Cure, RpcError> {
        let (name, mut cure) = (self.name(), Cure::default());
        let (kept, replacement) = match self.pages_to_revive(head).await? {
            Some(pages) => {
                cure.losses.extend((!pages.is_empty()).then(|| {
                    format!(
                        "database {name} went back to the state before a lost deletion or commit"
                    )
                }));
                cure.records = pages;
                (Some(head.clone()), None)
            }
            None => {
                let (earlier, record) = self.go_back(head, &mut cure).await?;
                (earlier, Some(record))
            }
        };
        let is_content_changed = !cure.losses.is_empty();
        let gaps = match &kept {
            Some(kept) => self.close_gaps(kept, &mut cure.records).await?,
            None => Vec::new(),
        };
        if !is_content_changed && gaps.is_empty() {
            return Ok(cure);
        }
        // A newer head may have deleted the missing parts during the search.
        let now = self.mender.newest(&self.newest.key()).await?;
        if is_content_changed && now.as_ref() != Some(&self.newest) {
            return Err(RpcError::unavailable("it has changed meanwhile"));
        }
        let now = now.as_ref().and_then(head_in).unwrap_or_default();
        if !is_content_changed && gaps.iter().any(|gap| past::is_kept(&now, gap)) {
            cure.losses.push(format!("database {name} lost some seconds of its history"));
        }
        cure.records.extend(replacement);
        Ok(cure)
    }

    /// The last whole head before a torn one, and the record that puts it in force. `None` deletes the segment.
    async fn go_back(
        &mut self,
        torn: &SegmentHead,
        cure: &mut Cure,
    ) -> Result<(Option<SegmentHead>, Record), RpcError> {
        let (name, key, version) = (self.name(), self.newest.key(), self.newest.version());
        let earlier = match self.newest_whole_point(torn).await? {
            Some(head) => Some((head.history.as_ref().map_or(0, |it| it.since_micros), head)),
            None => self.stored.clone().map(|(version, head)| (version.micros, head)),
        };
        let Some((micros, head)) = earlier else {
            cure.losses.push(format!("database {name} is gone: the store had no commit of it yet"));
            return Ok((None, tombstone_above(&key, version)));
        };
        let Some(pages) = self.pages_to_revive(&head).await? else {
            return Err(RpcError::new(ErrorKind::Corrupt, "the store lacks its pages too"));
        };
        cure.records = pages;
        let seconds = version.micros.saturating_sub(micros).div_ceil(1_000_000);
        cure.losses.push(format!(
            "database {name} went back by up to {seconds} s, to its last commit whose pages are all there"
        ));
        let expires_at_micros = if head.is_deleted() { DELETED_SEGMENT_EXPIRY } else { 0 };
        let fields = RecordHead { version, kind: Kind::Value, expires_at_micros, flags: 0 };
        let record = just_above(&key, fields, &head.encode());
        Ok((Some(head), record))
    }
}

/// A record whose version is just above that in `fields`. Different values get different versions, because readers
/// know a head by its version.
fn just_above(key: &StoredKey, fields: RecordHead, value: &Bytes) -> Record {
    let step = 1 + (xxh3_64(value) >> 32);
    let (origin, carry) = fields.version.origin.overflowing_add(step);
    let version = Version { micros: fields.version.micros + u64::from(carry), origin };
    Record::encode(key, RecordHead { version, ..fields }, None, value)
}

fn tombstone_above(key: &StoredKey, version: Version) -> Record {
    let fields = RecordHead { version, kind: Kind::Tombstone, expires_at_micros: 0, flags: 0 };
    just_above(key, fields, &Bytes::new())
}
