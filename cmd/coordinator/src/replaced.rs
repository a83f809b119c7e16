//! Saves and reports the configuration that the file of a coordinator with an empty folder replaces.
//!
//! The file may be an edited copy of an outdated one, which `outdated_file.rs` cannot recognise.
//!
//! Invariant: the copy and the warning come before the folder records the file, so a crash cannot skip them.

use tako_types::config::{Config, Published};

use crate::{
    CoordinatorError, CoordinatorOptions,
    automatic::rebase::rebase,
    changed_keys::changed_keys,
    decide::{Decision, Numbering, decide},
    failover::succession,
    files::Files,
};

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
