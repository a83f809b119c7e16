//! Recognises an outdated file when a coordinator starts with an empty folder.
//!
//! Such a coordinator cannot know if its file was edited, so it compares the file with the configurations in the store.
//!
//! Invariant: a file is outdated only if it repeats a configuration that a running cluster has left behind. A stopped or
//! restored cluster takes the file, because its nodes may be about to start at the file's addresses.

use tako_types::config::{Config, Published};

use crate::{
    ConfigStore, CoordinatorOptions, Nodes, StoreError,
    decide::{Decision, Numbering, decide},
};

/// Largest number of configurations to read. The start waits for them.
const SEARCH_MAX: usize = 256;

/// True if publishing `file` would undo later changes; see the module. `in_force` must name its cluster.
pub(crate) async fn is_outdated(
    options: &CoordinatorOptions,
    store: &dyn ConfigStore,
    in_force: &Published,
    file: &Config,
) -> Result<bool, StoreError> {
    let numbering = Numbering { id: &options.id, shared: true };
    let decision =
        |document: &Published| decide(Some(document), file, &options.config_path, numbering).ok();
    if !matches!(decision(in_force), Some(Decision::Publish(..))) {
        return Ok(false);
    }
    // The newest configuration without a migration is not left behind, because its file aborts a migration.
    let mut is_left_behind = false;
    for number in (1..=in_force.epoch.number).rev().take(SEARCH_MAX) {
        // Some numbers may be unused.
        let Some(bytes) = store.document(number).await? else { continue };
        let Ok(earlier) = Published::decode(&bytes) else { continue };
        if earlier.migration.is_some() {
            continue;
        }
        // The file may finish a migration back to an earlier deployment.
        if earlier.config.active_deployment().origin() != file.active_deployment().origin() {
            break;
        }
        let earlier = earlier.of_cluster(in_force.cluster.clone());
        if decision(&earlier) == Some(Decision::Keep) {
            let nodes = Nodes::new(options.network.clone(), &options.id);
            return Ok(is_left_behind && !nodes.standings(in_force).await.is_empty());
        }
        is_left_behind = true;
    }
    Ok(false)
}
