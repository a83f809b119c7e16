//! Combines the operator's file with the automatic changes that are in force. Pure.
//!
//! The coordinator never writes these changes to the file. The file names deployment `d`, while `d-auto7` may
//! be active in its place. So the file decides about settings and manual moves, and the configuration in force
//! about the nodes. A file from any earlier automatic state means the same.
//!
//! The settings that keep the past also stay as they are in force, unless the file names them. So does a master that
//! has taken over by itself.

use tako_types::config::{
    Automatic, Config, ConfigError, Deployment, Phase, Published, check_change,
};

use crate::{failover::succession::keeps_stand_in, migration::order::seen_from};

/// The configuration that `file` asks for while `in_force` is published.
///
/// # Errors
/// [`ConfigError`] if the file changes a layout in place, or contradicts a node that has joined.
pub(crate) fn rebase(in_force: &Published, file: &Config) -> Result<Config, ConfigError> {
    let mut config = file.clone();
    config.cluster.keep_features_of(in_force);
    if keeps_stand_in(in_force, file) {
        config.master_coordinator.clone_from(&in_force.config.master_coordinator);
    }
    let is_plain = |it: &Deployment| it.automatic == Automatic::default();
    if in_force.deployments_in_use().chain(file.deployments.values()).all(is_plain) {
        return Ok(config);
    }
    config.deployments.retain(|name, it| it.origin() == name);
    let is_leaving = in_force.migration.as_ref().is_some_and(|it| it.phase == Phase::Leave);
    for used in in_force.deployments_in_use().take(if is_leaving { 1 } else { 2 }) {
        let origin = used.origin();
        let same = || file.deployments.values().find(|it| it.origin() == origin);
        let Some(source) = file.deployments.get(origin).or_else(same) else { continue };
        if let Some(known) =
            in_force.config.deployments.get(origin).filter(|_| source.name == origin)
        {
            check_change(&seen_from(&in_force.config, origin), &seen_from(file, origin))?;
            config.deployments.insert(origin.to_owned(), with_settings(known, source));
        }
        config.deployments.insert(used.name.clone(), with_settings(used, source));
    }
    let name_in_force = |named: &Deployment| {
        let used = in_force.deployments_in_use().find(|used| used.origin() == named.origin());
        used.map_or(named.origin(), |used| &used.name).to_owned()
    };
    let target = file.target_deployment().map(name_in_force);
    config.active = name_in_force(file.active_deployment());
    config.target = target.filter(|it| *it != config.active);
    if in_force.moves_by_itself() {
        if config.target.is_some() {
            let error = ConfigError::new("target_deployment", "an automatic move is under way");
            return Err(error.remedy("wait for its end; a file is then applied by itself"));
        }
        config.target.clone_from(&in_force.config.target);
    }
    config.checked()
}

/// The layout of `known`, with the settings of `source` that may change without a migration.
fn with_settings(known: &Deployment, source: &Deployment) -> Deployment {
    let mut merged = Deployment {
        read_repair: source.read_repair,
        background_healing: source.background_healing,
        background_healing_interval: source.background_healing_interval,
        ..known.clone()
    };
    merged.automatic.copies = source.automatic.copies;
    let buckets = merged.buckets.iter_mut().chain(&mut merged.automatic.away);
    for node in buckets.flat_map(|bucket| &mut bucket.nodes) {
        let configured = source.nodes().chain(source.away()).find(|it| it.id == node.id);
        if let Some(configured) =
            configured.filter(|it| !known.automatic.joined.contains_key(&it.id))
        {
            node.clone_from(configured);
        }
    }
    merged
}
