//! Reaches replicas: this process's own engine directly, every other node by RPC.
//!
//! Every call carries an epoch. A node that has a newer configuration refuses the call, and its
//! refusal names the newer epoch.
//! - [`ReplicaClient::call`] is for requests that mean the same under any configuration. It fetches
//!   the newer configuration and sends the request again.
//! - [`ReplicaClient::call_reader`] does the same, but only while that configuration has the node among a key's readers.
//! - [`ReplicaClient::call_under`] is for a part of a client's request, which one configuration governs from
//!   beginning to end. It sends once. `replication/request_context.rs` decides what a refusal means.
//!
//! Each call reports to the membership whether the node answered.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU16, Ordering},
    },
    time::Duration,
};

use futures::future::BoxFuture;
use tako_budget::Budget;
use tako_flatbuf::{Callee, NodeState, Peers, Request, RequestClass, Response, RpcError};
use tako_types::{
    ClusterId, ErrorKind, Incarnation, NodeId, StoredKey, config::Published, limits::CALL_DEADLINE,
};
use tokio::time::Instant;

use crate::{
    configuration::ConfigCell,
    local::LocalReplica,
    membership::{Membership, PeerStatus},
    passed_time::{SteadyTime, agreed},
    traced,
};

/// The way to all replicas; see the module.
pub struct ReplicaClient {
    /// This process: the id of a node or of a proxy.
    pub me: NodeId,
    /// The configuration in force.
    pub config: Arc<ConfigCell>,
    /// State of the other nodes.
    pub membership: Arc<Membership>,
    peers: Arc<Peers>,
    local: OnceLock<Box<dyn LocalReplica>>,
    steady: SteadyTime,
    http_port: AtomicU16,
    /// The last configuration that a node sent, and its number. All running requests learn of a new one at once,
    /// but only one decodes it.
    fetched: tokio::sync::Mutex<(bytes::Bytes, u64)>,
}

impl ReplicaClient {
    /// A client of process `me` over `peers`.
    #[must_use]
    pub fn new(
        me: NodeId,
        config: Arc<ConfigCell>,
        membership: Arc<Membership>,
        peers: Arc<Peers>,
    ) -> Arc<Self> {
        Arc::new(Self {
            me,
            config,
            membership,
            peers,
            local: OnceLock::new(),
            steady: SteadyTime::default(),
            http_port: AtomicU16::new(0),
            fetched: tokio::sync::Mutex::default(),
        })
    }

    /// Makes `replica` the one of this process.
    pub fn attach(&self, replica: impl LocalReplica) {
        let _ = self.local.set(Box::new(replica));
    }

    /// The replica of this process, if it is a node.
    #[must_use]
    pub fn local(&self) -> Option<&dyn LocalReplica> {
        self.local.get().map(Box::as_ref)
    }

    /// The replica of this process, if that is `node`.
    #[must_use]
    pub fn local_as(&self, node: &NodeId) -> Option<&dyn LocalReplica> {
        self.local().filter(|_| *node == self.me)
    }

    /// This process's memory for work in progress. That of a proxy has no limit until it is resized.
    #[must_use]
    pub fn budget(&self) -> &Budget {
        self.peers.budget()
    }

    /// Port where clients reach this process by HTTP; 0: none.
    pub fn http_port(&self) -> u16 {
        self.http_port.load(Ordering::Relaxed)
    }

    /// Sets the port where clients reach this process by HTTP, which gossip reports to the nodes.
    pub fn set_http_port(&self, port: u16) {
        self.http_port.store(port, Ordering::Relaxed);
    }

    /// The cluster whose data is read and written; `None` until a node was reached.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        if let Some(local) = self.local.get() {
            return Some(local.cluster());
        }
        let current = self.config.current();
        current.cluster_id().or_else(|| {
            let mut addresses = current.nodes().filter_map(|node| current.rpc_address(&node.id));
            addresses.find_map(|at| self.peers.get(at).remote()?.cluster)
        })
    }

    /// Describes the process that answers at the address of `node`, if it is another one.
    #[must_use]
    pub fn stranger_at(&self, node: &NodeId) -> Option<String> {
        let current = self.config.current();
        self.peers.get(current.rpc_address(node)?).stranger(Callee::of(&current, node))
    }

    /// The time that has surely passed when this machine's clock shows `now_micros` (`passed_time.rs`).
    #[must_use]
    pub fn passed_micros(&self, now_micros: u64) -> u64 {
        let (own, current) = (self.steady.confirm(now_micros), self.config.current());
        let mut others = current.nodes().filter(|node| node.id != self.me).peekable();
        if others.peek().is_none() {
            return own;
        }
        agreed(own, others.filter_map(|node| self.membership.clock_micros(&node.id)).collect())
    }

    /// True if a plus sign in an address stands for a space; `None` while that is not known.
    #[must_use]
    pub fn plus_is_space(&self) -> Option<bool> {
        let configured = self.config.current().config.cluster.plus_is_space;
        configured.or_else(|| self.cluster().map(ClusterId::plus_is_space))
    }

    /// The time for which the feed keeps changes; `None` while it is off.
    #[must_use]
    pub fn changes_kept(&self) -> Option<Duration> {
        self.config.current().config.cluster.changes_of(self.cluster())
    }

    /// The time for which the past of the whole cluster is kept; `None` while none is.
    #[must_use]
    pub fn history(&self) -> Option<Duration> {
        self.config.current().config.cluster.history_of(self.cluster())
    }

    /// The time between two steps; `None` while the log is off.
    #[must_use]
    pub fn step_interval(&self) -> Option<Duration> {
        self.config.current().config.cluster.step_interval_of(self.cluster())
    }

    /// True if `node` is this process and has a replica.
    #[must_use]
    pub fn is_local(&self, node: &NodeId) -> bool {
        self.local_as(node).is_some()
    }

    /// Adds the cause to a refusal of `node`, if that waits for the object store.
    #[must_use]
    pub fn with_cause(&self, node: &NodeId, mut refusal: RpcError) -> RpcError {
        if refusal.kind == ErrorKind::Unavailable {
            self.add_cause([node], &mut refusal.message);
        }
        refusal
    }

    /// Names the first of `nodes` that waits for the object store before it serves, unless `reason` names one. The
    /// store's own error stays out, because clients get this text.
    pub(crate) fn add_cause<'a>(
        &self,
        nodes: impl IntoIterator<Item = &'a NodeId>,
        reason: &mut String,
    ) {
        const WAITS: &str = "waits for the object store";
        if let Some(node) = nodes.into_iter().find(|node| self.waits_for_store(node))
            && !reason.ends_with(WAITS)
        {
            *reason = format!("{reason}; {node} {WAITS}");
        }
    }

    fn waits_for_store(&self, node: &NodeId) -> bool {
        let is_early = |state| matches!(state, NodeState::Starting | NodeState::Recovering);
        if let Some(local) = self.local_as(node) {
            return is_early(local.state()) && local.store_fault().is_some();
        }
        let waits = |peer: &PeerStatus| {
            peer.is_live() && is_early(peer.state) && peer.store_fault.is_some()
        };
        self.membership.with(node, waits) == Some(true)
    }

    /// Sends a request to a node under the configuration in force, and awaits the answer.
    ///
    /// # Errors
    /// [`RpcError`]: the node's own, or `Unavailable` or `Deadline` if it did not answer in time.
    pub async fn call(
        &self,
        node: &NodeId,
        deadline: Duration,
        request: Request,
    ) -> Result<Response, RpcError> {
        self.call_reader(node, None, deadline, request).await
    }

    /// [`Self::call`] for work that belongs at a replica from which `key` is read. A node that has lost the key in a
    /// move never gets it under a configuration that says so, however old the one was by which the caller chose it.
    /// Without a key, any node may get it.
    ///
    /// # Errors
    /// Those of [`Self::call`]; one that did nothing if the key has moved.
    pub async fn call_reader(
        &self,
        node: &NodeId,
        key: Option<&StoredKey>,
        deadline: Duration,
        request: Request,
    ) -> Result<Response, RpcError> {
        if let Some(local) = self.local_as(node) {
            return in_time(deadline, local.call(request)).await;
        }
        let send = || async {
            let current = self.config.current();
            let placement =
                key.map(|key| current.placement(key.partition(current.partitions_log2())));
            if placement.is_some_and(|it| !it.read.nodes.contains(node)) {
                return Err(RpcError::nothing_done(format!(
                    "the data have moved away from {node}"
                )));
            }
            self.remote(&current, node, deadline, &request).await
        };
        match send().await {
            Err(error) if error.kind == ErrorKind::StaleEpoch => {
                if error.detail > self.config.epoch().number {
                    self.fetch_configuration(node).await;
                }
                send().await
            }
            answer => answer,
        }
    }

    /// Sends a request once, under the configuration `document`.
    ///
    /// # Errors
    /// [`RpcError`]; `StaleEpoch` if the node has a newer configuration. This process can refuse
    /// too, because it may have adopted a newer one since `document` was taken.
    pub(crate) async fn call_under(
        &self,
        document: &Published,
        node: &NodeId,
        deadline: Duration,
        request: &Request,
    ) -> Result<Response, RpcError> {
        match self.local_as(node) {
            Some(local) => {
                in_time(deadline, local.call_under(document.epoch.number, request)).await
            }
            None => self.remote(document, node, deadline, request).await,
        }
    }

    fn remote<'a>(
        &'a self,
        document: &'a Published,
        node: &'a NodeId,
        deadline: Duration,
        request: &'a Request,
    ) -> BoxFuture<'a, Result<Response, RpcError>> {
        Box::pin(async move {
            let Some(address) = document.rpc_address(node) else {
                if document.node(node).is_some() {
                    return Err(RpcError::nothing_done("the cluster sleeps until a node joins"));
                }
                let text = format!("{node} is not in configuration {}", document.epoch);
                return Err(RpcError::new(ErrorKind::StaleEpoch, text));
            };
            let peer = self.peers.get(address);
            let may_wait = request.class() == RequestClass::Background;
            let asked = request.is_timed().then(Instant::now);
            let callee = Callee::of(document, node);
            let answer = traced::ask(&peer, callee, document.epoch.number, deadline, request).await;
            let silent = match answer.as_ref().map_err(|error| error.kind) {
                Err(ErrorKind::Deadline) => true,
                // "Unavailable" sent by the node is an answer; a broken connection or a stranger is not.
                Err(ErrorKind::Unavailable) => {
                    !peer.is_connected_for(request) || peer.stranger(callee).is_some()
                }
                _ => false,
            };
            match silent {
                false => self.membership.on_answer(node, asked),
                // A node runs background calls when clients leave it time, so a late answer does not
                // mean a failure.
                true if may_wait && peer.is_connected() => {}
                true => self.membership.on_failure(node),
            }
            answer
        })
    }

    /// Refuses an answer from a data folder that a newer folder of the same node has replaced. All
    /// records of the old folder were covered, refilled or deleted since, and must not come back.
    ///
    /// `covered` is the incarnation that the snapshot's coverage names.
    ///
    /// # Errors
    /// `Conflict`. The node notices by itself, and continues as a new folder.
    pub fn check_folder(
        &self,
        node: &NodeId,
        answered: Incarnation,
        covered: Incarnation,
    ) -> Result<(), RpcError> {
        let known = self.membership.incarnation(node).unwrap_or_default().max(covered);
        if known <= answered {
            return Ok(());
        }
        let text =
            format!("{node} uses data folder {answered}, but folder {known} has replaced it");
        Err(RpcError::new(ErrorKind::Conflict, text))
    }

    /// Fetches a newer configuration from a node and adopts it. The [`ConfigCell`] logs failures.
    pub fn fetch_configuration<'a>(&'a self, node: &'a NodeId) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            self.config.adopt_staged().await;
            let current = self.config.current();
            let request = Request::Configuration { above: current.epoch.number };
            let answer = self.remote(&current, node, CALL_DEADLINE, &request).await;
            let Ok(Response::Configuration { document: Some(document), .. }) = answer else {
                return;
            };
            let mut fetched = self.fetched.lock().await;
            if fetched.0 == document && fetched.1 <= self.config.epoch().number {
                return;
            }
            match Published::decode(&document) {
                Ok(decoded) => {
                    *fetched = (document, decoded.epoch.number);
                    self.config.offer(decoded).await;
                }
                Err(error) => tracing::warn!(%node, "cannot read its configuration: {error}"),
            }
        })
    }
}

/// The answer of this process's own replica, or an error after `deadline`.
async fn in_time<T>(
    deadline: Duration,
    answer: impl Future<Output = Result<T, RpcError>>,
) -> Result<T, RpcError> {
    match tokio::time::timeout(deadline, answer).await {
        Ok(answer) => answer,
        Err(_) => Err(RpcError::new(ErrorKind::Deadline, "this node took too long")),
    }
}
