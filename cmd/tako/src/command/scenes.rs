//! A small cluster for the tests of plans and orders. It has two partitions and two deployments, each with
//! one bucket: `d` has the nodes n1 to n3, `t` has n2 to n4.

use std::sync::Arc;

use tako_coordinator::Standings;
use tako_flatbuf::{NodeState, PartitionStanding, Standing};
use tako_ring::publish_migration;
use tako_types::{
    ClusterId, Incarnation, Lsn, NodeId, PartitionId, StepNumber,
    config::{Config, Migration, Phase, Published},
};

/// The epoch of every document.
const EPOCH: u64 = 5;

/// Returns the document for a phase of the migration from `d` to `t`, or for the time before it.
pub(super) fn document(phase: Option<Phase>) -> Published {
    let (active, other) = if phase == Some(Phase::Leave) { ("t", "d") } else { ("d", "t") };
    let target = match phase {
        None | Some(Phase::Leave) => String::new(),
        Some(_) => format!("target_deployment: {other}\n"),
    };
    let text = format!(
        "partitions: 2\nactive_deployment: {active}\n{target}deployments:\n  \
         d: {{hash: {{buckets_per_key: 1}}, buckets: {{b1: {{n1: [h, 1], n2: [h, 2], n3: [h, 3]}}}}}}\n  \
         t: {{hash: {{buckets_per_key: 1}}, buckets: {{b1: {{n2: [h, 2], n3: [h, 3], n4: [h, 4]}}}}}}\n"
    );
    let config = Arc::new(Config::parse(&text).expect("valid"));
    let migration =
        phase.map(|phase| Migration { phase, other: other.into(), barrier: Vec::new() });
    publish_migration(config, EPOCH, migration, None).expect("a document")
}

/// Makes a report for each of these nodes. The nodes serve. Each partition has `uncovered` keys that no step
/// has covered.
pub(super) fn standings(nodes: &[&str], uncovered: u64) -> Standings {
    let row = |p| PartitionStanding {
        partition: PartitionId(p),
        holder: true,
        adopted_lsn: None,
        last_lsn: Lsn(0),
        step: StepNumber(3),
        uncovered,
        recovered: true,
        voting: true,
        coverage: Vec::new(),
        has_log: false,
        is_crowded: false,
    };
    let standing = Standing {
        cluster: Some(ClusterId(1)),
        epoch: EPOCH,
        noted: 0,
        state: NodeState::Serving,
        incarnation: Incarnation(1),
        partitions: vec![row(0), row(1)],
        more: false,
        disk_fault: None,
        store_fault: None,
        generation: 0,
        ahead_micros: 0,
    };
    nodes.iter().map(|id| (NodeId::new(id), standing.clone())).collect()
}
