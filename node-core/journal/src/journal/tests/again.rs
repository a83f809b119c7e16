//! Tests that unneeded files are reused, unless they may still be read.

use std::{path::Path, sync::Arc};

use super::{commit_all, core, options, pend};
use crate::{
    Disk, Writer,
    fault::{FaultDisk, MemDisk, Op},
    files::path_of,
    read_all,
};

/// Fills more files than are kept, then releases all entries but the last. `released` is the number
/// of released entries.
fn fill(writer: &mut Writer, index: &super::Index, byte: u8, released: &mut usize) {
    commit_all(writer, &vec![vec![byte; 900]; 200]);
    let all = index.all();
    all[*released..all.len() - 1].iter().for_each(|durable| writer.release(durable.location));
    *released = all.len() - 1;
    writer.trim().expect("room");
}

#[test]
fn a_file_nobody_needs_is_written_again_and_shows_nothing_of_what_it_held() {
    let disk = FaultDisk::new(Arc::new(MemDisk::default()));
    disk.record();
    let (mut writer, _, index) = core(options(Path::new("/j")), &disk);
    let created = || disk.ops().iter().filter(|op| matches!(op, Op::Create(..))).count();
    let mut released = 0;
    fill(&mut writer, &index, 1, &mut released);
    let before = created();
    fill(&mut writer, &index, 2, &mut released);
    assert!(60 < before && created() < before + 10, "{} files were made anew", created() - before);
    // The process ends abruptly. After the last group, the file still has its earlier contents.
    drop(writer);
    let last = index.all().pop().expect("committed");
    let (mut writer, recovered, index) = core(options(Path::new("/j")), &disk);
    assert_eq!((recovered.damage, recovered.last_lsn), (None, last.lsn));
    assert!(index.all().iter().all(|durable| durable.entry.payload[0] == 2));
    assert!(index.all().contains(&last));
    writer.commit(&mut pend(&[vec![3; 10]])).expect("room");
}

#[test]
fn a_file_with_another_name_or_a_reader_is_never_written_again() {
    let disk = MemDisk::default();
    let (mut writer, _, index) = core(options(Path::new("/j")), &disk);
    commit_all(&mut writer, &vec![vec![1; 900]; 40]);
    let linked = writer.shared().files.to_link();
    let path = |file| path_of(Path::new("/aside"), file);
    for file in &linked {
        disk.link(&path_of(Path::new("/j"), *file), &path(*file)).expect("in memory");
    }
    commit_all(&mut writer, &vec![vec![1; 900]; 40]);
    let read = index.all()[60].location;
    let reader = writer.shared().files.handle(read.file).expect("in place");
    let bytes_of = |file| read_all(&disk, &path(file)).expect("linked");
    let complete = &linked[..linked.len() - 1];
    let before: Vec<_> = complete.iter().copied().map(bytes_of).collect();
    let mut released = 0;
    for byte in 2..9 {
        fill(&mut writer, &index, byte, &mut released);
    }
    let mut payload = [0; 900];
    reader.read_at(&mut payload, read.offset).expect("still there");
    assert_eq!(payload, [1; 900]);
    assert!(complete.iter().copied().map(bytes_of).eq(before), "a linked file was written to");
}
