//! The goal that the operator's file sets for a running migration. Pure.
//!
//! Invariant: from the phase `leave` on, the configuration is that of the file. The deployment that
//! is being retired is added if the file no longer has it.

use tako_types::config::{Config, ConfigError, Phase, Published, check_change};

/// The goal of the running migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    /// Write both sets, so that the other one can take over.
    Hold,
    /// Move reads to the other set, with a way back.
    Promote,
    /// Finish the migration.
    Finish,
    /// Return to the state before the migration.
    Abort,
}

impl Order {
    /// The name of the goal in `/status`.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Hold => "hold",
            Self::Promote => "promote",
            Self::Finish => "finish",
            Self::Abort => "abort",
        }
    }
}

/// The goal that `file` sets for the migration of `in_force`; `None` if there is no migration.
///
/// # Errors
/// [`ConfigError`] if the file asks for another migration, or changes the deployments of this one.
pub(crate) fn order(in_force: &Published, file: &Config) -> Result<Option<Order>, ConfigError> {
    let Some(migration) = &in_force.migration else { return Ok(None) };
    let (other, active) = (&migration.other, &in_force.config.active);
    let order = match (&file.target, &file.active) {
        _ if migration.phase == Phase::Leave => {
            if file.active != *active || file.target.is_some() {
                let what = format!("`{other}` is still being retired");
                return Err(ConfigError::new("active_deployment", what).remedy(format!(
                    "until that has ended, write active_deployment: {active}, without a target"
                )));
            }
            Order::Finish
        }
        (Some(target), named) if target == other && named == active => Order::Hold,
        (Some(target), named) if target == active && named == other => Order::Promote,
        (None, named) if named == other => Order::Finish,
        (None, named) if named == active => Order::Abort,
        _ => {
            let what = format!("`{active}` is moving to `{other}`");
            return Err(ConfigError::new("target_deployment", what).remedy(format!(
                "abort that first: active_deployment: {active}, without a target"
            )));
        }
    };
    if let Some(unknown) = file.accept_loss.iter().find(|node| in_force.node(node).is_none()) {
        let what = format!("neither `{active}` nor `{other}` has a node {unknown}");
        return Err(ConfigError::new("migration.accept_loss", what)
            .remedy("name only nodes of this migration that are gone for good"));
    }
    // The parts of both deployments that requests depend on must stay as they were at the start.
    for name in [active, other] {
        if file.deployments.contains_key(name) {
            check_change(&seen_from(&in_force.config, name), &seen_from(file, name))?;
        }
    }
    Ok(Some(order))
}

/// The configuration as if only the deployment `name` were in use.
pub(crate) fn seen_from(config: &Config, name: &str) -> Config {
    let mut config = config.clone();
    name.clone_into(&mut config.active);
    config.target = None;
    config
}

/// The file's configuration, with the deployment `other` of `in_force`. It is kept because its
/// nodes still hold records.
pub(crate) fn leaving(in_force: &Published, file: &Config, other: &str) -> Config {
    let mut config = file.clone();
    if let Some(deployment) = in_force.config.deployments.get(other) {
        config.deployments.entry(other.to_owned()).or_insert_with(|| deployment.clone());
    }
    config
}
