//! The messages of `POST /reports`, by which nodes and proxies talk to the master coordinator.
//!
//! They are JSON. Unknown fields are ignored, so that a later release can add some.

use serde::{Deserialize, Serialize};
use tako_types::{
    NodeId,
    config::{Claim, NodeConfig},
};

pub(crate) const PATH: &str = "/reports";

/// The state of one process.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Report {
    /// Its id. A joining node sends the one that it had last, if any.
    pub(crate) id: Option<NodeId>,
    pub(crate) wish: Wish,
    /// Only from nodes that join by themselves.
    pub(crate) machine: Option<Machine>,
    /// Only with `autoscale`.
    pub(crate) usage: Option<Usage>,
    /// Only from nodes that listen at their ports. Older releases send none.
    pub(crate) started: Option<Started>,
}

/// The state of a node that has started.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Started {
    /// The reason why its disk takes no writes.
    pub(crate) disk_fault: Option<String>,
}

/// The part in the cluster that a process asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Wish {
    /// A node asks for partitions.
    Serve,
    /// A node asks that others take its partitions.
    Leave,
    /// The last node has put all data into the store, and will not start under this token again.
    Vacate,
    /// A proxy asks for nothing.
    Proxy,
}

/// A machine that joins by itself.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Machine {
    /// Random text that identifies it.
    pub token: String,
    /// Name or address by which others reach it.
    pub host: String,
    /// Port for other processes.
    pub rpc_port: u16,
    /// Port for HTTP clients.
    pub http_port: Option<u16>,
    /// Port for memcached clients.
    pub memcached_port: Option<u16>,
    /// Its failure domain.
    pub zone: Option<String>,
    /// Its share of the partitions.
    pub weight: f64,
    /// True if it may take the id of any joined node that does not answer.
    pub accept_loss: bool,
}

impl Machine {
    /// The place that it asks for under this id.
    pub(crate) fn claim(&self, id: &NodeId) -> Claim {
        let Self { token, host, rpc_port, http_port, memcached_port, zone, weight, .. } =
            self.clone();
        let node = NodeConfig { id: id.clone(), host, http_port, memcached_port, rpc_port, zone };
        Claim { token, node, weight }
    }
}

/// Used shares of a machine, from 0 to 1.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Resources {
    /// Processor time since the last measurement.
    pub cpu: f64,
    /// Memory.
    pub memory: f64,
    /// The file system of the data folder.
    pub disk: f64,
}

/// The load of a process since its last report.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Usage {
    /// Only from nodes.
    pub(crate) resources: Option<Resources>,
    /// True if clients sent any request.
    pub(crate) has_requests: bool,
    /// Reads and writes, by the buckets of [`tako_types::BOUNDS_MICROS`].
    pub(crate) latencies: Vec<u64>,
}

/// The coordinator's answer to a report.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Reply {
    /// Address of the master, if another coordinator was asked.
    pub(crate) master: Option<String>,
    /// The id of a joining node.
    pub(crate) id: Option<NodeId>,
    /// True if the configuration in force gives the machine its place.
    pub(crate) is_placed: bool,
    /// True if the id still belongs to another machine.
    pub(crate) inherits: bool,
    /// True if the place was vacant when it went to this machine, so all data is in the store.
    pub(crate) wakes: bool,
    /// The reason why the wish cannot be met now.
    pub(crate) refusal: Option<String>,
}
