//! Decides if nodes may be stopped, and gives the reasons against it.
//!
//! Rule: in every replica set that gets requests, enough nodes remain that answer, serve and have recovered.
//! They must have a disk that takes writes, the object store, the right time, and reach each other.
//! If reads go to the set, the answers of these nodes must also count for reads. A node that joined by a
//! migration counts once its view shows the barrier's step. No other node may still have to copy entries from
//! a node that stops.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tako_flatbuf::{NodeState, PartitionStanding};
use tako_types::{
    ClusterId, NodeId, PartitionId,
    config::{Published, ReplicaSet},
    limits::CLOCK_DRIFT_MAX,
};

use crate::{FOREIGN, Nodes, Standings, automatic::watch::Witness, cluster_of, is_foreign};

/// Time for nodes to call each other once, and to fetch a configuration.
const GOSSIP_ROUND: Duration = Duration::from_millis(1_500);

type Witnesses = BTreeMap<NodeId, Witness>;

/// The answer, with its reasons.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The reasons against it; empty if the nodes may be stopped.
    pub against: Vec<String>,
    /// Facts that an operator should know in any case.
    pub notes: Vec<String>,
}

impl Nodes {
    /// Asks all nodes, and decides if those of `stop` may be stopped together.
    pub async fn verdict(&self, document: &Published, stop: &BTreeSet<NodeId>) -> Verdict {
        let ask = async || tokio::join!(self.standings(document), self.witnesses(document));
        let (standings, witnesses) = ask().await;
        let first = judge(document, &standings, stop, &witnesses).with_dangers(stop, &witnesses);
        if first == verdict(document, &standings, stop) {
            return first;
        }
        // A node may have started, or a configuration been published, a moment ago.
        tokio::time::sleep(GOSSIP_ROUND).await;
        let (standings, witnesses) = ask().await;
        judge(document, &standings, stop, &witnesses).with_dangers(stop, &witnesses)
    }
}

impl Verdict {
    /// Adds damage and late writes. They speak against stopping their node, whose disk may have what the store lacks.
    fn with_dangers(mut self, stop: &BTreeSet<NodeId>, witnesses: &Witnesses) -> Self {
        for (node, witness) in witnesses {
            let lines = if stop.contains(node) { &mut self.against } else { &mut self.notes };
            lines.extend(witness.dangers.iter().map(|danger| format!("{node} reports: {danger}")));
        }
        self
    }
}

/// Returns the reason why a node cannot serve a partition now. `reads` is true if reads go to its replica
/// set.
fn why_not(
    own: Option<ClusterId>,
    standings: &Standings,
    node: &NodeId,
    p: PartitionId,
    reads: bool,
) -> Option<String> {
    let Some(standing) = standings.get(node) else { return Some("does not answer".to_owned()) };
    if is_foreign(standing, own) {
        return Some(FOREIGN.to_owned());
    }
    if let Some(fault) = &standing.disk_fault {
        return Some(format!("takes no writes: {fault}"));
    }
    let why = match row(standings, node, p) {
        _ if standing.state != NodeState::Serving => "is not serving",
        _ if standing.store_fault.is_some() => "cannot use the object store",
        Some(row) if !row.recovered => "is recovering",
        Some(row) if reads && !row.voting => "does not count for reads yet",
        Some(_) => return None,
        None => "has not opened its partitions",
    };
    Some(why.to_owned())
}

/// Nodes that refuse requests although they serve, with the reason.
fn refusing<'a>(document: &Published, witnesses: &'a Witnesses) -> BTreeMap<&'a NodeId, String> {
    let mut clocks: Vec<u64> = witnesses.values().map(|it| it.clock_micros).collect();
    clocks.sort_unstable();
    let why = |witness: &Witness| {
        let offset = Duration::from_micros(witness.clock_micros.abs_diff(clocks[clocks.len() / 2]));
        if CLOCK_DRIFT_MAX / 2 < offset {
            return Some(format!("has a clock that is off by {} s", offset.as_secs()));
        }
        (witness.epoch < document.epoch.number)
            .then(|| "does not have the configuration in force".to_owned())
    };
    witnesses.iter().filter_map(|(id, witness)| Some((id, why(witness)?))).collect()
}

fn row<'a>(
    standings: &'a Standings,
    node: &NodeId,
    p: PartitionId,
) -> Option<&'a PartitionStanding> {
    let rows = &standings.get(node)?.partitions;
    rows.binary_search_by_key(&p, |row| row.partition).ok().map(|at| &rows[at])
}

/// Decides if all nodes of `stop` may be stopped together, by each node's own state. [`Nodes::verdict`]
/// also checks links, clocks and configurations.
#[must_use]
pub fn verdict(document: &Published, standings: &Standings, stop: &BTreeSet<NodeId>) -> Verdict {
    judge(document, standings, stop, &Witnesses::new())
}

pub(crate) fn judge(
    document: &Published,
    standings: &Standings,
    stop: &BTreeSet<NodeId>,
    witnesses: &Witnesses,
) -> Verdict {
    let mut verdict = Verdict::default();
    let refusing = refusing(document, witnesses);
    // Partitions with the same reason are reported in one line.
    let mut short: BTreeMap<String, Vec<PartitionId>> = BTreeMap::new();
    let mut pulled: BTreeMap<&NodeId, (u64, Vec<PartitionId>)> = BTreeMap::new();
    let mut uncovered: BTreeMap<&NodeId, u64> = BTreeMap::new();
    let own = cluster_of(document, standings);
    for p in document.partitions() {
        let placement = document.placement(p);
        for set in placement.write_sets() {
            let reads = *set == placement.read;
            let why_not = |node: &NodeId| {
                why_not(own, standings, node, p, reads).or_else(|| refusing.get(node).cloned())
            };
            let needed = if reads { set.quorum.w.max(set.quorum.r) } else { set.quorum.w };
            if let Some(why) = too_few(set, needed, stop, witnesses, why_not) {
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
    if let Some((node, fault)) =
        standings.iter().find_map(|(id, it)| Some((id, it.store_fault.as_ref()?)))
    {
        verdict.notes.push(format!(
            "a node starts only when the object store answers; {node} reports: {fault}"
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
    witnesses: &Witnesses,
    why_not: impl Fn(&NodeId) -> Option<String>,
) -> Option<String> {
    if !set.nodes.iter().any(|node| stop.contains(node)) {
        return None;
    }
    // Sorted, so that partitions with the same replicas in another order get the same reason.
    let nodes: BTreeSet<&NodeId> = set.nodes.iter().collect();
    let mut left = Vec::new();
    let mut troubles = Vec::new();
    for node in nodes.iter().copied().filter(|node| !stop.contains(*node)) {
        match why_not(node) {
            None => left.push(node),
            Some(why) => troubles.push(format!("{node} {why}")),
        }
    }
    if needed <= left.len() {
        return left.iter().find_map(|node| {
            let witness = witnesses.get(*node).filter(|it| it.tells_heard)?;
            let lacks = left.iter().copied().filter(|other| other != node && !witness.hears(other));
            (left.len() - lacks.clone().count() < needed).then(|| {
                format!("{node} does not reach {}, and {needed} nodes are needed", names(lacks))
            })
        });
    }
    let mut why = match left.is_empty() {
        true => format!("none of {} would be left", names(nodes)),
        false => format!("only {} of {} would be left", names(left), names(nodes)),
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

pub(crate) fn names<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    nodes.into_iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")
}
