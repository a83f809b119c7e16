use std::{path::Path, process::Command, time::Duration};

use super::*;

const MIB: u64 = 1 << 20;
const TABLE_BYTES: u64 = 1 << 40;

/// Bytes that depend on their place in the table.
fn content(range: Range<u64>) -> Bytes {
    range.map(|at| (at % 251) as u8).collect()
}

/// A cache with almost no memory.
async fn open(folder: &Path, bytes: u64) -> Hybrid {
    let hybrid = Hybrid::new(folder.to_owned(), 0);
    hybrid.resize(bytes).await.expect("a cache");
    hybrid
}

async fn keep(hybrid: &Hybrid, range: Range<u64>) {
    let offer = async |range: Range<u64>| {
        let found = Found { bytes: content(range.clone()), table_bytes: TABLE_BYTES };
        hybrid.keep("t", range.start, &found).await;
    };
    offer(range.clone()).await;
    // On a busy machine, the cache may give up pieces. Offering the whole range again would evict other entries.
    for (_, start, end) in keys_of("t", range) {
        let mut offers = 0..1_000;
        while !has(hybrid, start..end).await {
            assert!(offers.next().is_some(), "{start}..{end} is not kept");
            offer(start..end).await;
        }
    }
}

async fn has(hybrid: &Hybrid, range: Range<u64>) -> bool {
    let Some(found) = hybrid.get("t", range.clone()).await else { return false };
    assert!(found.bytes == content(range) && found.table_bytes == TABLE_BYTES);
    true
}

fn block(n: u64) -> Range<u64> {
    n * 16_000..(n + 1) * 16_000
}

async fn count(hybrid: &Hybrid, blocks: Range<u64>) -> usize {
    let mut found = 0;
    for n in blocks {
        found += usize::from(has(hybrid, block(n)).await);
    }
    found
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let mut all: Vec<_> =
        std::fs::read_dir(folder).expect("a folder").map(|it| it.expect("a file").path()).collect();
    all.sort();
    all
}

#[tokio::test]
#[ignore = "long"]
async fn ranges_of_any_length_are_found_after_a_restart_and_hits_write_nothing() {
    let folder = tempfile::tempdir().expect("a temp folder");
    let piece = PIECE_BYTES as u64;
    let ranges = [0..1, 1..4_000, 5_000..5_000 + piece, MIB..MIB + piece + 1, 2 * MIB..5 * MIB];
    let hybrid = open(folder.path(), 16 * MIB).await;
    for range in ranges.clone() {
        keep(&hybrid, range).await;
    }
    hybrid.close().await;
    let read = || files(folder.path()).iter().map(|it| std::fs::read(it).expect("read")).collect();
    let before: Vec<_> = read();
    let hybrid = open(folder.path(), 16 * MIB).await;
    for range in ranges {
        assert!(has(&hybrid, range.clone()).await, "{range:?}");
    }
    assert!(hybrid.get("other", 0..1).await.is_none() && !has(&hybrid, 1..3_999).await);
    hybrid.close().await;
    assert!(before == read());
}

#[tokio::test]
#[ignore = "long"]
async fn it_keeps_its_entries_while_it_grows_and_the_newest_ones_when_it_is_full() {
    let folder = tempfile::tempdir().expect("a temp folder");
    let hybrid = open(folder.path(), 8 * MIB).await;
    for n in 0..300 {
        keep(&hybrid, block(n)).await;
    }
    hybrid.resize(32 * MIB).await.expect("room");
    assert_eq!((hybrid.open_bytes(), count(&hybrid, 0..300).await), (32 * MIB, 300));
    for n in 300..3_000 {
        keep(&hybrid, block(n)).await;
    }
    assert_eq!((count(&hybrid, 0..300).await, count(&hybrid, 1_500..3_000).await), (0, 1_500));
    hybrid.resize(8 * MIB).await.expect("less room");
    assert_eq!(Hybrid::new(folder.path().to_owned(), 0).disk_bytes(), 8 * MIB);
    hybrid.resize(0).await.expect("no room");
    assert_eq!((hybrid.open_bytes(), files(folder.path()).len()), (0, 0));
}

#[tokio::test]
async fn damaged_files_lose_entries_and_give_no_wrong_one() {
    let folder = tempfile::tempdir().expect("a temp folder");
    let hybrid = open(folder.path(), 8 * MIB).await;
    for n in 0..200 {
        keep(&hybrid, block(n)).await;
    }
    hybrid.close().await;
    let files = files(folder.path());
    let mut flipped = std::fs::read(&files[0]).expect("read");
    flipped.iter_mut().skip(5_000).step_by(40_000).for_each(|byte| *byte ^= 1);
    std::fs::write(&files[0], flipped).expect("written");
    std::fs::write(&files[1], vec![0xa5; 512 << 10]).expect("written");
    std::fs::write(&files[2], b"short").expect("written");
    std::fs::remove_file(&files[3]).expect("removed");
    let hybrid = open(folder.path(), 8 * MIB).await;
    assert!((1..200).contains(&count(&hybrid, 0..200).await));
    keep(&hybrid, block(1_000)).await;
}

#[tokio::test]
#[ignore = "needs root, to mount a small file system"]
async fn a_disk_that_refuses_writes_is_noticed() {
    let run = |command: &mut Command| command.output().is_ok_and(|output| output.status.success());
    let folder = tempfile::tempdir().expect("a temp folder");
    let mount = ["-t", "tmpfs", "-o", "size=9m", "tmpfs"];
    assert!(run(Command::new("mount").args(mount).arg(folder.path())), "mounted");
    let hybrid = open(folder.path(), 8 * MIB).await;
    // The files lose their reserved room, as on a file system that copies on write.
    for file in files(folder.path()) {
        let file = std::fs::File::options().write(true).open(file).expect("a file");
        file.set_len(0).and_then(|()| file.set_len(512 << 10)).expect("a hole");
    }
    std::fs::write(folder.path().join("other"), vec![1; 9 << 20]).expect("the disk is full now");
    let write = async {
        for n in 0.. {
            let found = Found { bytes: content(block(n)), table_bytes: TABLE_BYTES };
            hybrid.keep("t", block(n).start, &found).await;
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::select! {
        () = hybrid.failed() => {}
        _ = tokio::time::timeout(Duration::from_secs(60), write) => panic!("no failure"),
    }
    assert!(!has(&hybrid, block(0)).await);
    assert!(hybrid.resize(8 * MIB).await.is_err(), "its room cannot be reserved");
    hybrid.resize(0).await.expect("deleted");
    assert!(run(Command::new("umount").arg("--lazy").arg(folder.path())), "unmounted");
}
