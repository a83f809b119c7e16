//! Tests that a node which starts or joins has the hot records in memory before a client asks for them.

use std::sync::atomic::Ordering;

use tako_node_core::node::Node;
use tako_types::config::Phase;

use crate::common::{Cluster, eventually, get, key, moving::Move, one_bucket};

const MOVE: Move = Move { interval: "200ms", from: ("d", &[&[1]]), to: ("t", &[&[4]]) };
const HOT: [&str; 5] = ["k3", "k14", "k15", "k92", "k65"];

/// Writes a hundred records into the snapshots, and reads a few of them often at n1.
async fn with_hot_keys(config: &str, nodes: &[&str]) -> Cluster {
    let cluster = Cluster::started(config, nodes).await;
    cluster.fill("n1", 100, "value").await;
    cluster.covered().await;
    let engine = cluster.node("n1").replica.engine();
    for key in HOT.map(key) {
        for _ in 0..40 {
            engine.vote(key.partition(engine.partitions_log2()), &key).await.expect("a vote");
        }
    }
    cluster
}

/// Waits until the node has the hot records in memory. It must have read no others.
async fn assert_warm(node: &Node) {
    let engine = node.replica.engine();
    eventually("it has read them", async || HOT.len() as u64 <= engine.in_memory().records).await;
    for key in HOT.map(key) {
        let vote = engine.vote(key.partition(engine.partitions_log2()), &key).await;
        assert!(vote.expect("a vote").record.is_some());
    }
    assert_eq!(engine.metrics().snapshot_reads.load(Ordering::Relaxed), HOT.len() as u64);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_node_reads_the_keys_that_were_hot_before() {
    let mut cluster = with_hot_keys(&one_bucket(1), &["n1"]).await;
    // The keys stay hot without any read in between.
    for _ in 0..2 {
        cluster.crash("n1").await;
        cluster.start_all(&["n1"]).await;
        assert_warm(cluster.node("n1")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_its_disk_reads_the_keys_that_are_hot_at_other_replicas() {
    let mut cluster = with_hot_keys(&one_bucket(3), &["n1", "n2", "n3"]).await;
    cluster.crash("n3").await;
    cluster.lose_disk("n3");
    cluster.start_all(&["n3"]).await;
    assert_warm(cluster.node("n3")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_joins_reads_the_keys_that_are_hot_at_the_old_one() {
    let mut cluster = with_hot_keys(&MOVE.start(), &["n1"]).await;
    cluster.join_at(MOVE.phase(2, Phase::Join, vec![])).await;
    assert_warm(cluster.node("n4")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_list_of_hot_keys_is_ignored() {
    let mut cluster = with_hot_keys(&one_bucket(1), &["n1"]).await;
    cluster.crash("n1").await;
    let path = cluster.var("n1").join("data/n1/hot-keys");
    let whole = std::fs::read(&path).expect("the stop wrote it");
    std::fs::write(&path, &whole[..whole.len() / 2]).expect("a small file");
    cluster.start_all(&["n1"]).await;
    let found = get(cluster.serving("n1"), "k3").await.expect("it serves");
    assert_eq!(found.as_deref(), Some("value"));
}
