//! Finds the coordinators if `--join` has the address of a node: its port for other processes, or its HTTP port.

use std::{net::IpAddr, sync::Arc};

use serde::Deserialize;
use tako_flatbuf::{Network, PeerOptions, Peers, Request, Response};
use tako_node_core::configuration::ask_coordinator;
use tako_types::NodeId;
use tokio::time::timeout;

use super::DEADLINE;

/// The coordinators that the node or proxy at this address names. A coordinator itself names none.
pub(super) async fn coordinators_at(network: &Arc<dyn Network>, address: &str) -> Vec<String> {
    let named = match by_http(&**network, address).await {
        Some(named) => named,
        None => by_rpc(network, address).await.unwrap_or_default(),
    };
    named.iter().map(|coordinator| seen_from_here(coordinator, address)).collect()
}

async fn by_http(network: &dyn Network, address: &str) -> Option<Vec<String>> {
    #[derive(Deserialize)]
    struct Cluster {
        coordinators: Vec<String>,
    }
    let body =
        timeout(DEADLINE, ask_coordinator(network, address, "/cluster", None)).await.ok()?.ok()?;
    serde_json::from_slice(&body).ok().map(|Cluster { coordinators }| coordinators)
}

async fn by_rpc(network: &Arc<dyn Network>, address: &str) -> Option<Vec<String>> {
    let peers = Peers::new(network.clone(), PeerOptions::new(NodeId::new("joining")));
    let request = Request::Configuration { above: u64::MAX };
    match peers.get(address).call_to(None, 0, DEADLINE, None, &request).await {
        Ok(Response::Configuration { coordinators, .. }) => Some(coordinators),
        _ => None,
    }
}

/// A coordinator that another machine reaches by loopback is on that machine.
fn seen_from_here(coordinator: &str, node: &str) -> String {
    let is_loopback = |host: &str| {
        host == "localhost"
            || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    };
    match (coordinator.rsplit_once(':'), node.rsplit_once(':')) {
        (Some((host, port)), Some((other, _))) if is_loopback(host) && !is_loopback(other) => {
            format!("{other}:{port}")
        }
        _ => coordinator.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_a_loopback_address_of_another_machine_is_changed() {
        for (coordinator, node, expected) in [
            ("localhost:1", "10.0.0.5:2", "10.0.0.5:1"),
            ("[::1]:1", "n1:2", "n1:1"),
            ("127.0.0.2:1", "localhost:2", "127.0.0.2:1"),
            ("c1:1", "10.0.0.5:2", "c1:1"),
        ] {
            assert_eq!(super::seen_from_here(coordinator, node), expected);
        }
    }
}
