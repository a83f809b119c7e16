//! The step that a barrier needs for an old node that had no uncovered entry when `write-both` began.
//!
//! Such a node holds only what the step that it had opened holds. It does not report that step, so the newest known
//! one stands in. That is taken once, in the first round in which the node reports. In a busy cluster, some partition
//! always has a step that the new nodes have not opened yet, and the phase would never end.
//!
//! Invariant: a step is noted together with the node's report, or after it. Forgetting one costs only time.

use std::collections::BTreeMap;

use tako_types::{Incarnation, Lsn, NodeId, PartitionId, StepNumber};

use super::standings::Standings;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct IdleSteps {
    epoch: u64,
    steps: BTreeMap<(NodeId, Incarnation), BTreeMap<PartitionId, StepNumber>>,
}

impl IdleSteps {
    /// Notes the steps for all nodes that report for the first time under `epoch`.
    pub(crate) fn note(&mut self, epoch: u64, standings: &Standings) {
        if self.epoch != epoch {
            *self = Self { epoch, steps: BTreeMap::new() };
        }
        let mut newest: BTreeMap<PartitionId, StepNumber> = BTreeMap::new();
        for row in standings.values().flat_map(|standing| &standing.partitions) {
            let step = newest.entry(row.partition).or_insert(row.step);
            *step = row.step.max(*step);
        }
        for (node, standing) in standings.iter().filter(|(_, standing)| standing.noted == epoch) {
            let steps = self.steps.entry((node.clone(), standing.incarnation)).or_default();
            for row in standing.partitions.iter().filter(|row| row.adopted_lsn == Some(Lsn(0))) {
                steps.entry(row.partition).or_insert(newest[&row.partition]);
            }
        }
    }

    /// The step that was noted for this data folder of a node.
    pub(super) fn get(
        &self,
        node: &NodeId,
        folder: Incarnation,
        p: PartitionId,
    ) -> Option<StepNumber> {
        self.steps.get(&(node.clone(), folder))?.get(&p).copied()
    }
}
