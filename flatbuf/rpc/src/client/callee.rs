//! The node that a call is meant for. Addresses get reused, so another process may answer at its address.

use tako_types::{ClusterId, NodeId, config::Published};

use super::Remote;

/// See the module.
#[derive(Debug, Clone, Copy)]
pub struct Callee<'a> {
    /// Its id.
    pub node: &'a NodeId,
    /// Its cluster; `None` accepts any.
    pub cluster: Option<ClusterId>,
}

impl<'a> Callee<'a> {
    /// A node of this configuration.
    #[must_use]
    pub fn of(document: &Published, node: &'a NodeId) -> Self {
        Self { node, cluster: document.cluster_id() }
    }

    /// Describes the process that answered at `address`, if it is another one.
    pub(super) fn stranger(self, remote: &Remote, address: &str) -> Option<String> {
        if self.cluster.zip(remote.cluster).is_some_and(|(own, its)| own != its) {
            return Some(self.foreign(address));
        }
        let Self { node, .. } = self;
        (remote.node != *node)
            .then(|| format!("node {} answers at {address}, the address of {node}", remote.node))
    }

    pub(super) fn foreign(self, address: &str) -> String {
        format!("a node of another cluster answers at {address}, the address of {}", self.node)
    }
}
