//! The minimum that a proxy must do: it copies bytes between each client and a server, and reads none of them.
//!
//! `relay LISTEN SERVER` thus shows what one more process on the way costs on this machine.

use std::net::SocketAddr;

use clap::Parser;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
};

#[derive(Parser)]
struct Args {
    listen: SocketAddr,
    server: SocketAddr,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let listener = TcpListener::bind(args.listen).await?;
    loop {
        let (mut client, _) = listener.accept().await?;
        let mut server = TcpStream::connect(args.server).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
    }
}
