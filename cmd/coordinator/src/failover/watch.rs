//! The loop in which coordinators watch each other. A standby also asks the nodes if they reach the master.
//!
//! It wakes the publisher if the master is gone, or if another coordinator has a newer configuration. So a
//! master that was replaced follows within a round, without more requests to the store.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tako_flatbuf::Network;
use tako_node_core::configuration::ask_coordinator;
use tako_types::config::{Address, Published};
use tokio::time::{Instant, sleep_until, timeout};

use super::{
    succession::has_standby,
    suspicion::{Round, Suspicion, Verdict},
};
use crate::{
    Nodes,
    state::{Shared, Source},
};

const ASK_EVERY: Duration = Duration::from_secs(1);
/// While the master answers and nobody misses it, the nodes are asked only this often.
const ASK_NODES_EVERY: Duration = Duration::from_secs(5);
const DEADLINE: Duration = Duration::from_secs(2);

/// The result of the latest round, as `/status` shows it.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Outlook {
    /// The other coordinators that did not answer.
    pub(crate) silent: Vec<String>,
    /// The reason why this standby does not replace a silent master.
    waits_for: Option<String>,
    /// The master that this standby should replace, and the reason.
    #[serde(skip)]
    pub(crate) gone: Option<(String, String)>,
}

/// The part of another coordinator's `/status` that matters here.
#[derive(Deserialize)]
struct Status {
    id: String,
    cluster: Option<String>,
    epoch: Numbered,
    store_error: Option<String>,
}

#[derive(Deserialize)]
struct Numbered {
    number: u64,
}

/// Watches without end, as long as the configuration has `failover` and several coordinators.
pub(crate) async fn watch_coordinators(network: Arc<dyn Network>, shared: Shared) {
    let nodes = Nodes::new(network.clone(), &shared.id);
    let mut watcher =
        Watcher { network, nodes, shared, suspicion: None, nodes_due: Instant::now() };
    loop {
        let began = Instant::now();
        let document = watcher.shared.document.borrow().clone();
        let outlook = watcher.round(&document.published).await;
        if outlook.is_none() {
            watcher.suspicion = None;
        }
        let is_due = outlook.as_ref().is_some_and(|it| it.gone.is_some());
        watcher.shared.outlook.send_replace(outlook);
        if is_due {
            watcher.shared.catch_up.notify_one();
        }
        sleep_until(began + ASK_EVERY).await;
    }
}

struct Watcher {
    network: Arc<dyn Network>,
    nodes: Nodes,
    shared: Shared,
    /// The id of the master, and the knowledge about it.
    suspicion: Option<(String, Suspicion)>,
    nodes_due: Instant,
}

impl Watcher {
    /// Asks once; `None` if this coordinator takes no part in failovers.
    async fn round(&mut self, document: &Published) -> Option<Outlook> {
        let (config, me) = (&document.config, &*self.shared.id);
        let takes_part = self.shared.has_store
            && has_standby(config, document.cluster_id())
            && config.coordinators.contains_key(me);
        let after = config.cluster.failover_of(document.cluster_id()).filter(|_| takes_part)?;
        let others = config.coordinators.iter().filter(|(id, _)| *id != me);
        let asked = others.map(async |(id, address)| (id, self.ask(document, id, address).await));
        let answers: BTreeMap<&String, Option<Status>> =
            join_all(asked).await.into_iter().collect();
        if answers.values().flatten().any(|status| document.epoch.number < status.epoch.number) {
            self.shared.catch_up.notify_one();
        }
        let silent = answers.iter().filter(|(_, status)| status.is_none());
        let mut outlook =
            Outlook { silent: silent.map(|(id, _)| (*id).clone()).collect(), ..Outlook::default() };
        let master = self.shared.other_master(document).map(str::to_owned);
        self.suspicion.take_if(|(suspect, _)| Some(&*suspect) != master.as_ref());
        let Some(master) = master else { return Some(outlook) };
        let status = answers.get(&master).and_then(Option::as_ref);
        let is_raised = self.suspicion.as_ref().is_some_and(|(_, it)| it.is_raised());
        let asks_nodes = status.is_none() || is_raised || self.nodes_due <= Instant::now();
        let round = Round {
            master_answers: status.is_some(),
            only_master_lacks_store: status.is_some_and(|it| it.store_error.is_some())
                && !self.shared.has_trouble(Source::Store),
            nodes: if document.is_asleep() {
                0
            } else {
                config.active_deployment().nodes().count()
            },
            witnesses: if asks_nodes { self.witnesses(document).await } else { Vec::new() },
        };
        let (_, suspicion) =
            self.suspicion.get_or_insert_with(|| (master.clone(), Suspicion::default()));
        match suspicion.judge(&round, after) {
            Verdict::Stays => {}
            Verdict::Unproven(why) => outlook.waits_for = Some(why),
            Verdict::Gone(why) => outlook.gone = Some((master, why)),
        }
        Some(outlook)
    }

    /// The status of another coordinator. A stranger at its address is no answer.
    async fn ask(&self, document: &Published, id: &str, address: &Address) -> Option<Status> {
        let address = address.to_string();
        let asked = timeout(DEADLINE, ask_coordinator(&*self.network, &address, "/status", None));
        let status: Status = serde_json::from_slice(&asked.await.ok()?.ok()?).ok()?;
        let clusters = status.cluster.as_ref().zip(document.cluster_id());
        (status.id == id && clusters.is_none_or(|(its, own)| *its == own.hex())).then_some(status)
    }

    /// Asks the active nodes if they reach the master. One with another configuration may mean another master.
    async fn witnesses(&mut self, document: &Published) -> Vec<Option<bool>> {
        self.nodes_due = Instant::now() + ASK_NODES_EVERY;
        let active = document.config.active_deployment();
        let all = self.nodes.witnesses(document).await.into_iter();
        all.filter(|(id, _)| active.node(id).is_some())
            .map(|(_, it)| it.reaches_master.filter(|_| it.epoch == document.epoch.number))
            .collect()
    }
}
