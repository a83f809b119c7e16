//! Makes a plain write wait until this process has compared its clock with that of another node.
//!
//! A write keeps its version while it waits for replicas. So a clock that is wrong from the start would date writes that
//! are acknowledged once the other nodes are there.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{QuorumClient, RequestContext, RequestError, RetryPolicy, Write};

const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Longest wait of a write that is not repeated. Gossip finds a node that runs within this time.
const ONE_TRY: Duration = Duration::from_millis(500);

impl QuorumClient {
    /// Returns once gossip has heard a node, or at once if this node alone can acknowledge the write.
    pub(super) async fn await_first_clock(
        &self,
        write: &Write,
        context: &RequestContext,
        until: Instant,
        retry: &RetryPolicy,
    ) -> Result<(), RequestError> {
        let (client, need) = (&self.replica_client, context.placement().read.quorum.w);
        let one_suffices = write.w.map_or(need == 1 || context.may_lower(), |w| w == 1);
        if one_suffices && context.writers().any(|node| client.is_local(node)) {
            return Ok(());
        }
        let until = match retry {
            RetryPolicy::None => until.min(Instant::now() + ONE_TRY),
            RetryPolicy::Pause(_) => until,
        };
        let time = &client.membership.time;
        while time.is_unchecked() {
            if until < Instant::now() + 2 * LOOK_EVERY {
                let reason = format!("{} has reached no other node since its start", client.me);
                return Err(RequestError::TooFewAcks {
                    got: 0,
                    need: write.w.unwrap_or(need),
                    reason,
                });
            }
            time.awaited.notify_one();
            sleep(LOOK_EVERY).await;
        }
        Ok(())
    }
}
