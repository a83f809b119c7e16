//! The room that deleted and overwritten values take, and the time until it is free again.

use futures::TryStreamExt as _;

use super::*;
use crate::{PartitionWriter, Rest};

const KEYS: u64 = 4_000;
/// Per day, because SlateDB's writer looks for a newer manifest every hour.
const REQUESTS_AT_REST: u64 = 50;

/// Takes `steps` steps that together write every key once.
async fn write_all(writer: &mut PartitionWriter, steps: u64, round: u64) {
    let filler = "x".repeat(500);
    for n in 0..steps {
        let rows = (n * KEYS / steps..(n + 1) * KEYS / steps).map(|i| {
            let text = format!("{round}{}{filler}", xxhash_rust::xxh3::xxh3_128(&i.to_le_bytes()));
            row(&format!("k{i}"), round * KEYS + i + 1, &text, true)
        });
        writer.step(step(rows.collect(), round * steps + n + 1)).await.expect("a step");
        writer.maintain().await.expect("maintenance");
    }
}

async fn bytes_of_tables(world: &World) -> u64 {
    let folder = world.store.path("partitions/5-3/db/compacted");
    let store = world.store.object_store();
    let objects: Vec<_> = store.list(Some(&folder)).try_collect().await.expect("a list");
    objects.iter().map(|object| object.size).sum()
}

/// Does a node's maintenance while nothing is written, and returns the number of steps.
async fn rest(world: &World, writer: &mut PartitionWriter, minutes: u64) -> u64 {
    let mut steps = 0;
    for _ in 0..minutes {
        tokio::time::sleep(Duration::from_secs(60)).await;
        world.clock.by_minutes(1);
        match writer.at_rest() {
            Rest::Nothing => continue,
            Rest::Maintenance => {}
            Rest::Step => {
                steps += 1;
                writer.step(step(Vec::new(), 1_000)).await.expect("a step");
            }
        }
        writer.maintain().await.expect("maintenance");
    }
    steps
}

#[tokio::test(start_paused = true)]
async fn what_was_deleted_leaves_the_store_within_hours_though_nothing_is_written_any_more() {
    let world = World::memory();
    let node = world.node().await;
    let mut writer = node.writer(P).await.expect("a writer");
    write_all(&mut writer, 4, 0).await;
    let before = bytes_of_tables(&world).await;
    assert!(KEYS * 500 < before, "{before}");
    let purge = (0..KEYS).map(|i| due(&format!("k{i}"), 1, i + 1)).collect();
    let all = StepInput { purge, ..step(Vec::new(), 5) };
    writer.step(all).await.expect("a step");
    writer.maintain().await.expect("maintenance");

    let steps = rest(&world, &mut writer, 3 * 60).await;
    let after = bytes_of_tables(&world).await;
    assert!(20 * after < before, "{after} of {before} bytes are left");
    assert!((1..=3).contains(&steps), "{steps} steps");

    let asked = world.store.counts();
    assert_eq!(rest(&world, &mut writer, 24 * 60).await, 0);
    let cost = world.store.counts().since(&asked);
    assert!(cost.requests() <= REQUESTS_AT_REST, "{cost:?}");
    node.close().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "long"]
async fn values_that_are_overwritten_again_and_again_take_the_room_of_a_few_copies() {
    let world = World::memory();
    let node = world.node().await;
    let mut writer = node.writer(P).await.expect("a writer");
    write_all(&mut writer, 30, 0).await;
    let one = node.reader_latest(P).await.expect("a look").expect("a reader").table_bytes();
    for round in 1..12 {
        write_all(&mut writer, 30, round).await;
        let reader = node.reader_latest(P).await.expect("a look").expect("a reader");
        let bytes = reader.table_bytes();
        assert!(bytes < 3 * one, "round {round}: {bytes}, and one copy takes {one}");
        let found = text(&reader, "k7").await.expect("a record");
        assert!(found.starts_with(&round.to_string()), "{found:.9}");
    }
    node.close().await;
}

#[tokio::test(start_paused = true)]
async fn records_that_were_only_inserted_are_not_written_again() {
    let world = World::memory();
    let node = world.node().await;
    let mut writer = node.writer(P).await.expect("a writer");
    write_all(&mut writer, 10, 0).await;
    let loaded = bytes_of_tables(&world).await;
    assert_eq!(rest(&world, &mut writer, 30).await, 0);
    assert_eq!(bytes_of_tables(&world).await, loaded);
    node.close().await;
}

#[tokio::test(start_paused = true)]
async fn the_search_for_lost_values_reads_few_blocks_if_there_are_none() {
    let world = World::memory();
    let node = world.node().await;
    let mut writer = node.writer(P).await.expect("a writer");
    write_all(&mut writer, 4, 0).await;
    node.close().await;
    // Another node has no block in its cache.
    let node = world.node().await;
    let mut writer = node.writer(P).await.expect("a writer");
    tokio::time::sleep(Duration::from_secs(180)).await;
    let asked = world.store.counts();
    writer.maintain().await.expect("maintenance");
    // The three older tables have 24 blocks of the whole sample, and 6 of its first quarter.
    let gets = world.store.counts().since(&asked).gets;
    assert!((6..24).contains(&gets), "{gets} GETs");
    node.close().await;
}

#[tokio::test(start_paused = true)]
async fn a_few_deleted_large_values_free_their_room_among_many_small_ones() {
    let world = World::memory();
    let node = world.node().await;
    let mut writer = node.writer(P).await.expect("a writer");
    let large = |i: u64| row(&format!("large{i}"), i + 1, &"x".repeat(1 << 20), true);
    writer.step(step((0..8).map(large).collect(), 1)).await.expect("a step");
    // So many steps put all records into one run.
    write_all(&mut writer, 30, 1).await;
    let delete = |i: u64| row(&format!("large{i}"), 3 * KEYS, "", true);
    writer.step(step((0..8).map(delete).collect(), 100)).await.expect("a step");

    rest(&world, &mut writer, 10).await;
    let reader = node.reader_latest(P).await.expect("a look").expect("a reader");
    assert!(reader.table_bytes() < 4 << 20, "{} bytes", reader.table_bytes());
    assert!(text(&reader, "k7").await.is_some());
    node.close().await;
}

#[tokio::test(start_paused = true)]
async fn overwritten_values_free_their_room_also_without_memory_for_filters() {
    let world = World::memory();
    let node = world.node_with(SnapshotOptions { metadata_bytes: 0, ..options() }).await;
    let mut writer = node.writer(P).await.expect("a writer");
    write_all(&mut writer, 2, 0).await;
    let one = bytes_of_tables(&world).await;
    write_all(&mut writer, 2, 1).await;
    rest(&world, &mut writer, 10).await;
    let reader = node.reader_latest(P).await.expect("a look").expect("a reader");
    assert!(2 * reader.table_bytes() < 3 * one, "{} of {one} bytes", reader.table_bytes());
    node.close().await;
}

#[tokio::test(start_paused = true)]
async fn a_small_snapshot_is_left_alone_at_rest() {
    let world = World::memory();
    let node = world.node().await;
    let mut writer = node.writer(P).await.expect("a writer");
    for n in 1..=5 {
        writer.step(step(vec![row("a", n, "x", true)], n)).await.expect("a step");
        writer.maintain().await.expect("maintenance");
    }
    let asked = world.store.counts();
    assert_eq!(rest(&world, &mut writer, 24 * 60).await, 0);
    let cost = world.store.counts().since(&asked);
    assert!(cost.requests() <= REQUESTS_AT_REST, "{cost:?}");
    node.close().await;
}

#[tokio::test(start_paused = true)]
async fn large_values_are_compacted_in_several_merges_that_each_fit_into_the_memory() {
    let (world, budget) = (World::memory(), tako_budget::Budget::new(16 << 20));
    let node = world.node_with(SnapshotOptions { budget: budget.clone(), ..options() }).await;
    let mut writer = node.writer(P).await.expect("a writer");
    for round in 1..=7 {
        let large = |name| row(name, round, &round.to_string().repeat(2 << 20), true);
        writer.step(step(vec![large("a")], round)).await.expect("a step");
    }
    rest(&world, &mut writer, 10).await;
    let reader = node.reader_latest(P).await.expect("a look").expect("a reader");
    assert!(reader.table_bytes() < 3 << 20, "{} bytes", reader.table_bytes());
    assert!(text(&reader, "a").await == Some("7".repeat(2 << 20)));
    assert_eq!(budget.used_bytes(), 0);
    node.close().await;
}

#[tokio::test(start_paused = true)]
async fn a_compaction_waits_for_its_memory() {
    let (world, budget) = (World::memory(), tako_budget::Budget::new(64 << 20));
    let node = world.node_with(SnapshotOptions { budget: budget.clone(), ..options() }).await;
    let mut writer = node.writer(P).await.expect("a writer");
    let clients = budget.take(tako_budget::Stage::Client, 60 << 20).await;
    write_all(&mut writer, 2, 0).await;
    write_all(&mut writer, 2, 1).await;
    rest(&world, &mut writer, 5).await;
    assert_eq!((writer.l0_tables(), budget.waiting()), (4, 1));
    drop(clients);
    rest(&world, &mut writer, 10).await;
    assert!(writer.l0_tables() < 4);
    node.close().await;
}
