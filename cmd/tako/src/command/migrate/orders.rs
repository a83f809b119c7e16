//! Makes the file that is sent for each order, from the configuration in force. Pure.
//!
//! The file itself is the order (docs/decisions/0008-migration.md): it names the active deployment and the
//! target. Everything else in it stays as it is in force.

use std::collections::BTreeSet;

use serde_json::{Map, Value};
use tako_types::{
    ErrorKind, NodeId,
    config::{ClusterSettings, Config, Deployment, Phase, Published},
};

use crate::failure::Failure;

/// The state that a running migration is ordered to reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Goal {
    /// Reads go to the new deployment, and can still move back.
    Promote,
    /// The migration is complete.
    Finish,
    /// The old deployment is used again.
    Abort,
}

/// The result of preparing a migration.
#[derive(Debug)]
pub(crate) enum Begin {
    /// The order to send.
    Order(Box<Config>),
    /// The same migration runs already.
    UnderWay,
    /// The wanted deployment is active already.
    Done,
}

/// Returns the layout that a complete configuration asks for: its target, otherwise its active deployment.
pub(crate) fn wanted(file: &Config) -> &Deployment {
    file.target_deployment().unwrap_or_else(|| file.active_deployment())
}

/// Checks that a complete configuration belongs to this cluster.
///
/// # Errors
/// [`ErrorKind::Invalid`] with the cure.
pub(crate) fn check_cluster(in_force: &Config, file: &Config) -> Result<(), Failure> {
    if in_force.partitions != file.partitions {
        return Err(Failure::invalid(format!(
            "partitions: the cluster has {}, the file says {}; the number is fixed for a cluster's data, so \
             write the cluster's number into the file",
            in_force.partitions, file.partitions
        )));
    }
    if let (Some(ours), Some(theirs)) = (&in_force.cluster.store, &file.cluster.store)
        && ours.url != theirs.url
    {
        return Err(Failure::invalid(format!(
            "store.url: the data are in `{}`, the file says `{}`; write the first URL into the file",
            ours.url, theirs.url
        )));
    }
    Ok(())
}

/// The keys of the settings that a file gives other values than those in force. A move takes only its layout.
pub(crate) fn unused_settings(in_force: &Published, file: &Config) -> Vec<String> {
    let keys = |cluster: &ClusterSettings| {
        let config = Config { cluster: cluster.clone(), ..file.clone() };
        serde_json::from_str::<Map<String, Value>>(&config.to_canonical_json()).unwrap_or_default()
    };
    let (kept, usual) = (keys(&in_force.config.cluster), keys(&ClusterSettings::default()));
    let is_unused = |(key, value): &(String, Value)| {
        kept.get(key) != Some(value) && usual.get(key) != Some(value)
    };
    keys(&file.cluster).into_iter().filter(is_unused).map(|(key, _)| key).collect()
}

/// Makes the order to move to `wanted`.
///
/// # Errors
/// [`ErrorKind::Conflict`] while another migration runs. [`ErrorKind::Invalid`] for an impossible layout.
pub(crate) fn begin(in_force: &Published, wanted: &Deployment) -> Result<Begin, Failure> {
    if in_force.moves_by_itself() {
        return Err(conflict(
            "an automatic move is under way; wait for it: tako migrate status --wait".to_owned(),
        ));
    }
    let config = &in_force.config;
    let origin = config.active_deployment().origin();
    let mut wanted = wanted.clone();
    wanted.automatic.derived_from.take_if(|_| wanted.name != config.active);
    let wanted = &wanted;
    let (active, name) = (&config.active, &wanted.name);
    let is_known = config.deployments.get(name).is_some_and(|known| known == wanted);
    if let Some(migration) = &in_force.migration {
        let other = &migration.other;
        if migration.phase == Phase::Leave {
            return Err(conflict(format!(
                "the move from `{other}` to `{active}` is not complete; wait for it: tako migrate status --wait"
            )));
        }
        if name == other && is_known {
            return Ok(Begin::UnderWay);
        }
        return Err(conflict(format!(
            "`{active}` is moving to `{other}`; finish that first, or abort it: tako migrate abort \
             --wait"
        )));
    }
    if name == active || name == origin {
        if is_known {
            return Ok(Begin::Done);
        }
        return Err(Failure::invalid(format!(
            "`{name}` is the name of the active layout, which differs from the new one; give the new layout \
             another name, such as `{}`",
            next_name(config)
        )));
    }
    let mut config = (**config).clone();
    // Attaching and detaching single nodes leaves deployments with numbered names behind. Unused ones are
    // dropped.
    let base = base_name(origin).to_owned();
    config.deployments.retain(|name, _| {
        name == active || name == origin || *name == base || base_name(name) != base
    });
    config.deployments.insert(name.clone(), wanted.clone());
    config.target = Some(name.clone());
    checked(config).map(|config| Begin::Order(Box::new(config)))
}

/// Makes the order that takes the running migration to `goal`, and gives up the nodes of `lost`.
///
/// # Errors
/// [`ErrorKind::Conflict`] if the goal cannot be reached any more. [`ErrorKind::NotFound`] if there is no
/// migration, or no such node.
pub(crate) fn steer(
    in_force: &Published,
    goal: Goal,
    lost: &BTreeSet<NodeId>,
) -> Result<Config, Failure> {
    let Some(migration) = &in_force.migration else {
        let text = format!("no migration is running; `{}` is active", in_force.config.active);
        return Err(Failure::new(ErrorKind::NotFound, text));
    };
    if in_force.moves_by_itself() && goal != Goal::Finish {
        return Err(conflict(
            "this move is automatic: the coordinator finishes or aborts it by itself".to_owned(),
        ));
    }
    if let Some(unknown) = lost.iter().find(|node| in_force.node(node).is_none()) {
        let text = format!("--accept-loss: there is no node {unknown} in this migration");
        return Err(Failure::new(ErrorKind::NotFound, text));
    }
    let mut config = (*in_force.config).clone();
    let (active, other) = (config.active.clone(), migration.other.clone());
    config.accept_loss.clone_from(lost);
    (config.active, config.target) = match (goal, migration.phase) {
        // The migration ends by itself; only the nodes that are given up may change.
        (Goal::Finish, Phase::Leave) => (active, None),
        (Goal::Promote | Goal::Abort, Phase::Leave) => {
            return Err(conflict(format!(
                "it is too late: all requests go to `{active}` already, and `{other}` is being retired; to \
                 go back, wait for the end, then start a migration to `{other}`"
            )));
        }
        (Goal::Promote, _) => (other, Some(active)),
        (Goal::Finish, _) => (other, None),
        (Goal::Abort, _) => (active, None),
    };
    Ok(config)
}

/// Returns a name for the layout that follows the active one: `d`, `d-1`, `d-2`.
pub(crate) fn next_name(config: &Config) -> String {
    let base = base_name(config.active_deployment().origin());
    let number = |name: &String| match name.strip_prefix(base)? {
        "" => Some(0),
        rest => rest.strip_prefix('-')?.parse::<u64>().ok(),
    };
    let last = config.deployments.keys().filter_map(number).max().unwrap_or(0);
    format!("{base}-{}", last.saturating_add(1))
}

/// Returns a name without the number that [`next_name`] added.
pub(crate) fn base_name(name: &str) -> &str {
    match name.rsplit_once('-') {
        Some((base, number)) if !base.is_empty() && number.parse::<u64>().is_ok() => base,
        _ => name,
    }
}

/// Returns the configuration if its parts are consistent.
///
/// # Errors
/// [`ErrorKind::Invalid`] with the first contradiction.
pub(crate) fn checked(config: Config) -> Result<Config, Failure> {
    config.checked().map_err(|error| Failure::invalid(error.to_string()))
}

pub(crate) fn conflict(text: String) -> Failure {
    Failure::new(ErrorKind::Conflict, text)
}

#[cfg(test)]
mod tests;
