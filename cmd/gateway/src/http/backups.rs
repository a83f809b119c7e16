//! `/backups`: the backups in the object store, and the rules that make them. A proxy has no store, and asks a node.

use std::time::Duration;

use axum::{
    Json,
    http::{StatusCode, request::Parts},
};
use serde_json::{Value, json};
use tako_node_core::local::LocalNode;
use tako_segments::format_time;
use tokio::time::timeout;

use super::{members, problem::Problem, query::Query};
use crate::Gateway;

const NODES_ASKED_MAX: usize = 2;
const ANSWER_TIME: Duration = Duration::from_secs(10);

pub(super) async fn answer(gateway: &Gateway, head: &Parts) -> Result<Json<Value>, Problem> {
    let is_local = Query::of(&head.uri).is_on("local")?;
    let found = match LocalNode::of(gateway.serving.replica_client()) {
        Some(node) => of_store(gateway, node).await,
        None if is_local => Err("a proxy has no object store".to_owned()),
        None => of_a_node(gateway, head).await,
    };
    found.map(Json).map_err(|why| {
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable")
            .detail(format!("cannot list the backups: {why}; try tako ctl backup list"))
    })
}

async fn of_store(gateway: &Gateway, node: &LocalNode) -> Result<Value, String> {
    let listing = timeout(ANSWER_TIME, node.replica().engine().snapshots().store().backup_times());
    let listed = listing.await.map_err(|_| "the object store does not answer")?;
    let backups = listed.map_err(|error| error.to_string())?.into_iter();
    let backups: Vec<_> = backups
        .map(|(micros, name)| match micros {
            Ok(micros) => json!({ "name": name.as_str(), "time": format_time(micros) }),
            Err(error) => json!({ "name": name.as_str(), "error": error }),
        })
        .collect();
    let current = gateway.serving.replica_client().config.current();
    let rules = current.config.cluster.backups.iter();
    let rules: Vec<_> =
        rules.map(|it| json!({ "every_seconds": it.every.as_secs(), "keep": it.keep })).collect();
    Ok(json!({ "backups": backups, "rules": rules }))
}

async fn of_a_node(gateway: &Gateway, head: &Parts) -> Result<Value, String> {
    let mut nodes = members::nodes(gateway);
    nodes.retain(|node| node.address.is_ok());
    nodes.truncate(NODES_ASKED_MAX);
    let mut why = "no node answers over HTTP".to_owned();
    for node in nodes {
        match node.ask(gateway, head, ANSWER_TIME).await {
            Ok(answer) => return Ok(answer),
            Err(error) => why = format!("{}: {error}", node.id),
        }
    }
    Err(why)
}
