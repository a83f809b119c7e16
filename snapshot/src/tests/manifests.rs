//! Damaged manifests are found, and SlateDB alone still reads the intact ones.

use slatedb::admin::AdminBuilder;

use super::*;
use crate::{SnapshotError, StoredStep};

/// Makes one step. Returns the number of its manifest, and that of the newest one.
async fn stepped(node: &Arc<Snapshots>) -> (u64, u64) {
    let mut writer = node.writer(P).await.expect("a writer");
    let done = writer.step(step(vec![row("a", 1, "x", true)], 1)).await.expect("a step");
    writer.close().await;
    node.writer(P).await.expect("another writer").close().await;
    let newest = node.shared.admin(P).read_manifest(None).await.expect("read").expect("there");
    (done.checkpoint.manifest, newest.id())
}

async fn value(node: &Snapshots) -> Result<Option<String>, SnapshotError> {
    Ok(text(&node.reader_latest(P).await?.expect("a step"), "a").await)
}

#[tokio::test]
async fn a_flipped_bit_a_cut_and_a_zeroed_end_are_found_at_any_byte() {
    let world = World::memory();
    let node = world.node().await;
    let (_, manifest) = stepped(&node).await;
    let path = node.shared.manifest_path(P, manifest);
    let intact = world.store.read(&path).await.expect("read").expect("there");
    assert_eq!(&intact[6..14], b"takosum1");
    for at in 0..intact.len() {
        let (mut flipped, mut zeroed) = (intact.to_vec(), intact.to_vec());
        flipped[at] ^= 1;
        zeroed[at..].fill(0);
        for bytes in [flipped, zeroed, intact[..at].to_vec()] {
            let is_harmless = bytes.starts_with(&intact[..6]) && bytes.ends_with(&intact[14..]);
            world.store.overwrite(&path, bytes.into()).await.expect("written");
            if is_harmless {
                assert_eq!(value(&node).await.expect("read").as_deref(), Some("x"));
                continue;
            }
            let read = value(&node).await;
            assert!(matches!(read, Err(SnapshotError::Corrupt(_))), "byte {at}: {read:?}");
            assert_eq!(node.stored_step(P).await.expect("read"), StoredStep::Damaged { manifest });
        }
    }
    node.step_back(P).await.expect("the manifest before it is intact");
    assert_eq!(value(&node).await.expect("read").as_deref(), Some("x"));
}

#[tokio::test]
async fn a_reader_does_without_a_damaged_manifest_that_is_not_the_newest() {
    let world = World::memory();
    let node = world.node().await;
    let (older, newest) = stepped(&node).await;
    assert!(older < newest);
    world.store.overwrite(&node.shared.manifest_path(P, older), "".into()).await.expect("written");
    assert_eq!(value(&node).await.expect("read").as_deref(), Some("x"));
}

#[tokio::test]
async fn releases_with_and_without_checksums_read_the_manifests_of_each_other() {
    let world = World::memory();
    let node = world.node().await;
    stepped(&node).await;
    let earlier = AdminBuilder::new(node.shared.db_path(P), world.fault.clone()).build();
    let made = earlier.create_detached_checkpoint(&Default::default()).await.expect("written");
    let path = node.shared.manifest_path(P, made.manifest_id);
    assert_ne!(&world.store.read(&path).await.expect("read").expect("there")[6..14], b"takosum1");
    assert_eq!(value(&node).await.expect("read").as_deref(), Some("x"));
}
