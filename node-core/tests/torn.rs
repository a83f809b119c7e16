//! Tests of segments that have lost parts: they go back to their last whole head, say so, and reach the store again.

use std::time::Duration;

use tako_flatbuf::{
    Cause, Record, RecordHead, SEGMENT_INDEX_FLAG, SEGMENT_POINT_FLAG, ScrubOrder, ScrubReport,
    SegmentHead, SegmentHistory, SegmentIndex, SegmentPart, SegmentPoint,
};
use tako_node_core::engine::Intent;
use tako_snapshot::{StepInput, StepRow};
use tako_types::{Clock as _, Kind, NAMESPACE_SEGMENTS, PartitionId, StoredKey, Version};
use tokio::time::sleep;

use crate::common::{
    Cluster, eventually,
    logged::{INTERVAL, MINUTE, THREE, config},
};

const P: PartitionId = PartitionId(0);
const DEADLINE: Duration = Duration::from_secs(10);

/// A cluster whose store has the segment `shop` with the head `content(1, &[1])`.
struct Shop(Cluster);

fn head_key() -> StoredKey {
    StoredKey::new(NAMESPACE_SEGMENTS, b"shop").expect("a key")
}

fn part_key(id: u64) -> StoredKey {
    StoredKey::of_part(b"shop", id)
}

/// A head that tests know by its number of pages. Runs from 100 on are indexes. All are older than any rule of age.
fn content(page_count: u32, runs: &[u64]) -> SegmentHead {
    let run =
        |id: &u64| SegmentPart { id: *id, bytes: 1, micros: 1, is_index: 100 <= *id, shard: None };
    SegmentHead { page_count, parts: runs.iter().map(run).collect(), ..SegmentHead::default() }
}

/// An entry of a history, for the times from `since` to `until`.
fn entry(id: u64, level: u8, since_micros: u64, until_micros: u64) -> SegmentPoint {
    SegmentPoint { id, level, cause: Cause::Commit, since_micros, until_micros, bytes: 0 }
}

fn with_points(head: SegmentHead, points: &[SegmentPoint]) -> SegmentHead {
    let history = SegmentHistory { points: points.to_vec(), ..SegmentHistory::default() };
    SegmentHead { history: Some(history.into()), ..head }
}

impl Shop {
    async fn stored() -> Self {
        let shop = Self(Cluster::logging(&config(1, "")).await);
        shop.pages(&THREE, 1).await;
        shop.head(&THREE, &content(1, &[1])).await;
        shop.step().await;
        shop
    }

    async fn step(&self) {
        self.0.node("n3").snapshotter.step_here(P).await.expect("a step");
    }

    async fn record(&self, key: &StoredKey, flags: u32, value: Option<&[u8]>) -> Record {
        sleep(Duration::from_millis(1)).await;
        let version = Version { micros: self.0.clock_of_runtime().now_micros(), origin: 1 };
        let kind = if value.is_some() { Kind::Value } else { Kind::Tombstone };
        let fields = RecordHead { version, kind, expires_at_micros: 0, flags };
        Record::encode(key, fields, None, value.unwrap_or_default())
    }

    /// Writes a record to the journals of these nodes; `None` is a tombstone.
    async fn put(&self, nodes: &[&str], key: StoredKey, flags: u32, value: Option<&[u8]>) {
        let record = self.record(&key, flags, value).await;
        for node in nodes {
            let engine = self.0.node(node).replica.engine();
            engine.put(P, record.clone(), Intent::Write).await.expect("written");
        }
    }

    async fn pages(&self, nodes: &[&str], id: u64) {
        self.put(nodes, part_key(id), 0, Some(b"pages")).await;
    }

    async fn index(&self, nodes: &[&str], id: u64, leaves: &[u64]) {
        let parts = leaves.iter().map(|leaf| (*leaf, vec![1])).collect();
        let index = SegmentIndex { parts, ..SegmentIndex::default() };
        self.put(nodes, part_key(id), SEGMENT_INDEX_FLAG, Some(&index.encode())).await;
    }

    async fn point(&self, nodes: &[&str], id: u64, head: &SegmentHead) {
        self.put(nodes, part_key(id), SEGMENT_POINT_FLAG, Some(&head.encode())).await;
    }

    async fn head(&self, nodes: &[&str], head: &SegmentHead) {
        self.put(nodes, head_key(), 0, Some(&head.encode())).await;
    }

    /// n1 and n2 get empty disks. Returns as soon as they serve.
    async fn lose_two_disks(&mut self) {
        self.0.faults.refuse_all();
        for id in ["n1", "n2"] {
            self.0.crash(id).await;
        }
        self.0.faults.clear();
        for id in ["n1", "n2"] {
            self.0.start_empty(id).await;
        }
        for id in THREE {
            self.0.serves(id).await;
        }
    }

    /// The live record that a majority holds.
    async fn read(&self, key: StoredKey) -> Option<Record> {
        let found = self.0.serving("n3").get_of_majority(&key, DEADLINE).await.expect("read");
        found.filter(|record| record.kind() == Kind::Value)
    }

    async fn read_head(&self, key: StoredKey) -> Option<SegmentHead> {
        Some(SegmentHead::decode(&self.read(key).await?.value()).expect("a head"))
    }

    async fn head_in_store(&self) -> Option<SegmentHead> {
        let view = self.0.node("n3").replica.engine().open_latest(P).await.expect("a view");
        let bytes = view.reader.as_ref()?.get(head_key().as_bytes()).await.expect("read")?;
        Some(
            SegmentHead::decode(&Record::decode(bytes).expect("a record").value()).expect("a head"),
        )
    }

    fn is_named(&self) -> bool {
        self.0.losses().iter().any(|text| text.contains("database shop"))
    }

    /// Checks that a further commit survives the loss of all disks.
    async fn stores_again(&mut self) {
        let head = self.read_head(head_key()).await.unwrap_or_default();
        let later = SegmentHead { page_count: 99, ..head };
        self.head(&THREE, &later).await;
        self.0.stored().await;
        assert_eq!(self.0.damages(), [""; 0]);
        self.0.rebuild().await;
        assert_eq!(self.read_head(head_key()).await, Some(later));
    }

    async fn scrub(&self, node: &str) -> ScrubReport {
        let healer = &self.0.node(node).healer;
        let order =
            ScrubOrder { start: true, journal: true, partitions: vec![P], ..ScrubOrder::default() };
        healer.on_order(&order).expect("an order");
        eventually("the scrub ends", async || !healer.report().journal_waiting).await;
        healer.report()
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "long"]
async fn a_head_without_its_pages_goes_back_to_the_stored_one_before_a_node_votes() {
    for lost_run in [2, 100] {
        let mut shop = Shop::stored().await;
        shop.pages(&["n1", "n2"], 2).await;
        shop.index(&THREE, 100, &[2]).await;
        shop.head(&THREE, &content(2, &[lost_run, 1])).await;
        shop.lose_two_disks().await;
        assert_eq!(shop.read_head(head_key()).await, Some(content(1, &[1])));
        assert!(shop.is_named(), "{:?}", shop.0.losses());
        shop.stores_again().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_head_goes_back_to_its_newest_whole_point_and_keeps_the_past_before_it() {
    let mut shop = Shop::stored().await;
    let points = [entry(11, 0, 1, 2), entry(12, 0, 2, 3), entry(13, 0, 3, 4)];
    shop.pages(&THREE, 2).await;
    shop.pages(&["n1", "n2"], 3).await;
    shop.point(&THREE, 11, &content(1, &[1])).await;
    shop.point(&THREE, 12, &content(2, &[2, 1])).await;
    shop.point(&THREE, 13, &content(3, &[3, 2, 1])).await;
    shop.point(&THREE, 20, &with_points(SegmentHead::default(), &points)).await;
    shop.head(&THREE, &with_points(content(4, &[3, 2, 1]), &[entry(20, 1, 1, 4)])).await;
    shop.lose_two_disks().await;
    let head = shop.read_head(head_key()).await.expect("a head");
    assert_eq!((head.page_count, &head.parts), (2, &content(2, &[2, 1]).parts));
    assert_eq!(head.points(), &points[..1]);
    shop.stores_again().await;
}

#[tokio::test(start_paused = true)]
async fn a_head_that_lacks_only_points_keeps_its_content_and_its_stored_past() {
    let mut shop = Shop::stored().await;
    let old = entry(11, 0, 1, 2);
    shop.point(&THREE, 11, &content(1, &[1])).await;
    shop.head(&THREE, &with_points(content(2, &[1]), &[old])).await;
    shop.step().await;
    // The list 20 and the point 13 are lost. So are the pages of the point 14.
    shop.point(&THREE, 14, &content(4, &[2, 1])).await;
    let points = [entry(20, 1, 1, 3), entry(13, 0, 3, 4), entry(14, 0, 4, 5)];
    let newest = with_points(content(5, &[1]), &points);
    shop.head(&THREE, &newest).await;
    shop.lose_two_disks().await;
    assert_eq!(shop.read_head(head_key()).await, Some(newest));
    assert_eq!(shop.read(part_key(14)).await, None, "it reads like an expired point");
    let list = shop.read_head(part_key(20)).await.expect("a new list");
    let [kept, lost] = list.points() else { panic!("{list:?}") };
    assert_eq!((*kept, lost.since_micros, lost.until_micros), (old, 2, 3));
    assert!(shop.is_named(), "{:?}", shop.0.losses());
    shop.stores_again().await;
}

#[tokio::test(start_paused = true)]
async fn pages_whose_deletion_outlives_the_head_that_dropped_them_come_back() {
    let mut shop = Shop::stored().await;
    shop.put(&["n1", "n2"], head_key(), 0, None).await;
    shop.put(&THREE, part_key(1), 0, None).await;
    shop.lose_two_disks().await;
    assert_eq!(shop.read_head(head_key()).await, Some(content(1, &[1])));
    assert!(shop.read(part_key(1)).await.is_some() && shop.is_named());
    shop.stores_again().await;
    assert!(shop.read(part_key(1)).await.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_new_segment_without_its_pages_is_gone() {
    let mut shop = Shop(Cluster::logging(&config(1, "")).await);
    shop.head(&THREE, &content(1, &[1])).await;
    shop.lose_two_disks().await;
    assert_eq!(shop.read(head_key()).await, None);
    assert!(shop.is_named(), "{:?}", shop.0.losses());
    shop.stores_again().await;
}

#[tokio::test(start_paused = true)]
async fn a_torn_head_that_arrives_after_the_refill_never_enters_the_store() {
    let mut shop = Shop::stored().await;
    shop.head(&THREE, &content(2, &[2, 1])).await;
    shop.step().await;
    assert_eq!(shop.head_in_store().await, Some(content(1, &[1])));
    sleep(INTERVAL).await;
    assert_eq!(shop.read_head(head_key()).await, Some(content(1, &[1])));
    assert!(shop.is_named(), "{:?}", shop.0.losses());
    shop.stores_again().await;
}

#[tokio::test(start_paused = true)]
async fn a_torn_head_goes_back_no_further_than_the_commit_that_only_the_log_has() {
    let shop = Shop::stored().await;
    shop.pages(&THREE, 2).await;
    shop.head(&THREE, &content(2, &[2, 1])).await;
    sleep(INTERVAL).await;
    assert_eq!(shop.head_in_store().await, Some(content(1, &[1])), "no step has it");
    shop.head(&THREE, &content(3, &[3, 2, 1])).await;
    // The step's view is opened slowly, while the old one answers from the cache.
    shop.0.faults.slow(Some(Duration::from_millis(300)));
    shop.step().await;
    sleep(INTERVAL).await;
    assert_eq!(shop.read_head(head_key()).await, Some(content(2, &[2, 1])));
}

#[tokio::test(start_paused = true)]
async fn a_head_waits_as_damage_while_silent_replicas_may_have_its_pages() {
    let mut shop = Shop::stored().await;
    shop.pages(&["n1", "n2"], 2).await;
    shop.head(&THREE, &content(2, &[2, 1])).await;
    for id in ["n1", "n2"] {
        shop.0.crash(id).await;
    }
    shop.step().await;
    assert_eq!(shop.0.damages(), [""; 0], "one step is a normal moment");
    sleep(MINUTE + 2 * INTERVAL).await;
    let damages = shop.0.damages();
    assert!(matches!(&damages[..], [text] if text.contains("shop")), "{damages:?}");
    let report = shop.scrub("n3").await;
    assert!(0 < report.journal.bad && report.findings[0].contains("shop"), "{report:?}");
    shop.0.start_all(&["n1", "n2"]).await;
    shop.0.covered().await;
    eventually("the damage ends", async || shop.0.damages().is_empty()).await;
    assert_eq!(shop.head_in_store().await, Some(content(2, &[2, 1])));
    assert_eq!(shop.0.losses(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn steps_that_each_lack_only_the_newest_pages_are_no_damage() {
    let mut shop = Shop::stored().await;
    for id in ["n1", "n2"] {
        shop.0.crash(id).await;
    }
    for run in 2..12 {
        shop.head(&["n3"], &content(2, &[run, 1])).await;
        shop.step().await;
        sleep(MINUTE / 3).await;
        assert_eq!(shop.0.damages(), [""; 0], "run {run}");
        shop.pages(&["n3"], run).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_scrub_names_a_head_that_an_earlier_release_stored_without_its_pages() {
    let shop = Shop::stored().await;
    let torn = shop.record(&head_key(), 0, Some(&content(2, &[2, 1]).encode())).await;
    let engine = shop.0.node("n3").replica.engine();
    let (key, record) = (head_key().as_bytes().clone(), torn.bytes().clone());
    let rows = vec![StepRow { key, stat: torn.stat(), newest: true, record }];
    let mut writer = engine.snapshots().writer(P).await.expect("a writer");
    let input = StepInput { rows, highest: torn.version(), ..StepInput::default() };
    writer.step(input).await.expect("a step");
    writer.close().await;
    engine.open_latest(P).await.expect("a view");
    let report = shop.scrub("n3").await;
    assert!(report.partitions[0].bad == 1 && report.findings[0].contains("shop"), "{report:?}");
    assert!(shop.0.damages()[0].contains("shop"));
    shop.head(&THREE, &content(3, &[1])).await;
    eventually("the damage ends", async || shop.0.damages().is_empty()).await;
}
