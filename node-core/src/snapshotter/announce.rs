//! Makes a committed step known: opens it as this node's view, and tells the other replicas.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use tako_flatbuf::{Request, Response, StepAnnouncement};
use tako_snapshot::Committed;
use tako_types::{NodeId, PartitionId, StepNumber};
use tokio::time::sleep;

use super::{Snapshotter, StepError, gather::Gathered};
use crate::engine::{Missed, View};

/// Time for a replica to open an announced step.
const ANNOUNCE_DEADLINE: Duration = Duration::from_secs(10);
/// Time between a step's announcements in a slow move. Twice as many nodes open it then, and a request that needs most
/// of them must not find all of them busy.
const ANNOUNCE_GAP: Duration = Duration::from_millis(10);

impl Snapshotter {
    /// Installs a committed step on this node and announces it to the other replicas.
    pub(super) async fn announce(
        &self,
        p: PartitionId,
        previous: StepNumber,
        committed: &Committed,
        gathered: &Gathered,
    ) -> Result<(), StepError> {
        let me = self.engine.node().clone();
        let reader = self.snapshots.reader_at(p, committed.checkpoint).await?;
        let missed = gathered
            .missed(&me)
            .filter(|_| self.engine.step(p) == previous)
            .map_or(Missed::All, |keys| Missed::Keys(keys.into_iter().collect()));
        let view = View { meta: committed.meta.clone(), reader: Some(reader) };
        self.engine.install(p, Arc::new(view), &missed);
        let current = self.replica_client.config.current();
        let holders = &current.placement(p).holders;
        let leaving = gathered.pulled.keys().filter(|node| !holders.contains(node));
        let others = holders.iter().chain(leaving).filter(|node| **node != me);
        // A failing node learns of the step by gossip after it recovers.
        let others: Vec<_> = others.filter(|node| self.is_worth_asking(node)).cloned().collect();
        let gap = if current.moves_slowly() { ANNOUNCE_GAP } else { Duration::ZERO };
        stream::iter(others.into_iter().zip(0..))
            .for_each_concurrent(None, |(node, before)| async move {
                if !(gap * before).is_zero() {
                    sleep(gap * before).await;
                }
                let announcement = announcement(p, previous, committed, gathered.missed(&node));
                self.tell(&node, announcement).await;
            })
            .await;
        Ok(())
    }

    async fn tell(&self, node: &NodeId, announcement: StepAnnouncement) {
        let partition = announcement.partition.0;
        let request = Request::Step(announcement);
        // A node that misses the announcement learns of the step by gossip and opens the newest one
        // itself.
        match self.replica_client.call(node, ANNOUNCE_DEADLINE, request).await {
            Ok(Response::Step { .. }) => {}
            Ok(_) => {
                tracing::warn!(partition, %node, "unexpected type of response to the announcement of a snapshot")
            }
            Err(error) => {
                tracing::debug!(partition, %node, "step not announced: {}", error.message);
            }
        }
    }
}

fn announcement(
    partition: PartitionId,
    previous: StepNumber,
    committed: &Committed,
    missed: Option<Vec<u64>>,
) -> StepAnnouncement {
    StepAnnouncement {
        partition,
        step: committed.meta.step,
        manifest: committed.checkpoint.manifest,
        checkpoint: committed.checkpoint.id,
        highest: committed.meta.highest,
        coverage: committed
            .meta
            .coverage
            .iter()
            .map(|(node, (incarnation, lsn))| (node.clone(), *incarnation, *lsn))
            .collect(),
        previous,
        missed,
    }
}
