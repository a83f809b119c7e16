//! Saves the configuration that a coordinator's file replaces, so that the operator can get it back.
//!
//! The file may be an older copy, which looks like a change back. If the coordinator's folder is empty, it may also be an
//! edited copy of an outdated one, which `outdated_file.rs` cannot recognise. That case gets a warning.
//!
//! Invariant: with an empty folder, the copy and the warning come before the folder records the file, so a crash cannot skip them.

use tako_types::config::{Config, Published};

use crate::{
    CoordinatorError, CoordinatorOptions,
    automatic::rebase::rebase,
    changed_keys::changed_keys,
    decide::{Decision, Numbering, decide},
    failover::succession,
    files::Files,
};

/// Saves `before` as a file, and logs how the published `after` differs from it.
pub(crate) async fn save_and_log(files: &Files, before: &Published, after: &Published) {
    let (epoch, changes) = (after.epoch, changed_keys(&before.config, &after.config));
    match files.keep_replaced(succession::goal(before).to_yaml()).await {
        Ok(saved) => {
            tracing::info!(%epoch, changes, former = %saved.display(), "configuration published")
        }
        Err(error) => {
            tracing::warn!(%epoch, changes, "configuration published, but the former one was not saved: {error}")
        }
    }
}

/// Saves `in_force` as a file and warns, if `file` is going to change it. `in_force` must name its cluster.
pub(crate) async fn save_and_warn(
    options: &CoordinatorOptions,
    files: &Files,
    in_force: &Published,
    file: &Config,
) -> Result<(), CoordinatorError> {
    let numbering = Numbering { id: &options.id, shared: true };
    let applies = match decide(Some(in_force), file, &options.config_path, numbering) {
        Ok(Decision::Publish(..)) => true,
        // The end of a migration publishes the settings of the master's file.
        Ok(Decision::Keep) => numbering.other_master(&in_force.config).is_none(),
        Err(_) => false,
    };
    let (true, Ok(wanted)) = (applies, rebase(in_force, file)) else { return Ok(()) };
    let former = succession::goal(in_force);
    let keys = changed_keys(&former, &wanted);
    if keys.is_empty() {
        return Ok(());
    }
    let saved = files.keep_replaced(former.to_yaml()).await?;
    tracing::warn!(
        "the data directory is empty, so the file counts as your change of configuration {}. It \
         changes {keys}. To get the former configuration back, copy {} over {}",
        in_force.epoch.number,
        saved.display(),
        options.config_path.display()
    );
    Ok(())
}
