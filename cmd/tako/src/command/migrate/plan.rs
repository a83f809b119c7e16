//! The plan of a migration, before it is ordered: what moves, the cost and the risks. Pure.
//!
//! Input: the document in force, the document of the first phase, and the nodes' reports. Output: a
//! [`MigrationPlan`], with reasons against the migration. The cost is counted in store requests, as
//! docs/operating/cost.md does. Nodes copy nothing from each other except entries that are in no snapshot yet.

use std::collections::{BTreeMap, BTreeSet};

use tako_coordinator::{Standings, listed};
use tako_ring::{fair_shares, publish, zone_warnings};
use tako_types::{
    NodeId, PartitionId,
    config::{Deployment, Migration, Phase, Published, ReplicaSet, format_duration},
};

/// Store requests of a replica that opens a step.
const OPEN_LIST: f64 = 1.0;
const OPEN_GET: f64 = 9.0;
/// Store requests of the node that takes a step, including those for its own new view.
const STEP_PUT: f64 = 2.5;
const STEP_LIST: f64 = 1.1;
const STEP_GET: f64 = 14.0;

/// The effects of a migration.
pub(crate) struct MigrationPlan {
    pub(crate) from: String,
    pub(crate) to: String,
    pub(crate) partitions: usize,
    /// Partitions whose nodes or quorums change.
    pub(crate) moving: Vec<Moving>,
    /// Every node of both deployments.
    pub(crate) nodes: Vec<NodeShare>,
    /// Copies of partitions that move to another bucket, and the number of these that fair shares demand.
    pub(crate) places: (usize, usize),
    pub(crate) cost: Cost,
    /// Possible problems, and facts to know.
    pub(crate) risks: Vec<String>,
    /// Data that would be lost for good with the nodes that are given up.
    pub(crate) losses: Vec<String>,
    /// Reasons why the migration must not start.
    pub(crate) refused: Vec<String>,
}

/// A partition that moves.
pub(crate) struct Moving {
    pub(crate) partition: PartitionId,
    pub(crate) from: Vec<NodeId>,
    pub(crate) to: Vec<NodeId>,
}

/// The number of partitions of a node before and after.
pub(crate) struct NodeShare {
    pub(crate) node: NodeId,
    pub(crate) address: String,
    pub(crate) before: usize,
    pub(crate) after: usize,
    pub(crate) gained: usize,
    pub(crate) lost: usize,
    /// True if the node answers.
    pub(crate) is_there: bool,
}

/// Requests to the store, and entries that nodes copy from each other.
#[derive(Default)]
pub(crate) struct Cost {
    /// Snapshots that are opened by a node that did not have them.
    pub(crate) opened: usize,
    /// Steps that the migration forces.
    pub(crate) steps: usize,
    pub(crate) put: f64,
    pub(crate) list: f64,
    pub(crate) get: f64,
    /// Keys with an entry that no step has covered.
    pub(crate) uncovered: u64,
}

impl MigrationPlan {
    /// Returns the nodes to start: new ones that do not answer.
    pub(crate) fn to_start(&self) -> impl Iterator<Item = &NodeShare> {
        self.nodes.iter().filter(|share| 0 < share.after && 0 == share.before && !share.is_there)
    }

    /// Returns the nodes that are not needed after the migration.
    pub(crate) fn to_stop(&self) -> impl Iterator<Item = &NodeShare> {
        self.nodes.iter().filter(|share| share.after == 0)
    }
}

/// Makes the plan of the migration in `begun`, if the nodes of `lost` are given up.
pub(crate) fn plan(
    in_force: &Published,
    begun: &Published,
    standings: &Standings,
    lost: &BTreeSet<NodeId>,
) -> MigrationPlan {
    let other = begun.migration.as_ref().map(|migration| migration.other.clone());
    let (from, to) = (begun.config.active.clone(), other.unwrap_or_default());
    let sets = moving(begun);
    let mut nodes: BTreeMap<&NodeId, NodeShare> = BTreeMap::new();
    for node in begun.nodes() {
        let share = NodeShare {
            node: node.id.clone(),
            address: node.rpc_address().to_string(),
            before: 0,
            after: 0,
            gained: 0,
            lost: 0,
            is_there: standings.contains_key(&node.id),
        };
        nodes.insert(&node.id, share);
    }
    for p in begun.partitions() {
        let set = |name: &str| begun.set_in(name, p).map(|set| set.nodes).unwrap_or_default();
        let (old, new) = (set(&from), set(&to));
        for (node, share) in &mut nodes {
            let (had, has) = (old.contains(node), new.contains(node));
            share.before += usize::from(had);
            share.after += usize::from(has);
            share.gained += usize::from(has && !had);
            share.lost += usize::from(had && !has);
        }
    }
    let mut losses = Vec::new();
    let mut refused = Vec::new();
    too_few(&sets, standings, lost, &mut refused);
    given_up(begun, &sets, standings, lost, &mut losses, &mut refused);
    MigrationPlan {
        places: places(in_force, begun, &to),
        cost: cost(&sets, standings),
        risks: risks(begun, &to, &sets, standings),
        partitions: begun.partitions().count(),
        moving: sets
            .iter()
            .map(|(partition, old, new)| Moving {
                partition: *partition,
                from: old.nodes.clone(),
                to: new.nodes.clone(),
            })
            .collect(),
        nodes: nodes.into_values().collect(),
        from,
        to,
        losses,
        refused,
    }
}

type Sets = Vec<(PartitionId, ReplicaSet, ReplicaSet)>;

/// Returns the partitions that move, each with its old and its new replica set.
fn moving(begun: &Published) -> Sets {
    let Some(Migration { other, .. }) = &begun.migration else { return Vec::new() };
    let sets = |p| {
        let old = begun.set_in(&begun.config.active, p)?;
        let new = begun.set_in(other, p)?;
        (!new.is_like(&old)).then_some((p, old, new))
    };
    begun.partitions().filter_map(sets).collect()
}

/// Counts the copies of partitions that move to another bucket, and how many fair shares demand at least.
fn places(in_force: &Published, begun: &Published, to: &str) -> (usize, usize) {
    let active = in_force.config.active_deployment();
    let Some(target) = begun.config.deployments.get(to) else { return (0, 0) };
    let names = |deployment: &Deployment, row: &[u16]| -> BTreeSet<String> {
        row.iter().map(|index| deployment.buckets[usize::from(*index)].name.clone()).collect()
    };
    let (mut moved, mut had) = (0, BTreeMap::<String, usize>::new());
    let Some(table) = begun.table_of(to) else { return (0, 0) };
    for (before, after) in in_force.table().iter().zip(table) {
        let before = names(active, before);
        moved += names(target, after).difference(&before).count();
        for name in before {
            *had.entry(name).or_default() += 1;
        }
    }
    let least: f64 = fair_shares(target, begun.config.partitions)
        .iter()
        .zip(&target.buckets)
        .map(|(share, bucket)| {
            let had = had.get(&bucket.name).copied().unwrap_or(0) as f64;
            (share.floor() - had).max(0.0)
        })
        .sum();
    (moved, least as usize)
}

fn cost(sets: &Sets, standings: &Standings) -> Cost {
    let mut cost = Cost::default();
    for (p, old, new) in sets {
        let opened = new.nodes.iter().filter(|node| !old.nodes.contains(node)).count();
        let holders = old.nodes.len() + opened;
        cost.opened += opened;
        cost.steps += 1;
        let opens = (opened + holders - 1) as f64;
        cost.put += STEP_PUT;
        cost.list += STEP_LIST + opens * OPEN_LIST;
        cost.get += STEP_GET + opens * OPEN_GET;
        let uncovered = old.nodes.iter().filter_map(|node| {
            let rows = &standings.get(node)?.partitions;
            rows.iter().find(|row| row.partition == *p).map(|row| row.uncovered)
        });
        cost.uncovered += uncovered.max().unwrap_or(0);
    }
    cost
}

fn risks(begun: &Published, to: &str, sets: &Sets, standings: &Standings) -> Vec<String> {
    let mut out = Vec::new();
    let dead = |set: &ReplicaSet| -> BTreeSet<NodeId> {
        set.nodes.iter().filter(|node| !standings.contains_key(*node)).cloned().collect()
    };
    let mut waits: BTreeMap<BTreeSet<NodeId>, usize> = BTreeMap::new();
    let mut old: BTreeSet<NodeId> = BTreeSet::new();
    for (_, from, new) in sets {
        let missing = dead(new);
        if new.nodes.len() - missing.len() < new.quorum.w.max(new.quorum.r) {
            *waits.entry(missing).or_default() += 1;
        }
        old.extend(dead(from));
    }
    for (missing, partitions) in waits {
        out.push(format!(
            "{} not answer: for {partitions} partitions too few of the new nodes are there; the migration \
             waits in its first phase, which does not affect requests",
            named(&missing, "does", "do")
        ));
    }
    if !old.is_empty() {
        out.push(format!(
            "{} not answer now: the move waits up to 30 s for such a node, and with fewer old nodes, fewer \
             further failures are tolerated in the meantime",
            named(&old, "does", "do")
        ));
    }
    let prefix = format!("deployments.{to}");
    let about = |warning: &String| {
        warning.strip_prefix(&prefix).is_some_and(|rest| rest.starts_with(['.', ':']))
    };
    out.extend(begun.config.warnings().into_iter().filter(about));
    // The layout after the migration, with the table that it has in the plan.
    let mut after = (*begun.config).clone();
    to.clone_into(&mut after.active);
    after.target = None;
    if let Ok(after) = publish(after.into(), begun.epoch.number, Some(begun)) {
        out.extend(zone_warnings(&after));
    }
    let phase = begun.migration.as_ref().map(|migration| migration.phase);
    if phase.is_some_and(|phase| phase != Phase::Leave) && !sets.is_empty() {
        out.push(
            "while both layouts are written, each write needs W acknowledgements in both"
                .to_owned(),
        );
    }
    out
}

/// Refuses a migration for which too few old nodes answer. It would wait forever, or lose data.
fn too_few(sets: &Sets, standings: &Standings, lost: &BTreeSet<NodeId>, refused: &mut Vec<String>) {
    let mut waits: BTreeMap<BTreeSet<NodeId>, Vec<PartitionId>> = BTreeMap::new();
    for (p, old, _) in sets {
        let answer = |node: &&NodeId| standings.contains_key(*node);
        let silent = old.nodes.iter().filter(|node| !answer(node));
        let (gone, missing): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
            silent.cloned().partition(|node| lost.contains(node));
        let answering = old.nodes.iter().filter(answer).count();
        // Any `covering` nodes include one with a given acknowledged write. If fewer remain, all must answer.
        let tell = old.quorum.covering().min(old.quorum.n - gone.len());
        let know = old.quorum.n - old.quorum.r + 1;
        if answering < tell || answering + gone.len() < know {
            waits.entry(missing).or_default().push(*p);
        }
    }
    for (missing, partitions) in waits {
        let ids: Vec<&str> = missing.iter().map(NodeId::as_str).collect();
        refused.push(format!(
            "{} not answer, and without {} some acknowledged writes may be missing in {}; start {}, or, if \
             gone for good, accept the loss of data that only they have: --accept-loss {}",
            named(&missing, "does", "do"),
            if ids.len() == 1 { "it" } else { "them" },
            listed(&partitions),
            if ids.len() == 1 { "it again" } else { "them again" },
            ids.join(",")
        ));
    }
}

/// Reports the data that is lost with the nodes that are given up. Refuses nodes that answer or do not exist.
fn given_up(
    begun: &Published,
    sets: &Sets,
    standings: &Standings,
    lost: &BTreeSet<NodeId>,
    losses: &mut Vec<String>,
    refused: &mut Vec<String>,
) {
    for node in lost {
        if standings.contains_key(node) {
            refused.push(format!("--accept-loss: {node} answers, it is not lost"));
        } else if begun.node(node).is_none() {
            refused.push(format!("--accept-loss: there is no node {node}"));
        }
    }
    losses.extend(loss_in_words(begun, sets, lost));
}

/// Describes the data that is lost for good with `lost`, for an operator.
fn loss_in_words(document: &Published, sets: &Sets, lost: &BTreeSet<NodeId>) -> Vec<String> {
    let mut out = Vec::new();
    let mut at_risk = Vec::new();
    for (p, old, _) in sets {
        let gone = old.nodes.iter().filter(|node| lost.contains(*node)).count();
        // Any `covering` nodes include one with a given acknowledged write. With fewer, a write may be lost.
        if old.nodes.len() - gone < old.quorum.covering() {
            at_risk.push(*p);
        }
    }
    if !at_risk.is_empty() {
        let interval = format_duration(document.config.cluster.snapshot.interval);
        out.push(format!(
            "in {}: acknowledged writes that only {} had and that are in no snapshot, which is about \
             everything written in the last {interval} before the failure",
            listed(&at_risk),
            one_of(lost)
        ));
    }
    if !sets.is_empty() && !lost.is_empty() {
        out.push(format!(
            "if {} still runs and is only cut off from the network, a proxy or client that is cut off \
             with it may read old values there",
            one_of(lost)
        ));
    }
    out
}

/// Describes the data that is lost if the migration of `document` gives up the nodes of `lost`.
pub(crate) fn losses(document: &Published, lost: &BTreeSet<NodeId>) -> Vec<String> {
    loss_in_words(document, &moving(document), lost)
}

fn one_of(nodes: &BTreeSet<NodeId>) -> String {
    nodes.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")
}

fn named(nodes: &BTreeSet<NodeId>, one: &str, more: &str) -> String {
    format!("{} {}", one_of(nodes), if nodes.len() == 1 { one } else { more })
}

#[cfg(test)]
mod tests;
