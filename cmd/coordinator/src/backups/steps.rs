//! Makes the nodes write their records into the store, so that a backup contains them.
//!
//! Invariant: a partition counts as covered under two conditions. N−W+1 nodes of each written
//! replica set have reported the entries that they hold of it, and a step covers all of these.
//! Every write that was acknowledged before is then in the store.
//!
//! Every call has a deadline. Nodes that do not answer are left out.

use std::collections::{BTreeMap, BTreeSet};

use tako_types::{
    Incarnation, Lsn, NodeId, PartitionId, StepNumber,
    config::{Published, ReplicaSet},
};

use crate::{Nodes, Standings};

/// Rounds of asking for status and for steps. Each round sees the steps of the one before. A node
/// completes a large step even if the caller no longer waits for it.
const ROUNDS: usize = 8;

/// The last LSN that each node holds of each partition, at the beginning.
type Held = BTreeMap<(PartitionId, NodeId), (Incarnation, Lsn)>;

/// Forces steps. Returns the partitions that may not be covered completely.
pub async fn step_all(nodes: &Nodes, document: &Published) -> Vec<PartitionId> {
    if document.is_asleep() {
        // The last node gave up its place only when steps had all its records.
        return Vec::new();
    }
    let first = nodes.standings(document).await;
    let mut open: BTreeSet<PartitionId> = document.partitions().collect();
    let unheard: BTreeSet<PartitionId> = document
        .partitions()
        .filter(|p| !document.placement(*p).write_sets().all(|set| is_heard(*p, set, &first)))
        .collect();
    let held = held_by(&first);
    let mut standings = first;
    for round in 0..ROUNDS {
        if 0 < round {
            standings = nodes.standings(document).await;
        }
        open.retain(|p| !is_covered(*p, &held, &standings));
        if open.is_empty() {
            break;
        }
        let by = |p: &PartitionId| document.placement(*p).snapshotters.clone();
        nodes.steps(document, open.iter().map(|p| (*p, by(p))).collect()).await;
    }
    open.into_iter().chain(unheard).collect::<BTreeSet<_>>().into_iter().collect()
}

/// The newest step that a node has seen of each partition. A store without them is an older copy.
pub async fn newest_steps(
    nodes: &Nodes,
    document: &Published,
) -> BTreeMap<PartitionId, StepNumber> {
    let mut steps = BTreeMap::new();
    if !document.is_asleep() {
        for row in nodes.standings(document).await.values().flat_map(|it| &it.partitions) {
            let step = steps.entry(row.partition).or_insert(row.step);
            *step = row.step.max(*step);
        }
    }
    steps
}

/// True if enough nodes of a set reported what they hold: one of them then has each complete write.
/// A recovering node does not count, because it holds less than it acknowledged.
fn is_heard(p: PartitionId, set: &ReplicaSet, standings: &Standings) -> bool {
    let tells = |node: &&NodeId| {
        standings.get(*node).is_some_and(|standing| {
            standing.partitions.iter().any(|row| row.partition == p && row.recovered)
        })
    };
    set.quorum.covering() <= set.nodes.iter().filter(tells).count()
}

fn held_by(standings: &Standings) -> Held {
    let rows = standings.iter().flat_map(|(node, standing)| {
        let rows = standing.partitions.iter().filter(|row| 0 < row.last_lsn.0);
        rows.map(|row| ((row.partition, node.clone()), (standing.incarnation, row.last_lsn)))
    });
    rows.collect()
}

/// True if the newest step that any node reports covers all that was held.
fn is_covered(p: PartitionId, held: &Held, standings: &Standings) -> bool {
    let rows = standings.values().flat_map(|standing| &standing.partitions);
    let newest = rows.filter(|row| row.partition == p).max_by_key(|row| row.step);
    held.iter().filter(|((of, _), _)| *of == p).all(|((_, node), at)| {
        newest.is_some_and(|row| {
            let mut coverage = row.coverage.iter();
            coverage.any(|(of, folder, upto)| of == node && *at <= (*folder, *upto))
        })
    })
}

#[cfg(test)]
mod tests {
    use tako_flatbuf::{NodeState, PartitionStanding, Standing};
    use tako_types::config::{Consistency, Quorum};

    use super::*;

    const P: PartitionId = PartitionId(0);

    /// A node that holds `P` up to LSN 5.
    fn standing(recovered: bool) -> Standing {
        let row = PartitionStanding {
            partition: P,
            holder: true,
            adopted_lsn: None,
            last_lsn: Lsn(5),
            step: StepNumber(1),
            uncovered: 1,
            recovered,
            voting: recovered,
            coverage: Vec::new(),
            has_log: false,
            is_crowded: false,
        };
        let state = if recovered { NodeState::Serving } else { NodeState::Recovering };
        let (incarnation, partitions) = (Incarnation(1), vec![row]);
        Standing {
            cluster: None,
            epoch: 1,
            noted: 0,
            state,
            incarnation,
            partitions,
            more: false,
            disk_fault: None,
            store_fault: None,
            generation: 0,
            ahead_micros: 0,
        }
    }

    fn standings(of: [(&str, Standing); 2]) -> Standings {
        of.into_iter().map(|(node, standing)| (NodeId::new(node), standing)).collect()
    }

    #[test]
    fn a_recovering_node_is_not_counted_among_those_that_said_what_they_hold() {
        let nodes: Vec<NodeId> = ["n1", "n2", "n3"].iter().map(|id| NodeId::new(id)).collect();
        let set = ReplicaSet { quorum: Quorum::of(Consistency::Quorum, nodes.len()), nodes };
        // The third node is away. One of the other two has every complete write.
        let both = standings([("n1", standing(true)), ("n2", standing(true))]);
        assert!(is_heard(P, &set, &both));
        let one = standings([("n1", standing(true)), ("n2", standing(false))]);
        assert!(!is_heard(P, &set, &one), "what it lost may be in no step of the backup");
    }
}
