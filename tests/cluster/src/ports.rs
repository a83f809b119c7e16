//! Ports on loopback for servers that start later, or that stop and start again.

use std::{
    collections::{BTreeSet, VecDeque},
    io,
    net::SocketAddr,
    sync::{Mutex, PoisonError},
};

use socket2::{Domain, Socket, Type};

/// Number of ports that stay bound. Each takes a file descriptor.
const BOUND_MAX: usize = 256;

struct Reserved {
    given: BTreeSet<u16>,
    bound: VecDeque<Socket>,
}

static RESERVED: Mutex<Reserved> =
    Mutex::new(Reserved { given: BTreeSet::new(), bound: VecDeque::new() });

/// Returns a port that the system chose, and that this process has not returned before.
///
/// On Linux, the latest ports stay bound, which still lets a server listen there. Otherwise the system could give
/// one to another socket while its server is down.
///
/// # Errors
/// The system has no socket or port left.
pub fn reserve_port() -> io::Result<u16> {
    let Reserved { given, bound } = &mut *RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into())?;
        let port = socket.local_addr()?.as_socket().ok_or(io::ErrorKind::AddrNotAvailable)?.port();
        if given.insert(port) {
            bound.extend(cfg!(target_os = "linux").then_some(socket));
            bound.drain(..bound.len().saturating_sub(BOUND_MAX));
            return Ok(port);
        }
    }
}

/// Keeps [`reserve_port`] from returning a port that a server has chosen by itself. Returns false if it is too late.
#[must_use]
pub fn claim_port(port: u16) -> bool {
    RESERVED.lock().unwrap_or_else(PoisonError::into_inner).given.insert(port)
}

/// [`reserve_port`] for a test.
///
/// # Panics
/// If that fails.
#[must_use]
pub fn free_port() -> u16 {
    reserve_port().expect("a free port")
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_reserved_port_refuses_connections_until_a_server_listens() {
        let address = ("127.0.0.1", free_port());
        assert!(TcpStream::connect(address).is_err());
        let _server = TcpListener::bind(address).expect("it is free for a server");
        TcpStream::connect(address).expect("connected");
    }
}
