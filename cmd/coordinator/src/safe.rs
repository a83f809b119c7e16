//! Decides if nodes may be stopped, and gives the reasons against it. Pure.
//!
//! Rule: in every replica set that gets requests, enough nodes remain that answer, serve and have recovered.
//! If reads go to the set, the answers of these nodes must also count for reads. A node that joined by a
//! migration counts once its view shows the barrier's step. No other node may still have to copy entries from
//! a node that stops.

use std::collections::{BTreeMap, BTreeSet};

use tako_flatbuf::{NodeState, PartitionStanding};
use tako_types::{
    ClusterId, NodeId, PartitionId,
    config::{Published, ReplicaSet},
};

use crate::{FOREIGN, Standings, cluster_of, is_foreign};

/// The answer, with its reasons.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The reasons against it; empty if the nodes may be stopped.
    pub against: Vec<String>,
    /// Facts that an operator should know in any case.
    pub notes: Vec<String>,
}

/// Returns the reason why a node cannot serve a partition now. `reads` is true if reads go to its replica
/// set.
fn why_not(
    own: Option<ClusterId>,
    standings: &Standings,
    node: &NodeId,
    p: PartitionId,
    reads: bool,
) -> Option<&'static str> {
    let Some(standing) = standings.get(node) else { return Some("does not answer") };
    if is_foreign(standing, own) {
        return Some(FOREIGN);
    }
    if standing.state != NodeState::Serving {
        return Some("is not serving");
    }
    match row(standings, node, p) {
        Some(row) if !row.recovered => Some("is recovering"),
        Some(row) if reads && !row.voting => Some("does not count for reads yet"),
        Some(_) => None,
        None => Some("has not opened its partitions"),
    }
}

fn row<'a>(
    standings: &'a Standings,
    node: &NodeId,
    p: PartitionId,
) -> Option<&'a PartitionStanding> {
    let rows = &standings.get(node)?.partitions;
    rows.binary_search_by_key(&p, |row| row.partition).ok().map(|at| &rows[at])
}

/// Decides if all nodes of `stop` may be stopped together.
#[must_use]
pub fn verdict(document: &Published, standings: &Standings, stop: &BTreeSet<NodeId>) -> Verdict {
    let mut verdict = Verdict::default();
    // Partitions with the same reason are reported in one line.
    let mut short: BTreeMap<String, Vec<PartitionId>> = BTreeMap::new();
    let mut pulled: BTreeMap<&NodeId, (u64, Vec<PartitionId>)> = BTreeMap::new();
    let mut uncovered: BTreeMap<&NodeId, u64> = BTreeMap::new();
    let own = cluster_of(document, standings);
    for p in document.partitions() {
        let placement = document.placement(p);
        for set in placement.write_sets() {
            let reads = *set == placement.read;
            let why_not = |node: &NodeId| why_not(own, standings, node, p, reads);
            let needed = if reads { set.quorum.w.max(set.quorum.r) } else { set.quorum.w };
            if let Some(why) = too_few(set, needed, stop, why_not) {
                short.entry(why).or_default().push(p);
            }
        }
        for node in stop {
            let held = row(standings, node, p).map_or(0, |row| row.uncovered);
            if held == 0 {
                continue;
            }
            if placement.takes_writes(node) {
                *uncovered.entry(node).or_default() += held;
            } else {
                let (keys, of) = pulled.entry(node).or_default();
                *keys += held;
                of.push(p);
            }
        }
    }
    for (why, partitions) in short {
        verdict.against.push(format!("{}: {why}", listed(&partitions)));
    }
    for (node, (keys, partitions)) in pulled {
        verdict.against.push(format!(
            "{}: {node} leaves the set and still holds {keys} keys that are in no snapshot; they are \
             copied within seconds",
            listed(&partitions)
        ));
    }
    for (node, keys) in uncovered {
        verdict.notes.push(format!(
            "{node} holds {keys} keys that are in no snapshot yet: after SIGTERM it writes them to the \
             store, after kill -9 the other replicas do"
        ));
    }
    for node in stop.iter().filter(|node| !standings.contains_key(*node)) {
        verdict.notes.push(format!("{node} does not answer now"));
    }
    verdict
}

/// Returns the reason if too few nodes of a set remain, or `None` if the set loses no node.
fn too_few(
    set: &ReplicaSet,
    needed: usize,
    stop: &BTreeSet<NodeId>,
    why_not: impl Fn(&NodeId) -> Option<&'static str>,
) -> Option<String> {
    if !set.nodes.iter().any(|node| stop.contains(node)) {
        return None;
    }
    let mut left = Vec::new();
    let mut troubles = Vec::new();
    for node in set.nodes.iter().filter(|node| !stop.contains(*node)) {
        match why_not(node) {
            None => left.push(node.as_str()),
            Some(why) => troubles.push(format!("{node} {why}")),
        }
    }
    if needed <= left.len() {
        return None;
    }
    let all: Vec<&str> = set.nodes.iter().map(NodeId::as_str).collect();
    let mut why = match left.as_slice() {
        [] => format!("none of {} would be left", all.join(", ")),
        left => format!("only {} of {} would be left", left.join(", "), all.join(", ")),
    };
    why = format!("{why}, {needed} are needed");
    if !troubles.is_empty() {
        why = format!("{why} ({})", troubles.join(", "));
    }
    Some(why)
}

/// Formats `partition 3`, `partitions 1, 2, 3`, or the first of many with their number.
#[must_use]
pub fn listed(partitions: &[PartitionId]) -> String {
    const SHOWN: usize = 8;
    let shown: Vec<String> = partitions.iter().take(SHOWN).map(ToString::to_string).collect();
    match partitions.len() {
        1 => format!("partition {}", shown.join("")),
        n if n <= SHOWN => format!("partitions {}", shown.join(", ")),
        n => format!("{n} partitions ({}, …)", shown.join(", ")),
    }
}
