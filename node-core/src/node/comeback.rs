//! Handles a running node that a configuration names again after others did not.
//!
//! While no configuration names a node, no other node asks for its records. So a step that purges
//! closes the node's folder: its coverage names a higher incarnation ([`crate::snapshotter`]).
//!
//! Invariant: only a node that held no records on its return continues. It does so as a new folder,
//! with the records written since. Any other node would bring purged records back, so its process
//! ends and the next start refills.

use tako_types::Incarnation;

use super::{Node, NodeError};

impl Node {
    /// The incarnation that closed this node's folder, if a step did so. The node must continue
    /// above it.
    fn closed_below(&self) -> Option<Incarnation> {
        let engine = self.replica.engine();
        let current = self.config.current();
        current.node(engine.node())?;
        let known = self
            .replica
            .held()
            .into_iter()
            .filter_map(|p| Some(engine.view(p)?.meta.coverage.get(engine.node())?.0))
            .max()?;
        (engine.incarnation() < known).then_some(known)
    }

    /// Continues as a new folder if a step closed this one; `false` if this must be tried again.
    pub(super) async fn follow_its_folder(&self) -> bool {
        let engine = self.replica.engine();
        let Some(known) = self.closed_below() else { return true };
        let Some(upto) = engine.came_back_empty_at() else {
            let mine = self.config.current().partitions_of(engine.node());
            mine.into_iter().for_each(|p| engine.set_recovered(p, false));
            self.replaced.cancel();
            return true;
        };
        let next = Incarnation(engine.clock().now_micros().max(known.0 + 1));
        let renewed = async {
            self.identity
                .change(|identity| {
                    identity.incarnation = next;
                    identity.forgotten = identity.forgotten.max(upto);
                })
                .await?;
            Ok::<_, NodeError>(engine.adopt(next).await?)
        };
        match renewed.await {
            Ok(()) => {
                tracing::info!(folder = %next, "back, and nothing was held: goes on as a new folder");
                true
            }
            Err(error) => {
                tracing::error!("cannot switch to a new data folder, trying again: {error}");
                false
            }
        }
    }
}
