//! TLS over any network. Members of a cluster recognise each other by certificates of one
//! authority.
//!
//! This module decides who is a member. Invariants:
//! - Between members, both sides show a certificate of the cluster's authority. The certificate of
//!   the called side must also match the name that was called.
//! - A connection without such a certificate is closed before any byte of it is read.
//! - Clients need no certificate; the process shows them its own.
//! - The first read or write makes the handshake, under the deadline of that caller. So a slow
//!   client delays no other.
//! - Open connections survive a reload of the certificates.

mod certificates;
mod stream;
#[cfg(test)]
mod tests;

use std::{io, sync::Arc};

use async_trait::async_trait;
pub use certificates::{Certificates, TlsError};
use rustls::{ServerConfig, pki_types::ServerName};
use tokio_rustls::TlsConnector;

use self::stream::Accepted;
use super::{BoxStream, Listener, Network};

/// A network between members: every stream uses mutual TLS.
pub struct TlsNetwork<N> {
    inner: N,
    certificates: Arc<Certificates>,
}

impl<N> TlsNetwork<N> {
    /// Secures the streams of `inner` with `certificates`.
    pub fn new(inner: N, certificates: Arc<Certificates>) -> Self {
        Self { inner, certificates }
    }
}

#[async_trait]
impl<N: Network> Network for TlsNetwork<N> {
    async fn connect(&self, address: &str) -> io::Result<BoxStream> {
        let host = host_of(address);
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        let name = name.map_err(|_| {
            let text = format!("{host} is not a name that a certificate can contain");
            io::Error::new(io::ErrorKind::InvalidInput, text)
        })?;
        let stream = self.inner.connect(address).await?;
        let connector = TlsConnector::from(self.certificates.client());
        match connector.connect(name, stream).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) => Err(io::Error::new(error.kind(), format!("TLS with {host}: {error}"))),
        }
    }

    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        let listener = self.inner.listen(address).await?;
        self.certificates.keep_host(host_of(address));
        Ok(Box::new(TlsListener::for_members(listener, self.certificates.clone())))
    }
}

fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Accepts streams as the server side of TLS.
pub struct TlsListener {
    inner: Box<dyn Listener>,
    certificates: Arc<Certificates>,
    config: fn(&Certificates) -> Arc<ServerConfig>,
}

impl TlsListener {
    /// Accepts only clients with a certificate of the cluster's authority.
    #[must_use]
    pub fn for_members(inner: Box<dyn Listener>, certificates: Arc<Certificates>) -> Self {
        Self { inner, certificates, config: Certificates::for_members }
    }

    /// Accepts any client. The layer above must authenticate it.
    #[must_use]
    pub fn for_clients(inner: Box<dyn Listener>, certificates: Arc<Certificates>) -> Self {
        Self { inner, certificates, config: Certificates::for_clients }
    }
}

#[async_trait]
impl Listener for TlsListener {
    async fn accept(&self) -> io::Result<(BoxStream, String)> {
        let (stream, from) = self.inner.accept().await?;
        let config = (self.config)(&self.certificates);
        Ok((Box::new(Accepted::new(config, stream, from.clone())), from))
    }

    fn address(&self) -> String {
        self.inner.address()
    }
}
