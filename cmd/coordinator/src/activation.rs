//! Holds a configuration back that turns on features, until all nodes have them.
//!
//! Invariant: a node that does not answer may run an earlier release. So does one that was replaced, because it may
//! come back.

use tako_types::config::{Config, Published};

use crate::{CoordinatorError, CoordinatorOptions, Nodes};

/// Checks that all nodes of `in_force` have the features that `file` turns on.
pub(crate) async fn check_support(
    options: &CoordinatorOptions,
    in_force: &Published,
    file: &Config,
) -> Result<(), CoordinatorError> {
    let needed = file.cluster.generation(None);
    if needed <= in_force.config.cluster.generation(in_force.cluster_id()) {
        return Ok(());
    }
    let standings = Nodes::new(options.network.clone(), &options.id).standings(in_force).await;
    let placed = in_force.nodes().filter(|node| in_force.rpc_address(&node.id).is_some());
    let lacking =
        placed.chain(in_force.config.active_deployment().away()).filter_map(|node| match standings
            .get(&node.id)
        {
            None => Some(format!("{} does not answer", node.id)),
            Some(it) if it.generation < needed => {
                Some(format!("{} runs an earlier release", node.id))
            }
            Some(_) => None,
        });
    let lacking: Vec<String> = lacking.collect();
    match lacking.is_empty() {
        true => Ok(()),
        false => Err(CoordinatorError::Unsupported { nodes: lacking.join(", ") }),
    }
}
