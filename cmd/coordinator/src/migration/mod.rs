//! Live migration, controlled by the operator's file (docs/decisions/0008-migration.md).
//!
//! If `d` is active and `t` is the other deployment, the file sets the goal:
//!
//! ```text
//! active_deployment: d, target_deployment: t   write both sets, and stop there
//! active_deployment: t, target_deployment: d   also move reads to `t`, and stop there
//! active_deployment: t                         finish the migration
//! active_deployment: d                         abort it
//! ```
//! [`order`] reads the goal from the file. [`phases`] chooses the next configuration, or the
//! reasons to wait. [`standings`] asks the nodes. The published configurations are the only state,
//! so a restarted coordinator continues from the one in force.

pub(crate) mod idle;
pub(crate) mod order;
pub(crate) mod phases;
pub(crate) mod standings;
