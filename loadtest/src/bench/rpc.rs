//! Tako's own RPC directly to nodes: the reads and writes that a serving node sends to a replica.
//!
//! In: one request of a worker. Out: its [`Outcome`]. All workers of a thread share one peer per node, with
//! many calls in flight on its connection, as Tako's own processes do.
//! Invariant: a version is issued after its write began in the ledger. So a write that began after the end
//! of another has the higher version. A key always goes to the same node, because a single replica knows
//! only the writes that it received itself.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use tako_flatbuf::{
    Peer, PeerOptions, Peers, PutOutcome, Record, RecordHead, Request, Response, RpcError,
};
use tako_types::{
    ErrorKind, HybridClock, Key, Kind, NAMESPACE_VALUES, NodeId, StoredKey, SystemClock, Version,
    limits::PARTITIONS_MAX,
};

use super::{
    client_connection::{LineError, Outcome, What},
    ledger::{Ledger, Violation},
    plan::Plan,
    value::{self, Numbers},
};

/// Node name under which the bench connects.
const NODE_NAME: &str = "bench";
/// Attempts at one request while the node reports another epoch.
const EPOCH_TRIES: u32 = 3;

/// Nodes of a target, and the state that all calls to them share.
#[derive(Debug)]
pub(crate) struct Nodes {
    nodes: Vec<Node>,
    clock: HybridClock,
    /// Highest time among foreign versions that were ahead of the clock. New versions come after it.
    ahead_micros: AtomicU64,
    prefix: String,
    partitions_log2: u32,
}

#[derive(Debug)]
struct Node {
    address: String,
    /// Epoch number that the node last reported; 0 before that.
    epoch: AtomicU64,
}

impl Nodes {
    /// Resolves `host:port` addresses. Versions carry an origin made from `seed` and `run`, so no two
    /// benches issue the same version.
    pub(crate) async fn resolve(
        addresses: &[String],
        partitions: u32,
        prefix: &str,
        seed: u64,
        run: u32,
    ) -> anyhow::Result<Arc<Self>> {
        ensure!(!addresses.is_empty(), "--protocol rpc needs --rpc HOST:PORT");
        ensure!(
            partitions.is_power_of_two() && partitions <= PARTITIONS_MAX,
            "--partitions is a power of two, 1 to {PARTITIONS_MAX}"
        );
        let mut nodes = Vec::new();
        for address in addresses {
            let found = tokio::net::lookup_host(address).await;
            let mut found = found.with_context(|| format!("resolve {address}"))?;
            ensure!(found.next().is_some(), "{address} has no address");
            // Keeps the name, because certificates are issued for names.
            nodes.push(Node { address: address.clone(), epoch: AtomicU64::new(0) });
        }
        let origin = Numbers::new(seed ^ (u64::from(run) << 32)).next();
        Ok(Arc::new(Self {
            nodes,
            clock: HybridClock::new(Arc::new(SystemClock), origin, 0),
            ahead_micros: AtomicU64::new(0),
            prefix: prefix.to_owned(),
            partitions_log2: partitions.ilog2(),
        }))
    }

    /// Issues a version above all versions that replaced writes of this run.
    fn next_version(&self) -> Version {
        let next = self.clock.next();
        if self.ahead_micros.load(Ordering::Relaxed) < next.micros {
            return next;
        }
        Version { micros: self.ahead_micros.fetch_add(1, Ordering::Relaxed) + 1, ..next }
    }

    /// Key that `PUT /values/<prefix><index>` addresses.
    fn key(&self, index: u64) -> StoredKey {
        let bytes = Bytes::from(format!("{}{index:08}", self.prefix));
        Key::new(NAMESPACE_VALUES, bytes).expect("prefixes are short, see `plan`").stored()
    }
}

/// Makes the peers of one thread. Their connections belong to its runtime.
pub(crate) fn peers(plan: &Plan) -> Peers {
    let usual = PeerOptions::new(NodeId::new(NODE_NAME));
    // Each worker has one call in flight, and the client must refuse none of them.
    let calls_max = usual.calls_max.max(plan.connections);
    Peers::new(plan.credentials.network(), PeerOptions { calls_max, ..usual })
}

/// RPC calls of one worker.
#[derive(Debug)]
pub(crate) struct Caller {
    nodes: Arc<Nodes>,
    /// One peer per node, in the same order.
    peers: Vec<Arc<Peer>>,
    /// The value being written.
    writing: Vec<u8>,
    /// The value read last; kept while its outcome is in use.
    reading: Bytes,
}

impl Caller {
    /// Makes a caller without connecting.
    pub(crate) fn new(nodes: &Arc<Nodes>, peers: &Peers) -> Self {
        let peers = nodes.nodes.iter().map(|node| peers.get(&node.address)).collect();
        Self { nodes: nodes.clone(), peers, writing: Vec::new(), reading: Bytes::new() }
    }

    /// Sends a request to the key's node and waits for the answer.
    pub(crate) async fn call(
        &mut self,
        plan: &Plan,
        ledger: &Ledger,
        what: What,
    ) -> Result<Outcome<'_>, LineError> {
        let key = self.nodes.key(what.key());
        let partition = key.partition(self.nodes.partitions_log2);
        let at = usize::try_from(what.key() % self.peers.len() as u64).unwrap_or(0);
        let (ticket, bytes) = match what {
            What::Write { ticket, bytes } => (ticket, bytes),
            What::Read { .. } => {
                let answer = self.ask(plan, at, Request::Get { partition, key }).await?;
                return Ok(self.read(answer));
            }
            // The plan refuses these operations for RPC.
            What::Scan(_) | What::Change { .. } => {
                return Ok(Outcome::NotDone("not supported over RPC".to_owned()));
            }
        };
        self.writing.clear();
        value::append(&mut self.writing, ledger.header(ticket), plan.seed, bytes);
        let version = self.nodes.next_version();
        let head = RecordHead { version, kind: Kind::Value, expires_at_micros: 0, flags: 0 };
        let record = Record::encode(&key, head, None, &self.writing);
        let answer = self
            .ask(
                plan,
                at,
                Request::Put { partition, record, repair: false, until_micros: 0, known: 0 },
            )
            .await?;
        Ok(self.written(version, answer))
    }

    /// Sends one request in the node's own epoch, within the plan's timeout. The inner error is the node's
    /// answer.
    async fn ask(
        &self,
        plan: &Plan,
        at: usize,
        request: Request,
    ) -> Result<Result<Response, RpcError>, LineError> {
        let (peer, epoch) = (&self.peers[at], &self.nodes.nodes[at].epoch);
        let start = Instant::now();
        let mut tries = 1;
        let error = loop {
            let said = epoch.load(Ordering::Relaxed);
            let left = plan.timeout.saturating_sub(start.elapsed());
            let error = match peer.call(said, left, request.clone()).await {
                Ok(response) => return Ok(Ok(response)),
                Err(error) => error,
            };
            if error.kind != ErrorKind::StaleEpoch || tries == EPOCH_TRIES {
                break error;
            }
            epoch.store(error.detail, Ordering::Relaxed);
            tries += 1;
        };
        match error.kind {
            ErrorKind::Deadline => Err(LineError::Timeout),
            ErrorKind::Unavailable if !peer.is_connected() => Err(LineError::NotConnected),
            ErrorKind::Unavailable | ErrorKind::Closed => Err(LineError::Rpc(error.kind)),
            _ => Ok(Err(error)),
        }
    }

    fn read(&mut self, answer: Result<Response, RpcError>) -> Outcome<'_> {
        match answer {
            Ok(Response::Get { voting: false, .. }) => {
                Outcome::Refused("RPC replica does not serve reads yet".to_owned())
            }
            Ok(Response::Get { record, .. }) => {
                let now = self.nodes.clock.now_micros();
                let Some(record) = record.filter(|record| record.is_live_at(now)) else {
                    return Outcome::Absent;
                };
                self.reading = record.value();
                Outcome::Found(&self.reading)
            }
            // The record was damaged at the node or in transit. In both cases the value cannot be read.
            Err(error) if error.kind == ErrorKind::Corrupt => Outcome::Wrong(Violation::Damaged),
            other => refused(other),
        }
    }

    fn written(&self, version: Version, answer: Result<Response, RpcError>) -> Outcome<'static> {
        match answer {
            Ok(Response::Put(PutOutcome::Accepted { .. })) => Outcome::Written,
            Ok(Response::Put(
                PutOutcome::Superseded { version: winner }
                | PutOutcome::Changed { version: winner },
            )) => {
                if winner <= version {
                    return Outcome::Wrong(Violation::NotSuperseded { version, winner });
                }
                if winner.origin == version.origin {
                    // An overlapping write of this run won. The result is the same as if this write had
                    // come first.
                    return Outcome::Written;
                }
                // Beyond the allowed drift the clock must not follow, so these writes are still refused.
                if self.nodes.clock.check(winner).is_ok() {
                    self.nodes.ahead_micros.fetch_max(winner.micros, Ordering::Relaxed);
                }
                Outcome::Refused("RPC superseded by another writer".to_owned())
            }
            other => refused(other),
        }
    }
}

fn refused(answer: Result<Response, RpcError>) -> Outcome<'static> {
    Outcome::Refused(match answer {
        Ok(_) => "RPC answer of the wrong type".to_owned(),
        // Only the kind is counted, because error texts vary without limit.
        Err(error) => format!("RPC {:?}", error.kind),
    })
}
