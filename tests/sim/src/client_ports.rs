//! The HTTP listener of one process: the production gateway on the process's host.
//!
//! Invariant: the listener ends with its process. After a crash it accepts nothing, and the network
//! cuts its streams at that instant. A process that drains finishes open requests first.

use std::{io, sync::Arc};

use tako_flatbuf::Network;
use tako_gateway::{Gateway, GatewayOptions};
use tako_node_core::replication::QuorumClient;
use tako_segments::{Launch, SegmentOptions, Segments, Sizes};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::network::HostNetwork;

/// Address at which a process serves HTTP.
#[must_use]
pub fn address(process: &str) -> String {
    format!("{process}:5711")
}

/// The HTTP listener of a process. Clones share it.
#[derive(Debug, Clone)]
pub struct ClientPorts {
    closing: CancellationToken,
    served: TaskTracker,
    segments: Arc<Segments>,
}

/// SQL of one process, in this thread. The sizes are small, so that short databases have parts and folds.
#[must_use]
pub fn segments() -> Arc<Segments> {
    let sizes = Sizes {
        head_bytes: 1_000,
        part_bytes: 2_000,
        leaf_bytes: 4_096,
        shard_bytes: 16_384,
        runs: 2,
        dropped_micros: 5_000_000,
        dropped_parts: 4,
        listed_points: 3,
        // Far above the offset between clocks, as in a real cluster.
        orphan_micros: 300_000_000,
    };
    Segments::new(Some(SegmentOptions { launch: Launch::Here, processes: 2, sizes }))
}

impl ClientPorts {
    /// Serves HTTP until the process is `dead` or [`Self::close`] is called.
    ///
    /// # Errors
    /// The host has crashed, or another life of it listens at the address.
    pub async fn open(
        network: &HostNetwork,
        process: &str,
        serving: &Arc<QuorumClient>,
        segments: Option<Arc<Segments>>,
        dead: &CancellationToken,
    ) -> io::Result<Self> {
        let listener = network.listen(&address(process)).await?;
        if let Some(segments) = segments.clone() {
            let (serving, dead) = (serving.clone(), dead.clone());
            tokio::spawn(
                dead.run_until_cancelled_owned(async move { segments.past(&serving).tend().await }),
            );
        }
        let segments = segments.unwrap_or_else(|| Segments::of_proxy(Launch::Here));
        let gateway = Gateway::new(
            serving.clone(),
            GatewayOptions { segments: Some(segments.clone()), ..GatewayOptions::default() },
        );
        let client_ports =
            Self { closing: CancellationToken::new(), served: TaskTracker::new(), segments };
        let (closing, dead) = (client_ports.closing.clone(), dead.clone());
        client_ports.served.spawn(async move {
            let serving = tako_gateway::serve(listener, gateway, closing);
            let _ended_by_either = dead.run_until_cancelled_owned(serving).await;
        });
        client_ports.served.close();
        Ok(client_ports)
    }

    /// Waits for the open transactions, as `tako node` does first when it stops.
    pub async fn finish_transactions(&self) {
        self.segments.finish_transactions().await;
    }

    /// Accepts no further requests, and waits until open ones have ended.
    pub async fn close(&self) {
        self.closing.cancel();
        self.served.wait().await;
    }
}
