//! A port that a joining node has announced, but at which its server does not listen yet.
//!
//! The node first opens its store and replays its journal. If the port were free meanwhile, the system could give it to
//! another socket, and the start would fail.

use std::{
    io,
    net::{SocketAddr, TcpListener, ToSocketAddrs as _},
};

use tokio::net::TcpSocket;

/// A port that the system gives to no other socket.
#[derive(Debug)]
pub(super) struct ReservedPort {
    pub(super) number: u16,
    /// Keeps out processes that ask for this very port.
    listener: Option<TcpListener>,
    /// Bound, but not listening. Only Linux lets a server listen at the port of such a socket.
    _bound: Option<TcpSocket>,
}

impl ReservedPort {
    /// Reserves `port`, or a free one for 0, at the first address of `host` that allows it.
    pub(super) fn bind(host: &str, port: u16) -> io::Result<Self> {
        let none = Err(io::ErrorKind::AddrNotAvailable.into());
        let addresses = (host, port).to_socket_addrs()?;
        addresses.fold(none, |bound, address| bound.or_else(|_| Self::bind_address(address)))
    }

    fn bind_address(address: SocketAddr) -> io::Result<Self> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        let address = socket.local_addr()?;
        let bound = cfg!(target_os = "linux").then_some(socket);
        let listener = Some(TcpListener::bind(address)?);
        Ok(Self { number: address.port(), listener, _bound: bound })
    }

    /// Lets a server listen at the port. Until one does, connections are refused.
    pub(super) fn open_to_server(mut self) -> Self {
        self.listener.take();
        self
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn a_port_stays_taken_between_the_join_and_the_start_of_its_server() {
        let port = ReservedPort::bind("127.0.0.1", 0).expect("a free port");
        let address = SocketAddr::from(([127, 0, 0, 1], port.number));
        assert!(ReservedPort::bind("127.0.0.1", port.number).is_err(), "a second node gets it");

        let _port = port.open_to_server();
        let other = TcpSocket::new_v4().expect("a socket");
        assert_eq!(other.bind(address).map_err(|it| it.kind()), Err(io::ErrorKind::AddrInUse));
        assert!(TcpStream::connect(address).is_err());
        let _server = TcpListener::bind(address).expect("the server may listen");
        TcpStream::connect(address).expect("connected");
    }
}
