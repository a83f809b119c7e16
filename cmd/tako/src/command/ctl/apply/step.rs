//! Chooses the next order that brings a cluster nearer to a file. Pure.
//!
//! Deployments are compared by their layout, not by their name.

use std::collections::{BTreeMap, BTreeSet};

use tako_types::config::{Address, Config, Deployment, Phase, Published, check_change};

use crate::{
    command::migrate::orders::{Goal, checked, conflict, next_name, steer},
    failure::Failure,
};

/// The next action.
#[derive(Debug, PartialEq)]
pub(super) enum Step {
    /// The cluster has the file's layout.
    Done,
    /// Only a move with new nodes is left.
    Deferred,
    /// A move runs to its end by itself.
    Wait,
    /// Begin a move to this deployment.
    Begin(Box<Deployment>),
    /// Send this order for the running move. The text names its effect.
    Steer(Box<Config>, String),
}

/// The order that sets the settings of `file`, and leaves the layout as it is. No move may be running.
pub(super) fn with_settings(in_force: &Published, file: &Config) -> Result<Config, Failure> {
    let present = operators(in_force);
    let mut config = Config { active: present.name.clone(), ..file.clone() };
    config.deployments.clone_from(&in_force.config.deployments);
    config.deployments.retain(|name, it| it.origin() == name || *name == present.name);
    if has_layout(present, file) {
        config.deployments.insert(present.name.clone(), renamed(file, &present.name));
    }
    if file.master_coordinator.is_none() {
        let master = in_force.config.master_coordinator.clone();
        config.master_coordinator = master.filter(|id| file.coordinators.contains_key(id));
    }
    // A deployment that was left may have an old address of a node.
    checked(config.clone()).or_else(|_| {
        config.deployments.retain(|name, _| *name == present.name);
        checked(config)
    })
}

/// Refuses a file with which nodes would miss their data at their next start. `used` is the coordinator's store.
pub(super) fn check_store(
    in_force: &Config,
    used: Option<&str>,
    file: &Config,
) -> Result<(), Failure> {
    match (&in_force.cluster.store, &file.cluster.store, used) {
        (Some(present), None, _) => Err(Failure::invalid(format!(
            "the file has no store, but the data are in `{}`; write that URL into the file",
            present.url
        ))),
        (None, Some(wanted), Some(used)) if wanted.url != used => Err(Failure::invalid(format!(
            "store.url: the coordinator uses `{used}`, the file says `{}`; write the first URL into the file",
            wanted.url
        ))),
        _ => Ok(()),
    }
}

/// The master after `order`, if it is another one or has another address. It must run, or nobody could take that back.
pub(super) fn new_master<'a>(
    in_force: &Published,
    order: &'a Config,
) -> Result<Option<(&'a String, &'a Address)>, Failure> {
    let (before, all) = (&in_force.config, &order.coordinators);
    if all.is_empty() && !before.coordinators.is_empty() {
        return Err(Failure::invalid("the file has no coordinators; name those of the cluster"));
    }
    let master_of = |config: &Config| {
        config.master().or(config.coordinators.keys().next().map(String::as_str)).map(str::to_owned)
    };
    let (named, present) = (master_of(order), master_of(before));
    let stays = named == in_force.succession.stands_in_for
        && present.as_ref().is_some_and(|id| all.contains_key(id));
    let master = if stays { &present } else { &named };
    let next = master.as_ref().and_then(|id| all.get_key_value(id));
    Ok(next.filter(|(id, address)| {
        *master != present || before.coordinators.get(*id) != Some(address)
    }))
}

/// The settings that stay as they are in force, although `file` leaves them out.
pub(super) fn kept_settings(in_force: &Published, file: &Config) -> Vec<&'static str> {
    let (kept, wanted) = (&in_force.config.cluster, &file.cluster);
    let all = [
        ("segment_history", kept.segment_history, wanted.segment_history),
        ("changes", kept.changes, wanted.changes),
        ("step_interval", kept.step_interval, wanted.step_interval),
        ("history", kept.history, wanted.history),
    ];
    let left_out = all.into_iter().filter(|(_, kept, wanted)| kept.is_some() && wanted.is_none());
    left_out.map(|(key, ..)| key).collect()
}

/// The changed settings that a node reads only at its start.
pub(super) fn needing_restart(before: &Config, after: &Config) -> Vec<&'static str> {
    let (old, new) = (&before.cluster, &after.cluster);
    let all = [
        ("journal", old.journal != new.journal),
        ("cache", old.cache != new.cache),
        ("durability", old.durability != new.durability),
        ("snapshot.compression", old.snapshot.compression != new.snapshot.compression),
        ("store", old.store != new.store),
    ];
    all.into_iter().filter_map(|(key, has_changed)| has_changed.then_some(key)).collect()
}

/// Chooses the next action for the layout. `goal` is the one that the master reports for the running move.
pub(super) fn next(
    in_force: &Published,
    goal: Option<&str>,
    file: &Config,
    defers: bool,
) -> Result<Step, Failure> {
    let (present, wanted) = (operators(in_force), file.active_deployment());
    let is_deferred = defers && wanted.nodes().any(|node| present.node(&node.id).is_none());
    let order = |to: Goal, word: &str, change: String| match goal == Some(word) {
        true => Ok(Step::Wait),
        false => Ok(Step::Steer(Box::new(steer(in_force, to, &BTreeSet::new())?), change)),
    };
    let Some(migration) = &in_force.migration else {
        return Ok(match has_layout(present, file) {
            true => Step::Done,
            false if is_deferred => Step::Deferred,
            false => Step::Begin(Box::new(renamed(file, &next_name(&in_force.config)))),
        });
    };
    let other = &in_force.config.deployments[&migration.other];
    if in_force.moves_by_itself() || migration.phase == Phase::Leave {
        Ok(Step::Wait)
    } else if has_layout(present, file) {
        order(Goal::Abort, "abort", format!("the move to `{}` was aborted", other.name))
    } else if !has_layout(other, file) {
        Err(conflict(format!(
            "the cluster is moving to `{}`, which the file does not describe; apply the file of the old \
             or the new nodes first",
            other.name
        )))
    } else if is_deferred {
        Ok(Step::Deferred)
    } else {
        order(Goal::Finish, "finish", format!("it has moved to {} nodes", other.nodes().count()))
    }
}

/// The active deployment, without the automatic changes since an operator ordered it.
fn operators(in_force: &Published) -> &Deployment {
    let active = in_force.config.active_deployment();
    in_force.config.deployments.get(active.origin()).unwrap_or(active)
}

fn renamed(file: &Config, name: &str) -> Deployment {
    Deployment { name: name.to_owned(), ..file.active_deployment().clone() }
}

/// True if the file's deployment can replace `deployment` without a move.
fn has_layout(deployment: &Deployment, file: &Config) -> bool {
    let wanted = file.active_deployment();
    if deployment.automatic.copies.is_some() || wanted.automatic.copies.is_some() {
        // With `buckets: join`, the nodes are not the file's matter.
        return deployment.automatic.copies.is_some() && wanted.automatic.copies.is_some();
    }
    let deployments = BTreeMap::from([(file.active.clone(), deployment.clone())]);
    check_change(&Config { deployments, ..file.clone() }, file).is_ok()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tako_types::config::Migration;

    use super::*;

    fn file(nodes: usize, more: &str) -> Config {
        let buckets: Vec<String> =
            (1..=nodes).map(|n| format!("b{n}: {{n{n}: [h{n}, 47]}}")).collect();
        let text = format!(
            "{more}\nactive_deployment: d\ndeployments: {{d: {{buckets: {{{}}}}}}}",
            buckets.join(", ")
        );
        Config::parse(&text).expect("valid")
    }

    /// A cluster of so many nodes under another name than in the file, perhaps in a move.
    fn cluster(nodes: usize, moving_to: Option<usize>) -> Published {
        let mut config = Config { active: "d-1".into(), ..file(nodes, "") };
        config.deployments = BTreeMap::from([("d-1".into(), renamed(&file(nodes, ""), "d-1"))]);
        let migration = moving_to.map(|nodes| {
            config.deployments.insert("d-2".into(), renamed(&file(nodes, ""), "d-2"));
            config.target = Some("d-2".into());
            Migration { phase: Phase::Join, other: "d-2".into(), barrier: Vec::new() }
        });
        tako_ring::publish_migration(Arc::new(config), 1, migration, None).expect("laid out")
    }

    fn step(cluster: &Published, goal: Option<&str>, nodes: usize, defers: bool) -> String {
        match next(cluster, goal, &file(nodes, ""), defers) {
            Ok(Step::Begin(wanted)) => format!("begin {}", wanted.name),
            Ok(Step::Steer(order, _)) => format!("end with {}", order.active),
            Ok(step) => format!("{step:?}"),
            Err(failure) => format!("{:?}", failure.kind()),
        }
    }

    #[test]
    fn only_another_layout_begins_a_move_and_new_nodes_can_wait() {
        let four = cluster(4, None);
        assert_eq!(
            [3, 4, 5].map(|n| step(&four, None, n, false)),
            ["begin d-2", "Done", "begin d-2"]
        );
        assert_eq!(
            [3, 4, 5].map(|n| step(&four, None, n, true)),
            ["begin d-2", "Done", "Deferred"]
        );
    }

    #[test]
    fn a_running_move_ends_with_the_layout_of_the_file() {
        let growing = cluster(3, Some(5));
        let steps = |goal, defers| [3, 4, 5].map(|n| step(&growing, Some(goal), n, defers));
        assert_eq!(steps("hold", false), ["end with d-1", "Conflict", "end with d-2"]);
        assert_eq!(steps("finish", false), ["end with d-1", "Conflict", "Wait"]);
        assert_eq!(steps("abort", true), ["Wait", "Conflict", "Deferred"]);
    }

    #[test]
    fn a_file_may_name_another_master_or_move_it() {
        let two = "coordinators: {c1: [h, 1], c2: [h, 2]}";
        let config = file(3, &format!("{two}\nmaster_coordinator: c2"));
        let mut in_force = tako_ring::publish(Arc::new(config), 1, None).expect("laid out");
        let master = |in_force: &Published, more: &str| {
            let order = with_settings(in_force, &file(3, more)).expect("an order");
            new_master(in_force, &order)
                .ok()
                .map(|found| found.map(|(id, at)| format!("{id} {at}")))
        };
        let by_c1 = format!("{two}\nmaster_coordinator: c1");
        assert_eq!(master(&in_force, two), Some(None));
        assert_eq!(master(&in_force, &by_c1), Some(Some("c1 h:1".into())));
        assert_eq!(master(&in_force, "coordinators: {z1: [h, 9]}"), Some(Some("z1 h:9".into())));
        assert_eq!(master(&in_force, "coordinators: {c2: [h, 9]}"), Some(Some("c2 h:9".into())));
        assert_eq!(master(&in_force, ""), None);
        in_force.succession.stands_in_for = Some("c1".into());
        assert_eq!(master(&in_force, &by_c1), Some(None), "c2 stands in for it");
    }

    #[test]
    fn settings_change_without_the_layout() {
        let three = cluster(3, None);
        let same = with_settings(&three, &file(3, "")).expect("an order");
        assert_eq!(same.sha256(), three.config.sha256());
        let order = with_settings(&three, &file(5, "request_deadline: 3s")).expect("an order");
        assert_eq!(order.cluster.request_deadline.as_secs(), 3);
        assert_eq!(order.deployments, three.config.deployments);
    }
}
