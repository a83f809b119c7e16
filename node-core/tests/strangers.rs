//! Processes meet another cluster, or a clock that is wrong, and nothing mixes or gets lost.

use std::{sync::atomic::Ordering, time::Duration};

use tako_node_core::replication::Write;

use crate::common::{Cluster, eventually, get, key, one_bucket, put, tombstone, write};

const THREE: [&str; 3] = ["n1", "n2", "n3"];

#[tokio::test(flavor = "multi_thread")]
async fn a_node_of_another_cluster_with_the_same_name_and_address_gets_nothing_and_gives_nothing() {
    let mut ours = Cluster::started(&one_bucket(3), &THREE).await;
    let proxy = ours.proxy("p1").await;
    put(&proxy.serving, "k", "ours").await.expect("written");
    ours.crash("n3").await;

    // The other cluster has only n3, and a later configuration.
    let all = one_bucket(3);
    let alone = all.lines().filter(|line| !line.contains("n1:") && !line.contains("n2:"));
    let mut theirs =
        Cluster::new(&format!("epoch: 50\n{}\n", alone.collect::<Vec<_>>().join("\n")));
    theirs.network = ours.network.clone();
    theirs.seeds.store(100, Ordering::Relaxed);
    theirs.start_all(&["n3"]).await;

    let n3 = "n3".into();
    let meets = |links: &tako_node_core::replica_client::ReplicaClient| links.stranger_at(&n3);
    eventually("the stranger is found", async || {
        meets(proxy.serving.replica_client()).is_some()
            && meets(ours.serving("n1").replica_client()).is_some()
    })
    .await;
    // The proxy knows its cluster after a restart, too.
    proxy.stop().await;
    let proxy = ours.proxy("p1").await;
    for serving in [&*proxy.serving, ours.serving("n1")] {
        assert_eq!(get(serving, "k").await.expect("read").as_deref(), Some("ours"));
        put(serving, "astray", "x").await.expect("written");
        serving.finish().await;
        assert_eq!(serving.replica_client().config.epoch().number, 1);
        assert!(!serving.replica_client().membership.is_live(&n3));
    }
    assert_eq!(get(theirs.serving("n3"), "astray").await.expect("read"), None);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn a_clock_that_jumps_ahead_purges_nothing_early_in_one_or_two_nodes_or_on_a_shared_machine()
{
    for (count, jumping) in [(1, 1), (2, 1), (3, 3)] {
        let config = format!("tombstone_grace: 2s\n{}", one_bucket(count));
        let mut cluster = Cluster::started(&config, &THREE[..count]).await;
        let mut expiring = write("k", "kept");
        expiring.expires_at_micros = cluster.serving("n1").clock().now_micros() + 3_600_000_000;
        expiring.w = Some(count);
        cluster.serving("n1").put(&expiring, Duration::from_secs(30)).await.expect("written");
        // This tombstone is due after the grace. Its purge shows that a step has judged the partition's rows.
        let is_beside = |name: &String| key(name).partition(2) == key("k").partition(2);
        let name = (0..).map(|n| format!("gone{n}")).find(is_beside).expect("one in four");
        let gone = Write { w: Some(count), ..tombstone(&name) };
        cluster.serving("n1").put(&gone, Duration::from_secs(30)).await.expect("deleted");
        cluster.covered().await;

        THREE[..jumping].iter().for_each(|node| cluster.clock(node).skew(3 * 86_400_000_000));
        let purged = || {
            let metrics = cluster.nodes.values().map(|it| it.snapshotter.metrics());
            metrics.map(|it| it.purged.load(Ordering::Relaxed)).sum::<u64>()
        };
        eventually("the tombstone is purged", async || 0 < purged()).await;
        assert_eq!(purged(), 1, "{count} nodes");
    }
}
