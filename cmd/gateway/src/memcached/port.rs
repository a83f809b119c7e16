//! The state that the connections of a memcached port share.

use std::sync::Arc;

use tako_node_core::replication::RequestError;
use tako_types::ErrorKind;
use tokio::runtime::Handle;

use super::{
    accesses::Accesses,
    counters::{Counters, add},
    group::WriteGroup,
    request::Outcome,
};
use crate::Gateway;

/// Data that the connections of a port share. Each of its threads has a copy.
pub(super) struct Port {
    pub(super) gateway: Arc<Gateway>,
    pub(super) counters: Arc<Counters>,
    pub(super) accesses: Arc<Accesses>,
    /// Belongs to this copy alone.
    pub(super) group: WriteGroup,
    /// The runtime of the other ports, if this one has threads of its own.
    pub(super) shared_threads: Option<Handle>,
}

impl Port {
    pub(super) fn new(gateway: Arc<Gateway>) -> Self {
        let (counters, accesses) = (Arc::new(Counters::new()), Arc::new(Accesses::new()));
        Self { gateway, counters, accesses, group: WriteGroup::default(), shared_threads: None }
    }

    /// The copy for a thread of the port's own. The caller's runtime has the shared threads.
    pub(super) fn for_thread(&self) -> Self {
        Self {
            gateway: self.gateway.clone(),
            counters: self.counters.clone(),
            accesses: self.accesses.clone(),
            group: WriteGroup::default(),
            shared_threads: Some(Handle::current()),
        }
    }
}

/// The outcome of a failed operation. It is reported as a failure, never as a missing value.
pub(super) fn failed(port: &Port, error: &RequestError) -> Outcome {
    add(&port.counters.unavailable, 1);
    let what = match error.kind() {
        ErrorKind::Busy => "busy",
        _ => "unavailable",
    };
    // An answer is a single line, so line ends in the cause become spaces.
    let text = error.to_string().replace(['\r', '\n'], " ");
    Outcome::Failed(format!("{what}: {text}"))
}
