//! The master's two loops: one asks the nodes (`watch.rs`), the other follows their load (`scale.rs`).

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, sleep_until};

use super::scale::{Advice, NodeGroup, Scaler, load};
use crate::{
    Nodes,
    state::{Shared, Source},
};

const ASK_EVERY: Duration = Duration::from_secs(1);
const ASK_EVERY_IN_MOVES: Duration = Duration::from_millis(500);
/// Longer than the interval of reports, so that each round has one of every process.
const SCALE_EVERY: Duration = Duration::from_millis(2_500);
const SCALE_EVERY_ASLEEP: Duration = Duration::from_millis(250);
/// Pause after the number could not be set.
const AGAIN_AFTER: Duration = Duration::from_secs(10);

/// Asks the nodes without end, as long as this coordinator is the master and has a use for the answers.
pub(crate) async fn watch_nodes(nodes: Nodes, shared: Shared) {
    loop {
        let began = Instant::now();
        let document = shared.document.borrow().clone();
        let document = &document.published;
        let moves = document.migration.is_some();
        let settings = &document.config.cluster;
        let is_needed = moves
            || settings.auto_replace.is_some()
            || settings.autoscale.is_some()
            || !document.config.active_deployment().automatic.joined.is_empty();
        if is_needed && shared.other_master(document).is_none() {
            let witnesses = nodes.witnesses(document).await;
            shared.roster().sighting.record(document, witnesses);
        }
        sleep_until(began + if moves { ASK_EVERY_IN_MOVES } else { ASK_EVERY }).await;
    }
}

/// Follows the load without end, while this coordinator is the master and the configuration has `autoscale`.
pub(crate) async fn follow_load(group: Option<Arc<dyn NodeGroup>>, shared: Shared) {
    let (mut scaler, mut set) = (None, None);
    loop {
        let document = shared.document.borrow().clone();
        let document = &document.published;
        let load = load(document, &mut shared.roster());
        let rule = document.config.cluster.autoscale.clone();
        let Some(mut rule) = rule.filter(|_| shared.other_master(document).is_none()) else {
            (scaler, set) = (None, None);
            shared.advice.send_replace(None);
            shared.note(Source::Autoscale, None);
            sleep(SCALE_EVERY).await;
            continue;
        };
        let active = document.config.active_deployment();
        if active.automatic.copies.is_none() {
            // Such a deployment never has fewer nodes than copies.
            rule.sleep_after = None;
            rule.min = rule.min.max(active.flattened().buckets_per_key).min(rule.max);
        }
        let scaler = scaler.get_or_insert_with(|| Scaler::new(&load));
        scaler.update(&rule, &load);
        let machines = scaler.wanted.saturating_sub(load.configured);
        let mut pause = if load.asleep { SCALE_EVERY_ASLEEP } else { SCALE_EVERY };
        shared.advice.send_replace(Some(Advice {
            wanted: scaler.wanted,
            reason: scaler.reason,
            sets: group.is_some(),
            load,
        }));
        if let Some(group) = group.as_ref().filter(|_| set != Some(machines)) {
            let trouble = group.resize(machines).await.err();
            set = trouble.is_none().then_some(machines);
            if let Some(trouble) = &trouble {
                tracing::error!("cannot set the number of machines to {machines}: {trouble}");
                pause = AGAIN_AFTER;
            }
            shared.note(Source::Autoscale, trouble);
        }
        sleep(pause).await;
    }
}
