//! Listing rows: they name exactly the keys of the records, in the order of clients' keys.

use super::*;
use crate::ListRange;

fn all_of(prefix: &'static str) -> ListRange {
    ListRange { namespace: 0, prefix: Bytes::from_static(prefix.as_bytes()), after: None }
}

/// Names and versions of a listing, read in pages of two.
pub(super) async fn listed(reader: &PartitionReader, mut range: ListRange) -> Vec<(String, u64)> {
    let mut all = Vec::new();
    loop {
        let page = reader.list(&range, 2).await.expect("a page");
        for (key, listed) in &page.rows {
            let name = String::from_utf8(key.to_vec()).expect("text");
            all.push((name, listed.version.micros));
        }
        match page.rows.last() {
            Some((last, _)) if page.more => range.after = Some(last.clone()),
            _ => return all,
        }
    }
}

fn of(names: &[(&str, u64)]) -> Vec<(String, u64)> {
    names.iter().map(|(name, micros)| ((*name).to_owned(), *micros)).collect()
}

#[tokio::test]
async fn keys_are_listed_in_their_order_at_their_newest_version() {
    for world in World::all() {
        let node = world.node().await;
        let mut writer = node.writer(P).await.expect("a writer");
        let rows = ["b", "a/2", "c", "a/1", "a"].map(|name| row(name, 5, "x", true));
        writer.step(step(rows.into(), 1)).await.expect("a step");
        // One newer version, and one that is older than the stored one.
        let rows = vec![row("b", 9, "longer", true), row("c", 3, "late", false)];
        let done = writer.step(step(rows, 2)).await.expect("a step");
        let reader = node.reader_at(P, done.checkpoint).await.expect("a reader");

        let whole = of(&[("a", 5), ("a/1", 5), ("a/2", 5), ("b", 9), ("c", 5)]);
        assert_eq!(listed(&reader, all_of("")).await, whole);
        assert_eq!(listed(&reader, all_of("a/")).await, of(&[("a/1", 5), ("a/2", 5)]));
        let behind = ListRange { after: Some(Bytes::from_static(b"a/1")), ..all_of("a") };
        assert_eq!(listed(&reader, behind).await, of(&[("a/2", 5)]));
        assert_eq!(listed(&reader, all_of("d")).await, of(&[]));
        let other = ListRange { namespace: 1, ..all_of("") };
        assert_eq!(listed(&reader, other).await, of(&[]));
        let page = reader.list(&all_of("b"), 9).await.expect("a page");
        assert_eq!(page.rows[0].1.value_bytes, "longer".len() as u64);
        // The listing rows have not changed the records.
        assert_eq!(text(&reader, "b").await.as_deref(), Some("longer"));
        assert_eq!(reader.scan(.., 99).await.expect("a scan").rows.len(), 5);
        node.close().await;
    }
}

#[tokio::test]
async fn what_is_purged_is_listed_no_more() {
    for world in World::all() {
        let node = world.node().await;
        let mut writer = node.writer(P).await.expect("a writer");
        let rows = vec![row("gone", 5, "x", true), row("kept", 5, "x", true)];
        writer.step(step(rows, 1)).await.expect("a step");
        let purge = vec![due("gone", 7, 5)];
        let input = StepInput { purge, ..step(Vec::new(), 2) };
        let done = writer.step(input).await.expect("a step");
        let reader = node.reader_at(P, done.checkpoint).await.expect("a reader");
        assert_eq!(listed(&reader, all_of("")).await, of(&[("kept", 5)]));
        node.close().await;
    }
}

#[tokio::test]
#[ignore = "long"]
async fn a_page_of_long_keys_ends_before_its_limit_of_rows_and_none_is_left_out() {
    let node = World::memory().node().await;
    let mut writer = node.writer(P).await.expect("a writer");
    let rows = (0..3_000).map(|n| row(&format!("{n:04000}"), 5, "x", true)).collect();
    let done = writer.step(step(rows, 1)).await.expect("a step");
    let reader = node.reader_at(P, done.checkpoint).await.expect("a reader");
    let (mut range, mut count, mut more) = (all_of(""), 0, true);
    while more {
        let page = reader.list(&range, 16_384).await.expect("a page");
        let bytes: usize = page.rows.iter().map(|(key, _)| key.len()).sum();
        assert!(bytes <= 9 << 20, "{bytes} bytes");
        count += page.rows.len();
        more = page.more;
        range.after = page.rows.last().map(|(key, _)| key.clone());
    }
    assert_eq!(count, 3_000);
    node.close().await;
}

#[tokio::test]
#[ignore = "long"]
async fn cached_ranges_equal_the_tables_and_keep_to_their_memory() {
    for listing_bytes in [0, 40 << 10, 64 << 20] {
        let node = World::memory().node_with(SnapshotOptions { listing_bytes, ..options() }).await;
        let mut writer = node.writer(P).await.expect("a writer");
        let rows = (0..2_000).map(|n| row(&format!("k{}", n * 7), 5, "x", true)).collect();
        let done = writer.step(step(rows, 1)).await.expect("a step");
        let reader = node.reader_at(P, done.checkpoint).await.expect("a reader");
        for n in 0..400_usize {
            let after = (n % 5 > 0).then(|| format!("k{}", n * 7_919 % 15_000).into());
            let range = ListRange { after, ..all_of(["", "k", "k1", "k77", "l"][n / 5 % 5]) };
            let wanted = [1, 10, 300][n % 3];
            let cached = reader.listed(&range, wanted).await.expect("rows");
            let rows: Vec<_> = cached
                .rows(&range)
                .map(|(key, stat)| (Bytes::copy_from_slice(key), *stat))
                .collect();
            let read = reader.list(&range, rows.len() + 1).await.expect("a page").rows;
            assert_eq!(rows, read[..rows.len()], "{range:?}");
            match cached.upto() {
                Some(upto) => assert!(wanted <= rows.len() && rows[rows.len() - 1].0 == upto),
                None => assert_eq!(rows.len(), read.len(), "{range:?}"),
            }
            drop(cached);
            assert!(node.listing_bytes() <= listing_bytes);
        }
        let all = all_of("");
        assert_eq!(
            reader.listed_at_once(&all, &all.first_row(), 1).is_some() || listing_bytes == 40 << 10,
            0 < listing_bytes
        );
        drop(reader);
        assert_eq!(node.listing_bytes(), 0);
    }
}

#[tokio::test]
async fn change_rows_expire_and_a_step_without_them_removes_all() {
    let node = World::memory().node().await;
    let mut writer = node.writer(P).await.expect("a writer");
    let mut take = async |seconds: Option<u64>| {
        let changed = |n: u64| crate::Changed {
            key: tako_types::StoredKey::new(0, format!("k{n}").as_bytes()).expect("short"),
            stat: tako_types::RecordStat::default(),
            lsns: vec![tako_types::Lsn(n)],
        };
        let changes = seconds.map(|seconds| crate::StepChanges {
            folders: vec![7],
            keys: (0..300).map(changed).collect(),
            now_micros: (0 < seconds).then_some(seconds * 1_000_000),
            keep: std::time::Duration::from_secs(80),
            lost_after: None,
        });
        let done = writer.step(StepInput { changes, ..step(Vec::new(), 1) }).await.expect("a step");
        let reader = node.reader_at(P, done.checkpoint).await.expect("a reader");
        let mut blocks = Vec::new();
        for step in 0..done.meta.step.0 {
            let found = reader.changes_after(tako_types::StepNumber(step), 0).await.expect("read");
            blocks.push(found.map(|(blocks, _)| blocks.len()));
        }
        let own = (
            std::ops::Bound::Included(Bytes::from_static(b"\x01c")),
            std::ops::Bound::Excluded(Bytes::from_static(b"\x01d")),
        );
        (blocks, reader.rows(own, 99).await.expect("rows").0.len())
    };
    assert_eq!(take(Some(100)).await, (vec![Some(2)], 4));
    assert_eq!(take(Some(150)).await, (vec![Some(4), Some(2)], 7));
    assert_eq!(take(Some(200)).await, (vec![None, Some(4), Some(2)], 7));
    assert_eq!(take(None).await, (vec![None; 4], 0));
    assert_eq!(take(Some(210)).await, (vec![None, None, None, None, Some(2)], 4));
    // A step without a time expires with the next one that has a time.
    assert_eq!(take(Some(0)).await.0[4..], [Some(4), Some(2)]);
    assert_eq!(take(Some(400)).await.0[4..], [None, Some(4), Some(2)]);
    assert_eq!(take(Some(500)).await.0[4..], [None, None, None, Some(2)]);
    assert_eq!(take(Some(0)).await.1, 7);
    assert_eq!(take(None).await.1, 0);
}
