//! Tests of lost objects of the log, and of backups and restores that need the log.

use std::sync::Arc;

use object_store::{ObjectStoreExt as _, path::Path};
use tako_flatbuf::NodeState;
use tako_node_core::node::{Node, NodeOptions};
use tako_snapshot::{
    backup::{
        About, Backup, BackupError, BackupName, Backups, Method, PointInTime, RestoreOptions,
        restore,
    },
    fault::{Match, Op, When},
};
use tako_types::{Clock, ClusterId, ErrorKind, PartitionId, StepNumber};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::common::{
    Cluster, key,
    logged::{HOUR, INTERVAL, MINUTE, config_of_one, records},
    put,
};

/// A node with two partitions, and a key of each.
async fn started(more: &str) -> (Cluster, [String; 2]) {
    let of = |p| (0..20).map(|n| format!("k{n}")).find(|name| key(name).partition(1).0 == p);
    (Cluster::logging(&config_of_one(2, more)).await, [0, 1].map(|p| of(p).expect("a key")))
}

async fn flush(cluster: &Cluster, name: &str, value: &str) {
    put(cluster.serving("n1"), name, value).await.expect("written");
    sleep(INTERVAL).await;
}

/// Deletes the objects whose paths contain `part`.
async fn lose(cluster: &Cluster, part: &str) {
    let (store, mut lost) = (cluster.store.object_store(), 0);
    let all: Vec<_> = futures::TryStreamExt::try_collect(store.list(None)).await.expect("listed");
    for object in all.iter().filter(|it| it.location.as_ref().contains(part)) {
        store.delete(&object.location).await.expect("deleted");
        lost += 1;
    }
    assert!(0 < lost, "no object {part}");
}

async fn backups_of(cluster: &Cluster) -> Backups {
    Backups::open(cluster.store.clone(), 1, cluster.clock_of_runtime(), records())
        .await
        .expect("open")
}

fn options(method: Method, past: Option<PointInTime>) -> RestoreOptions {
    let (cluster, configuration) = (ClusterId(2), None);
    RestoreOptions {
        partitions_log2: 1,
        method,
        verify: true,
        cluster,
        configuration,
        grace: HOUR,
        past,
    }
}

/// The values of the keys in a cluster that is restored from `from`.
async fn restored(
    cluster: &Cluster,
    from: &Backups,
    backup: Option<&Backup>,
    past: Option<PointInTime>,
    keys: &[String; 2],
) -> Result<[String; 2], BackupError> {
    let (mut new, clock) = (cluster.sibling(&config_of_one(2, "")), cluster.clock_of_runtime());
    let options = options(Method::Copy, past);
    restore(from, backup, new.store.clone(), &options, clock, records(), &|_| {}).await?;
    new.start_configured().await;
    let values = [new.value(&keys[0]).await, new.value(&keys[1]).await];
    new.crash_all().await;
    Ok(values)
}

/// The first partition has its only section in the first of three flushes. Then the node ends, and `part` is lost.
async fn with_loss(part: &str) -> (Cluster, [String; 2]) {
    let (mut cluster, keys) = started("").await;
    for name in [&keys[0], &keys[1], &keys[1]] {
        flush(&cluster, name, "new").await;
    }
    cluster.lose_all().await;
    lose(&cluster, part).await;
    (cluster, keys)
}

#[tokio::test(start_paused = true)]
#[ignore = "long"]
async fn a_lost_flush_or_log_stops_a_restore_and_is_damage_until_its_loss_is_accepted() {
    for (part, other) in [("flushes/000000000000", "new"), ("log/", "old")] {
        let (mut cluster, keys) = with_loss(part).await;
        let refused = restored(&cluster, &backups_of(&cluster).await, None, None, &keys).await;
        let refused = refused.expect_err("a gap");
        assert!(
            refused.kind() == ErrorKind::Corrupt && refused.to_string().contains("is missing"),
            "{refused}"
        );

        let engine = cluster.start("n1").await.replica.engine().clone();
        sleep(MINUTE / 2).await;
        let damages = engine.findings().damages().join("\n");
        assert_eq!(cluster.state("n1"), NodeState::Recovering);
        assert!(damages.contains("partition 0") && damages.contains("--accept-loss"), "{damages}");
        assert_eq!(damages.contains("partition 1"), other == "old", "{damages}");
        let safety = cluster.node("n1").replica.safety(0);
        assert!(safety.databases_since_micros.is_some(), "a node that waits knows its history");
        drop(engine);

        cluster.crash_all().await;
        let options = NodeOptions { accept_loss: true, ..cluster.options("n1") };
        let node = Node::start(options, CancellationToken::new()).await.expect("a node starts");
        cluster.nodes.insert("n1".to_owned(), node.clone());
        cluster.serves("n1").await;
        let findings = node.replica.engine().findings();
        assert!(findings.damages().is_empty() && findings.losses().concat().contains("is missing"));
        assert_eq!([cluster.value(&keys[0]).await, cluster.value(&keys[1]).await], ["old", other]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_partition_stops_restores_and_backups_until_its_loss_is_accepted() {
    let (cluster, keys) = with_loss("partitions/1-0/").await;
    let (backups, name) = (backups_of(&cluster).await, BackupName::new("b").expect("a name"));
    let restore = restored(&cluster, &backups, None, None, &keys).await.map(drop);
    let backup = backups.create(&name, About::default(), &|_| {}).await.map(drop);
    for refused in [restore, backup] {
        let refused = refused.expect_err("a partition is lost").to_string();
        assert!(refused.contains("partition 0: all snapshots are missing"), "{refused}");
    }
    let older = backups.refuse_older_copy([(PartitionId(1), StepNumber(99))].into()).await;
    assert!(older.expect_err("it lacks that step").to_string().contains("is an older copy"));
    let values = restored(&cluster, &backups.accepting_loss(true), None, None, &keys).await;
    assert_eq!(values.expect("restored"), ["none", "new"]);
}

#[tokio::test(start_paused = true)]
#[ignore = "long"]
async fn a_node_waits_for_the_last_object_of_a_folder_that_is_put_back_slowly() {
    let (mut cluster, keys) = started("").await;
    for value in ["first", "second", "third", "last"] {
        flush(&cluster, &keys[0], value).await;
    }
    cluster.lose_all().await;
    let (store, mut copy) = (cluster.store.object_store().clone(), Vec::new());
    let listed = store.list(Some(&cluster.store.root().clone().join("log")));
    for object in futures::TryStreamExt::try_collect::<Vec<_>>(listed).await.expect("listed") {
        let bytes = store.get(&object.location).await.expect("found").bytes().await;
        copy.push((object.location, bytes.expect("read")));
    }
    lose(&cluster, "log/").await;
    let engine = cluster.start("n1").await.replica.engine().clone();
    for (path, bytes) in copy {
        sleep(MINUTE / 3).await;
        store.put(&path, bytes.into()).await.expect("written");
    }
    let damages = engine.findings().damages().join("\n");
    assert!(damages.contains("are coming back"), "{damages}");
    sleep(MINUTE).await;
    cluster.serves("n1").await;
    assert_eq!(cluster.value(&keys[0]).await, "last");
    assert_eq!(engine.findings().damages(), [""; 0]);
}

#[tokio::test(start_paused = true)]
#[ignore = "long"]
async fn neither_a_failed_upload_nor_a_swept_flush_is_a_gap() {
    let (mut cluster, keys) = started("").await;
    flush(&cluster, &keys[0], "new").await;
    cluster.faults.fail_nth(Match::op(Op::Put).on("flushes"), 0, When::Before);
    flush(&cluster, &keys[1], "failed").await;
    flush(&cluster, &keys[1], "new").await;
    assert_eq!(cluster.faults.failed(), 1);
    for pause in [INTERVAL, 3 * HOUR + MINUTE] {
        sleep(pause).await;
        let values = restored(&cluster, &backups_of(&cluster).await, None, None, &keys).await;
        assert_eq!(values.expect("no gap"), ["new", "new"]);
    }
    cluster.rebuild().await;
}

#[tokio::test(start_paused = true)]
async fn a_clone_misses_no_log_of_the_old_root() {
    let mut cluster = Cluster::in_runtime_time(&config_of_one(2, ""));
    let bucket = cluster.store.clone();
    cluster.store = bucket.with_root(Path::from("old"));
    cluster.start_configured().await;
    cluster.fill("n1", 20, "old").await;
    cluster.covered().await;
    let (from, into) = (backups_of(&cluster).await, bucket.with_root(Path::from("new")));
    let (options, clock) = (options(Method::Clone, None), cluster.clock_of_runtime());
    restore(&from, None, into.clone(), &options, clock, records(), &|_| {}).await.expect("cloned");
    cluster.store = into;
    cluster.rebuild().await;
    assert_eq!(cluster.value("k0").await, "old");
}

#[tokio::test(start_paused = true)]
async fn a_backup_of_nodes_that_are_down_has_the_log_and_outlives_it() {
    let (mut cluster, keys) = started("").await;
    flush(&cluster, &keys[0], "new").await;
    cluster.crash_all().await;
    let (backups, name) = (backups_of(&cluster).await, BackupName::new("down").expect("a name"));
    backups.create(&name, About::default(), &|_| {}).await.expect("made");
    lose(&cluster, "log/").await;
    let backup = backups.find(&name).await.expect("found");
    let values = restored(&cluster, &backups, Some(&backup), None, &keys).await;
    assert_eq!(values.expect("restored"), ["new", "old"]);
    let verified = backups.verify(&backup, &|_| {}).await.expect("read");
    assert_eq!((verified.logged, verified.damage.len()), (1, 0));
    let logged = backups.logged_records(&backup, PartitionId(0)).await.expect("read");
    assert!(logged.keys().eq([key(&keys[0]).as_bytes()]));

    let (store, list) = (
        cluster.store.object_store(),
        cluster.store.root().clone().join("backups").join("down").join("log"),
    );
    store.rename(&list, &Path::from("aside")).await.expect("moved");
    let unlisted = backups.find(&name).await.expect("found");
    assert!(unlisted.logged.gaps[&PartitionId(0)].contains("log is missing"));
    assert_eq!(unlisted.logged.partitions, backup.logged.partitions);
    store.rename(&Path::from("aside"), &list).await.expect("moved");

    lose(&cluster, "backups/down/log-").await;
    let backups = backups_of(&cluster).await;
    assert_eq!(backups.verify(&backup, &|_| {}).await.expect("read").damage.len(), 1);
    restored(&cluster, &backups, Some(&backup), None, &keys).await.expect_err("a part is missing");
    backups.delete(&name).await.expect("deleted");
    let below = Path::from("backups");
    assert_eq!(futures::StreamExt::count(cluster.store.object_store().list(Some(&below))).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_backup_that_has_lost_all_its_log_is_restored_only_if_the_loss_is_accepted() {
    let (mut cluster, keys) = started("").await;
    flush(&cluster, &keys[0], "new").await;
    cluster.crash_all().await;
    let (backups, name) = (backups_of(&cluster).await, BackupName::new("down").expect("a name"));
    backups.create(&name, About::default(), &|_| {}).await.expect("made");
    lose(&cluster, "backups/down/log").await;
    let backup = backups.find(&name).await.expect("found");
    assert_eq!(backups.verify(&backup, &|_| {}).await.expect("read").damage.len(), 2);
    let refused = restored(&cluster, &backups, Some(&backup), None, &keys).await;
    assert_eq!(refused.expect_err("a gap").kind(), ErrorKind::Corrupt);
    let backups = backups.accepting_loss(true);
    let values = restored(&cluster, &backups, Some(&backup), None, &keys).await;
    assert_eq!(values.expect("restored"), ["old", "old"]);
}

#[tokio::test(start_paused = true)]
async fn a_backup_remembers_a_gap() {
    let (cluster, keys) = with_loss("flushes/000000000000").await;
    let (backups, name) = (backups_of(&cluster).await, BackupName::new("gap").expect("a name"));
    backups.create(&name, About::default(), &|_| {}).await.expect("made");
    let backup = backups.find(&name).await.expect("found");
    let damage = backups.verify(&backup, &|_| {}).await.expect("read").damage;
    assert!(damage.len() == 1 && damage.values().all(|it| it.contains("is missing")), "{damage:?}");
    restored(&cluster, &backups, Some(&backup), None, &keys).await.expect_err("a gap");
}

#[tokio::test(start_paused = true)]
async fn a_source_that_takes_no_writes_is_restored_and_the_past_tries_none() {
    let (mut cluster, keys) = started("history: 1d\n").await;
    flush(&cluster, &keys[0], "then").await;
    let clock: Arc<dyn Clock> = cluster.clock_of_runtime();
    let past = PointInTime { at_micros: clock.now_micros(), kept_micros: 0 };
    sleep(INTERVAL).await;
    flush(&cluster, &keys[0], "now").await;
    cluster.crash_all().await;
    sleep(HOUR).await;
    for op in [Op::Put, Op::Delete] {
        cluster.faults.fail_from(Match::op(op), 0, When::Before);
    }
    let backups = backups_of(&cluster).await;
    let values = restored(&cluster, &backups, None, Some(past), &keys).await.expect("restored");
    assert_eq!((values, cluster.faults.failed()), (["then", "old"].map(str::to_owned), 0));
    assert_eq!(
        restored(&cluster, &backups, None, None, &keys).await.expect("restored"),
        ["now", "old"]
    );
}

#[tokio::test(start_paused = true)]
async fn old_flushes_stay_while_the_history_reaches_a_time_at_which_the_cluster_stood_still() {
    let (mut cluster, keys) = started("history: 1d\n").await;
    flush(&cluster, &keys[0], "flushed").await;
    cluster.crash_all().await;
    sleep(72 * HOUR).await;
    let clock: Arc<dyn Clock> = cluster.clock_of_runtime();
    let past = PointInTime { at_micros: clock.now_micros(), kept_micros: 0 };
    sleep(MINUTE).await;
    for _ in 0..2 {
        cluster.rebuild().await;
        sleep(MINUTE).await;
    }
    let values = restored(&cluster, &backups_of(&cluster).await, None, Some(past), &keys).await;
    assert_eq!(values.expect("restored"), ["flushed", "old"]);
}

#[tokio::test(start_paused = true)]
async fn a_restore_that_accepts_a_gap_loses_only_the_writes_from_there_on() {
    let (cluster, keys) = with_loss("flushes/000000000000").await;
    let backups = backups_of(&cluster).await.accepting_loss(true);
    assert_eq!(
        restored(&cluster, &backups, None, None, &keys).await.expect("restored"),
        ["old", "new"]
    );
}
