//! Changes of the layout that need no operator (docs/decisions/0022-automatic-moves.md).
//!
//! ```text
//! processes ─ report ─► roster ─┬─► plan ─► layout ─► a normal migration (publisher/automatic.rs)
//! nodes ◄──── asks ──── watch ──┘
//!                       roster ───► scale ─► the wanted number of nodes
//! operator's file ─► rebase ─► the same settings, with the nodes that are in force
//! ```
//! The published configurations are the only lasting state. Processes repeat their reports, so a new master
//! learns the rest within seconds. Nothing here uses the object store.

pub(crate) mod layout;
pub(crate) mod plan;
pub(crate) mod rebase;
pub(crate) mod report;
pub(crate) mod roster;
pub(crate) mod scale;
pub(crate) mod tasks;
#[cfg(test)]
mod tests;
pub(crate) mod watch;
