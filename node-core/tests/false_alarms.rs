//! Tests of `possible_loss`: a refill reports it once if writes may be lost, and never otherwise.

use std::{sync::Arc, time::Duration};

use tako_flatbuf::NodeState;
use tako_journal::{Identity, fault::MemDisk};
use tako_node_core::node::{Node, NodeOptions, mark_waking};
use tako_snapshot::{
    Store,
    backup::{Backups, Method, RestoreOptions, restore},
    fault::FaultStore,
};
use tako_types::{Clock, ClusterId, PartitionId};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::common::{
    Cluster, eventually,
    logged::{THREE, config, records},
    one_bucket, put, write,
};

/// Starts a node that answers its peers, but cannot check its folder until the returned faults are cleared.
async fn start_without_store(cluster: &mut Cluster, id: &str) -> Arc<FaultStore> {
    let (store, faults) = cluster.store.with_faults();
    faults.refuse_all();
    let options = NodeOptions { store: Some(store), ..cluster.options(id) };
    let node = Node::start(options, CancellationToken::new()).await.expect("a node starts");
    cluster.nodes.insert(id.to_owned(), node);
    faults
}

/// Starts the nodes some seconds apart, while a client tries to write.
async fn start_slowly(cluster: &mut Cluster) {
    for id in THREE {
        cluster.start(id).await;
        let _ = cluster.serving("n1").put(&write("early", "v"), Duration::from_secs(1)).await;
        sleep(Duration::from_secs(4)).await;
    }
    for id in THREE {
        cluster.serves(id).await;
    }
}

#[tokio::test(start_paused = true)]
async fn two_lost_disks_are_reported_once_by_a_refill_of_many_partitions() {
    let mut cluster = Cluster::logging(&config(4, "")).await;
    for id in ["n1", "n2"] {
        cluster.crash(id).await;
    }
    for id in ["n1", "n2"] {
        cluster.start_empty(id).await;
    }
    for id in THREE {
        cluster.serves(id).await;
        assert!(cluster.node(id).replica.engine().findings().losses().len() <= 1);
    }
    assert!(cluster.losses().iter().any(|text| text.contains("possible_loss")));
}

#[tokio::test(start_paused = true)]
async fn the_lost_disk_of_a_single_node_is_reported_but_not_its_restart() {
    let mut cluster = Cluster::in_runtime_time(&one_bucket(1));
    for _ in 0..2 {
        cluster.start("n1").await;
        cluster.serves("n1").await;
        put(cluster.serving("n1"), "k", "v").await.expect("written");
        cluster.covered().await;
        assert_eq!(cluster.losses(), [""; 0]);
        cluster.crash("n1").await;
    }
    cluster.start_empty("n1").await;
    cluster.serves("n1").await;
    assert!(cluster.losses().iter().any(|text| text.contains("possible_loss")));
}

#[tokio::test(start_paused = true)]
async fn a_crash_while_a_node_wakes_its_cluster_is_no_loss_but_a_later_loss_is_reported() {
    let mut cluster = Cluster::in_runtime_time(&one_bucket(1));
    cluster.start("n1").await;
    cluster.serves("n1").await;
    put(cluster.serving("n1"), "k", "v").await.expect("written");
    cluster.covered().await;
    cluster.crash("n1").await;

    cluster.disk = Arc::new(MemDisk::default());
    let data = cluster.var("n1").join("data/n1");
    mark_waking(&*cluster.disk, &data, true).expect("marked");
    // The node ends before its recovery begins.
    cluster.start("n1").await;
    assert_ne!(cluster.state("n1"), NodeState::Serving);
    cluster.crash("n1").await;
    cluster.start("n1").await;
    cluster.serves("n1").await;
    assert_eq!(cluster.losses(), [""; 0]);

    cluster.crash("n1").await;
    cluster.disk.remove(&data.join("identity")).expect("removed");
    cluster.start("n1").await;
    cluster.serves("n1").await;
    assert!(cluster.losses().iter().any(|text| text.contains("possible_loss")));
}

#[tokio::test(start_paused = true)]
async fn a_waking_node_reports_the_loss_of_its_own_writes() {
    for loss in ["identity", "journal", "entry", "power"] {
        let config = one_bucket(1).replace("300ms", "1h").replace("partitions: 4", "partitions: 1");
        let config = config + "durability: os\n";
        let (mut cluster, disk) = (Cluster::in_runtime_time(&config), Arc::new(MemDisk::default()));
        cluster.disk = disk.clone();
        cluster.start_all(&["n1"]).await;
        // With an empty store, the cluster would count as new.
        put(cluster.serving("n1"), "k", "stored").await.expect("written");
        cluster.node("n1").snapshotter.step_here(PartitionId(0)).await.expect("a step");
        for value in ["first value", "second value"] {
            put(cluster.serving("n1"), "k", value).await.expect("written");
            // A start syncs the journal. Damage after the last sync would look like an unfinished write.
            cluster.crash("n1").await;
            cluster.start_all(&["n1"]).await;
        }
        cluster.crash("n1").await;

        let data = cluster.var("n1").join("data/n1");
        mark_waking(&*disk, &data, true).expect("marked");
        match loss {
            "identity" => assert!(disk.edit(&data.join("identity"), |bytes| bytes[0] ^= 0xff)),
            "journal" => disk.remove_dir(&data.join("journal")),
            "entry" => {
                for path in disk.paths() {
                    disk.edit(&path, |bytes| {
                        let at = bytes.windows(11).position(|it| it == b"first value");
                        at.into_iter().for_each(|at| bytes[at] ^= 0xff);
                    });
                }
            }
            _ => {
                let held = Identity::load(&*disk, &data).expect("read").expect("an identity");
                Identity { clean: false, ..held }.store(&*disk, &data).expect("stored");
                disk.reboot();
            }
        }
        cluster.start_all(&["n1"]).await;
        assert!(cluster.losses().iter().any(|text| text.contains("possible_loss")), "{loss}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_cluster_has_lost_nothing_although_clients_write_during_its_start() {
    let mut cluster = Cluster::in_runtime_time(&config(4, ""));
    start_slowly(&mut cluster).await;
    assert_eq!(cluster.losses(), [""; 0]);
}

#[tokio::test(start_paused = true)]
#[ignore = "long"]
async fn a_restored_cluster_has_lost_nothing_until_it_has_taken_writes() {
    let mut source = Cluster::logging(&config(4, "")).await;
    source.crash_all().await;
    let (mut cluster, clock) = (source.sibling(&config(4, "")), source.clock_of_runtime());
    let clock: Arc<dyn Clock> = clock;
    let old = Backups::open(source.store.clone(), 2, clock.clone(), records()).await;
    let old = old.expect("four partitions");
    let options = RestoreOptions {
        partitions_log2: 2,
        method: Method::Copy,
        verify: false,
        cluster: ClusterId(2),
        configuration: None,
        grace: Duration::ZERO,
        past: None,
    };
    let new: Store = cluster.store.clone();
    restore(&old, None, new, &options, clock, records(), &|_| {}).await.expect("restored");
    old.close().await;
    start_slowly(&mut cluster).await;
    assert_eq!(cluster.value("k7").await, "old");
    assert_eq!(cluster.losses(), [""; 0]);

    put(cluster.serving("n1"), "k7", "new").await.expect("written");
    cluster.stored().await;
    cluster.rebuild().await;
    assert_ne!(cluster.losses(), [""; 0]);
}

#[tokio::test(start_paused = true)]
#[ignore = "long"]
async fn a_refill_beside_a_slow_start_reports_a_loss_only_if_that_node_has_lost_state_too() {
    for is_intact in [true, false] {
        let mut cluster = Cluster::logging(&config(1, "")).await;
        cluster.crash("n3").await;
        if !is_intact {
            // The mark of a journal that has failed.
            let (disk, folder) = (cluster.disk.as_ref(), cluster.var("n3").join("data/n3"));
            let identity = Identity::load(disk, &folder).expect("intact").expect("there");
            Identity { recovered: false, ..identity }.store(disk, &folder).expect("stored");
        }
        cluster.crash("n1").await;
        let faults = start_without_store(&mut cluster, "n3").await;
        cluster.start_empty("n1").await;
        // A refill waits 30 s for a start.
        sleep(Duration::from_secs(35)).await;
        assert_eq!(
            ["n1", "n3"].map(|id| cluster.state(id)),
            [NodeState::Serving, NodeState::Starting]
        );
        assert_eq!(cluster.losses(), [""; 0]);
        faults.clear();
        eventually("n3 has checked", async || cluster.state("n3") != NodeState::Starting).await;
        for id in THREE {
            cluster.serves(id).await;
        }
        sleep(Duration::from_secs(3)).await;
        assert_eq!(cluster.losses().is_empty(), is_intact, "{:?}", cluster.losses());
    }
}
