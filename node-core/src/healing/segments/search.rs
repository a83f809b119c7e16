//! Looks for the parts of one segment: on this node, in its snapshot, and at the other replicas.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use futures::future::join_all;
use tako_flatbuf::{
    Record, RecordHead, Request, Response, RpcError, SegmentHead, SegmentIndex, SegmentPart, merge,
};
use tako_types::{KeyMap, Kind, StoredKey, Version, limits::CALL_DEADLINE};

use super::{Mender, just_above};
use crate::{replica::rpc_error, snapshotter::head_in};

/// A search for the parts of one head.
pub(super) struct Search<'a> {
    pub(super) mender: Mender<'a>,
    /// The record of the head.
    pub(super) newest: Record,
    /// The head in the snapshot. Its step had all parts that it names.
    pub(super) stored: Option<(Version, SegmentHead)>,
    deletions: KeyMap<Record>,
    /// The results of [`Self::check_run`], because many points name the same run.
    runs: HashMap<u64, Option<Vec<Record>>>,
    /// The parts that the stored head names, also through its indexes; `None` until they are needed.
    stored_parts: Option<HashSet<u64>>,
}

impl Mender<'_> {
    /// The newest record of a key at all replicas. Fails unless a read would be sure of it.
    pub(super) async fn newest(self, key: &StoredKey) -> Result<Option<Record>, RpcError> {
        let current = self.client.config.current();
        let placement = current.placement(self.p);
        let asked = placement.holders.iter().filter(|node| !self.excused.contains(node));
        let calls = asked.map(|node| async move {
            let get = Request::Get { partition: self.p, key: key.clone() };
            (node, self.client.call(node, CALL_DEADLINE, get).await)
        });
        let (mut records, mut voters, mut silent) = (Vec::new(), 0, None);
        for (node, answer) in join_all(calls.collect::<Vec<_>>()).await {
            match answer {
                Ok(Response::Get { record, voting, .. }) => {
                    records.extend(record);
                    voters += usize::from(voting && placement.read.nodes.contains(node));
                }
                Ok(_) => return Err(RpcError::unexpected_response()),
                Err(error) => {
                    silent = Some(RpcError::new(error.kind, format!("{node}: {}", error.message)));
                }
            }
        }
        let is_majority = placement.read.nodes.len() < 2 * voters;
        if let Some(error) = silent.filter(|_| !is_majority) {
            return Err(error);
        }
        if self.client.config.epoch().number != current.epoch.number {
            return Err(RpcError::unavailable("the configuration has changed meanwhile"));
        }
        Ok(records.into_iter().reduce(merge))
    }

    /// Fails while a replaced node may have the only copy of a record.
    fn check_nobody_away(self) -> Result<(), RpcError> {
        let config = &self.client.config.current().config;
        let away =
            config.active_deployment().away().next().filter(|_| config.prefers_availability());
        away.map_or(Ok(()), |node| Err(RpcError::unavailable(format!("{} is away", node.id))))
    }

    /// The record of a key in this node's view.
    async fn in_snapshot(self, key: &StoredKey) -> Result<Option<Record>, RpcError> {
        self.engine.in_view(self.p, key).await.map_err(rpc_error)
    }
}

impl<'a> Search<'a> {
    pub(super) async fn begin(
        mender: Mender<'a>,
        newest: Record,
        deletions: KeyMap<Record>,
    ) -> Result<Self, RpcError> {
        let stored = mender.in_snapshot(&newest.key()).await?;
        let stored = stored.and_then(|record| Some((record.version(), head_in(&record)?)));
        Ok(Self { mender, newest, stored, deletions, runs: HashMap::new(), stored_parts: None })
    }

    /// The segment's id, for messages.
    pub(super) fn name(&self) -> String {
        String::from_utf8_lossy(self.newest.key().key().bytes()).into_owned()
    }

    pub(super) fn part_key(&self, id: u64) -> StoredKey {
        StoredKey::of_part(self.newest.key().key().bytes(), id)
    }

    /// The record of a part, which may be a tombstone; `None` if it is lost.
    pub(super) async fn part(&self, id: u64) -> Result<Option<Record>, RpcError> {
        let (Mender { engine, p, .. }, key) = (self.mender, self.part_key(id));
        let own = engine.vote(p, &key).await.map_err(rpc_error)?.record;
        let mut found = self.with_deletion(&key, own);
        if found.is_none() {
            found = self.mender.newest(&key).await?;
        }
        if found.is_none() {
            self.mender.check_nobody_away()?;
        }
        Ok(found)
    }

    fn with_deletion(&self, key: &StoredKey, record: Option<Record>) -> Option<Record> {
        record.into_iter().chain(self.deletions.get(key).cloned()).reduce(merge)
    }

    /// The records that bring back the deleted pages of a head; `None` if some of its pages are lost.
    pub(super) async fn pages_to_revive(
        &mut self,
        head: &SegmentHead,
    ) -> Result<Option<Vec<Record>>, RpcError> {
        let mut all = Vec::new();
        for run in &head.parts {
            if !self.runs.contains_key(&run.id) {
                let checked = self.check_run(run).await?;
                self.runs.insert(run.id, checked);
            }
            let Some(Some(revived)) = self.runs.get(&run.id) else { return Ok(None) };
            all.extend(revived.iter().cloned());
        }
        Ok(Some(all))
    }

    /// [`Self::pages_to_revive`] for one run.
    async fn check_run(&mut self, run: &SegmentPart) -> Result<Option<Vec<Record>>, RpcError> {
        let (mut revived, mut ids) = (Vec::new(), vec![run.id]);
        if run.is_index {
            let Some(index) = self.value(run.id, &mut revived).await? else { return Ok(None) };
            // A damaged index is not judged here. Its readers report it.
            let leaves = SegmentIndex::decode(&index).unwrap_or_default().parts;
            ids = leaves.into_iter().map(|(id, _)| id).collect();
        }
        for id in ids {
            // Stored parts may have gigabytes, so they are not read. A new index takes most of them over.
            let needs_look =
                !self.is_stored_part(id).await? || self.is_deleted_since_step(id).await?;
            if needs_look && self.value(id, &mut revived).await?.is_none() {
                return Ok(None);
            }
        }
        Ok(Some(revived))
    }

    async fn is_stored_part(&mut self, id: u64) -> Result<bool, RpcError> {
        if self.stored_parts.is_none() {
            let runs = self.stored.as_ref().map_or(&[][..], |(_, head)| &head.parts);
            let mut parts = HashSet::new();
            for run in runs {
                parts.insert(run.id);
                if run.is_index
                    && let Some(index) = self.mender.in_snapshot(&self.part_key(run.id)).await?
                {
                    let leaves = SegmentIndex::decode(&index.value()).unwrap_or_default().parts;
                    parts.extend(leaves.into_iter().map(|(leaf, _)| leaf));
                }
            }
            self.stored_parts = Some(parts);
        }
        Ok(self.stored_parts.as_ref().is_some_and(|parts| parts.contains(&id)))
    }

    async fn is_deleted_since_step(&self, id: u64) -> Result<bool, RpcError> {
        let (Mender { engine, p, .. }, key) = (self.mender, self.part_key(id));
        let (mut own, _) = engine.fetch(p, std::slice::from_ref(&key)).await.map_err(rpc_error)?;
        Ok(self.with_deletion(&key, own.pop()).is_some_and(|it| it.kind() == Kind::Tombstone))
    }

    /// The value of a part. If only the snapshot still has it, `revived` gets the record that brings it back.
    async fn value(&self, id: u64, revived: &mut Vec<Record>) -> Result<Option<Bytes>, RpcError> {
        let Some(record) = self.part(id).await? else { return Ok(None) };
        if record.kind() == Kind::Value {
            return Ok(Some(record.value()));
        }
        let key = record.key();
        let stored = self.mender.in_snapshot(&key).await?;
        let Some(stored) = stored.filter(|it| it.kind() == Kind::Value) else { return Ok(None) };
        let fields = RecordHead { version: record.version(), ..*stored.head() };
        revived.push(just_above(&key, fields, &stored.value()));
        Ok(Some(stored.value()))
    }
}
