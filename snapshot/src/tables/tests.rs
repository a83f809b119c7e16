//! Blocks that are read from local copies give the same values as SlateDB's own reader.

use std::{collections::BTreeSet, mem::discriminant, ops::Bound, time::Duration};

use super::*;
use crate::{
    SnapshotOptions, StepInput,
    tests::{P, World, due, key, options, record, row, step, text},
};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn local_blocks_read_as_in_slatedb_and_damaged_ones_are_left_to_it() {
    for compress in [false, true] {
        let (world, folder) = (World::memory(), tempfile::tempdir().expect("a temp folder"));
        let cache_disk = Some((folder.path().to_owned(), Some(64 << 20)));
        let node = world.node_with(SnapshotOptions { compress, cache_disk, ..options() }).await;
        let mut writer = node.writer(P).await.expect("a writer");
        // Many keys begin with other keys, and a few values are longer than a block.
        let value = |n: usize| "v".repeat(if n % 97 == 1 { 70_000 } else { n });
        let rows = |micros, newest| {
            (1..300).map(|n| row(&format!("k{n}"), micros, &value(n), newest)).collect()
        };
        writer.step(step(rows(5, true), 1)).await.expect("a step");
        let second = StepInput { purge: vec![due("k0", 1, 1)], ..step(rows(4, false), 2) };
        let done = writer.step(second).await.expect("a step");
        let reader = node.reader_at(P, done.checkpoint).await.expect("a reader");
        let (shared, db) = (&node.shared, reader.db().expect("open"));
        let mut kinds = HashSet::new();
        for table in reader.tables.as_ref().expect("whole tables").levels.concat() {
            let copied = async {
                while shared.copies.file(&table.name).is_none() {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            };
            tokio::time::timeout(Duration::from_secs(60), copied).await.expect("a copy");
            let guide = table.guide(shared, db).await.expect("an index");
            for block in 0..guide.index.len() {
                let rows = table.file.read_block(block).await.expect("a block");
                kinds.extend(rows.iter().map(|row| discriminant(&row.value)));
                let near = |key: &[u8]| {
                    [key.to_vec(), key[..key.len() - 1].to_vec(), [key, b"0"].concat()]
                };
                for key in rows.iter().flat_map(|row| near(&row.key)).collect::<BTreeSet<_>>() {
                    let expected =
                        rows.iter().filter(|row| row.key == key).map(|row| row.value.clone());
                    let found = table.values_on_disk(shared, guide, block, &key).await;
                    assert_eq!(found.map(|it| it.0), Some(expected.collect()), "{key:?}");
                    let begin =
                        guide.index.partition_point(|first| first < &key[..]).saturating_sub(1);
                    assert_eq!(
                        guide.blocks_of(&key),
                        begin..guide.index.partition_point(|first| first <= &key[..])
                    );
                }
            }
            let stored = shared.copies.file(&table.name).expect("a copy");
            let stored =
                stored.read(0..guide.index.get(1).expect("two blocks").0).await.expect("read");
            for at in (0..stored.len()).step_by(7) {
                let mut damaged = stored.to_vec();
                damaged[at] ^= 1;
                assert_eq!(
                    block::values(&damaged.into(), table.file.info().compression_codec, b"k"),
                    None
                );
            }
        }
        assert_eq!(kinds.len(), 3, "values, merges and tombstones");
        let mut scan = db.scan(Bytes::new()..).await.expect("a scan");
        let mut all = Vec::new();
        while let Some(row) = scan.next().await.expect("a row") {
            all.push((row.key, row.value));
        }
        let tables = reader.tables.as_ref().expect("whole tables");
        for some in all.windows(6) {
            let (first, last) = (&some[0].0, &some[5].0);
            let open = (Bound::Included(first.clone()), Bound::Unbounded);
            assert_eq!(
                tables.rows(shared, db, open, 5).await.expect("rows"),
                (some[..5].to_vec(), true)
            );
            let inner = (Bound::Excluded(first.clone()), Bound::Excluded(last.clone()));
            assert_eq!(
                tables.rows(shared, db, inner, 9).await.expect("rows"),
                (some[1..5].to_vec(), false)
            );
        }
        let tables = tables.levels.concat();
        let copy = shared.copies.file(&tables[0].name).expect("a copy");
        let reads_at_once = copy.read_at_once(0..1).is_some();
        let mut answered = 0;
        for n in 1..300 {
            assert_eq!(text(&reader, &format!("k{n}")).await, Some(value(n)));
            // Some file systems cannot read without waiting.
            if let Some(found) = reader.get_at_once(&key(&format!("k{n}"))) {
                assert_eq!(found, Some(record(5, &value(n))));
                answered += 1;
            }
        }
        assert!(!reads_at_once || 100 < answered, "{answered}");
        writer.close().await;
        node.close().await;
    }
}
