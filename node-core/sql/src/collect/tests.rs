//! A writer stops between its new parts and its new head, while a scrub deletes those parts. Nobody else writes.

use std::sync::{Arc, atomic::Ordering};

use tako_flatbuf::{ChangeOutcome, SegmentHead, SegmentPart};
use tako_node_core::replication::QuorumClient;
use tako_sqlite::Script;

use super::Collector;
use crate::{
    base::{SegmentId, deadline},
    commit::{Tidier, Upkeep},
    engine::HeadChange,
    stored::{
        StoredHead, load, load_stored, parts,
        runs::{Load, Merge, Sizes},
    },
    testing::{Ahead, engine, shop, start_node, start_node_with},
    update::{head_change, write_head},
};

/// The head of a new segment with one part, which is not stored yet.
async fn new_head(client: &QuorumClient) -> SegmentHead {
    let pages = vec![(1, bytes::Bytes::from_static(b"page"))];
    let id = parts::write_pages(client, &shop(), pages).await.expect("stored");
    let part = SegmentPart {
        id,
        bytes: 4,
        micros: client.clock().now_micros(),
        is_index: false,
        shard: None,
    };
    SegmentHead { parts: vec![part], ..SegmentHead::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_commit_that_was_suspended_after_its_check_creates_no_segment() {
    let (folder, clock) = (tempfile::tempdir().expect("a folder"), Arc::<Ahead>::default());
    let node = start_node(folder.path(), clock.clone()).await;
    let (client, id, sizes) = (&node.serving, &shop(), Sizes::default());
    let head = new_head(client).await;
    let change = head_change(id, None, &head, client.clock().now_micros(), &sizes);
    clock.0.store(sizes.orphan_micros, Ordering::Relaxed);
    let late = client.change_from_here(&change, deadline(client)).await;
    assert!(matches!(late, Ok(ChangeOutcome::Fails { .. })), "{late:?}");
    assert_eq!(load(client, id).await.expect("read").version, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clock_that_jumps_ahead_deletes_no_part_of_a_first_commit() {
    let (folder, clock) = (tempfile::tempdir().expect("a folder"), Arc::<Ahead>::default());
    let node = start_node(folder.path(), clock.clone()).await;
    let (client, id, sizes) = (&node.serving, &shop(), Sizes::default());
    let part = new_head(client).await.parts[0];
    clock.0.store(2 * sizes.orphan_micros, Ordering::Relaxed);
    let collector = Collector::new(engine(sizes));
    collector.judge_part(client, id, part.id, part.micros).await.expect("judged");
    assert!(parts::read_pages(client, id, part.id).await.expect("read").is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_merge_never_names_the_part_that_a_scrub_deleted() {
    let (folder, clock) = (tempfile::tempdir().expect("a folder"), Arc::<Ahead>::default());
    // A scrub keeps the parts that a history may name, and one begins if the commits span two seconds.
    let node = start_node_with(folder.path(), clock.clone(), "segment_history: off\n", None).await;
    let (client, id) = (&node.serving, &shop());
    // Each commit makes a run, and the writer merges none. A part gets old by a step of the clock that is no jump.
    let sizes = Sizes { head_bytes: 1, runs: 100, orphan_micros: 50_000_000, ..Sizes::default() };
    let engine = engine(sizes);
    let collector = Collector::new(engine.clone());
    for table in ["a", "b", "c"] {
        clock.0.fetch_add(1_000_000, Ordering::Relaxed);
        let sql = format!("CREATE TABLE {table} (x)");
        let script = Script { sql, time_millis: 30_000, ..Script::default() };
        assert!(engine.commit(client, id, script).await.is_ok());
    }
    let pages = async || {
        let StoredHead { head, .. } = load(client, id).await.expect("a head");
        let image = engine.resources.images.open(client, id, &head).await.expect("read");
        image.expect("all parts exist").unpack().expect("pages")
    };
    let before = pages().await;

    let StoredHead { version, mut head } = load(client, id).await.expect("a head");
    let merge =
        Merge::of(&head, &Sizes { runs: 2, ..sizes }, Load::Light, None).expect("three runs");
    let made = merge.run(client, id, &sizes).await.expect("merged");
    assert!(merge.apply(&mut head, &made, made.micros));
    clock.0.store(sizes.orphan_micros + 5_000_000, Ordering::Relaxed);
    collector.judge_part(client, id, made.runs[0].id, made.micros).await.expect("judged");
    assert_eq!(parts::read_pages(client, id, made.runs[0].id).await.expect("read"), None);

    // It had stopped after its check of the part's age.
    let late = write_head(client, id, version, &head).await;
    assert!(matches!(late, Ok(ChangeOutcome::Fails { .. })), "{late:?}");

    // It tries again with the new head.
    let tidier = Tidier { resources: &engine.resources, client, id };
    tidier.finish_merge(&mut None, &mut Upkeep::default(), merge, Ok(made)).await;
    assert_eq!(pages().await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scrub_expires_the_history_that_its_writer_has_forgotten() {
    let (folder, clock) = (tempfile::tempdir().expect("a folder"), Arc::<Ahead>::default());
    let node = start_node(folder.path(), clock.clone()).await;
    let (client, id) = (&node.serving, &shop());
    let engine = engine(Sizes::default());
    let collector = Collector::new(engine.clone());
    let script =
        Script { sql: "CREATE TABLE t (x)".into(), time_millis: 30_000, ..Script::default() };
    assert!(engine.commit(client, id, script).await.is_ok());
    engine.change_here(client, id, HeadChange::Delete, None).await.expect("deleted");
    let point = load_stored(client, id).await.expect("read").head.points()[0];
    // Steps of the clock that are no jumps.
    for seconds in (0..25 * 3_600).step_by(50) {
        clock.0.store(seconds * 1_000_000, Ordering::Relaxed);
        let _ = client.replica_client().passed_micros(client.clock().now_micros());
    }
    collector.judge_part(client, id, point.id, point.until_micros).await.expect("judged");
    assert_eq!(load_stored(client, id).await.expect("read").version, None);
    assert_eq!(parts::read_head(client, id, point.id).await.expect("read"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scrub_that_finds_an_index_gone_keeps_the_parts_that_it_may_have_named() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = start_node(folder.path(), Arc::default()).await;
    let index = SegmentPart { id: 5, bytes: 4, micros: 0, is_index: true, shard: None };
    let head = SegmentHead { parts: vec![index], ..SegmentHead::default() };
    let collector = Collector::new(engine(Sizes::default()));
    assert_eq!(
        collector.names(&node.serving, &shop(), tako_types::Version::ZERO, &head, 6, 0).await,
        Ok(true)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scrub_reads_the_indexes_of_a_segment_once_but_deletes_only_by_its_newest_head() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = start_node(folder.path(), Arc::default()).await;
    let (client, id, other) = (&node.serving, &shop(), &SegmentId::new(b"other").expect("an id"));
    let head_with = async |leaf| {
        let id = parts::write_list(client, id, &[leaf]).await.expect("stored");
        let index = SegmentPart { id, bytes: 4, micros: 0, is_index: true, shard: None };
        SegmentHead { parts: vec![index], ..SegmentHead::default() }
    };
    let (old, new, empty) = (head_with(6).await, head_with(7).await, SegmentHead::default());
    let collector = Collector::new(engine(Sizes::default()));
    let names = async |id, micros, head, part| {
        let version = tako_types::Version { micros, origin: 0 };
        collector.names(client, id, version, head, part, 0).await.expect("judged")
    };
    assert!(names(id, 1, &old, 6).await);
    assert!(!names(other, 1, &empty, 6).await);
    assert!(names(id, 2, &new, 6).await, "the new index was read");
    assert!(names(id, 2, &new, 7).await);
    assert!(!names(id, 2, &new, 6).await);
}
