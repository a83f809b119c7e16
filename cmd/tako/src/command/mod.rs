//! The subcommands, one for each file: their arguments, their help, and the code that starts them.

pub(crate) mod autoscale;
pub(crate) mod bench;
pub(crate) mod check;
pub(crate) mod completions;
pub(crate) mod coordinator;
pub(crate) mod coordinators;
pub(crate) mod ctl;
pub(crate) mod migrate;
pub(crate) mod node;
pub(crate) mod output;
pub(crate) mod proxy;
#[cfg(test)]
mod reference;
#[cfg(test)]
mod scenes;
pub(crate) mod schema;
pub(crate) mod sql;
pub(crate) mod tls;
pub(crate) mod token;

use std::hash::{BuildHasher as _, Hasher as _, RandomState};

/// Returns a random seed for ids. It differs in every process.
fn seed() -> u64 {
    RandomState::new().build_hasher().finish()
}
