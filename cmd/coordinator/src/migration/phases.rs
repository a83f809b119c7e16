//! Chooses the next configuration of a migration, or the reasons to wait. Pure.
//!
//! Invariants (docs/decisions/0008-migration.md):
//! - Writes need the other set only once enough of its nodes accept them.
//! - Reads move only to nodes whose view covers every write that was complete before both sets were
//!   written.
//! - If a node of the old set is silent, that view has all that the log has too.
//! - The old set is written until two conditions hold. Too few of its nodes use an older
//!   configuration to answer a read by it, and enough nodes of the other set vote.
//! - A deployment is dropped when all records of its nodes are covered by a step.
//!
//! While `patient`, a migration also waits for silent nodes that these rules do not need. In the
//! set that is being retired, it does not wait for a silent node that `migration.accept_loss` names.
//! A node that answers is never given up.

use std::collections::{BTreeMap, BTreeSet};

use tako_flatbuf::{NodeState, PartitionStanding, Standing};
use tako_types::{
    Incarnation, Lsn, NodeId, PartitionId, StepNumber,
    config::{Config, Migration, Phase, Published, ReplicaSet},
};

use super::{
    idle::IdleSteps,
    order::{Order, leaving},
    standings::{FOREIGN, Standings, cluster_of, is_foreign},
};

/// All facts that decide the next configuration.
pub(crate) struct MigrationState<'a> {
    /// The configuration in force, which has a migration.
    pub(crate) in_force: &'a Published,
    /// The operator's file.
    pub(crate) file: &'a Config,
    pub(crate) order: Order,
    pub(crate) standings: &'a Standings,
    pub(crate) idle_steps: &'a IdleSteps,
    pub(crate) patient: bool,
    /// Nodes that have been silent since an earlier phase, that no other node hears, or that take no writes.
    pub(crate) long_away: &'a BTreeSet<NodeId>,
}

/// The next action.
#[derive(Debug, PartialEq)]
pub(crate) enum Next {
    /// Wait, for these reasons. Operators read them.
    Wait(Vec<String>),
    /// The goal is reached; do nothing.
    Hold,
    /// Take a step of each of these partitions, by one of its nodes.
    Steps(BTreeMap<PartitionId, Vec<NodeId>>),
    /// Publish this configuration.
    Publish(Box<Config>, Option<Migration>),
}

/// Chooses the next action; see the module.
pub(crate) fn next(moment: &MigrationState<'_>) -> Next {
    let Some(migration) = &moment.in_force.migration else { return Next::Hold };
    match (migration.phase, moment.order) {
        // Nothing was written to the other deployment yet.
        (Phase::Join, Order::Abort) => Next::Publish(Box::new(moment.file.clone()), None),
        (Phase::Join, _) => moment.join(migration),
        (Phase::WriteBoth, Order::Promote | Order::Finish) => moment.write_both(migration),
        (Phase::WriteBoth, Order::Abort) => moment.abort(migration),
        (Phase::ReadNew, Order::Finish) => moment.read_new(migration),
        (Phase::WriteBoth | Phase::ReadNew, _) => Next::Hold,
        (Phase::Leave, _) => moment.leave(),
    }
}

/// Nodes that the migration waits for, with the reasons.
#[derive(Default)]
struct Missing(BTreeMap<NodeId, BTreeSet<&'static str>>);

impl Missing {
    fn note(&mut self, node: &NodeId, why: &'static str) {
        self.0.entry(node.clone()).or_default().insert(why);
    }

    /// If fewer than `needed` nodes of `set` are ready, records all others. `why_not` returns the
    /// reason why a node is not ready.
    fn check(
        &mut self,
        set: &ReplicaSet,
        needed: usize,
        why_not: impl Fn(&NodeId) -> Option<&'static str>,
    ) {
        let missing: Vec<_> =
            set.nodes.iter().filter_map(|node| Some((node, why_not(node)?))).collect();
        if set.nodes.len() - missing.len() < needed {
            missing.into_iter().for_each(|(node, why)| self.note(node, why));
        }
    }

    fn reasons(self) -> Vec<String> {
        let reason = |(node, why): (NodeId, BTreeSet<&str>)| {
            format!("{node} {}", why.into_iter().collect::<Vec<_>>().join(", "))
        };
        self.0.into_iter().map(reason).collect()
    }
}

const UNHEARD: &str = "does not answer";
const BEHIND: &str = "does not have this configuration yet";

impl MigrationState<'_> {
    fn epoch(&self) -> u64 {
        self.in_force.epoch.number
    }

    /// Partitions that move, each with its old and its new replica set.
    fn moving(&self, migration: &Migration) -> Vec<(PartitionId, ReplicaSet, ReplicaSet)> {
        let sets = |p: PartitionId| {
            let old = self.in_force.set_in(&self.in_force.config.active, p)?;
            let new = self.in_force.set_in(&migration.other, p)?;
            (!new.is_like(&old)).then_some((p, old, new))
        };
        self.in_force.partitions().filter_map(sets).collect()
    }

    /// True if the migration may wait for a node that the rules do not need. It does so only for a
    /// short time, and once in a migration.
    fn waits_for(&self, node: &NodeId) -> bool {
        self.patient && !self.long_away.contains(node)
    }

    /// Number of nodes of a set that must be ready. The rules need `least` of them.
    fn needed(&self, set: &ReplicaSet, least: usize) -> usize {
        set.nodes.iter().filter(|node| self.waits_for(node)).count().max(least)
    }

    fn row(&self, node: &NodeId, p: PartitionId) -> Option<(&Standing, &PartitionStanding)> {
        let standing = self.standings.get(node)?;
        let at = standing.partitions.binary_search_by_key(&p, |row| row.partition).ok()?;
        Some((standing, &standing.partitions[at]))
    }

    /// True if the operator gives the node up as lost, and it does not answer. It then counts as
    /// ready, because it will never answer a request again.
    fn is_given_up(&self, node: &NodeId) -> bool {
        self.file.accept_loss.contains(node) && !self.standings.contains_key(node)
    }

    /// Reason why a node of the set that reads leave may not know of this; `None` if it knows or is
    /// given up.
    fn unaware(&self, node: &NodeId) -> Option<&'static str> {
        self.not_here(node).filter(|_| !self.is_given_up(node))
    }

    /// Reason why a node does not use the configuration in force; `None` if it does.
    fn not_here(&self, node: &NodeId) -> Option<&'static str> {
        match self.standings.get(node) {
            None => Some(UNHEARD),
            Some(standing) if standing.epoch < self.epoch() => Some(BEHIND),
            Some(_) => None,
        }
    }

    fn is_foreign(&self, standing: &Standing) -> bool {
        is_foreign(standing, cluster_of(self.in_force, self.standings))
    }

    /// Reason why a node of the other set is not ready for its part; `None` if it is. Its view must
    /// have reached `step`.
    fn not_ready(&self, node: &NodeId, p: PartitionId, step: StepNumber) -> Option<&'static str> {
        if let Some(why) = self.not_here(node) {
            return Some(why);
        }
        match self.row(node, p) {
            Some((standing, _)) if self.is_foreign(standing) => Some(FOREIGN),
            Some((standing, _)) if standing.state != NodeState::Serving => Some("is not serving"),
            Some((standing, _)) if standing.disk_fault.is_some() => {
                Some("takes no writes: check its disk")
            }
            Some((_, row)) if !row.holder => Some("has not opened its partitions"),
            Some((_, row)) if !row.recovered => Some("is recovering"),
            Some((_, row)) if row.step < step => Some("has not opened the move's snapshot"),
            Some(_) => None,
            None => Some("has not opened its partitions"),
        }
    }

    /// Reason why a node's answers do not count for reads yet, although the configuration sends
    /// reads to it.
    fn not_voting(&self, node: &NodeId, p: PartitionId) -> Option<&'static str> {
        let why = self.not_ready(node, p, StepNumber(0));
        why.or_else(|| match self.row(node, p) {
            Some((_, row)) if !row.voting => Some("has not opened the move's snapshot"),
            _ => None,
        })
    }

    /// Publishes the configuration in force again, in another phase.
    fn go_on(&self, phase: Phase, migration: &Migration, barrier: Vec<StepNumber>) -> Next {
        let migration = Migration { phase, other: migration.other.clone(), barrier };
        Next::Publish(Box::new((*self.in_force.config).clone()), Some(migration))
    }

    fn go_to_leave(&self, other: &str) -> Next {
        let config = leaving(self.in_force, self.file, other);
        let migration =
            Migration { phase: Phase::Leave, other: other.to_owned(), barrier: Vec::new() };
        Next::Publish(Box::new(config), Some(migration))
    }

    fn join(&self, migration: &Migration) -> Next {
        let mut missing = Missing::default();
        for (p, old, new) in self.moving(migration) {
            let least = new.quorum.w.max(new.quorum.r);
            // Writes to both sets would wait for views that still open, and compete with them.
            let has_step = |node: &NodeId| self.row(node, p).is_some_and(|(_, row)| row.step.0 > 0);
            let waits_for_views = self.patient && old.nodes.iter().any(has_step);
            let why_not = |node: &NodeId| {
                let opens =
                    (waits_for_views && !has_step(node)).then_some("has not opened its partitions");
                self.not_ready(node, p, StepNumber(0)).or(opens)
            };
            missing.check(&new, self.needed(&new, least), why_not);
        }
        if missing.0.is_empty() {
            return self.go_on(Phase::WriteBoth, migration, Vec::new());
        }
        Next::Wait(missing.reasons())
    }

    fn write_both(&self, migration: &Migration) -> Next {
        let mut missing = Missing::default();
        let mut steps = BTreeMap::new();
        let mut barrier = vec![StepNumber(0); self.in_force.partitions().count()];
        for (p, old, new) in self.moving(migration) {
            let why_not = |node: &NodeId| match self.noted(node, p) {
                Some(_) => None,
                None => self.not_here(node).or(Some("is recovering")),
            };
            // Any `covering()` nodes of the old set include one with each write that was complete
            // before this epoch. A node that is given up reports nothing. So it cannot replace a
            // living one, and all living ones may be needed.
            let mut living = old.clone();
            living.nodes.retain(|node| !self.is_given_up(node));
            let least = old.quorum.covering().min(living.nodes.len());
            missing.check(&living, self.needed(&living, least), why_not);
            let noted: Vec<_> =
                old.nodes.iter().filter_map(|node| Some((node, self.noted(node, p)?))).collect();
            let after_log = if noted.len() < old.nodes.len() {
                self.step_after_log(p)
            } else {
                Some(StepNumber(0))
            };
            match self.covering_step(p, &noted).zip(after_log) {
                Some((covering, after_log)) => barrier[usize::from(p.0)] = covering.max(after_log),
                None => {
                    let by: Vec<NodeId> = noted.iter().map(|(node, _)| (*node).clone()).collect();
                    steps.insert(p, if by.is_empty() { new.nodes.clone() } else { by });
                    continue;
                }
            }
            let step = barrier[usize::from(p.0)];
            let least = new.quorum.w.max(new.quorum.r);
            let why_not = |node: &NodeId| self.not_ready(node, p, step);
            missing.check(&new, self.needed(&new, least), why_not);
        }
        if !missing.0.is_empty() {
            return Next::Wait(missing.reasons());
        }
        if !steps.is_empty() {
            return Next::Steps(steps);
        }
        self.go_on(Phase::ReadNew, migration, barrier)
    }

    /// The first known step after all those that sections of the log may follow.
    fn step_after_log(&self, p: PartitionId) -> Option<StepNumber> {
        let rows = self.standings.keys().filter_map(|node| Some(self.row(node, p)?.1));
        let logged = rows.clone().filter(|row| row.has_log).map(|row| row.step).max();
        // A node that has not opened the partition shows step 0, and must open a step that another one shows.
        let later = rows
            .clone()
            .map(|row| row.step)
            .filter(|step| logged < Some(*step) && 0 < step.0)
            .min();
        later.or(logged.is_none().then_some(StepNumber(0)))
    }

    /// The last entry that the node had written when it adopted the configuration in force.
    fn noted(&self, node: &NodeId, p: PartitionId) -> Option<(Incarnation, Lsn)> {
        let (standing, row) = self.row(node, p)?;
        let lsn = row.adopted_lsn.filter(|_| standing.noted == self.epoch())?;
        Some((standing.incarnation, lsn))
    }

    /// The first known step that covers all noted entries.
    ///
    /// Later steps would be correct, too. But each reaches the nodes of the other set later, so
    /// waiting for the newest could start again and again. If a node had no uncovered entry, the
    /// step in [`IdleSteps`] counts, or else the newest known one.
    fn covering_step(
        &self,
        p: PartitionId,
        noted: &[(&NodeId, (Incarnation, Lsn))],
    ) -> Option<StepNumber> {
        let rows: Vec<_> =
            self.standings.keys().filter_map(|node| Some(self.row(node, p)?.1)).collect();
        let covers = |row: &PartitionStanding,
                      (node, (folder, lsn)): (&NodeId, (Incarnation, Lsn))| {
            row.coverage
                .iter()
                .any(|(covered, of, upto)| covered == node && *of == folder && lsn <= *upto)
        };
        let newest = || rows.iter().map(|row| row.step).max();
        let first = |&noted: &(&NodeId, (Incarnation, Lsn))| match noted {
            (node, (folder, Lsn(0))) => self.idle_steps.get(node, folder, p).or_else(newest),
            _ => rows.iter().filter(|row| covers(row, noted)).map(|row| row.step).min(),
        };
        // Later steps cover everything that an earlier one does. So the highest of these steps
        // covers all entries.
        noted.iter().map(first).try_fold(StepNumber(0), |barrier, step| Some(barrier.max(step?)))
    }

    fn read_new(&self, migration: &Migration) -> Next {
        let mut missing = Missing::default();
        for (p, old, new) in self.moving(migration) {
            let least = old.quorum.n - old.quorum.r + 1;
            missing.check(&old, self.needed(&old, least), |node| self.unaware(node));
            // After this phase, the new set answers reads alone. Until enough of its nodes vote,
            // only the old set may have some records.
            let least = new.quorum.w.max(new.quorum.r);
            missing.check(&new, self.needed(&new, least), |node| self.not_voting(node, p));
        }
        if missing.0.is_empty() {
            return self.go_to_leave(&self.in_force.config.active);
        }
        Next::Wait(missing.reasons())
    }

    /// Leaves the other set of an aborted migration. If reads had moved there, enough of its nodes
    /// must first know that they have moved back. Otherwise a read by an older configuration could
    /// miss writes that this set no longer gets.
    fn abort(&self, migration: &Migration) -> Next {
        let mut missing = Missing::default();
        if !migration.barrier.is_empty() {
            for (_, _, new) in self.moving(migration) {
                let least = new.quorum.n - new.quorum.r + 1;
                missing.check(&new, self.needed(&new, least), |node| self.unaware(node));
            }
        }
        if missing.0.is_empty() {
            return self.go_to_leave(&migration.other);
        }
        Next::Wait(missing.reasons())
    }

    fn leave(&self) -> Next {
        let mut missing = Missing::default();
        let mut steps = BTreeMap::new();
        for p in self.in_force.partitions() {
            let placement = self.in_force.placement(p);
            let left = placement.holders.iter().filter(|node| !placement.read.nodes.contains(node));
            for node in left {
                match self.not_here(node) {
                    // Records that only this node has were never complete.
                    Some(UNHEARD) if !self.waits_for(node) || self.is_given_up(node) => {}
                    Some(why) => missing.note(node, why),
                    None if self.row(node, p).is_some_and(|(_, row)| row.uncovered > 0) => {
                        steps.insert(p, placement.snapshotters.clone());
                    }
                    None => {}
                }
            }
        }
        if !steps.is_empty() {
            return Next::Steps(steps);
        }
        if missing.0.is_empty() {
            return Next::Publish(Box::new(self.file.clone()), None);
        }
        Next::Wait(missing.reasons())
    }
}

#[cfg(test)]
mod tests;
