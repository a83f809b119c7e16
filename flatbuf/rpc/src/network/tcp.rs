//! TCP with the options that Tako needs.
//!
//! - `TCP_NODELAY`: the writers combine frames, so the system need not.
//! - Keepalive: it detects peers that vanished, and stops balancers from dropping idle connections.
//! - Names with several addresses: the first address that answers is used, because one may be
//!   silent.

use std::{future::Future, io, net::SocketAddr, time::Duration};

use async_trait::async_trait;
use futures::{StreamExt, stream::FuturesUnordered};
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    net::{TcpListener, TcpStream, lookup_host},
    time::sleep,
};

use super::{BoxStream, Listener, Network};

/// Less than the 350 s after which network balancers drop an idle connection.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(120);
const KEEPALIVE_EVERY: Duration = Duration::from_secs(30);
/// Time that one address has to answer before the next is tried as well (RFC 8305, section 5).
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);

/// The network of the operating system.
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpNetwork;

#[async_trait]
impl Network for TcpNetwork {
    async fn connect(&self, address: &str) -> io::Result<BoxStream> {
        let addresses = in_turn(lookup_host(address).await?.collect());
        let stream = first_to_answer(addresses, TcpStream::connect).await?;
        prepare(&stream)?;
        Ok(Box::new(stream))
    }

    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        Self::listen_with(address, |stream| Box::new(stream)).await
    }
}

impl TcpNetwork {
    /// [`Network::listen`], but each accepted stream passes through `wrap`, on the thread that accepts it.
    ///
    /// # Errors
    /// As [`Network::listen`].
    pub async fn listen_with(
        address: &str,
        wrap: fn(TcpStream) -> BoxStream,
    ) -> io::Result<Box<dyn Listener>> {
        let listener = TcpListener::bind(address).await?;
        let address = listener.local_addr()?.to_string();
        Ok(Box::new(Tcp { listener, address, wrap }))
    }
}

fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_AFTER).with_interval(KEEPALIVE_EVERY);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// Alternates IPv6 and IPv4 addresses, so that an unreachable family costs only one wait.
fn in_turn(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let first_is_v4 = addresses.first().is_some_and(SocketAddr::is_ipv4);
    let (first, second): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|address| address.is_ipv4() == first_is_v4);
    let (mut first, mut second) = (first.into_iter(), second.into_iter());
    let mut all = Vec::new();
    loop {
        let pair = [first.next(), second.next()];
        if pair == [None, None] {
            return all;
        }
        all.extend(pair.into_iter().flatten());
    }
}

/// Tries the addresses in order. The next attempt starts when the previous one fails, or is silent
/// for too long.
async fn first_to_answer<T, F: Future<Output = io::Result<T>>>(
    addresses: Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let mut left = addresses.into_iter();
    let mut tried = FuturesUnordered::new();
    let mut error = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    loop {
        tried.extend(left.next().map(&connect));
        let is_last = left.len() == 0;
        tokio::select! {
            answer = tried.next() => match answer {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(why)) => error = why,
                None => return Err(error),
            },
            () = sleep(NEXT_ADDRESS_AFTER), if !is_last => {}
        }
    }
}

struct Tcp {
    listener: TcpListener,
    address: String,
    wrap: fn(TcpStream) -> BoxStream,
}

#[async_trait]
impl Listener for Tcp {
    async fn accept(&self) -> io::Result<(BoxStream, String)> {
        let (stream, from) = self.listener.accept().await?;
        // This fails only if the other side has already left. The next read reports it.
        let _is_told_when_read = prepare(&stream);
        Ok(((self.wrap)(stream), from.to_string()))
    }

    fn address(&self) -> String {
        self.address.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    fn addresses(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().expect("an address")).collect()
    }

    #[test]
    fn families_take_turns() {
        let mixed = addresses(&["[::1]:1", "[::2]:1", "[::3]:1", "127.0.0.1:1"]);
        let expected = addresses(&["[::1]:1", "127.0.0.1:1", "[::2]:1", "[::3]:1"]);
        assert_eq!(in_turn(mixed), expected);
        assert!(in_turn(Vec::new()).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_address_holds_up_nobody() {
        let connect = |address: SocketAddr| async move {
            match address.port() {
                1 => pending().await,
                2 => Err(io::ErrorKind::ConnectionRefused.into()),
                port => Ok(port),
            }
        };
        let found = first_to_answer(addresses(&["[::1]:1", "[::1]:2", "[::1]:3"]), connect).await;
        assert_eq!(found.expect("one answers"), 3);
        let refused = first_to_answer(addresses(&["[::1]:2", "[::2]:2"]), connect).await;
        assert_eq!(refused.expect_err("none answers").kind(), io::ErrorKind::ConnectionRefused);
        let none = first_to_answer(Vec::new(), connect).await;
        assert_eq!(none.expect_err("there is none").kind(), io::ErrorKind::NotFound);
    }
}
