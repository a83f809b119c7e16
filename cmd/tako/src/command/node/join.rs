//! The arguments of `tako node --join`, and the address that such a node announces.

use std::{
    net::{Ipv4Addr, Ipv6Addr, ToSocketAddrs as _, UdpSocket},
    path::Path,
    sync::Arc,
};

use clap::Args;
use tako_coordinator::{JoinError, Machine, Member, Ticket};
use tako_journal::FsDisk;
use tako_snapshot::Store;
use tako_types::{NodeId, config::check_name, limits::BUCKET_WEIGHT_MAX};

use super::{NodeArgs, reserved_port::ReservedPort};
use crate::{
    arguments::{host, host_and_port},
    command::seed,
    failure::Failure,
};

#[derive(Debug, Args)]
pub(super) struct JoinArgs {
    /// Join the cluster of this coordinator or node, without an entry in its configuration; repeat it for several
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port, value_delimiter = ',', group = "ConfigSourceArgs")]
    pub(super) join: Vec<String>,
    /// With --join: the name or address by which others reach this node [default: the address that reaches
    /// the one of --join]
    #[arg(long, value_name = "HOST", value_parser = host, conflicts_with_all = CONFIGURED)]
    advertise: Option<String>,
    /// With --join: the port for other processes [default: a free one, as for --port]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..), conflicts_with_all = CONFIGURED)]
    rpc_port: Option<u16>,
    /// With --join: the failure domain; replicas are spread over zones
    #[arg(long, value_name = "NAME", value_parser = name, conflicts_with_all = CONFIGURED)]
    zone: Option<String>,
    /// With --join: the share of the partitions, relative to other nodes [default: 1]
    #[arg(long, value_name = "NUMBER", value_parser = weight, conflicts_with_all = CONFIGURED)]
    weight: Option<f64>,
}

/// The arguments of a node whose place is in the configuration.
const CONFIGURED: [&str; 2] = ["coordinator", "config"];

fn name(text: &str) -> Result<String, String> {
    check_name(text.trim()).map_err(|error| error.to_string())?;
    Ok(text.trim().to_owned())
}

fn weight(text: &str) -> Result<f64, String> {
    let least = 1.0 / BUCKET_WEIGHT_MAX;
    let read = text.trim().parse().ok().filter(|it| (least..=BUCKET_WEIGHT_MAX).contains(it));
    read.ok_or_else(|| {
        format!("write a number from {least} to {BUCKET_WEIGHT_MAX}, such as 2 or 0.5")
    })
}

/// Waits until the cluster has a place for this node. Returns its id, and its ports, which stay reserved until they
/// are dropped.
pub(super) async fn join(
    args: &NodeArgs,
    var: &Path,
    store: Option<&Store>,
    member: &mut Member,
) -> Result<(NodeId, Vec<ReservedPort>), Failure> {
    let JoinArgs { join, advertise, rpc_port, zone, weight } = &args.join;
    args.id
        .as_deref()
        .map(name)
        .transpose()
        .map_err(|why| Failure::invalid(format!("--id: {why}")))?;
    let of_disk = |error| Failure::unavailable(format!("folder {}: {error}", var.display()));
    let ticket = Ticket::open(Arc::new(FsDisk), var, *rpc_port).map_err(of_disk)?;
    for (other, port) in ticket.others_by_port() {
        let how =
            port.map_or("leave out --rpc-port".to_owned(), |it| format!("give --rpc-port {it}"));
        tracing::warn!(
            "this process joins as a new node, although its folder has {other}; to start {other} instead, {how}"
        );
    }
    let before = ticket.machine();
    let found = || join.iter().find_map(|address| address_towards(address));
    let host = advertise.clone().or_else(found).or(before.as_ref().map(|it| it.host.clone()));
    let host = host.ok_or_else(|| {
        Failure::unavailable(format!(
            "no route to {}; check --join, or give --advertise",
            join.join(", ")
        ))
    })?;
    // The ports are held during the wait. So a port in use fails here, before the cluster begins a move.
    let own = args.listen.as_deref().unwrap_or(&host);
    let rpc = reserve(own, *rpc_port, before.as_ref().map(|it| it.rpc_port))?;
    let http = reserve(own, args.port, before.and_then(|it| it.http_port))?;
    let machine = Machine {
        token: format!("m{:016x}", seed()),
        host,
        rpc_port: rpc.number,
        http_port: Some(http.number),
        memcached_port: args.memcached_port,
        zone: zone.clone(),
        weight: weight.unwrap_or(1.0),
        accept_loss: args.accept_loss,
    };
    let id = member.join(ticket, machine, store).await.map_err(|error| match error {
        JoinError::Disk(error) => of_disk(error),
        JoinError::Foreign(error) => Failure::invalid(error.to_string()),
        JoinError::Store(error) => (*error).into(),
    })?;
    Ok((id, vec![rpc.open_to_server(), http.open_to_server()]))
}

/// This machine's address on the route to another one. No packet is sent.
fn address_towards(other: &str) -> Option<String> {
    let other = other.to_socket_addrs().ok()?.min_by_key(|it| it.is_ipv6())?;
    let socket = match other.is_ipv4() {
        true => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)),
        false => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)),
    };
    let socket = socket.ok()?;
    socket.connect(other).ok()?;
    Some(socket.local_addr().ok()?.ip().to_string())
}

/// Binds the given port, otherwise that of the last start, otherwise a free one.
fn reserve(host: &str, given: Option<u16>, before: Option<u16>) -> Result<ReservedPort, Failure> {
    let bind = |port| ReservedPort::bind(host, port);
    let bound = match given {
        Some(port) => bind(port),
        None => bind(before.unwrap_or(0)).or_else(|_| bind(0)),
    };
    bound.map_err(|error| {
        let port = given.map_or(String::new(), |port| format!(", port {port}"));
        Failure::unavailable(format!("cannot listen at {host}{port}: {error}"))
    })
}
