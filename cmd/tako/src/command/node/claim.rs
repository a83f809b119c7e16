//! Carries out `PUT /admin/claim`: gives the bucket of this node another weight.
//!
//! A joined node only reports it, and the coordinator moves the partitions. A configured node orders the migration
//! that an operator would.

use std::collections::BTreeSet;

use tako_coordinator::Member;
use tako_gateway::WeightOrder;
use tako_types::{NodeId, config::Deployment};
use tokio::sync::mpsc;

use crate::{
    command::{
        coordinators::Coordinators,
        migrate::{
            orders::{Begin, Goal, begin, conflict, next_name},
            steer_to,
        },
    },
    failure::Failure,
    security::TlsArgs,
};

/// Never returns.
pub(super) async fn carry_out(
    mut orders: mpsc::Receiver<WeightOrder>,
    member: &Member,
    id: &NodeId,
    tls: &TlsArgs,
) {
    while let Some(WeightOrder { weight, answer }) = orders.recv().await {
        let done = match member.set_weight(weight) {
            Ok(true) => Ok(()),
            Ok(false) => {
                migrate(member.coordinators(), tls, id, weight).await.map_err(|it| it.to_string())
            }
            Err(error) => Err(format!("cannot keep the weight in this node's folder: {error}")),
        };
        if done.is_ok() {
            tracing::info!(weight, "an operator has given this node another weight");
        }
        let _ = answer.send(done);
    }
    std::future::pending().await
}

async fn migrate(
    addresses: Vec<String>,
    tls: &TlsArgs,
    id: &NodeId,
    weight: f64,
) -> Result<(), Failure> {
    if addresses.is_empty() {
        return Err(conflict(
            "this node reads its configuration from a file; change the weight there".into(),
        ));
    }
    let coordinators = Coordinators::at(addresses, tls)?;
    let view = coordinators.view().await?;
    let config = &view.published.config;
    let mut wanted = Deployment { name: next_name(config), ..config.active_deployment().clone() };
    let bucket =
        wanted.buckets.iter_mut().find(|bucket| bucket.nodes.iter().any(|node| node.id == *id));
    bucket
        .ok_or_else(|| conflict("this node is in no node group of the active layout".into()))?
        .weight = weight;
    if let Begin::Order(order) = begin(&view.published, &wanted)? {
        coordinators.order(&view, &order).await?;
    }
    // A migration that moves no partition may have ended already.
    if coordinators.view().await?.published.migration.is_some() {
        steer_to(&coordinators, Goal::Finish, &BTreeSet::new()).await?;
    }
    Ok(())
}
