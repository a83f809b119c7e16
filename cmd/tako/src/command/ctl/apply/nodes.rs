//! Asks the nodes for `tako ctl apply` where they answer, and whether they have the configuration.

use std::{sync::Arc, time::Duration};

use tako_coordinator::Nodes;
use tako_types::config::{Config, Published};
use tokio::time::{sleep, timeout};

use super::ASK_EVERY;
use crate::{command::migrate::orders::conflict, failure::Failure};

/// Longest wait for the nodes, because one that refuses a configuration never gets it.
const ADOPTION_MAX: Duration = Duration::from_secs(15);

/// Refuses a file that would cut a running node off, as one from before `tako ctl replace` does.
pub(super) async fn check_addresses(
    nodes: &Nodes,
    in_force: &Published,
    file: &Config,
) -> Result<(), Failure> {
    let mut changed = Vec::new();
    for node in file.active_deployment().nodes() {
        if let Some(present) = in_force.node(&node.id)
            && present.rpc_address() != node.rpc_address()
        {
            changed.push((&node.id, present.rpc_address(), node.rpc_address()));
        }
    }
    if changed.is_empty() {
        return Ok(());
    }
    // It keeps the number in force, because it is not published.
    let mut wanted = tako_ring::publish(Arc::new(file.clone()), in_force.epoch.number, None)
        .map_err(|error| Failure::new(error.kind(), error.to_string()))?;
    wanted.cluster.clone_from(&in_force.cluster);
    let at_present = nodes.standings(in_force).await;
    let at_new = nodes.standings(&wanted).await;
    for (id, present, new) in changed {
        if at_present.contains_key(id) && !at_new.contains_key(id) {
            return Err(conflict(format!(
                "{id} answers at {present}, but not at the file's address {new}. If the file is \
                 outdated, get the current one with `tako ctl config`. To change the address, stop \
                 {id} first, or use `tako ctl replace`"
            )));
        }
    }
    Ok(())
}

/// Waits until all nodes that answer have `document` or a newer one. Warns of those that take too long.
pub(super) async fn wait_for_adoption(nodes: &Nodes, document: &Published) {
    let mut late: Vec<String> = Vec::new();
    let _ = timeout(ADOPTION_MAX, async {
        loop {
            let mut standings = nodes.standings(document).await;
            standings.retain(|_, standing| standing.epoch < document.epoch.number);
            late = standings.keys().map(ToString::to_string).collect();
            if late.is_empty() {
                break;
            }
            sleep(ASK_EVERY).await;
        }
    })
    .await;
    for id in late {
        eprintln!("warning: {id} does not have this configuration yet; see `tako ctl log {id}`");
    }
}
