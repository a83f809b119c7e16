//! Record of all configurations that were seen, which judges the coordinators.
//!
//! It checks these invariants:
//! - One number stands for one configuration, whenever and wherever it is seen.
//! - No process goes back to a lower number, except at a start after its disk was lost.
//! - Every published configuration comes from a complete and allowed file.
//! - Configurations follow each other like the phases of a migration (`follows.rs`).
//! - No configuration finishes or gives up a move by hand without an order.
//! - No automatic move loses copies for which there are nodes.

mod follows;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;
use tako_types::{
    NodeId,
    config::{Phase, Published},
};
use tokio::time::Instant;

use self::follows::{Done, follows};
use crate::operator::{Stand, active, by_hand, hash_by_hand};

/// Name of the count of nodes that automatic moves removed.
pub const REMOVED: &str = "nodes removed automatically";

#[derive(Debug, Default)]
struct EpochState {
    /// Configurations by number, each with the process that showed it first.
    documents: BTreeMap<u64, (Arc<Published>, String)>,
    /// Time when each configuration was first seen, by number.
    since: BTreeMap<u64, Instant>,
    /// Highest number that each process had in force.
    floors: BTreeMap<String, u64>,
    /// Hashes of the configurations that may be published.
    allowed: BTreeSet<[u8; 32]>,
    /// Orders in files, each with the newest published number at the time of writing.
    orders: Vec<(u64, Stand)>,
    sights: usize,
    /// Violations, each once.
    wrong: BTreeSet<String>,
}

/// Record of the configurations in one cluster. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Epochs(Arc<Mutex<EpochState>>);

impl Epochs {
    /// Allows coordinators to publish a file with this configuration.
    pub fn allow(&self, sha256: [u8; 32]) {
        self.0.lock().allowed.insert(sha256);
    }

    /// Records an order that the operator writes while `newest` is the highest published number.
    pub fn ordered(&self, newest: u64, stand: &Stand) {
        self.0.lock().orders.push((newest, stand.clone()));
    }

    /// Records that the coordinators did not do their duty.
    pub fn complain(&self, text: String) {
        self.0.lock().wrong.insert(text);
    }

    /// The newest configuration that was seen.
    #[must_use]
    pub fn newest(&self) -> Option<Arc<Published>> {
        let state = self.0.lock();
        state.documents.last_key_value().map(|(_, (document, _))| document.clone())
    }

    /// Time when the configurations stopped naming a node; `None` if the newest one names it.
    #[must_use]
    pub fn dropped_at(&self, node: &NodeId) -> Option<Instant> {
        let state = self.0.lock();
        let without = |number: &&u64| state.documents[*number].0.node(node).is_none();
        let first = state.documents.keys().rev().take_while(without).last()?;
        state.since.get(first).copied()
    }

    /// Records that a process lost its disk, so that it may start with an older configuration.
    pub fn forget(&self, who: &str) {
        self.0.lock().floors.remove(who);
    }

    /// Records that a process has a configuration in force.
    pub fn in_force(&self, who: &str, document: &Published) {
        self.seen(who, document);
        let mut state = self.0.lock();
        let number = document.epoch.number;
        let floor = state.floors.entry(who.to_owned()).or_insert(number);
        if number < *floor {
            let text = format!("{who} went back from configuration {floor} to {number}");
            state.wrong.insert(text);
        } else {
            *floor = number;
        }
    }

    /// Records that `who` showed a configuration.
    pub fn seen(&self, who: &str, document: &Published) {
        let mut state = self.0.lock();
        state.sights += 1;
        let epoch = document.epoch;
        state.since.entry(epoch.number).or_insert_with(Instant::now);
        let first = state.documents.entry(epoch.number);
        let (known, by) =
            first.or_insert_with(|| (Arc::new(document.clone()), who.to_owned())).clone();
        if known.epoch.sha256 != epoch.sha256 {
            let number = epoch.number;
            let text = format!("configuration {number} differs between {by} and {who}");
            state.wrong.insert(text);
        }
        if !state.allowed.contains(&hash_by_hand(&document.config)) {
            let text = format!("configuration {epoch} at {who} is from no complete, good file");
            state.wrong.insert(text);
        }
    }

    /// Counts of what was seen, by kind, and the violations.
    #[must_use]
    pub fn verdict(&self) -> (BTreeMap<&'static str, usize>, Vec<String>) {
        let state = self.0.lock();
        let mut wrong: Vec<String> = state.wrong.iter().cloned().collect();
        let mut seen = BTreeMap::from([("configurations seen", state.sights)]);
        // Number of the last configuration before the present move.
        let mut began = 0;
        let documents: Vec<&Arc<Published>> = state.documents.values().map(|it| &it.0).collect();
        for pair in documents.windows(2) {
            let (before, after) = (pair[0], pair[1]);
            if after.epoch.number != before.epoch.number + 1 {
                // The configuration between these two was never seen, so nothing is known about this pair.
                continue;
            }
            let done = match follows(before, after) {
                Ok(done) => done,
                Err(why) => {
                    wrong.push(format!("configuration {}: {why}", after.epoch));
                    continue;
                }
            };
            if before.config.master() != after.config.master() {
                *seen.entry("new masters").or_default() += 1;
            }
            let (old, new) = (before.config.active_deployment(), after.config.active_deployment());
            if old.name != new.name && old.origin() == new.origin() {
                *seen.entry("automatic moves").or_default() += 1;
                *seen.entry(REMOVED).or_default() +=
                    old.nodes().filter(|it| new.node(&it.id).is_none()).count();
                let copies = |p| {
                    old.automatic.copies.map_or(before.placement(p).snapshotters.len(), |most| {
                        most.min(new.nodes().count())
                    })
                };
                if after.partitions().any(|p| after.replicas(p).len() < copies(p)) {
                    wrong.push(format!("configuration {} has too few copies", after.epoch));
                }
            }
            if !before.is_asleep() && after.is_asleep() {
                *seen.entry("sleeps").or_default() += 1;
            }
            match done {
                Done::Stayed => {}
                Done::Began => {
                    began = before.epoch.number;
                    *seen.entry("moves begun").or_default() += 1;
                }
                Done::WentOn => *seen.entry("moves that wrote both").or_default() += 1,
                Done::Ended => *seen.entry("moves ended").or_default() += 1,
                Done::Finishes | Done::GivesUp => {
                    let what = match (done, after.migration.as_ref().map(|it| it.phase)) {
                        (Done::Finishes, Some(Phase::ReadNew)) => "moves of reads",
                        (Done::Finishes, _) => "moves finished",
                        _ => "steps back",
                    };
                    *seen.entry(what).or_default() += 1;
                    if !state.asked_for(done, before, began) {
                        let epoch = after.epoch;
                        wrong.push(format!("configuration {epoch}: {done:?} without an order"));
                    }
                }
            }
        }
        (seen, wrong)
    }
}

impl EpochState {
    /// True if an order since the beginning of the move asked for the change after `before`.
    fn asked_for(&self, done: Done, before: &Published, began: u64) -> bool {
        // An automatic move needs no order.
        let Some(migration) = by_hand(before) else { return before.migration.is_some() };
        let (active, other) = (&active(before), &migration.other);
        let wanted = match done {
            // An order to move only the reads is enough here.
            Done::Finishes if migration.phase == Phase::WriteBoth => {
                vec![Stand::alone(other), Stand::both(other, active)]
            }
            Done::Finishes => vec![Stand::alone(other)],
            _ => vec![Stand::alone(active)],
        };
        self.orders.iter().any(|(at, stand)| began <= *at && wanted.contains(stand))
    }
}

#[cfg(test)]
mod tests;
