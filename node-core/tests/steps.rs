//! Tests of steps while peers are down, during a move, and at the end of the process.

use std::time::{Duration, Instant};

use crate::common::{
    Cluster, eventually,
    moving::{Move, fresh, partition_of, put_at},
    one_bucket, put,
};
use tako_node_core::snapshotter::StepError;
use tako_types::{Kind, NodeId, config::Phase, limits::CALL_DEADLINE};
use tokio::time::timeout;

const THREE: [&str; 3] = ["n1", "n2", "n3"];
/// Value of `Membership::read_rank` for a node that does not answer.
const FAILING: u8 = 3;

async fn knows_that_n3_fails(cluster: &Cluster) {
    let membership = cluster.serving("n1").replica_client().membership.clone();
    eventually("n1 noticed that n3 fails", async || {
        membership.read_rank(&NodeId::new("n3")) == FAILING
    })
    .await;
}

/// Takes a step at n1 that covers a new write, in less time than a wait for n3 would take.
async fn steps_without_waiting(cluster: &Cluster, name: &str) {
    put(cluster.serving("n1"), name, "v").await.expect("two of three take it");
    let p = crate::common::key(name).partition(2);
    let engine = cluster.node("n1").replica.engine();
    let before = engine.step(p);
    // Waiting for a single tail would already take this long.
    let step = timeout(CALL_DEADLINE, cluster.node("n1").snapshotter.step_here(p)).await;
    let step = step.expect("a peer that is down was waited for").expect("a step");
    assert!(step > before);
    assert_eq!(engine.partition_status(p).uncovered, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_is_down_delays_no_step() {
    let config = one_bucket(3).replace("300ms", "1h");
    let cluster = Cluster::started(&config, &THREE).await;
    cluster.network.cut_both("n1", "n3");
    knows_that_n3_fails(&cluster).await;
    steps_without_waiting(&cluster, "k").await;
    steps_without_waiting(&cluster, "k").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_was_down_before_the_node_started_delays_no_step() {
    let config = one_bucket(3).replace("300ms", "1h");
    let mut cluster = Cluster::started(&config, &THREE).await;
    // Messages to a machine that is off are lost; its connections are not refused.
    cluster.network.cut_both("n1", "n3");
    cluster.crash("n1").await;
    cluster.start("n1").await;
    cluster.serves("n1").await;
    knows_that_n3_fails(&cluster).await;
    steps_without_waiting(&cluster, "k").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_waits_for_no_step_that_hangs_on_the_store_and_none_starts_after_it() {
    let mut cluster = Cluster::started(&one_bucket(1), &["n1"]).await;
    let snapshotter = cluster.node("n1").snapshotter.clone();
    cluster.faults.slow(Some(Duration::from_secs(3600)));
    let calls = cluster.faults.calls();
    put(cluster.serving("n1"), "k", "v").await.expect("written");
    let p = crate::common::key("k").partition(2);
    let forced = tokio::spawn({
        let snapshotter = snapshotter.clone();
        async move { snapshotter.step_here(p).await }
    });
    eventually("a step is at the store", async || cluster.faults.calls() > calls).await;

    let stopped = timeout(Duration::from_secs(5), cluster.node("n1").stop()).await;
    assert!(stopped.is_ok(), "the step was waited for");
    let forced = forced.await.expect("no panic");
    assert!(matches!(forced, Err(StepError::Stopping)), "{forced:?}");

    cluster.faults.clear();
    let calls = cluster.faults.calls();
    let late = snapshotter.step_here(p).await;
    assert!(matches!(late, Err(StepError::Stopping)), "{late:?}");
    assert_eq!(cluster.faults.calls(), calls);
    drop(snapshotter);
    cluster.crash("n1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_connection_to_a_frozen_peer_does_not_make_it_heard() {
    use tako_flatbuf::Request;
    let cluster = Cluster::started(&one_bucket(3).replace("300ms", "1h"), &THREE).await;
    let (client, n3) = (cluster.serving("n1").replica_client().clone(), NodeId::new("n3"));
    eventually("the connection for long answers is open", async || {
        client.call(&n3, CALL_DEADLINE, Request::Configuration { above: 0 }).await.is_ok()
    })
    .await;
    cluster.network.cut_both("n1", "n3");
    eventually("the other connection breaks", async || {
        let answer = client.call(&n3, CALL_DEADLINE, Request::Health).await;
        answer.is_err_and(|error| error.kind == tako_types::ErrorKind::Unavailable)
    })
    .await;
    assert_eq!(client.membership.read_rank(&n3), FAILING);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_automatic_move_postpones_a_step_by_one_interval() {
    let moving = Move { interval: "1s", from: ("d", &[&[1]]), to: ("t", &[&[4]]) };
    let cluster = Cluster::started(&moving.start(), &["n1"]).await;
    let by_hand = moving.phase(2, Phase::WriteBoth, Vec::new());
    let mut config = (*by_hand.config).clone();
    config.deployments.get_mut("t").expect("the target").automatic.derived_from = Some("d".into());
    let automatic = tako_ring::publish_migration(config.into(), 2, by_hand.migration, None);
    cluster.publish(&automatic.expect("a document")).await;
    let node = cluster.node("n1");
    eventually("n1 has it", async || node.config.current().moves_slowly()).await;

    let began = Instant::now();
    put_at(node, 2, &fresh("k", Kind::Value, "v")).await.expect("taken");
    let is_covered =
        async || node.replica.engine().partition_status(partition_of("k")).uncovered == 0;
    eventually("a step comes although none is forced", is_covered).await;
    // A slow machine only makes this longer.
    assert!(Duration::from_secs(2) <= began.elapsed(), "{:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_takes_steps_again_without_a_failure_after_another_took_one() {
    let cluster = Cluster::started(&one_bucket(3).replace("300ms", "1h"), &THREE).await;
    for id in ["n1", "n2", "n1", "n2"] {
        put(cluster.serving(id), "k", id).await.expect("written");
        let step = cluster.node(id).snapshotter.step_here(crate::common::key("k").partition(2));
        step.await.expect("the fenced writer is not used");
    }
}
