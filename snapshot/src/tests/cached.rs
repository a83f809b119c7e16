//! Copies of tables on disk: a restart finds them again, and a disk error never prevents a start.

use std::{path::Path, time::Instant};

use super::*;

fn with_disk(folder: &Path) -> SnapshotOptions {
    with_bytes(folder, Some(64 << 20))
}

fn with_bytes(folder: &Path, bytes: Option<u64>) -> SnapshotOptions {
    // Almost nothing fits into memory.
    SnapshotOptions {
        cache_memory_bytes: 64 << 10,
        cache_disk: Some((folder.to_owned(), bytes)),
        ..options()
    }
}

fn value() -> String {
    "v".repeat(2000)
}

async fn one_step(node: &Snapshots) -> crate::Checkpoint {
    let mut writer = node.writer(P).await.expect("a writer");
    let rows = (0..100).map(|i| row(&format!("k{i}"), i + 1, &value(), true)).collect();
    let done = writer.step(step(rows, 1)).await.expect("a step");
    writer.close().await;
    done.checkpoint
}

async fn one_step_elsewhere(world: &World) -> crate::Checkpoint {
    let node = world.node().await;
    let at = one_step(&node).await;
    node.close().await;
    at
}

/// Reads all records, and returns the number of GET requests.
async fn read_all(world: &World, node: &Snapshots, at: crate::Checkpoint) -> u64 {
    let reader = node.reader_at(P, at).await.expect("a reader");
    let before = world.store.counts();
    for i in 0..100 {
        assert_eq!(text(&reader, &format!("k{i}")).await.as_deref(), Some(value().as_str()));
    }
    let gets = world.store.counts().since(&before).gets;
    reader.close().await;
    gets
}

pub(super) async fn until(what: &str, is_so: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !is_so() {
        assert!(Instant::now() < deadline, "{what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn copies(folder: &Path) -> Vec<std::path::PathBuf> {
    let found = std::fs::read_dir(folder.join("tables")).into_iter().flatten();
    found.map(|entry| entry.expect("an entry").path()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_is_read_is_fetched_once_and_found_after_a_restart() {
    for world in World::all() {
        let folder = tempfile::tempdir().expect("a temp folder");
        let at = one_step_elsewhere(&world).await;
        let node = world.node_with(with_disk(folder.path())).await;
        read_all(&world, &node, at).await;
        until("no copy", || node.copied_bytes() > 0).await;
        assert_eq!(read_all(&world, &node, at).await, 0);
        assert!(node.cache_on_disk());
        node.close().await;
        let node = world.node_with(with_disk(folder.path())).await;
        assert_eq!(read_all(&world, &node, at).await, 0, "after a restart");
        node.close().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_starts_fetches_what_it_lacks_before_anybody_reads_it() {
    for world in World::all() {
        let folder = tempfile::tempdir().expect("a temp folder");
        let first = one_step_elsewhere(&world).await;
        let node = world.node_with(with_disk(folder.path())).await;
        let reader = node.reader_at(P, first).await.expect("a reader");
        until("no copy", || node.copied_bytes() > 0).await;
        assert_eq!(read_all(&world, &node, first).await, 0);
        // Tables of later steps are fetched only after they were read.
        let copied = node.copied_bytes();
        let other = world.node().await;
        let mut writer = other.writer(P).await.expect("a writer");
        let done = writer.step(step(vec![row("later", 200, &value(), true)], 2)).await;
        let newer = node.reader_at(P, done.expect("a step").checkpoint).await.expect("a reader");
        tokio::time::sleep(Duration::from_millis(50)).await;
        assert_eq!(node.copied_bytes(), copied);
        drop((reader, newer, writer));
        other.close().await;
        node.close().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_leaves_a_copy_of_its_table() {
    let world = World::memory();
    let folder = tempfile::tempdir().expect("a temp folder");
    let node = world.node_with(with_bytes(folder.path(), None)).await;
    let at = one_step(&node).await;
    until("no copy", || node.copied_bytes() > 0).await;
    node.close().await;
    let node = world.node_with(with_bytes(folder.path(), None)).await;
    assert_eq!(read_all(&world, &node, at).await, 0);
    node.close().await;
}

/// The store gets tables above 10 MiB in parts.
#[tokio::test(flavor = "multi_thread")]
async fn a_large_table_is_copied_while_it_is_written() {
    for world in World::all() {
        let folder = tempfile::tempdir().expect("a temp folder");
        let node = world.node_with(with_disk(folder.path())).await;
        let mut writer = node.writer(P).await.expect("a writer");
        let text = |i: u64| format!("{i}-{}", "v".repeat(40_000));
        let rows = (0..400).map(|i| row(&format!("k{i}"), i + 1, &text(i), true)).collect();
        let at = writer.step(step(rows, 1)).await.expect("a step").checkpoint;
        assert!(node.copied_bytes() > 10 << 20, "{}", node.copied_bytes());
        let reader = node.reader_at(P, at).await.expect("a reader");
        let before = world.store.counts();
        for i in 0..400 {
            let found = super::text(&reader, &format!("k{i}")).await;
            assert_eq!(found.as_deref(), Some(text(i).as_str()));
        }
        assert_eq!(world.store.counts().since(&before).gets, 0);
        reader.close().await;
        writer.close().await;
        node.close().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_is_a_folder_is_read_in_place() {
    let (place, folder) = (tempfile::tempdir(), tempfile::tempdir());
    let (place, folder) = (place.expect("a temp folder"), folder.expect("a temp folder"));
    let store = Store::open(&StoreSettings::folder(place.path())).expect("a folder store");
    let open =
        || Snapshots::new(store.clone(), with_disk(folder.path()), Arc::new(SystemClock), merge);
    let node = open().await.expect("valid options");
    let at = one_step(&node).await;
    let reader = node.reader_at(P, at).await.expect("a reader");
    let mut gets = Vec::new();
    for _ in 0..2 {
        let before = store.counts();
        for i in 0..100 {
            assert!(text(&reader, &format!("k{i}")).await.is_some());
        }
        gets.push(store.counts().since(&before).gets);
        until("not opened", || node.copied_bytes() > 0).await;
    }
    assert_eq!(gets[1], 0, "{gets:?}");
    assert!(copies(folder.path()).is_empty());
    reader.close().await;
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn filters_and_indexes_stay_in_memory_though_blocks_have_little() {
    let world = World::memory();
    let small = SnapshotOptions { cache_memory_bytes: 64 << 10, ..options() };
    let node = world.node_with(small).await;
    let mut writer = node.writer(P).await.expect("a writer");
    let mut shown = None;
    // Each step writes a table with its own filter and index.
    for n in 0..12 {
        let rows = (n * 400..(n + 1) * 400).map(|i| row(&format!("w{i}"), 1 + i, &value(), true));
        let done = writer.step(step(rows.collect(), n + 1)).await.expect("a step");
        shown = Some(done.checkpoint);
    }
    let reader = node.reader_at(P, shown.expect("a step")).await.expect("a reader");
    let read = async || {
        let before = world.store.counts();
        for i in 0..300 {
            assert!(text(&reader, &format!("w{}", i * 16)).await.is_some());
        }
        world.store.counts().since(&before).gets
    };
    read().await;
    // Each read takes one block, and another one after a false positive of a filter.
    let gets = read().await;
    assert!(gets <= 2 * 300, "{gets} GET for 300 blocks");
    reader.close().await;
    writer.close().await;
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_are_found_where_filters_and_indexes_have_no_room() {
    let world = World::memory();
    let at = one_step_elsewhere(&world).await;
    for (metadata_bytes, all_known) in [(16, false), (1 << 20, true)] {
        let node = world.node_with(SnapshotOptions { metadata_bytes, ..options() }).await;
        let reader = node.reader_at(P, at).await.expect("a reader");
        assert_eq!(text(&reader, "k7").await.as_deref(), Some(value().as_str()));
        assert_eq!(text(&reader, "none").await, None);
        let tables = reader.tables.as_ref().expect("whole tables");
        let db = reader.db().expect("open");
        assert_eq!(
            tables.get(&node.shared, db, &key("k7"), &mut Default::default()).await.is_ok(),
            all_known
        );
        reader.close().await;
        node.close().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_copy_costs_requests_and_is_fetched_again() {
    let world = World::memory();
    let at = one_step_elsewhere(&world).await;
    let damages: [fn(u64) -> Vec<u8>; 4] = [
        |len| vec![0xa5; len as usize],
        |len| vec![0; len as usize],
        |_| b"short".to_vec(),
        |_| Vec::new(),
    ];
    for damage in damages {
        let folder = tempfile::tempdir().expect("a temp folder");
        let node = world.node_with(with_disk(folder.path())).await;
        read_all(&world, &node, at).await;
        until("no copy", || node.copied_bytes() > 0).await;
        node.close().await;
        let [copy] = &copies(folder.path())[..] else { panic!("not one copy") };
        let len = std::fs::metadata(copy).expect("a file").len();
        std::fs::write(copy, damage(len)).expect("damage");
        let node = world.node_with(with_disk(folder.path())).await;
        read_all(&world, &node, at).await;
        until("not fetched again", || node.copied_bytes() == len).await;
        assert_eq!(read_all(&world, &node, at).await, 0);
        node.close().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_refuses_copies_takes_them_again_once_it_can() {
    let world = World::memory();
    let folder = tempfile::tempdir().expect("a temp folder");
    let at = one_step_elsewhere(&world).await;
    let in_the_way = folder.path().join("tables");
    std::fs::write(&in_the_way, b"in the way").expect("a file");
    let node = world.node_with(with_disk(folder.path())).await;
    assert!(!node.cache_on_disk());
    assert_eq!(node.cache_failures(), 1);
    assert!(read_all(&world, &node, at).await > 0);
    std::fs::remove_file(&in_the_way).expect("removed");
    let deadline = Instant::now() + Duration::from_secs(60);
    while node.copied_bytes() == 0 {
        read_all(&world, &node, at).await;
        assert!(Instant::now() < deadline, "no copy");
    }
    assert!(node.cache_on_disk());
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_budget_below_a_table_leaves_it_in_the_store() {
    let world = World::memory();
    let folder = tempfile::tempdir().expect("a temp folder");
    let node = world.node_with(with_bytes(folder.path(), Some(4096))).await;
    let at = one_step(&node).await;
    for _ in 0..3 {
        assert!(read_all(&world, &node, at).await > 0);
    }
    assert_eq!(node.copied_bytes(), 0);
    node.close().await;
}

/// Writes 4 MB of values, damages the cache's folder with `spoil`, and reads all values twice.
async fn read_while_it_fails(world: &World, folder: &Path, spoil: impl FnOnce(&Path)) {
    let node = world.node_with(with_disk(folder)).await;
    let mut writer = node.writer(P).await.expect("a writer");
    let rows = (0..2_000).map(|i| row(&format!("w{i}"), 1_000 + i, &value(), true)).collect();
    let done = writer.step(step(rows, 2)).await.expect("a step");
    let reader = node.reader_at(P, done.checkpoint).await.expect("a reader");
    spoil(folder);
    for i in (0..2_000).chain(0..2_000) {
        assert_eq!(text(&reader, &format!("w{i}")).await.as_deref(), Some(value().as_str()));
    }
    reader.close().await;
    writer.close().await;
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_deleted_under_a_running_node_costs_requests_and_nothing_else() {
    let world = World::memory();
    let folder = tempfile::tempdir().expect("a temp folder");
    let at = one_step_elsewhere(&world).await;
    read_while_it_fails(&world, folder.path(), |folder| {
        // Files that the node writes at the same time can make the deletion fail, so it is repeated.
        let deleted = (0..1_000).any(|_| std::fs::remove_dir_all(folder).is_ok());
        assert!(deleted, "deleted");
    })
    .await;
    let node = world.node_with(with_disk(folder.path())).await;
    read_all(&world, &node, at).await;
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, to mount a small file system"]
async fn a_full_disk_under_the_copies_costs_requests_and_nothing_else() {
    let run = |command: &mut std::process::Command| {
        command.output().is_ok_and(|output| output.status.success())
    };
    let folder = tempfile::tempdir().expect("a temp folder");
    let mount = ["-t", "tmpfs", "-o", "size=1m", "tmpfs"];
    assert!(run(std::process::Command::new("mount").args(mount).arg(folder.path())), "mounted");
    let world = World::memory();
    one_step_elsewhere(&world).await;
    read_while_it_fails(&world, &folder.path().join("cache"), |_| ()).await;
    assert!(run(std::process::Command::new("umount").arg(folder.path())), "unmounted");
}
