//! `/admin/claim`, as in Vinz Clortho: the number of partitions that this node holds, and an order to change it.
//!
//! Tako places partitions by weights. So an order becomes the weight under which the node gets about that many.

use axum::{
    body::Body,
    http::{StatusCode, request::Parts},
};
use tako_types::{NodeId, config::Published, limits::BUCKET_WEIGHT_MAX};
use tokio::sync::{mpsc, oneshot};

use super::{body::receive, problem::Problem};
use crate::Gateway;

/// An order to give the bucket of this node another weight.
#[derive(Debug)]
pub struct WeightOrder {
    /// The weight.
    pub weight: f64,
    /// Takes the reason if the order is refused. It does not wait for the move.
    pub answer: oneshot::Sender<Result<(), String>>,
}

fn orders_of(gateway: &Gateway) -> Result<&mpsc::Sender<WeightOrder>, Problem> {
    gateway.options.weight_orders.as_ref().ok_or_else(|| {
        Problem::new(StatusCode::NOT_FOUND, "not found")
            .detail("a proxy holds no partitions; ask a node")
    })
}

pub(super) async fn count(gateway: &Gateway) -> Result<String, Problem> {
    orders_of(gateway)?;
    let replicas = gateway.serving.replica_client();
    Ok(replicas.config.current().partitions_of(&replicas.me).len().to_string())
}

pub(super) async fn order(gateway: &Gateway, head: &Parts, body: Body) -> Result<String, Problem> {
    let (orders, replicas) = (orders_of(gateway)?, gateway.serving.replica_client());
    let received = receive(gateway, &head.headers, body, (64, "the longest number")).await?;
    let claim = str::from_utf8(&received.bytes).ok().and_then(|text| text.trim().parse().ok());
    let claim = claim
        .ok_or_else(|| Problem::invalid("the body must be a number of partitions, such as 12"))?;
    let Some(weight) = weight_for(&replicas.config.current(), &replicas.me, claim)? else {
        return Ok(String::new());
    };
    let (answer, answered) = oneshot::channel();
    // If this fails, so does the wait.
    let _ = orders.send(WeightOrder { weight, answer }).await;
    let stops = |_| {
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable").detail("this node is stopping")
    };
    answered.await.map_err(stops)?.map_err(conflict)?;
    Ok(String::new())
}

fn conflict(detail: String) -> Problem {
    Problem::new(StatusCode::CONFLICT, "conflict").detail(detail)
}

/// The weight under which a node holds about `claim` partitions; `None` if it does already.
fn weight_for(current: &Published, node: &NodeId, claim: u32) -> Result<Option<f64>, Problem> {
    let (partitions, active) = (current.config.partitions, current.config.active_deployment());
    if !(1..=partitions).contains(&claim) {
        let text = format!(
            "a node holds 1 to {partitions} partitions; to remove it, stop it or use tako ctl detach"
        );
        return Err(Problem::invalid(text));
    } else if current.migration.is_some() {
        return Err(conflict(
            "partitions are moving; wait for that with tako migrate status --wait".into(),
        ));
    } else if current.partitions_of(node).len() == claim as usize {
        return Ok(None);
    } else if active.buckets.len() <= active.buckets_per_key {
        return Err(conflict(format!(
            "every node must hold all {partitions} partitions; add a node group first"
        )));
    }
    let others =
        active.buckets.iter().filter(|bucket| bucket.nodes.iter().all(|it| it.id != *node));
    let others: f64 = others.map(|bucket| bucket.weight).sum();
    let left = f64::from(partitions) * active.buckets_per_key as f64 - f64::from(claim);
    let weight = (f64::from(claim) * others / left * 1e4).round() / 1e4;
    Ok(Some(weight.clamp(1.0 / BUCKET_WEIGHT_MAX, BUCKET_WEIGHT_MAX)))
}
