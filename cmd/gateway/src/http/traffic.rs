//! `/traffic`: the counters of clients' requests at all nodes and proxies.
//!
//! They are not added up, because a sum would jump whenever a process restarts or is missing.

use std::{collections::BTreeMap, time::Duration};

use axum::{Json, http::request::Parts};
use futures::{StreamExt as _, stream};
use serde_json::{Value, json};
use tako_node_core::{
    local::LocalNode,
    replication::{BOUNDS_MICROS, Latency},
};

use super::{
    members::{self, Member},
    metrics::uptime,
    problem::Problem,
    query::Query,
};
use crate::Gateway;

const ASKED_AT_ONCE: usize = 64;
const ANSWER_TIME: Duration = Duration::from_secs(2);

pub(super) async fn answer(gateway: &Gateway, head: &Parts) -> Result<Json<Value>, Problem> {
    let mut processes = vec![own(gateway)];
    if !Query::of(&head.uri).is_on("local")? {
        processes.extend(ask_all(gateway, head, members::nodes(gateway)).await);
        let proxies = take_proxies(&mut processes);
        processes.extend(ask_all(gateway, head, proxies).await);
    }
    Ok(Json(json!({ "bounds_micros": BOUNDS_MICROS, "processes": processes })))
}

fn own(gateway: &Gateway) -> Value {
    let (client, metrics) = (gateway.serving.replica_client(), gateway.serving.metrics());
    let counters =
        |latency: &Latency| json!({ "counts": latency.counts(), "failed": latency.failed() });
    let mut own = json!({
        "id": client.me.as_str(),
        "uptime_seconds": uptime().as_secs_f64(),
        "requests": {
            "read": counters(&metrics.read_latency),
            "write": counters(&metrics.write_latency),
            "change": counters(&metrics.change_latency),
            "sql": counters(&metrics.sql_latency),
        },
    });
    if let Some(dispatcher) = LocalNode::of(client).and_then(LocalNode::dispatcher) {
        own["stored_bytes"] = dispatcher.snapshotter().stored().bytes.into();
        let proxies = client.membership.proxies().into_iter();
        own["proxies"] = proxies.map(|(id, address)| (id.to_string(), address)).collect();
    }
    own
}

/// Takes the proxies that the nodes name out of their answers. Returns those that are not among the processes yet.
fn take_proxies(processes: &mut [Value]) -> Vec<Member> {
    let named = processes.iter_mut().filter_map(|it| it.as_object_mut()?.remove("proxies"));
    let named = named.filter_map(|it| serde_json::from_value::<BTreeMap<String, String>>(it).ok());
    let mut proxies: BTreeMap<_, _> = named.flatten().collect();
    proxies.retain(|id, _| processes.iter().all(|process| process["id"] != *id));
    proxies.into_iter().map(|(id, address)| Member { id, address: Ok(address) }).collect()
}

async fn ask_all(gateway: &Gateway, head: &Parts, members: Vec<Member>) -> Vec<Value> {
    let answers = stream::iter(members).map(|member| async move {
        match member.ask(gateway, head, ANSWER_TIME).await.map(|it| it["processes"][0].clone()) {
            Ok(process) if process["id"] == member.id => process,
            Ok(_) => json!({ "id": member.id, "error": "another process has its address" }),
            Err(error) => json!({ "id": member.id, "error": error }),
        }
    });
    answers.buffered(ASKED_AT_ONCE).collect().await
}
