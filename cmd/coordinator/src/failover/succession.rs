//! Decides what a published configuration keeps for the next master, and reads it there. Pure.
//!
//! Invariants:
//! - A file that still names the replaced master does not bring it back.
//! - With a standby, the goal of a migration is published before the master acts on it.

use tako_types::{
    ClusterId,
    config::{Config, Migration, Published, Succession},
};

use crate::{automatic::rebase::rebase, migration::order::order};

/// True if another coordinator would take over from the master of `config`.
pub(crate) fn has_standby(config: &Config, cluster: Option<ClusterId>) -> bool {
    1 < config.coordinators.len() && config.cluster.failover_of(cluster).is_some()
}

/// True if the master in force stays, although `file` names the one that it replaced.
pub(crate) fn keeps_stand_in(in_force: &Published, file: &Config) -> bool {
    let replaced = in_force.succession.stands_in_for.as_deref();
    let claims_number = file.epoch.is_some_and(|claimed| in_force.epoch.number < claimed);
    replaced.is_some()
        && replaced == file.master()
        && in_force.config.master().is_some_and(|id| file.coordinators.contains_key(id))
        && !claims_number
}

/// The succession of `config` and `migration`, which `file` asks for.
pub(crate) fn of_file(
    in_force: &Published,
    file: &Config,
    (config, migration): (&Config, Option<&Migration>),
) -> Succession {
    let is_steered = migration.is_some() && !in_force.moves_by_itself();
    let ordered = || Config { epoch: None, ..file.clone() }.to_yaml().into();
    Succession {
        stands_in_for: in_force
            .succession
            .stands_in_for
            .clone()
            .filter(|_| keeps_stand_in(in_force, file)),
        ordered: (is_steered && has_standby(config, in_force.cluster_id())).then(ordered),
    }
}

/// The succession of a configuration that follows `in_force` without a new file.
pub(crate) fn carried(
    in_force: &Published,
    config: &Config,
    migration: Option<&Migration>,
) -> Succession {
    let before = &in_force.succession;
    let named = before.stands_in_for.as_deref().or(in_force.config.master());
    Succession {
        stands_in_for: named.filter(|id| config.master() != Some(id)).map(str::to_owned),
        ordered: migration.and(before.ordered.clone()),
    }
}

/// The file that a master carries out if it has none of its own: the published order, or else what is in force.
pub(crate) fn goal(in_force: &Published) -> Config {
    let ordered = || {
        let mut file = Config::parse(in_force.succession.ordered.as_ref()?).ok()?;
        // These two never wait for the end of a migration.
        file.coordinators.clone_from(&in_force.config.coordinators);
        file.master_coordinator.clone_from(&in_force.config.master_coordinator);
        let file = rebase(in_force, &file).ok()?;
        order(in_force, &file).is_ok().then_some(file)
    };
    ordered().unwrap_or_else(|| (*in_force.config).clone())
}

/// True if `file` asks for the same as [`goal`].
pub(crate) fn is_goal(in_force: &Published, file: &Config) -> bool {
    let goal = goal(in_force);
    let same_loss =
        |file: &Config| in_force.migration.is_none() || file.accept_loss == goal.accept_loss;
    rebase(in_force, file).is_ok_and(|file| file.sha256() == goal.sha256() && same_loss(&file))
}
