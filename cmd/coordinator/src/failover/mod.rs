//! Replaces a master that is gone (docs/decisions/0049-failover.md).
//!
//! ```text
//! other coordinators, nodes ◄── asks ── watch ─► suspicion ─► publisher/failover.rs takes the next number
//! operator's file ─► succession ─► what the published configuration keeps for the next master
//! ```
//! Safety does not depend on any of this: two masters need the same number, and only one can create it. A wrong
//! suspicion costs one configuration.

pub(crate) mod succession;
pub(crate) mod suspicion;
pub(crate) mod watch;
