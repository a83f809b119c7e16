//! Publishes the changes that `crate::automatic` asks for, and sets the goal of automatic moves.
//!
//! Invariant: a move begins only while no other one runs, and only at the master. The store lets one
//! configuration have each number, so this also holds while two coordinators act as master.

use std::{sync::Arc, time::Duration};

use tako_types::config::{Config, Deployment, Published};

use super::{PollResult, Publisher};
use crate::{
    CoordinatorError,
    automatic::{
        layout::{self, Changes},
        plan::{Course, course, plan},
        roster::Roster,
    },
    document::Document,
    safe::names,
};

impl Publisher {
    /// Publishes the next automatic change, if one is due and safe.
    pub(super) async fn adjust(&mut self) -> Result<PollResult, CoordinatorError> {
        let in_force = self.sender.borrow().clone();
        let document = &in_force.published;
        if self.shared.other_master(document).is_some() {
            return Ok(PollResult::Settled);
        }
        let hand_overs = self.shared.roster().hand_overs(document);
        for claim in hand_overs {
            match layout::handed_over(document, &claim).checked() {
                Ok(config) => {
                    self.publish_next(&in_force, config, document.migration.clone()).await?;
                    return Ok(PollResult::Settled);
                }
                Err(error) => self.shared.roster().refuse(&claim.node.id, &error.to_string()),
            }
        }
        let changes = self.valid_changes(document);
        let blocked = match &document.migration {
            None => self.begin_move(&in_force, changes).await?,
            Some(_) if document.moves_by_itself() || changes == Changes::default() => None,
            Some(_) => Some("a move by hand is under way; finish or abort it".to_owned()),
        };
        let mut roster = self.shared.roster();
        let mut reasons = Vec::from_iter(blocked);
        for (id, reason) in roster.held_back(&self.sender.borrow().published) {
            roster.refuse(&id, &reason);
            reasons.push(reason);
        }
        let blocked = (!reasons.is_empty()).then(|| reasons.join("; "));
        if let Some(reason) = blocked.as_ref().filter(|_| roster.blocked != blocked) {
            tracing::warn!("no automatic move: {reason}");
        }
        roster.blocked = blocked;
        Ok(PollResult::Settled)
    }

    /// The changes that are due. A node with an invalid place is refused, so that it delays no other.
    fn valid_changes(&self, document: &Published) -> Changes {
        let mut changes = self.shared.roster().changes(document);
        let error = |changes: &Changes| layout::begin(document, changes)?.checked().err();
        if document.migration.is_none() && !changes.joining.is_empty() && error(&changes).is_some()
        {
            for claim in std::mem::take(&mut changes.joining) {
                let id = claim.node.id.clone();
                changes.joining.push(claim);
                if let Some(error) = error(&changes) {
                    changes.joining.pop();
                    self.shared.roster().refuse(&id, &error.to_string());
                }
            }
        }
        changes
    }

    /// Begins a move, or returns the reason against it.
    async fn begin_move(
        &mut self,
        in_force: &Arc<Document>,
        changes: Changes,
    ) -> Result<Option<String>, CoordinatorError> {
        let document = &in_force.published;
        let is_possible = layout::begin(document, &changes).is_some();
        if !is_possible && changes == Changes::default() {
            return Ok(None);
        }
        let down = self.shared.roster().sighting.down();
        let mut standings =
            self.nodes.standings_of(document, |id| is_possible && !down.contains(id)).await;
        standings.retain(|id, _| !self.shared.roster().is_stopping(id));
        let (base, wanted) = (Arc::clone(in_force), changes.clone());
        let begun = match self
            .options
            .blocking
            .run(move || plan(&base.published, &standings, &wanted))
            .await
        {
            Ok(begun) => begun,
            Err(reason) => {
                let waiting =
                    changes.joining.iter().map(|claim| &claim.node.id).chain(&changes.leaving);
                let refuse = if is_possible { Roster::refuse_for_now } else { Roster::refuse };
                waiting.for_each(|id| refuse(&mut self.shared.roster(), id, &reason));
                return Ok(Some(reason));
            }
        };
        self.publish_next(in_force, (*begun.config).clone(), begun.migration.clone()).await?;
        let active = begun.config.active_deployment();
        let target = begun.config.target_deployment().unwrap_or(active);
        let only = |one: &Deployment, other: &Deployment| {
            names(one.nodes().map(|it| &it.id).filter(|id| other.node(id).is_none()))
        };
        tracing::info!(
            adds = only(target, active),
            removes = only(active, target),
            silent = names(&changes.silent),
            "automatic move to `{}` begins",
            target.name
        );
        let mut roster = self.shared.roster();
        roster.moves += 1;
        changes
            .silent
            .iter()
            .filter(|id| target.node(id).is_none())
            .for_each(|id| roster.on_failure(id, None));
        Ok(None)
    }

    /// The file that an operator would write now to end the automatic move, or the reasons to wait.
    pub(super) fn automatic_goal(
        &self,
        document: &Published,
        lasted: Duration,
    ) -> Result<Config, Vec<String>> {
        let config = &document.config;
        let mut roster = self.shared.roster();
        let remains = match course(document, &roster, lasted) {
            Course::Finish => config.target.as_ref().unwrap_or(&config.active),
            Course::Wait(nodes) => {
                return Err(nodes.iter().map(|id| format!("{id} is not ready")).collect());
            }
            Course::Abort(nodes) => {
                tracing::warn!(not_ready = names(&nodes), "the automatic move is given up");
                nodes.iter().for_each(|id| roster.on_failure(id, None));
                &config.active
            }
            Course::Reject(nodes) => {
                for (id, why) in nodes {
                    tracing::warn!("the automatic move is given up: {why}");
                    roster.on_failure(&id, Some(why));
                }
                &config.active
            }
        };
        let mut goal = layout::ending_with(document, remains);
        // Nodes are given up only by a file that was made for this very move.
        if self.file.active == *remains
            && document.deployments_in_use().all(|it| self.file.deployments.contains_key(&it.name))
        {
            goal.accept_loss.clone_from(&self.file.accept_loss);
        }
        Ok(goal)
    }
}
