//! The cluster's health as this process sees it: silent nodes, the number of nodes that may still
//! fail, and partitions that refuse requests.

use std::time::Duration;

use tako_types::{
    NodeId, PartitionId,
    config::{Placement, Quorum},
};
use tokio::time::Instant;

use super::QuorumClient;

/// The health of the cluster; see the module.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Health {
    /// Nodes that do not answer, and for how long; `None` if they never answered.
    pub silent: Vec<(NodeId, Option<Duration>)>,
    /// Nodes that answer but do not serve yet, or no longer.
    pub not_serving: Vec<NodeId>,
    /// Number of nodes, whichever they are, that may still fail before a request is refused.
    pub spare: usize,
    /// Partitions that lack a quorum.
    pub refusing: usize,
    /// Number of all partitions.
    pub partitions: usize,
    /// The replicas that the first of the refusing partitions lacks.
    pub missing: Option<String>,
}

impl Health {
    /// The state in one word: `whole`, `degraded` or `outage`.
    #[must_use]
    pub fn state(&self) -> &'static str {
        match (self.refusing, self.silent.is_empty() && self.not_serving.is_empty()) {
            (0, true) => "whole",
            (0, false) => "degraded",
            _ => "outage",
        }
    }

    /// The state in one line, for people.
    #[must_use]
    pub fn text(&self) -> String {
        let silent = self.silent.iter().map(|(node, since)| match since {
            Some(since) => format!("{node} silent for {} s", since.as_secs()),
            None => format!("{node} not heard of yet"),
        });
        let others = self.not_serving.iter().map(|node| format!("{node} does not serve yet"));
        let troubles: Vec<String> = silent.chain(others).collect();
        let troubles = troubles.join(", ");
        let spare = match self.spare {
            0 => "no further node may be lost".to_owned(),
            1 => "one more node may be lost".to_owned(),
            more => format!("{more} more nodes may be lost"),
        };
        match (self.state(), &self.missing) {
            ("whole", _) if self.spare == 0 => "whole: no node may be lost".to_owned(),
            ("whole", _) => format!("whole: {}", spare.replace("more node", "node")),
            ("degraded", _) => format!("degraded: {troubles}; {spare}"),
            (_, missing) => {
                let missing = missing.as_deref().unwrap_or("too few replicas");
                let (refusing, all) = (self.refusing, self.partitions);
                let text =
                    format!("outage: {refusing} of {all} partitions refuse requests: {missing}");
                if troubles.is_empty() { text } else { format!("{text}; {troubles}") }
            }
        }
    }
}

impl QuorumClient {
    /// The cluster's health now.
    #[must_use]
    pub fn health(&self) -> Health {
        let replica_client = self.replica_client();
        let current = replica_client.config.current();
        let (mut silent, mut not_serving) = (Vec::new(), Vec::new());
        for node in current.nodes().map(|node| &node.id).filter(|node| !self.serves(node)) {
            if replica_client.is_local(node) || replica_client.membership.is_live(node) {
                not_serving.push(node.clone());
            } else {
                let heard =
                    replica_client.membership.with(node, |peer| Instant::now() - peer.heard);
                silent.push((node.clone(), heard));
            }
        }
        let (mut spare, mut refusing, mut missing) = (usize::MAX, 0, None);
        for p in current.partitions() {
            match self.spare_of(
                p,
                current.placement(p),
                Quorum::least_of_read,
                Quorum::least_of_written,
            ) {
                Ok(more) => spare = spare.min(more),
                Err(lacks) => {
                    refusing += 1;
                    missing.get_or_insert(lacks);
                }
            }
        }
        let spare = if refusing > 0 || spare == usize::MAX { 0 } else { spare };
        let partitions = current.config.partitions as usize;
        Health { silent, not_serving, spare, refusing, partitions, missing }
    }

    /// Number of a partition's replicas that may still fail before fewer serve than these quorums need.
    ///
    /// # Errors
    /// A text that says which replicas are missing already.
    pub(super) fn spare_of(
        &self,
        p: PartitionId,
        placement: &Placement,
        of_read: fn(&Quorum) -> usize,
        of_written: fn(&Quorum) -> usize,
    ) -> Result<usize, String> {
        let read = (&placement.read, of_read(&placement.read.quorum));
        let also = placement.also_write.as_ref().map(|set| (set, of_written(&set.quorum)));
        let mut least = usize::MAX;
        for (set, need) in std::iter::once(read).chain(also) {
            let serving = set.nodes.iter().filter(|node| self.serves(node)).count();
            if serving < need {
                let nodes: Vec<&str> = set.nodes.iter().map(NodeId::as_str).collect();
                return Err(format!(
                    "partition {p}: {serving} of its replicas {} serve, {need} are needed",
                    nodes.join(", ")
                ));
            }
            least = least.min(serving - need);
        }
        Ok(least)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Health;

    #[test]
    fn a_line_says_who_is_missing_and_what_the_next_loss_would_mean() {
        let whole = Health {
            silent: Vec::new(),
            not_serving: Vec::new(),
            spare: 1,
            refusing: 0,
            partitions: 256,
            missing: None,
        };
        assert_eq!(whole.text(), "whole: one node may be lost");
        let silent = vec![("n3".into(), Some(Duration::from_millis(34_200)))];
        let degraded = Health { silent, spare: 0, ..whole.clone() };
        assert_eq!(degraded.text(), "degraded: n3 silent for 34 s; no further node may be lost");
        let missing =
            Some("partition 3: 1 of its replicas n1, n2, n3 serve, 2 are needed".to_owned());
        let outage = Health { refusing: 12, missing, ..degraded };
        assert_eq!(outage.state(), "outage");
        assert!(
            outage.text().starts_with("outage: 12 of 256 partitions refuse requests: partition 3")
        );
        assert!(outage.text().ends_with("; n3 silent for 34 s"), "{}", outage.text());
    }
}
