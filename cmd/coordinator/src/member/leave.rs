//! The stop of a joined node: it hands its partitions over, and the last one puts the cluster to sleep.
//!
//! Invariant: the stop fails if a cluster that should do without this machine still counts on it.

use std::time::Duration;

use tako_node_core::node::Node;
use tokio::time::{Instant, sleep, timeout};

use super::{EVERY_WAITING, Member};
use crate::automatic::report::{Reply, Wish};

/// The longest interval while a node waits for its partitions to move. That takes many seconds, and many nodes may ask.
const EVERY_LEAVING: Duration = Duration::from_secs(1);
/// Longest time that a stopping node waits without an answer from the master.
const UNANSWERED_MAX: Duration = Duration::from_secs(5);

impl Member {
    /// Waits until other nodes have the partitions of a joined node, for at most `limit`. The node must
    /// serve meanwhile.
    ///
    /// # Errors
    /// The reason why it keeps them. It is no error for the last node, or where the configured number of
    /// copies needs this one.
    pub async fn leave(&self, node: &Node, limit: Duration) -> Result<(), String> {
        if self.joined.is_none() {
            return Ok(());
        }
        node.hurry(limit);
        let Some(refusal) = self.ask_until_gone(Wish::Leave, limit).await? else { return Ok(()) };
        // The coordinator refuses only between moves. This node may not have seen the end of the last one.
        node.look.notify_one();
        let mut documents = node.config.subscribe();
        let _in_time =
            timeout(UNANSWERED_MAX, documents.wait_for(|it| it.migration.is_none())).await.is_ok();
        let current = node.config.current();
        let active = current.config.active_deployment();
        let fewest = if active.automatic.copies.is_some() { 1 } else { active.buckets_per_key };
        if fewest < active.nodes().count() {
            return Err(refusal);
        }
        tracing::info!("this node stops with its partitions: {refusal}");
        Ok(())
    }

    /// Puts the cluster to sleep, if this was its last node. Call it after the drain.
    ///
    /// # Errors
    /// The reason why the last node keeps its place, with the cure.
    pub async fn vacate(&self, node: &Node) -> Result<(), String> {
        let Some(((_, ticket), id)) = self.joined.as_ref().zip(self.id.as_ref()) else {
            return Ok(());
        };
        if !node.is_last() {
            return Ok(());
        }
        // Without a master, the node keeps its place, so that it can start again as it is.
        let keeps = |why: &str| {
            format!("the cluster does not sleep: {why}; start this node again with its data folder")
        };
        if !node.is_covered() {
            return Err(keeps("the object store lacks some writes"));
        }
        self.tell(Wish::Leave).await.map_err(|why| keeps(&why))?;
        let refusal = match ticket.give_up(id) {
            Ok(()) => {
                self.ask_until_gone(Wish::Vacate, 2 * UNANSWERED_MAX).await.unwrap_or_else(Some)
            }
            Err(error) => Some(error.to_string()),
        };
        if let Some(why) = refusal {
            return Err(format!(
                "all data is in the object store, but the next node may need --accept-loss: {why}"
            ));
        }
        tracing::info!("the cluster sleeps: all data is in the object store");
        Ok(())
    }

    /// Repeats a wish until this machine has no place. Returns the master's refusal, if there is one.
    async fn ask_until_gone(&self, wish: Wish, limit: Duration) -> Result<Option<String>, String> {
        let (began, mut answered) = (Instant::now(), Instant::now());
        while began.elapsed() < limit {
            match self.tell(wish).await {
                Ok(Reply { is_placed: false, .. }) => return Ok(None),
                Ok(Reply { refusal: Some(why), .. }) => return Ok(Some(why)),
                Ok(_) => answered = Instant::now(),
                Err(why) if UNANSWERED_MAX <= answered.elapsed() => return Err(why),
                Err(_) => {}
            }
            sleep((began.elapsed() / 2).clamp(EVERY_WAITING, EVERY_LEAVING)).await;
        }
        Err(format!("the coordinator did not finish within {limit:?}"))
    }
}
