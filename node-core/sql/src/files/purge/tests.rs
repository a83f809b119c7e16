//! Searches the store and the node's disk for the bytes of a purged segment, at the times that the manual states.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::{TryStreamExt as _, future::BoxFuture};
use object_store::ObjectStoreExt as _;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tako_flatbuf::MemoryNetwork;
use tako_journal::{Blocking, fault::MemDisk, read_all};
use tako_node_core::{
    configuration::ConfigSource,
    node::{Node, NodeOptions},
    replication::QuorumClient,
};
use tako_snapshot::{Store, store::FileEntry};
use tako_sqlite::Script;
use tako_types::{Clock, NodeId, SystemClock, limits::HEALING_INTERVAL_MIN};
use tokio::time::{Instant, advance, sleep};
use tokio_util::sync::CancellationToken;

use crate::{
    base::{SegmentError, SegmentId},
    engine::{Engine, HeadChange},
    files::{
        BucketFiles, FileCalls, FileState,
        report::{FilesOrder, FilesReport},
        take::{TakeRule, Verdict},
    },
    stored::runs::Sizes,
    testing::{NoCalls, engine},
};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);
/// `tombstone_grace`, `history`, and a quarter of the day that the manual adds.
const IN_STORE_MAX: Duration = Duration::from_secs((2 + 1 + 6) * 3_600);
const CONFIG: &str = "partitions: 1\nstep_interval: 10m\nhistory: 1h\ntombstone_grace: 2h\ncache: {disk: 0}\n\
    active_deployment: d\ndeployments: {d: {background_healing: no, hash: {buckets_per_key: 1}, \
    buckets: {b1: {n1: [localhost, 4701]}}}}";

/// The runtime's time, and the days that were skipped.
#[derive(Debug)]
struct RuntimeClock {
    began: Instant,
    micros: AtomicU64,
}

impl Clock for RuntimeClock {
    fn now_micros(&self) -> u64 {
        self.micros.load(Ordering::Relaxed) + self.began.elapsed().as_micros() as u64
    }
}

/// Lets time pass, most of it in leaps. Each timer of the node would otherwise cost thousands of turns.
async fn pass(time: Duration) {
    let until = Instant::now() + time;
    while Instant::now() < until {
        sleep(Duration::from_millis(300)).await;
        advance(Duration::from_secs(7)).await;
    }
}

/// The parts of a cluster of one node that outlive its processes.
struct Machine {
    store: Store,
    disk: MemDisk,
    clock: Arc<RuntimeClock>,
    folder: tempfile::TempDir,
}

impl Machine {
    async fn start_node(&self) -> Arc<Node> {
        let file = self.folder.path().join("config.yaml");
        std::fs::write(&file, CONFIG).expect("written");
        let options = NodeOptions {
            claim: None,
            id: NodeId::new("n1"),
            var: self.folder.path().to_owned(),
            source: ConfigSource::File(file),
            store: Some(self.store.clone()),
            accept_loss: false,
            clock: self.clock.clone(),
            seed: 1,
            network: Arc::new(MemoryNetwork::default().as_host("n1")),
            disk: Arc::new(self.disk.clone()),
            blocking: Blocking::Here(Arc::new(|| Duration::ZERO)),
            upkeep: tako_snapshot::Upkeep::default(),
            journal_file_bytes: 1 << 16,
            memory_bytes: Some(1 << 28),
            healing_interval_min: HEALING_INTERVAL_MIN,
            segments: None,
        };
        let node = Node::start(options, CancellationToken::new()).await.expect("a node starts");
        sleep(Duration::from_secs(10)).await;
        node
    }

    /// The top folders of the store in which an object has these bytes, and `disk` if a file of the node has.
    async fn places_of(&self, blob: &[u8]) -> BTreeSet<String> {
        let has = |bytes: &[u8]| bytes.windows(32).any(|part| part == &blob[100..132]);
        let (objects, mut places) = (self.store.object_store(), BTreeSet::new());
        let all: Vec<_> = objects.list(None).try_collect().await.expect("listed");
        for object in all {
            let Ok(found) = objects.get(&object.location).await else { continue };
            if has(&found.bytes().await.expect("read")) {
                let mut parts = object.location.prefix_match(self.store.root()).expect("below");
                places.extend(parts.next().map(|part| part.as_ref().to_owned()));
            }
        }
        let on_disk = |path| read_all(&self.disk, path).is_ok_and(|bytes| has(&bytes));
        places.extend(self.disk.paths().iter().any(|path| on_disk(path)).then(|| "disk".into()));
        places
    }
}

impl FileCalls for NoCalls {
    fn order_at<'a>(
        &'a self,
        _: &'a Arc<QuorumClient>,
        node: &'a NodeId,
        _: FilesOrder,
    ) -> BoxFuture<'a, Result<FilesReport, SegmentError>> {
        panic!("nothing scans at {node}")
    }

    fn take_at<'a>(
        &'a self,
        _: &'a Arc<QuorumClient>,
        node: &'a NodeId,
        _: FileEntry,
        _: TakeRule,
    ) -> BoxFuture<'a, Result<Verdict, SegmentError>> {
        panic!("nothing scans at {node}")
    }
}

/// Bytes that no compression changes.
fn noise(seed: u64, count: usize) -> Vec<u8> {
    let mut random = StdRng::seed_from_u64(seed);
    (0..count).map(|_| random.random()).collect()
}

async fn insert(engine: &Engine, node: &Node, id: &SegmentId, blob: &[u8]) {
    let hex: String = blob.iter().map(|byte| format!("{byte:02x}")).collect();
    let sql = format!("CREATE TABLE IF NOT EXISTS t (x); INSERT INTO t VALUES (x'{hex}')");
    let script = Script { sql, time_millis: 30_000, ..Script::default() };
    engine.commit(&node.serving, id, script).await.expect("committed");
}

/// Purges a segment, and writes nothing afterwards. Each later process of the node lives for `life`.
async fn purge_and_search(life: Duration) {
    let micros = SystemClock.now_micros().into();
    let machine = Machine {
        store: Store::in_memory(),
        disk: MemDisk::default(),
        clock: Arc::new(RuntimeClock { began: Instant::now(), micros }),
        folder: tempfile::tempdir().expect("a folder"),
    };
    let mut node = machine.start_node().await;
    let sizes = Sizes { head_bytes: 1, ..Sizes::default() };
    let (engine, state) = (engine(sizes), FileState::default());
    let [purged, other] = [b"purged", b"others"].map(|id| SegmentId::new(id).expect("an id"));
    let (secret, kept) = (noise(1, 600), noise(2, 600));
    // It takes most of the room, so no compaction would be worth its cost.
    insert(&engine, &node, &other, &noise(3, 40_000)).await;
    insert(&engine, &node, &other, &kept).await;
    insert(&engine, &node, &purged, &secret).await;
    pass(11 * MINUTE).await;
    insert(&engine, &node, &purged, &noise(5, 600)).await;
    let files =
        BucketFiles { engine: &engine, state: &state, client: &node.serving, calls: &NoCalls };
    files.export_here(&purged).await.expect("promoted");
    pass(11 * MINUTE).await;
    let everywhere = ["disk", "files", "log", "partitions"].map(str::to_owned);
    assert_eq!(machine.places_of(&secret).await, everywhere.into());

    files.purge_here(&purged, HeadChange::Purge).await.expect("purged");
    assert!(!machine.places_of(&secret).await.contains("files"));
    // The id has a new head before any step has seen the tombstone of the old one.
    insert(&engine, &node, &purged, &noise(6, 600)).await;
    let until = Instant::now() + IN_STORE_MAX;
    while Instant::now() < until {
        pass(life).await;
        if life < IN_STORE_MAX {
            node.stop().await;
            drop(node);
            sleep(MINUTE).await;
            node = machine.start_node().await;
        }
    }
    let mut left = machine.places_of(&secret).await;
    left.remove("disk");
    assert_eq!(left, BTreeSet::new());
    let marker = node.serving.get_of_majority(&purged.key().erasure_marker(), MINUTE).await;
    assert!(marker.expect("read").is_none(), "the marker would cause more merges");

    for _ in 0..2 {
        machine.clock.micros.fetch_add(24 * HOUR.as_micros() as u64, Ordering::Relaxed);
        pass(11 * MINUTE).await;
    }
    assert_eq!(machine.places_of(&secret).await, BTreeSet::new());
    let (_, file) =
        engine.resources.images.download(&node.serving, &other, None).await.expect("a file");
    assert!(file.in_memory().expect("short").windows(kept.len()).any(|part| part == kept));
}

#[tokio::test(start_paused = true)]
#[ignore = "long"]
async fn the_bytes_of_a_purged_segment_leave_the_store_and_the_disk_without_later_writes() {
    purge_and_search(IN_STORE_MAX).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "long"]
async fn the_bytes_of_a_purged_segment_leave_although_each_process_lives_only_minutes() {
    purge_and_search(20 * MINUTE).await;
}
