//! Serves clients' requests over the replicas of a cluster, in any process: a node, a proxy or a client's own.
//!
//! In reading order: [`replication`] (a request over the replicas) · [`replica_client`] (how a process reaches
//! them) · [`local`] (the replica of this process, if it has one) · [`membership`] (state of the other nodes) ·
//! [`configuration`] · [`proxy`] (assembly of a process without data).
//!
//! This crate stores no records, so it needs neither the journal nor the object store. Calls: tako-flatbuf,
//! tako-ring, tako-disk. Called by: tako-node-core, tako-client.

mod cluster_time;
pub mod configuration;
pub mod local;
pub mod membership;
mod passed_time;
pub mod proxy;
pub mod replica_client;
pub mod replication;
pub mod traced;

pub use passed_time::PassedClock;
