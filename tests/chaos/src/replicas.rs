//! Contents of a single replica, read over Tako's own RPC. HTTP cannot do this, because any replica may
//! answer a read with `r=1`.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, bail};
use bytes::Bytes;
use tako_checkers::{Answer, Dump, Version};
use tako_flatbuf::{
    Peer, PeerOptions, PutOutcome, Record, RecordHead, Request, Response, RpcError, TcpNetwork,
};
use tako_types::{
    Clock as _, ErrorKind, Key, Kind, NAMESPACE_VALUES, NodeId, StoredKey, SystemClock,
};

use crate::{
    client::number,
    cluster::{Cluster, Member, PARTITIONS_LOG2},
    notes::Notes,
};

/// Node name under which this program connects.
const NAME: &str = "chaos";
/// Longest wait for an answer; above the time that a replica waits for the store.
const PATIENCE: Duration = Duration::from_secs(10);
/// Attempts for one answer. The first may only report the epoch, and a read of the store may hang after an
/// outage.
const TRIES: usize = 6;

/// Returns the key in its stored form.
///
/// # Errors
/// The name is not a valid key.
pub fn stored(name: &str) -> anyhow::Result<StoredKey> {
    Ok(Key::new(NAMESPACE_VALUES, Bytes::copy_from_slice(name.as_bytes()))?.stored())
}

/// RPC client of one node.
#[derive(Debug)]
pub struct Replica {
    id: String,
    peer: Peer,
    epoch: AtomicU64,
}

impl Replica {
    /// Makes a client without connecting.
    #[must_use]
    pub fn new(node: &Member) -> Self {
        let options = PeerOptions::new(NodeId::new(NAME));
        let peer = Peer::new(Arc::new(TcpNetwork), &node.rpc, options);
        Self { id: node.id.clone(), peer, epoch: AtomicU64::new(0) }
    }

    async fn call(&self, request: Request) -> Result<Response, RpcError> {
        let said = self.epoch.load(Ordering::Relaxed);
        match self.peer.call(said, PATIENCE, request.clone()).await {
            Err(error) if error.kind == ErrorKind::StaleEpoch => {
                self.epoch.store(error.detail, Ordering::Relaxed);
                self.peer.call(error.detail, PATIENCE, request).await
            }
            other => other,
        }
    }

    /// Returns the replica's own record of a key.
    ///
    /// # Errors
    /// The replica does not answer, or does not vote.
    pub async fn vote(&self, name: &str) -> anyhow::Result<Option<Record>> {
        let key = stored(name)?;
        let request = Request::Get { partition: key.partition(PARTITIONS_LOG2), key };
        let mut tries = 1;
        loop {
            match self.call(request.clone()).await {
                Ok(Response::Get { record, voting: true, .. }) => return Ok(record),
                Ok(other) => bail!("{} answered {name} with {other:?}", self.id),
                Err(error) if tries == TRIES => bail!("{}: {name}: {error}", self.id),
                Err(_) => tries += 1,
            }
        }
    }

    /// Writes a record to this replica alone; returns true if the replica accepted it.
    ///
    /// # Errors
    /// The replica does not answer.
    pub async fn put(&self, name: &str, value: &[u8]) -> anyhow::Result<bool> {
        let key = stored(name)?;
        let version = tako_types::Version { micros: SystemClock.now_micros(), origin: 1 };
        let head = RecordHead { version, kind: Kind::Value, expires_at_micros: 0, flags: 0 };
        let record = Record::encode(&key, head, None, value);
        let partition = key.partition(PARTITIONS_LOG2);
        match self
            .call(Request::Put { partition, record, repair: false, until_micros: 0, known: 0 })
            .await
        {
            Ok(Response::Put(PutOutcome::Accepted { .. })) => Ok(true),
            Ok(other) => bail!("{} answered {other:?}", self.id),
            Err(error) if error.kind == ErrorKind::Deadline => Err(error).context("no answer"),
            Err(_) => Ok(false),
        }
    }
}

/// Answer that a client would get for this record at the time `now_micros`.
#[must_use]
pub fn answer(record: Option<&Record>, now_micros: u64) -> Answer {
    let Some(record) = record else { return Answer::Absent { version: None } };
    let version = Version::new(record.version().micros, record.version().origin);
    if record.is_live_at(now_micros) {
        Answer::Found { value: number(&record.value()), version }
    } else {
        Answer::Absent { version: Some(version) }
    }
}

/// Collects the answers of every single node for every key. All answers are as of one moment, because a
/// value that expires between two nodes would look like a difference.
///
/// # Errors
/// A node does not answer.
pub async fn dumps(cluster: &Cluster, notes: &Notes, keys: &[String]) -> anyhow::Result<Vec<Dump>> {
    let mut dumps = Vec::new();
    let (asked_at, now_micros) = (notes.micros(), SystemClock.now_micros());
    for node in &cluster.nodes {
        let replica = Replica::new(node);
        let mut dump = Dump { replica: node.id.clone(), asked_at, ..Dump::default() };
        for key in keys {
            let record = replica.vote(key).await?;
            dump.answers.insert(key.clone(), answer(record.as_ref(), now_micros));
        }
        let status =
            cluster.own_status(node).await.with_context(|| format!("{} is gone", node.id))?;
        let held = status["held"].as_array().cloned().unwrap_or_default();
        dump.uncovered = held.iter().filter_map(|p| p["uncovered"].as_u64()).sum();
        dump.answered_at = notes.micros();
        dumps.push(dump);
    }
    Ok(dumps)
}
