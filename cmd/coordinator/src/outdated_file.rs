//! Recognises an outdated file when a coordinator starts with an empty folder.
//!
//! Such a coordinator cannot know if its file was edited, so it compares the file with the configurations in the store.
//!
//! Invariant: a file is outdated only if it repeats a configuration that the cluster has left behind. It does not matter
//! if the nodes run, unless the whole cluster returns to other addresses. A restore copies only one configuration, so the
//! first file of a restored cluster is never left behind.

use tako_types::config::{Config, Published};

use crate::{
    ConfigStore, CoordinatorError, CoordinatorOptions, Nodes, StoreError,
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
        |document: &Published| decide(Some(document), file, &options.config_path, numbering);
    let is_refused = match decision(in_force) {
        Ok(Decision::Publish(..)) => false,
        // The file may be from before a migration. The advice of the refusal would then mislead.
        Err(CoordinatorError::Config { .. }) => true,
        _ => return Ok(false),
    };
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
        if !is_refused
            && earlier.config.active_deployment().origin() != file.active_deployment().origin()
        {
            break;
        }
        let earlier = earlier.of_cluster(in_force.cluster.clone());
        if matches!(decision(&earlier), Ok(Decision::Keep)) {
            return Ok(
                is_refused || (is_left_behind && !starts_elsewhere(options, in_force, file).await)
            );
        }
        is_left_behind = true;
    }
    Ok(false)
}

/// True if the cluster is stopped, and `file` has other addresses for this coordinator and for all nodes. The
/// nodes are then about to start at the file's addresses.
async fn starts_elsewhere(
    options: &CoordinatorOptions,
    in_force: &Published,
    file: &Config,
) -> bool {
    let keeps_coordinator =
        in_force.config.coordinators.get(&options.id) == file.coordinators.get(&options.id);
    let keeps_node = file.active_deployment().nodes().any(|node| {
        in_force.node(&node.id).is_some_and(|known| known.rpc_address() == node.rpc_address())
    });
    if keeps_coordinator || keeps_node {
        return false;
    }
    let nodes = Nodes::new(options.network.clone(), &options.id);
    nodes.standings(in_force).await.is_empty()
}
