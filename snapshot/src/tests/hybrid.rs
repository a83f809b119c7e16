//! More tables than the disk holds: the hybrid cache keeps what is read, and nothing else.

use std::{path::Path, time::Instant};

use super::{cached::until, *};
use crate::{Checkpoint, ListRange};

const DISK_BYTES: u64 = 8 << 20;
const KEYS: u64 = 2_400;
const STEPS: u64 = 24;

fn value(n: u64) -> String {
    format!("{n:08}").repeat(2_048)
}

fn small_disk(folder: &Path) -> SnapshotOptions {
    SnapshotOptions {
        cache_memory_bytes: 64 << 10,
        cache_disk: Some((folder.to_owned(), Some(DISK_BYTES))),
        ..options()
    }
}

/// Writes nearly five times the disk, in tables of a fifth of it.
async fn fill(world: &World) -> Checkpoint {
    let node = world.node().await;
    let mut writer = node.writer(P).await.expect("a writer");
    let mut at = Checkpoint::default();
    for s in 0..STEPS {
        let of_step = s * KEYS / STEPS..(s + 1) * KEYS / STEPS;
        let rows = of_step.map(|n| row(&format!("k{n}"), n + 1, &value(n), true)).collect();
        at = writer.step(step(rows, s + 1)).await.expect("a step").checkpoint;
    }
    writer.close().await;
    node.close().await;
    at
}

async fn open(world: &World, folder: &Path, at: Checkpoint) -> (Arc<Snapshots>, PartitionReader) {
    let node = world.node_with(small_disk(folder)).await;
    let reader = node.reader_at(P, at).await.expect("a reader");
    until("no large hybrid cache", || DISK_BYTES / 4 * 3 < node.hybrid_bytes()).await;
    (node, reader)
}

/// Reads every tenth key, and returns the number of GET requests.
async fn read_hot(world: &World, reader: &PartitionReader) -> u64 {
    let before = world.store.counts();
    for n in (0..KEYS).step_by(10) {
        assert!(text(reader, &format!("k{n}")).await == Some(value(n)));
    }
    world.store.counts().since(&before).gets
}

/// Reads the hot keys until that needs no request. On a busy machine, the cache may give up a range.
async fn warm(world: &World, reader: &PartitionReader) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while 0 < read_hot(world, reader).await {
        assert!(Instant::now() < deadline, "the hot keys are not kept");
    }
}

fn bytes_in(folder: &Path) -> u64 {
    let files =
        ["tables", "hybrid"].map(|part| std::fs::read_dir(folder.join(part)).expect("a folder"));
    files
        .into_iter()
        .flatten()
        .map(|it| it.and_then(|it| it.metadata()).map_or(0, |it| it.len()))
        .sum()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn hot_keys_of_all_tables_need_no_request_once_warm_also_after_a_restart() {
    for world in World::all() {
        let folder = tempfile::tempdir().expect("a temp folder");
        let at = fill(&world).await;
        let (node, reader) = open(&world, folder.path(), at).await;
        warm(&world, &reader).await;
        let dropped = node.copies_dropped();
        for _ in 0..5 {
            assert_eq!(read_hot(&world, &reader).await, 0);
        }
        assert_eq!(node.copies_dropped(), dropped);
        let (bytes, hits) = (bytes_in(folder.path()), node.hybrid_hits());
        assert!(bytes <= DISK_BYTES && KEYS / 2 <= hits, "{bytes} bytes, {hits} hits");
        reader.close().await;
        node.close().await;

        let (node, reader) = open(&world, folder.path(), at).await;
        // Filter and index of the newest table may have been read before the cache was open.
        assert!(read_hot(&world, &reader).await <= 2, "after a restart");
        reader.close().await;
        node.close().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn scans_listings_scrubs_and_compactions_leave_the_hot_keys_in_the_cache() {
    let (world, folder) = (World::memory(), tempfile::tempdir().expect("a temp folder"));
    let at = fill(&world).await;
    let (node, reader) = open(&world, folder.path(), at).await;
    warm(&world, &reader).await;

    let mut after = std::ops::Bound::Unbounded;
    while let Some((last, _)) =
        reader.scan((after, std::ops::Bound::Unbounded), 500).await.expect("a page").rows.pop()
    {
        after = std::ops::Bound::Excluded(last);
    }
    let all = ListRange { namespace: 0, prefix: Bytes::new(), after: None };
    let listed = reader.list(&all, 10_000).await.expect("a page");
    assert_eq!(listed.rows.len() as u64, KEYS);
    let mut scrub = node.scan(P, at);
    while scrub.page(500, 8 << 20).await.expect("a page").more {}
    let mut writer = node.writer(P).await.expect("a writer");
    writer.step(step(vec![row("last", KEYS + 1, "x", true)], STEPS + 1)).await.expect("a step");
    assert!(writer.maintain().await.expect("maintenance").compacted);

    assert_eq!(read_hot(&world, &reader).await, 0);
    drop((reader, writer, scrub));
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn a_node_goes_on_without_a_hybrid_cache_whose_files_fail() {
    let (world, folder) = (World::memory(), tempfile::tempdir().expect("a temp folder"));
    let at = fill(&world).await;
    let (node, reader) = open(&world, folder.path(), at).await;
    warm(&world, &reader).await;
    for file in std::fs::read_dir(folder.path().join("hybrid")).expect("a folder") {
        std::fs::write(file.expect("a file").path(), b"").expect("cut off");
    }
    assert!(0 < read_hot(&world, &reader).await);
    until("no failure", || node.cache_failures() == 1 && node.hybrid_bytes() == 0).await;
    assert!(0 < read_hot(&world, &reader).await);
    reader.close().await;
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn an_emptied_cache_has_none_of_its_ranges_and_works_again() {
    let (world, folder) = (World::memory(), tempfile::tempdir().expect("a temp folder"));
    let (node, reader) = open(&world, folder.path(), fill(&world).await).await;
    let has_value = || {
        let files = std::fs::read_dir(folder.path().join("hybrid")).expect("a folder");
        let mut files = files.filter_map(|file| std::fs::read(file.ok()?.path()).ok());
        files.any(|bytes| String::from_utf8_lossy(&bytes).contains(&value(10)[..64]))
    };
    warm(&world, &reader).await;
    until("the value is not on the disk", has_value).await;
    node.empty_hybrid_cache().await.expect("emptied");
    assert!(!has_value());
    until("no large hybrid cache", || DISK_BYTES / 4 * 3 < node.hybrid_bytes()).await;
    warm(&world, &reader).await;
    node.close().await;
}
