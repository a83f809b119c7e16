//! Holds a configuration back that turns on features, until all nodes have them, and an order that
//! only seems to turn them off. Keeps the commands of earlier releases from erasing later settings.
//!
//! Invariant: a node that does not answer may run an earlier release. So does one that was replaced, because it may
//! come back.

use tako_types::config::{Config, Files, Published};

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

/// True if an order, read from `text`, is that of `tako ctl deactivate` of the release 0.2.0, and would leave a feature
/// on. That command turns features off by leaving their keys out, and would report a success.
pub(crate) fn is_earlier_deactivation(in_force: &Published, order: &Config, text: &str) -> bool {
    let mut expected = (*in_force.config).clone();
    expected.cluster.turn_features_off();
    if let Some(cluster) = in_force.cluster_id() {
        expected.cluster.drop_needless_offs(cluster);
    }
    expected.cluster.history = None;
    let mut result = order.cluster.clone();
    result.keep_features_of(in_force);
    // That command does not know the sizes in `added`.
    (expected.cluster.cache, expected.cluster.journal) =
        (order.cluster.cache.clone(), order.cluster.journal.clone());
    Config::is_written_out(text)
        && expected.sha256() == order.sha256()
        && 0 < result.generation(in_force.cluster_id())
}

/// Completes an order, read from `text`, that a command of the release 0.2.0 has made from the configuration in
/// force. That command drops the settings that it does not know. `None` if nothing is missing.
pub(crate) fn with_later_settings(
    in_force: &Published,
    order: &Config,
    text: &str,
) -> Option<Config> {
    let (mut completed, kept) = (order.clone(), &in_force.config.cluster);
    let settings = &mut completed.cluster;
    settings.failover = settings.failover.or(kept.failover);
    settings.transaction_limit = settings.transaction_limit.or(kept.transaction_limit);
    if let Some((files, kept)) = settings.files.as_mut().zip(kept.files.as_ref())
        && files.endings == [Files::ENDING_DEFAULT]
    {
        files.endings.clone_from(&kept.endings);
    }
    (completed != *order && Config::is_written_out(text)).then_some(completed)
}
