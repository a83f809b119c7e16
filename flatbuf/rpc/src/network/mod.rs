//! Byte streams between nodes: the one trait through which all network traffic goes.
//!
//! There are two implementations: [`TcpNetwork`], and [`MemoryNetwork`] with faults, which lets a
//! whole cluster run in one process. Callers guarantee: they set their own timeouts. Implementers
//! must: make `connect` and `accept` cancel-safe, and return a permanent error from `accept` only
//! if the listener is lost.

mod memory;
mod tcp;
#[cfg(test)]
mod tests;
mod tls;

use std::io;

use async_trait::async_trait;
use tokio::io::{AsyncRead, AsyncWrite};

pub use memory::MemoryNetwork;
pub use tcp::TcpNetwork;
pub use tls::{Certificates, TlsError, TlsListener, TlsNetwork};

/// A two-way byte stream.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Any stream, boxed.
pub type BoxStream = Box<dyn Stream>;

/// Opens and accepts streams.
#[async_trait]
pub trait Network: Send + Sync {
    /// Opens a stream to `address` (`host:port`).
    ///
    /// # Errors
    /// Those of the system; `ConnectionRefused` if nothing listens there.
    async fn connect(&self, address: &str) -> io::Result<BoxStream>;

    /// Listens at `address`. Port 0 selects a free port.
    ///
    /// # Errors
    /// Those of the system; `AddrInUse` if the address is in use.
    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>>;
}

/// Accepts streams that others open. Dropping it ends the listening.
#[async_trait]
pub trait Listener: Send + Sync {
    /// Returns the next stream and the address that it came from.
    ///
    /// # Errors
    /// Temporary ones, such as a failed connection or too many open files. The caller waits and
    /// tries again.
    async fn accept(&self) -> io::Result<(BoxStream, String)>;

    /// The address that it listens on, with the real port.
    fn address(&self) -> String;
}
