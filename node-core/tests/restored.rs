//! Tests of a node that starts with its old folder on a root to which its cluster's data was
//! restored.

use std::{path::Path, sync::Arc, time::Duration};

use crate::common::{Cluster, RuntimeClock, get, logged::records, one_bucket, put};
use tako_flatbuf::NodeState;
use tako_node_core::node::Node;
use tako_snapshot::{
    Store,
    backup::{Backups, Method, RestoreOptions, restore},
};
use tako_types::{Clock, ClusterId};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

const MINUTE: Duration = Duration::from_secs(60);

/// Returns a stopped cluster of one node whose data was restored to another root. That root does
/// not answer yet. The node's folder is from the old root.
async fn moved_to_a_root_that_is_away(partitions_log2: u32) -> Cluster {
    let mut cluster = Cluster::in_runtime_time(&one_bucket(1));
    cluster.start_all(&["n1"]).await;
    put(cluster.serving("n1"), "k", "v").await.expect("written");
    cluster.covered().await;
    cluster.crash("n1").await;
    let (new, faults) = Store::in_memory().with_faults();
    let clock: Arc<dyn Clock> = Arc::new(RuntimeClock::new());
    let old = Backups::open(cluster.store.clone(), 2, clock.clone(), records());
    let old = old.await.expect("four partitions");
    let options = RestoreOptions {
        partitions_log2,
        method: Method::Copy,
        verify: false,
        cluster: ClusterId(2),
        configuration: None,
        grace: Duration::ZERO,
        past: None,
    };
    restore(&old, None, new.clone(), &options, clock, records(), &|_| {}).await.expect("restored");
    old.close().await;
    // Calls fail like a broken connection, which is retried.
    faults.retried(true);
    faults.refuse_all();
    (cluster.store, cluster.faults) = (new, faults);
    cluster
}

fn is_set_aside(cluster: &Cluster) -> bool {
    let aside: &Path = &cluster.var("n1").join("data/n1.foreign-1/journal");
    cluster.disk.exists(aside)
}

#[tokio::test(start_paused = true)]
async fn a_folder_that_started_while_the_restored_root_was_away_never_serves_on_it() {
    let mut cluster = moved_to_a_root_that_is_away(2).await;
    cluster.start("n1").await;
    sleep(MINUTE).await;
    assert_eq!(cluster.state("n1"), NodeState::Starting);
    cluster.faults.clear();
    // The copied coverage names this very folder.
    sleep(5 * MINUTE).await;
    assert_eq!(cluster.state("n1"), NodeState::Starting, "it is of another cluster");
    put(cluster.serving("n1"), "k", "lost").await.expect_err("it does not vote");
    assert!(!is_set_aside(&cluster));

    cluster.crash("n1").await;
    cluster.start("n1").await;
    cluster.serves("n1").await;
    assert!(is_set_aside(&cluster));
    let found = get(cluster.serving("n1"), "k").await.expect("read");
    assert_eq!(found.as_deref(), Some("v"));
}

#[tokio::test(start_paused = true)]
async fn whether_a_root_was_restored_is_not_decided_while_it_does_not_answer() {
    let mut cluster = moved_to_a_root_that_is_away(3).await;
    // The kept configuration forbids this change, but a restored root may have made it.
    let config = one_bucket(1).replace("partitions: 4", "partitions: 8");
    let path = cluster.dir.path().join("config.yaml");
    std::fs::write(path, format!("cache: {{disk: 0}}\n{config}")).expect("a small file");
    let mut starting = Box::pin(Node::start(cluster.options("n1"), CancellationToken::new()));
    let waited = timeout(5 * MINUTE, &mut starting).await;
    assert!(waited.is_err(), "it went on with the configuration of the old root");
    cluster.faults.clear();
    let node = timeout(MINUTE, starting).await.expect("in time").expect("it starts");
    cluster.nodes.insert("n1".to_owned(), node);
    cluster.serves("n1").await;
    assert_eq!(cluster.node("n1").config.current().config.partitions, 8);
    let found = get(cluster.serving("n1"), "k").await.expect("read");
    assert_eq!(found.as_deref(), Some("v"));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_waits_for_a_restored_root_can_be_stopped() {
    let mut cluster = moved_to_a_root_that_is_away(3).await;
    let config = one_bucket(1).replace("partitions: 4", "partitions: 8");
    let path = cluster.dir.path().join("config.yaml");
    std::fs::write(path, format!("cache: {{disk: 0}}\n{config}")).expect("a small file");
    let shutdown = CancellationToken::new();
    let starting = Node::start(cluster.options("n1"), shutdown.clone());
    let stops = async {
        sleep(5 * MINUTE).await;
        shutdown.cancel();
    };
    let (started, ()) = timeout(6 * MINUTE, async { tokio::join!(starting, stops) })
        .await
        .expect("it ends when it is told");
    let error = started.err().expect("it was stopped");
    assert_eq!(error.to_string(), "stopped while starting");
}
