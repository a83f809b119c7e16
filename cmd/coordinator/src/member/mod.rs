//! The side of nodes and proxies in automatic changes: they report to the master coordinator.
//!
//! ```text
//! join ─► start ─► report ─► leave ─► (drain) ─► vacate, if it was the last node
//! ```
//! A configured node reports only while it starts, is replaced or takes no writes, or with `autoscale`.
//!
//! Invariants:
//! - A node that has joined once starts without a coordinator.
//! - Reports name the cluster, so a coordinator of another one refuses them (`home.rs` for the first).
//! - The last node deletes its ticket before its place becomes vacant. So it never serves beside its successor.

mod discover;
mod home;
mod leave;
mod ticket;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::future::join_all;
use parking_lot::Mutex;
use tako_flatbuf::Network;
use tako_journal::Identity;
use tako_node_core::{
    configuration::{ConfigSource, Foreign, ask_coordinator},
    node::{Node, NodeError, NodeOptions},
    replication::QuorumClient,
};
use tako_snapshot::Store;
use tako_types::{ClusterId, Latency, NodeId};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::{
    discover::coordinators_at,
    home::{Checked, Home},
    ticket::Saved,
};
pub use self::{home::JoinError, ticket::Ticket};
use crate::automatic::report::{Machine, PATH, Reply, Report, Resources, Started, Usage, Wish};

const EVERY: Duration = Duration::from_secs(2);
/// The interval while this process waits for a change.
const EVERY_WAITING: Duration = Duration::from_millis(250);
const DEADLINE: Duration = Duration::from_secs(1);
/// Time before a joining node logs why it waits. Short waits are normal.
const QUIET: Duration = Duration::from_secs(2);

/// Measures the machine of a node.
pub type Meter = Box<dyn FnMut() -> Option<Resources> + Send>;

/// A node or proxy, as far as the master coordinator is concerned; see the module.
pub struct Member {
    network: Arc<dyn Network>,
    /// Addresses of coordinators. The last known master is the first.
    coordinators: Mutex<Vec<String>>,
    /// The cluster that reports name.
    cluster: Mutex<Option<ClusterId>>,
    id: Option<NodeId>,
    joined: Option<(Machine, Ticket)>,
    /// Replaces the weight of the machine.
    claimed_weight: Mutex<Option<f64>>,
}

impl Member {
    /// A process with this id. For a node that joins, the id is optional and only a preference.
    #[must_use]
    pub fn new(network: Arc<dyn Network>, source: &ConfigSource, id: Option<NodeId>) -> Self {
        let coordinators = match source {
            ConfigSource::Coordinators(addresses) => addresses.clone(),
            ConfigSource::File(_) => Vec::new(),
        };
        Self {
            network,
            coordinators: Mutex::new(coordinators),
            cluster: Mutex::default(),
            id,
            joined: None,
            claimed_weight: Mutex::default(),
        }
    }

    /// Waits until the cluster has a place for this machine, and returns its id. A token in the ticket
    /// replaces that of `machine`. `store` is the one that the node was given, if any.
    ///
    /// # Errors
    /// [`JoinError`].
    pub async fn join(
        &mut self,
        ticket: Ticket,
        mut machine: Machine,
        store: Option<&Store>,
    ) -> Result<NodeId, JoinError> {
        let saved = ticket.saved();
        if let Some(saved) = &saved {
            machine.token.clone_from(&saved.machine.token);
        }
        let is_unchanged = saved.as_ref().is_some_and(|it| it.machine == machine);
        let same_weight = saved.as_ref().filter(|it| it.machine.weight == machine.weight);
        let claimed_weight = same_weight.and_then(|it| it.claimed_weight);
        *self.claimed_weight.lock() = claimed_weight;
        let (mut own, before) = saved.map(|it| (it.id, it.coordinators)).unwrap_or_default();
        let (began, mut logged) = (Instant::now(), None);
        let mut wait = async |reason: Option<String>| {
            if let Some(why) =
                reason.as_ref().filter(|_| QUIET <= began.elapsed() && reason != logged)
            {
                tracing::warn!("cannot join yet: {why}");
                logged = reason;
            }
            sleep(EVERY_WAITING).await;
        };
        let given = self.coordinators();
        let mut found = Vec::new();
        let cluster = loop {
            let home = Home {
                network: &self.network,
                coordinators: self.coordinators(),
                ticket: &ticket,
                store,
            };
            let checked = home.check(own.as_ref()).await?;
            if !matches!(checked, Checked::Joins { .. }) && found.is_empty() {
                found = self.discover(&given, &before).await;
                if !found.is_empty() {
                    continue;
                }
            }
            match (checked, &own) {
                (Checked::Joins { cluster, .. }, None) => break cluster,
                // The check also asks the coordinators of the kept configuration, so the given ones may be gone.
                (Checked::Joins { cluster, coordinators }, Some(_)) => {
                    self.learn(coordinators.into_iter());
                    break cluster;
                }
                (Checked::Later(_), Some(id)) if is_unchanged => {
                    (self.id, self.joined) = (Some(id.clone()), Some((machine, ticket)));
                    return Ok(id.clone());
                }
                (Checked::Later(why) | Checked::Restored(why), _) => wait(Some(why)).await,
            }
        };
        *self.cluster.lock() = cluster.as_ref().map(|cluster| cluster.id);
        if ticket.saved().is_none() {
            ticket.save(&Saved {
                id: None,
                machine: machine.clone(),
                coordinators: Vec::new(),
                claimed_weight,
            })?;
        }
        let (id, wakes) = loop {
            let id = own.clone().or(self.id.clone());
            let report = Report {
                id,
                wish: Wish::Serve,
                machine: Some(self.claimed(&machine)),
                usage: None,
                started: None,
            };
            let reason = match (self.send(&report).await, &own) {
                (Ok(Reply { id: Some(id), is_placed: true, wakes, .. }), _) => break (id, wakes),
                (Ok(reply), _) => {
                    own.take_if(|own| {
                        reply.inherits || reply.id.as_ref().is_some_and(|id| id != own)
                    });
                    reply.refusal
                }
                (Err(_), Some(id)) if is_unchanged => break (id.clone(), false),
                (Err(error), _) => Some(error),
            };
            wait(reason).await;
        };
        if own.as_ref() != Some(&id) {
            // The check saw only the folders of tickets.
            if let Some(own) = ticket.cluster_of(&id)
                && let Some(joined) = cluster.as_ref().filter(|joined| !joined.continues(own))
            {
                let (folder, offered) = (ticket.data_of(&id), joined.id);
                return Err(Foreign::Coordinator { folder, own, offered }.into());
            }
            ticket.retire_folder(&id)?;
            ticket.mark_waking(&id, wakes)?;
        }
        // The operator's permission holds for one start.
        machine.accept_loss = false;
        ticket.save(&Saved {
            id: Some(id.clone()),
            machine: machine.clone(),
            coordinators: if found.is_empty() { before } else { found },
            claimed_weight,
        })?;
        (self.id, self.joined) = (Some(id.clone()), Some((machine, ticket)));
        Ok(id)
    }

    /// Asks the given addresses for coordinators, in case they are nodes. If none tells, those of the last start count.
    /// Returns the ones that were found; they take the place of the addresses that told.
    async fn discover(&self, given: &[String], before: &[String]) -> Vec<String> {
        let told =
            join_all(given.iter().map(|address| coordinators_at(&self.network, address))).await;
        let found =
            Some(told.concat()).filter(|all| !all.is_empty()).unwrap_or_else(|| before.to_vec());
        if let Some(first) = found.first() {
            *self.coordinators.lock() = vec![first.clone()];
            let silent = given.iter().zip(told).filter(|(_, named)| named.is_empty());
            self.learn(found.iter().chain(silent.map(|(address, _)| address)).cloned());
        }
        found
    }

    /// The addresses of the coordinators.
    #[must_use]
    pub fn coordinators(&self) -> Vec<String> {
        self.coordinators.lock().clone()
    }

    /// Gives a joined node another weight, from its next report on. Returns `false` for a configured node.
    ///
    /// # Errors
    /// Those of its folder.
    pub fn set_weight(&self, weight: f64) -> std::io::Result<bool> {
        let Some((_, ticket)) = &self.joined else { return Ok(false) };
        let saved =
            ticket.saved().ok_or_else(|| std::io::Error::other("its ticket cannot be read"))?;
        ticket.save(&Saved { claimed_weight: Some(weight), ..saved })?;
        *self.claimed_weight.lock() = Some(weight);
        Ok(true)
    }

    fn claimed(&self, machine: &Machine) -> Machine {
        Machine { weight: self.claimed_weight.lock().unwrap_or(machine.weight), ..machine.clone() }
    }

    /// Starts the node, and asks for its place meanwhile.
    ///
    /// # Errors
    /// Those of [`Node::start`], and [`NodeError::Rival`] if another machine has got the id.
    pub async fn start(
        &self,
        mut options: NodeOptions,
        shutdown: CancellationToken,
    ) -> Result<Arc<Node>, NodeError> {
        let node = options.id.clone();
        options.claim = self.joined.as_ref().map(|(machine, _)| self.claimed(machine).claim(&node));
        let data = Identity::load(&*options.disk, &options.var.join("data").join(node.as_str()));
        let known = *self.cluster.lock();
        *self.cluster.lock() = known.or(data.ok().flatten().map(|identity| identity.cluster));
        let asking = async {
            loop {
                sleep(EVERY_WAITING).await;
                if self.tell(Wish::Serve).await.is_ok_and(|reply| self.has_lost_id(&reply)) {
                    return NodeError::Rival {
                        node,
                        how: "the coordinator gave the id away".to_owned(),
                    };
                }
            }
        };
        tokio::select! {
            started = Node::start(options, shutdown) => started,
            error = asking => Err(error),
        }
    }

    /// Reports as far as needed. Returns only if a joined node has got another id; it must restart then.
    pub async fn report(&self, serving: &QuorumClient, mut meter: Option<Meter>) {
        let replicas = serving.replica_client();
        let wish = if replicas.local().is_some() { Wish::Serve } else { Wish::Proxy };
        let (mut reported, mut refusal) = (Counts::of(serving), None);
        loop {
            let current = replicas.config.current();
            let active = current.config.active_deployment();
            *self.cluster.lock() = current.cluster_id();
            self.learn(current.config.coordinators.values().map(ToString::to_string));
            let is_away = active.away().any(|node| node.id == replicas.me);
            let scales = current.config.cluster.autoscale.is_some();
            let started = replicas.local().map(|local| Started { disk_fault: local.disk_fault() });
            // Its disk may refuse the configuration that replaces it.
            let is_unfit = started.as_ref().is_some_and(|it| it.disk_fault.is_some());
            if is_away || is_unfit || scales || self.joined.is_some() {
                let counts = Counts::of(serving);
                let usage = scales
                    .then(|| counts.since(&reported, meter.as_mut().and_then(|meter| meter())));
                match self.send(&Report { usage, started, ..self.report_of(wish) }).await {
                    Ok(reply) if self.has_lost_id(&reply) => return,
                    Ok(reply) => {
                        if let Some(why) = &reply.refusal
                            && reply.refusal != refusal
                            && active.node(&replicas.me).is_none()
                        {
                            tracing::warn!("this node gets no partitions yet: {why}");
                        }
                        (reported, refusal) = (counts, reply.refusal);
                    }
                    Err(error) => tracing::debug!("no report: {error}"),
                }
            }
            sleep(if is_away || current.is_asleep() { EVERY_WAITING } else { EVERY }).await;
        }
    }

    fn has_lost_id(&self, reply: &Reply) -> bool {
        reply.inherits || reply.id.is_some() && reply.id != self.id
    }

    /// Adds coordinators, unless this process runs without any.
    fn learn(&self, addresses: impl Iterator<Item = String>) {
        let mut known = self.coordinators.lock();
        for address in addresses {
            if !known.is_empty() && !known.contains(&address) {
                known.push(address);
            }
        }
    }

    fn report_of(&self, wish: Wish) -> Report {
        let machine = self.joined.as_ref().map(|(machine, _)| self.claimed(machine));
        Report { id: self.id.clone(), wish, machine, usage: None, started: None }
    }

    async fn tell(&self, wish: Wish) -> Result<Reply, String> {
        self.send(&self.report_of(wish)).await
    }

    /// Sends a report to one coordinator after the other, until the master answers.
    async fn send(&self, report: &Report) -> Result<Reply, String> {
        let body =
            bytes::Bytes::from(serde_json::to_vec(report).map_err(|error| error.to_string())?);
        let cluster = *self.cluster.lock();
        let path = cluster.map_or(PATH.to_owned(), |id| format!("{PATH}?cluster={}", id.hex()));
        let mut failure = "no coordinator is the master".to_owned();
        for at in 0.. {
            let Some(address) = self.coordinators.lock().get(at).cloned() else { break };
            let asked = timeout(
                DEADLINE,
                ask_coordinator(&*self.network, &address, &path, Some(body.clone())),
            );
            let answer =
                asked.await.unwrap_or_else(|_| Err(format!("no answer within {DEADLINE:?}")));
            match answer
                .and_then(|bytes| serde_json::from_slice(&bytes).map_err(|error| error.to_string()))
            {
                Ok(Reply { master: Some(master), .. }) => self.learn([master].into_iter()),
                Ok(reply) => {
                    self.coordinators.lock().swap(0, at);
                    return Ok(reply);
                }
                Err(why) => failure = format!("coordinator {address}: {why}"),
            }
        }
        Err(failure)
    }
}

/// The requests of a process since its start.
struct Counts {
    /// Changes with every request. It includes those that still wait for a node.
    activity: u64,
    latencies: Vec<u64>,
}

impl Counts {
    fn of(serving: &QuorumClient) -> Self {
        let metrics = serving.metrics();
        let (reads, writes) = (metrics.read_latency.counts(), metrics.write_latency.counts());
        let ended = [&metrics.read_latency, &metrics.change_latency, &metrics.sql_latency];
        let begun = [&metrics.writes, &metrics.listings, &metrics.polls, &metrics.held]
            .map(|count| count.load(Ordering::Relaxed));
        let activity = ended.into_iter().flat_map(Latency::counts).chain(begun).sum();
        Self {
            activity,
            latencies: reads.iter().zip(writes).map(|(reads, writes)| reads + writes).collect(),
        }
    }

    fn since(&self, before: &Self, resources: Option<Resources>) -> Usage {
        let latencies = self
            .latencies
            .iter()
            .zip(&before.latencies)
            .map(|(now, before)| now - before)
            .collect();
        Usage { resources, has_requests: self.activity != before.activity, latencies }
    }
}
