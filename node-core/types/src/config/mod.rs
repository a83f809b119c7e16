//! The configuration: one document that names the nodes and decides which of them hold which data.
//!
//! ```text
//! text ─► yaml (values with lines) ─► read (grammar) ─► validate (references) ─► Config
//! Config ─► canonical (the bytes that are hashed) ─► Published (with epoch and table of partitions)
//! ```
//! Nodes and proxies look everything up in [`Published`]. Calls: nothing of ours. Called by: the
//! ring, the coordinator, every node, proxy and command. No files, no network, no clock.

mod automatic;
mod canonical;
mod change;
mod error;
mod failover;
mod features;
mod fields;
mod migration;
mod model;
mod published;
mod quorum;
mod read;
mod scalar;
mod sizes;
mod validate;
mod warn;
mod yaml;

pub use automatic::{Automatic, Autoscale, Claim, VACANT};
pub use change::{check_change, check_startable};
pub use error::ConfigError;
pub use failover::Succession;
pub use fields::{BadName, check_name};
pub use migration::{Migration, Phase, Placement, ReplicaSet};
pub use model::{
    Address, BackupRule, Bucket, CacheSettings, ClusterSettings, Compression, Config, Consistency,
    Deployment, Durability, Files, JournalSettings, NodeConfig, Secret, SnapshotSettings,
    StoreSettings,
};
pub(crate) use published::rehashed;
pub use published::{Published, PublishedError, Table};
pub use quorum::{Quorum, QuorumError};
pub use scalar::{format_duration, format_size, parse_duration, parse_size};

#[cfg(test)]
mod tests;
