use super::*;

const TABLE_BYTES: u64 = 1000;

fn with_room_for(tables: u64) -> (tempfile::TempDir, Arc<Copies>) {
    let folder = tempfile::tempdir().expect("a temp folder");
    let place = Place::Folder(folder.path().to_owned(), Some(tables * TABLE_BYTES));
    (folder, Copies::open(place, None).0)
}

/// Writes a copy of a table that was read `reads` times, if there is room.
fn take(copies: &Copies, folder: &Path, table: &str, reads: u32) -> bool {
    let has_room = copies.make_room(TABLE_BYTES, reads);
    if has_room {
        let part = Part::new(folder, table).expect("a file");
        part.write(&vec![7; TABLE_BYTES as usize].into(), 0).expect("written");
        copies.asked.lock().insert(table.to_owned(), reads);
        copies.add(table, part.finish().expect("renamed"));
    }
    has_room
}

#[test]
fn a_copy_gives_way_only_to_what_is_read_much_more() {
    let (folder, copies) = with_room_for(2);
    assert!(take(&copies, folder.path(), "a", 100) && take(&copies, folder.path(), "b", 200));
    assert!(!take(&copies, folder.path(), "c", 200), "tables that are read alike take no turns");
    assert_eq!((copies.bytes(), copies.dropped()), (2 * TABLE_BYTES, 0));
    assert!(take(&copies, folder.path(), "c", 300));
    assert!(copies.file("a").is_none() && copies.file("b").is_some());
    assert_eq!((copies.bytes(), copies.dropped()), (2 * TABLE_BYTES, 1));
    assert_eq!(std::fs::read_dir(folder.path()).expect("a folder").count(), 2);
}

#[test]
fn the_task_that_stores_a_table_leaves_deletions_to_another_thread() {
    let (folder, copies) = with_room_for(1);
    assert!(take(&copies, folder.path(), "old", 0));
    copies.file("old").expect("a copy").unused.store(1, Ordering::Relaxed);
    let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build();
    runtime.expect("a runtime").block_on(async {
        let (gate, closed) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || closed.recv());
        copies.keep("new", vec![7; TABLE_BYTES as usize].into());
        assert!(copies.file("old").is_some());
        drop(gate);
        tokio::task::spawn_blocking(|| ()).await.expect("the thread has done all earlier work");
    });
    assert!(copies.file("old").is_none() && copies.file("new").is_some());
}

#[test]
fn a_few_reads_replace_no_copy_because_they_may_be_chance() {
    let (folder, copies) = with_room_for(1);
    assert!(take(&copies, folder.path(), "a", 0));
    for reads in [0, 1, 8] {
        assert!(!take(&copies, folder.path(), "b", reads), "{reads} reads");
    }
    assert!(take(&copies, folder.path(), "b", 16));
    assert!(!take(&copies, folder.path(), "a", 32), "the new copy remembers its reads");
}

#[test]
fn the_hybrid_cache_gets_the_disk_as_far_as_the_tables_exceed_it() {
    const GIB: u64 = 1 << 30;
    let of = |data| share::hybrid_bytes(16 * GIB, data, u64::MAX);
    assert_eq!((of(0), of(15 * GIB)), (64 << 20, 64 << 20));
    assert_eq!(of(18 * GIB), 4 * GIB + 3 * (64 << 20));
    assert_eq!((of(24 * GIB), of(u64::MAX)), (15 * GIB, 15 * GIB));
    assert_eq!(share::hybrid_bytes(16 * GIB, 80 * GIB, GIB), GIB, "its index must fit into memory");
    assert_eq!(share::hybrid_bytes(1 << 20, GIB, u64::MAX), 0);
}

#[test]
fn a_copy_never_leaves_much_for_the_system_to_write_at_once() {
    let lengths = [10, 3 * UNSYNCED_BYTES_MAX + 1].into_iter().chain([4_000; 1_000]);
    let payload: PutPayload = lengths.map(|length| bytes::Bytes::from(vec![7; length])).collect();
    let (end, unsynced) = (std::cell::Cell::new(5), std::cell::Cell::new(0));
    let write = |bytes: &[u8], at| {
        assert_eq!(end.replace(at + bytes.len() as u64), at);
        unsynced.set(unsynced.get() + bytes.len());
        assert!(unsynced.get() <= UNSYNCED_BYTES_MAX);
        Ok(())
    };
    let sync = || {
        unsynced.set(0);
        Ok(())
    };
    file::write_in_pieces(&payload, 5, write, sync).expect("written");
    assert_eq!((end.get(), unsynced.get()), (5 + payload.content_length() as u64, 0));
}

#[test]
fn a_copy_that_no_state_has_goes_after_some_looks() {
    let (folder, copies) = with_room_for(3);
    assert!(take(&copies, folder.path(), "used", 1) && take(&copies, folder.path(), "old", 1));
    let tables = vec!["used".to_owned()];
    let state = Arc::new(OpenState { database: "db".into(), tables, bytes: TABLE_BYTES });
    copies.in_use.lock().push(Arc::downgrade(&state));
    copies.look();
    assert!(copies.file("old").is_some(), "a reader may be about to open");
    for _ in 0..20 {
        copies.look();
    }
    assert!(copies.file("old").is_none() && copies.file("used").is_some());
    assert_eq!((copies.bytes(), copies.dropped()), (TABLE_BYTES, 0));
    drop(state);
    for _ in 0..20 {
        copies.look();
    }
    assert_eq!(copies.bytes(), 0);
}

#[test]
fn a_smaller_budget_keeps_what_is_read_most() {
    let (folder, copies) = with_room_for(3);
    for (table, reads) in [("a", 5), ("b", 50), ("c", 7)] {
        assert!(take(&copies, folder.path(), table, reads));
    }
    let found = Copies::open(Place::Folder(folder.path().to_owned(), Some(TABLE_BYTES)), None).0;
    assert_eq!(found.bytes(), TABLE_BYTES);
    // An incomplete copy of a crashed process is deleted.
    std::fs::write(folder.path().join("x.3.part"), b"half").expect("written");
    let found = Copies::open(Place::Folder(folder.path().to_owned(), None), None).0;
    assert_eq!(found.bytes(), TABLE_BYTES);
    assert_eq!(std::fs::read_dir(folder.path()).expect("a folder").count(), 1);
}

#[test]
fn a_table_is_wanted_once_it_took_as_many_requests_as_all_of_it() {
    let folder = tempfile::tempdir().expect("a temp folder");
    let (copies, mut wanted) = Copies::open(Place::Folder(folder.path().to_owned(), None), None);
    let location = object_store::path::Path::from("p/compacted/t.sst");
    let bytes = 3 * FETCH_BYTES;
    let mut due = Vec::new();
    for read in 1..=16 {
        copies.was_asked("t", &location, bytes);
        if wanted.try_recv().is_ok() {
            due.push(read);
        }
    }
    assert_eq!(due, [7, 8, 16]);
}
