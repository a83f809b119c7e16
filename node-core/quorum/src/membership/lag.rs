//! Measures for how long each node has lacked a write that another replica has.
//!
//! Gossip tells the newest version of each partition at each node. The reports are of different moments, so a
//! difference alone means nothing. A node lags if a later report still lacks the version, or if it is silent.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use tako_flatbuf::GossipState;
use tako_types::{NodeId, PartitionId, Version, config::Published};
use tokio::time::Instant;

use super::Membership;

/// The last gossip of one node.
struct Report {
    node: NodeId,
    /// A time at which the node had no newer version.
    at: Option<Instant>,
    newest: Vec<(PartitionId, Version)>,
}

/// The lags after the last round of gossip.
#[derive(Debug, Default)]
pub(super) struct Lags {
    /// Versions that a node lacked, with the time when another one was seen to have them.
    owed: HashMap<(NodeId, PartitionId), (Version, Instant)>,
    of_nodes: BTreeMap<NodeId, Duration>,
}

impl Lags {
    /// The lags that follow these ones. `gets_writes` is false for a node that is no replica of a partition.
    fn after(
        &self,
        reports: &[Report],
        gets_writes: impl Fn(&NodeId, PartitionId) -> bool,
    ) -> Self {
        let mut best: HashMap<PartitionId, Version> = HashMap::new();
        for &(p, version) in reports.iter().flat_map(|report| &report.newest) {
            best.entry(p).and_modify(|best| *best = version.max(*best)).or_insert(version);
        }
        let (mut next, now) = (Self::default(), Instant::now());
        for Report { node, at, newest } in reports {
            let mut lag = Duration::ZERO;
            for &(p, has) in
                newest.iter().filter(|(p, has)| *has < best[p] && gets_writes(node, *p))
            {
                let key = (node.clone(), p);
                let before = self.owed.get(&key).filter(|(version, _)| has < *version);
                let (version, since) = before.copied().unwrap_or((best[&p], now));
                lag = lag.max(at.map_or(Duration::ZERO, |at| at.saturating_duration_since(since)));
                next.owed.insert(key, (version, since));
            }
            next.of_nodes.insert(node.clone(), lag);
        }
        next
    }
}

impl Membership {
    /// Measures all lags after a round of gossip. `own` is the state of this process at `own_at`.
    pub(super) fn measure_lags(&self, current: &Published, own: &GossipState, own_at: Instant) {
        let peers = self.peers.lock();
        let others = peers.iter().filter(|(node, _)| current.node(node).is_some());
        let mut reports: Vec<Report> = others
            .map(|(node, peer)| Report {
                node: node.clone(),
                at: if peer.is_live() { peer.gossiped } else { Some(Instant::now()) },
                newest: peer.partitions.values().map(|it| (it.partition, it.newest)).collect(),
            })
            .collect();
        // Every answer to a request takes this lock.
        drop(peers);
        let newest = own.partitions.iter().map(|it| (it.partition, it.newest)).collect();
        reports.push(Report { node: own.node.clone(), at: Some(own_at), newest });
        let mut lags = self.lags.lock();
        *lags = lags
            .after(&reports, |node, p| current.has(p) && current.placement(p).takes_writes(node));
    }

    /// The time for which a node has lacked a write that another replica has; `None` if it never reported.
    pub fn lag(&self, node: &NodeId) -> Option<Duration> {
        self.lags.lock().of_nodes.get(node).copied()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Runs a round each second, with the newest versions of n1 and n2. `None` repeats the last report of n2.
    async fn lags_of_n2(rounds: &[(u64, Option<u64>)], is_replica: bool) -> Vec<u64> {
        let (n1, n2) = (NodeId::new("n1"), NodeId::new("n2"));
        let report = |node: &NodeId, (at, micros)| Report {
            node: node.clone(),
            at: Some(at),
            newest: vec![(PartitionId(0), Version { micros, origin: 1 })],
        };
        let (mut lags, mut last, mut seen) = (Lags::default(), (Instant::now(), 0), Vec::new());
        for &(of_n1, of_n2) in rounds {
            advance(Duration::from_secs(1)).await;
            last = of_n2.map_or(last, |micros| (Instant::now(), micros));
            let reports = [report(&n1, (Instant::now(), of_n1)), report(&n2, last)];
            lags = lags.after(&reports, |_, _| is_replica);
            assert_eq!(lags.of_nodes[&n1], Duration::ZERO);
            seen.push(lags.of_nodes[&n2].as_secs());
        }
        seen
    }

    #[tokio::test(start_paused = true)]
    async fn the_lag_grows_until_the_node_has_the_write() {
        let rounds = [(1, Some(1)), (2, Some(1)), (3, Some(1)), (3, Some(1)), (3, Some(3))];
        assert_eq!(lags_of_n2(&rounds, true).await, [0, 0, 1, 2, 0]);
        assert_eq!(lags_of_n2(&rounds, false).await, [0; 5], "it gets no writes");
    }

    #[tokio::test(start_paused = true)]
    async fn a_report_that_is_only_older_than_another_shows_no_lag() {
        let under_load = [(2, Some(1)), (4, Some(3)), (6, Some(5))];
        assert_eq!(lags_of_n2(&under_load, true).await, [0; 3]);
        let seldom_asked = [(1, Some(1)), (900, None), (901, None), (902, Some(901))];
        assert_eq!(lags_of_n2(&seldom_asked, true).await, [0; 4]);
    }
}
