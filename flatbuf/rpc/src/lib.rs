//! Calls between processes, over byte streams.
//!
//! ```text
//! client     Peer: calls to one remote node      server    serve: calls from all others
//! stream     whole frames over a byte stream
//! network    byte streams: TCP, TLS, or memory with faults
//! peek       the first frame of a connection, for a program between two processes
//! ```
//! Calls: tako-codec. Called by: all others, through tako-flatbuf. This crate does not know what a request means,
//! which node to ask, or when to ask again.

mod client;
#[cfg(test)]
mod fixture;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod metrics;
mod network;
mod peek;
mod server;
mod stream;

pub use client::{Callee, Peer, PeerOptions, Peers, Remote};
pub use metrics::RpcMetrics;
pub use network::{
    BoxStream, Certificates, Listener, MemoryNetwork, Network, Stream, TcpNetwork, TlsError,
    TlsListener, TlsNetwork,
};
pub use peek::read_hello;
pub use server::{Caller, ServeOptions, Service, serve};
