//! Clusters of real processes under real faults. The checkers judge the answers that clients received.
//!
//! ```text
//! sandbox (namespaces) or lanes (forwarders) ─► cluster (processes, store) ◄─ nemesis (plan of a seed)
//!                                             ▲
//! clients over HTTP ──► notes (history) ──────┤
//! replicas over RPC ──► dumps ────────────────┴─► run: quiet, rebuild, check_all
//! ```
//! Calls: tako-test-cluster for processes, tako-checkers for verdicts, tako-flatbuf to query one replica. It does
//! not depend on Tako's internals. Invariant: all processes, mounts and cuts end with this program.

pub mod chance;
pub mod client;
pub mod cluster;
pub mod command;
pub mod fault;
pub mod hang;
pub mod http;
pub mod lanes;
pub mod nemesis;
pub mod notes;
pub mod old_disk;
mod porcupine;
pub mod process;
pub mod replicas;
pub mod run;
pub mod sandbox;
pub mod store;
mod waits;
