//! How far each node's view of the snapshots is behind the newest step known here.

use std::collections::HashMap;

use tako_node_core::replica_client::ReplicaClient;
use tako_types::{
    NodeId, PartitionId, StepNumber,
    config::{NodeConfig, Published},
};

/// Steps that a node does not see yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Lag {
    /// Number of partitions for which another node sees a newer step.
    pub(super) partitions: usize,
    /// Largest number of missing steps in one partition.
    pub(super) steps: u64,
}

/// The step of a partition that a node sees, as far as this process knows.
pub(super) fn step_seen(
    replica_client: &ReplicaClient,
    node: &NodeId,
    p: PartitionId,
) -> Option<StepNumber> {
    match replica_client.local_as(node) {
        Some(local) => Some(local.step(p)),
        None => replica_client.membership.step_seen(node, p),
    }
}

/// Each node with its lag; `None` if the node reported no step.
pub(super) fn lags(
    current: &Published,
    step_of: impl Fn(&NodeId, PartitionId) -> Option<StepNumber>,
) -> Vec<(&NodeConfig, Option<Lag>)> {
    let steps_of = |node: &NodeConfig| -> Vec<(PartitionId, StepNumber)> {
        let held = current.partitions_of(&node.id).into_iter();
        held.filter_map(|p| Some((p, step_of(&node.id, p)?))).collect()
    };
    let steps: Vec<_> = current.nodes().map(|node| (node, steps_of(node))).collect();
    let mut newest: HashMap<PartitionId, StepNumber> = HashMap::new();
    for (p, step) in steps.iter().flat_map(|(_, steps)| steps) {
        let known = newest.entry(*p).or_default();
        *known = (*known).max(*step);
    }
    let lag = |steps: Vec<(PartitionId, StepNumber)>| {
        let behind = steps.iter().map(|(p, step)| newest[p].0 - step.0).filter(|steps| 0 < *steps);
        let sum = |lag: Lag, steps: u64| Lag {
            partitions: lag.partitions + 1,
            steps: lag.steps.max(steps),
        };
        (!steps.is_empty()).then(|| behind.fold(Lag::default(), sum))
    };
    steps.into_iter().map(|(node, steps)| (node, lag(steps))).collect()
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, sync::Arc};

    use tako_types::config::Config;

    use super::*;

    #[test]
    fn a_node_is_behind_by_its_oldest_view_and_one_that_told_nothing_is_not_judged() {
        let text = "partitions: 2\nactive_deployment: d\ndeployments:\n  d:\n    \
                    hash: {buckets_per_key: 1}\n    buckets:\n      b1:\n        \
                    n1: [a, 1]\n        n2: [b, 1]\n        n3: [c, 1]\n";
        let config = Arc::new(Config::parse(text).expect("valid"));
        let tables = BTreeMap::from([("d".to_owned(), vec![vec![0], vec![0]])]);
        let document = Published::new(1, config, tables, None).expect("a document");
        let lags = lags(&document, |node, p| match (node.as_str(), p.0) {
            ("n1", _) => Some(StepNumber(9)),
            ("n2", 0) => Some(StepNumber(2)),
            ("n2", _) => Some(StepNumber(8)),
            _ => None,
        });
        let of: Vec<_> = lags.into_iter().map(|(node, lag)| (node.id.as_str(), lag)).collect();
        let behind = Lag { partitions: 2, steps: 7 };
        assert_eq!(of, [("n1", Some(Lag::default())), ("n2", Some(behind)), ("n3", None)]);
    }
}
