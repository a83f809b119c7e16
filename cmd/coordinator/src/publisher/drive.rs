//! One round of a running migration: asks the nodes, and does what `migration/phases.rs` decides.

use std::{collections::BTreeSet, time::Duration};

use tako_types::{
    NodeId,
    config::{Config, Phase, Published},
};
use tokio::time::{Instant, timeout};

use super::{PollResult, Publisher};
use crate::{
    CoordinatorError,
    automatic::rebase::rebase,
    migration::{
        order::{Order, order},
        phases::{MigrationState, Next, next},
        standings::Pace,
    },
    state::Progress,
};

/// Longest time that a phase waits for nodes that the rules do not need.
const PATIENCE: Duration = Duration::from_secs(30);
/// Longest wait for steps. Updates wait meanwhile, and a command gives an update 40 s. The next
/// round asks again. A node completes a step even if the coordinator no longer waits for it.
const STEPS_MAX: Duration = Duration::from_secs(10);

impl Publisher {
    pub(super) fn is_moving(&self) -> bool {
        let in_force = self.sender.borrow();
        in_force.published.migration.is_some() || self.shared.progress.borrow().is_some()
    }

    /// Takes the running migration one step further, if the nodes are ready.
    pub(super) async fn drive(&mut self) -> Result<PollResult, CoordinatorError> {
        let in_force = self.sender.borrow().clone();
        let document = &in_force.published;
        // Only the master carries out migrations.
        if self.numbering().other_master(&document.config).is_some() {
            self.shared.progress.send_replace(None);
            return Ok(PollResult::Nothing);
        }
        let number = document.epoch.number;
        let refused = |error| CoordinatorError::Config {
            path: self.options.config_path.clone(),
            source: Box::new(error),
        };
        let since = match &*self.shared.progress.borrow() {
            Some(progress) if progress.number == number => progress.since,
            _ => Instant::now(),
        };
        let show = |order: Order, gives_up, waits_for| {
            let progress = Progress { number, since, goal: order.as_str(), waits_for, gives_up };
            self.shared.progress.send_replace(Some(progress));
        };
        let file = &match document.migration {
            None => self.file.clone(),
            Some(_) if !document.moves_by_itself() => {
                rebase(document, &self.file).map_err(refused)?
            }
            Some(_) => match self.automatic_goal(document, since.elapsed()) {
                Ok(goal) => goal,
                Err(reasons) => {
                    show(Order::Finish, BTreeSet::new(), reasons);
                    return Ok(PollResult::Settled);
                }
            },
        };
        let Some(order) = order(document, file).map_err(refused)? else {
            self.shared.progress.send_replace(None);
            self.away.clear();
            return Ok(PollResult::Settled);
        };
        let down = self.down(document, file);
        let mut standings = self.nodes.standings_of(document, |id| !down.contains(id)).await;
        let unfit = standings.iter().filter(|(_, it)| it.disk_fault.is_some());
        let unfit: BTreeSet<NodeId> = unfit.map(|(id, _)| id.clone()).collect();
        // A node whose disk refuses this configuration is as good as silent. But it is never given up.
        standings.retain(|id, it| {
            !unfit.contains(id) || number <= it.epoch || file.accept_loss.contains(id)
        });
        self.away.retain(|node, _| !standings.contains_key(node));
        for node in document.nodes().filter(|node| !standings.contains_key(&node.id)) {
            self.away.entry(node.id.clone()).or_insert_with(Instant::now);
        }
        let long_away = self.away.iter().filter(|(_, since)| PATIENCE <= since.elapsed());
        let long_away = &long_away.map(|(node, _)| node.clone()).chain(down).chain(unfit).collect();
        let patient = since.elapsed() < PATIENCE;
        let standings = &standings;
        self.idle_steps.note(number, standings);
        let next = next(&MigrationState {
            in_force: document,
            file,
            order,
            standings,
            idle_steps: &self.idle_steps,
            patient,
            long_away,
        });
        let progress = |waits_for| show(order, file.accept_loss.clone(), waits_for);
        match next {
            Next::Hold => progress(Vec::new()),
            Next::Wait(reasons) => progress(reasons),
            Next::Steps(steps) => {
                progress(vec![format!("new snapshots of {} partitions", steps.len())]);
                let pace = if self.away.is_empty() { Pace::Gentle } else { Pace::Urgent };
                // The next round asks again for steps that were not complete in time.
                let _in_time = timeout(STEPS_MAX, self.nodes.steps_at(pace, document, steps)).await;
            }
            Next::Publish(config, migration) => {
                progress(Vec::new());
                self.publish_next(&in_force, *config, migration).await?;
            }
        }
        Ok(PollResult::Settled)
    }

    /// Old nodes that no other node hears. A round neither asks them nor waits for them, unless its rules need
    /// them. New nodes may still be starting, and nodes that the file gives up must be asked.
    fn down(&self, document: &Published, file: &Config) -> BTreeSet<NodeId> {
        let is_leaving = document.migration.as_ref().is_some_and(|it| it.phase == Phase::Leave);
        let has_started = |id: &NodeId| {
            is_leaving
                || document.moves_by_itself()
                || document.config.active_deployment().node(id).is_some()
        };
        let mut down = self.shared.roster().sighting.down();
        down.retain(|id| has_started(id) && !file.accept_loss.contains(id));
        down
    }
}
