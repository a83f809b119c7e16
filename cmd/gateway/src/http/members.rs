//! Asks other processes of the cluster over HTTP, for a client that reaches only this one.
//!
//! Invariant: the request has the client's own token, so it gains no right. It goes only to an address from the
//! configuration or from a member's gossip, and has `?local`, so that it is not passed on again.

use std::time::Duration;

use axum::http::{Request, header, request::Parts};
use serde_json::Value;
use tako_flatbuf::{Network, TcpNetwork, TlsNetwork};
use tako_node_core::configuration::exchange;
use tokio::time::timeout;

use crate::{CLUSTER_HEADER, Gateway};

/// Another process.
pub(super) struct Member {
    pub(super) id: String,
    /// Its address for HTTP, or the reason why it cannot be asked.
    pub(super) address: Result<String, &'static str>,
}

/// The other nodes. A sleeping cluster has none.
pub(super) fn nodes(gateway: &Gateway) -> Vec<Member> {
    let client = gateway.serving.replica_client();
    let current = client.config.current();
    let others = current.nodes().filter(|node| !current.is_asleep() && !client.is_local(&node.id));
    let members = others.map(|node| {
        let address = match client.membership.is_live(&node.id) {
            true => node.http_address().map(|it| it.to_string()).ok_or("it has no HTTP port"),
            false => Err("it does not answer"),
        };
        Member { id: node.id.to_string(), address }
    });
    members.collect()
}

impl Member {
    /// This member's own answer to the client's request. The error is the reason in words.
    pub(super) async fn ask(
        &self,
        gateway: &Gateway,
        head: &Parts,
        limit: Duration,
    ) -> Result<Value, String> {
        let address = self.address.clone()?;
        let get = |path: &str| match gateway.serving.replica_client().cluster() {
            Some(cluster) => Request::get(path).header(CLUSTER_HEADER, cluster.hex()),
            None => Request::get(path),
        };
        let network: Box<dyn Network> = match &gateway.options.certificates {
            Some(certificates) => Box::new(TlsNetwork::new(TcpNetwork, certificates.clone())),
            None => Box::new(TcpNetwork),
        };
        let asking = async {
            let mut request = get(&format!("{}?local", head.uri.path()));
            if let Some(token) = head.headers.get(header::AUTHORIZATION) {
                // Behind NAT, another service may have that address. It must not get the token.
                if !exchange(&*network, &address, get("/version"), None)
                    .await?
                    .starts_with(b"tako ")
                {
                    return Err("another service has its address".to_owned());
                }
                request = request.header(header::AUTHORIZATION, token);
            }
            exchange(&*network, &address, request, None).await
        };
        let answer = timeout(limit, asking).await;
        let body = answer.map_err(|_| format!("no answer within {limit:?}"))??;
        serde_json::from_slice(&body).map_err(|error| error.to_string())
    }
}
