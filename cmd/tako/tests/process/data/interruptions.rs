//! An export or import is killed, or loses a node, at a chosen point of its traffic.

use std::{
    io::{Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::SeqCst},
    },
    thread,
};

use serde_json::json;

use super::{
    User,
    transfer::{lines, values_in},
};
use crate::support::{Cluster, Process, wait_for};

/// Starts a command whose connections break after so many bytes, and waits for that. A new number mends them.
fn until_break(user: &User, line: &str, bytes: i64) -> (Process, Arc<AtomicI64>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let line = format!("exec {line} --url {}", listener.local_addr().expect("bound"));
    let bytes_left = Arc::new(AtomicI64::new(bytes));
    let (url, left) = (user.url.clone(), bytes_left.clone());
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let ends = Arc::new([client, TcpStream::connect(&url).expect("connected")]);
            for from in [0, 1] {
                let (ends, left) = (ends.clone(), left.clone());
                thread::spawn(move || relay(&ends[from], &ends[1 - from], &left));
            }
        }
    });
    let process = Process::start(&mut user.command(&line)).expect("it starts");
    wait_for("the break", || (bytes_left.load(SeqCst) < 0).then_some(()));
    (process, bytes_left)
}

fn relay(mut from: &TcpStream, mut to: &TcpStream, bytes_left: &AtomicI64) {
    let mut piece = [0; 16 << 10];
    while let Ok(bytes @ 1..) = from.read(&mut piece)
        && 0 < bytes_left.fetch_sub(bytes as i64, SeqCst)
        && to.write_all(&piece[..bytes]).is_ok()
    {}
    let _ = to.shutdown(Shutdown::Both);
}

#[test]
fn transfers_go_on_after_a_kill_and_outlast_a_node() {
    let (cluster, other) = (Cluster::started(3), Cluster::started(1));
    let (user, elsewhere) = (User::of(&cluster), format!("--url 127.0.0.1:{}", other.proxy));
    // These 5.4 MB take several batches.
    let value = |n| json!({ "key": format!("k/{n}"), "value": format!("{n}").repeat(30_000), "content_type": "a/b" });
    let values: Vec<_> = (10..100).map(value).collect();
    user.write("in", lines(&values));

    // Dropping a process kills it with -9.
    drop(until_break(&user, "tako import in", 1_500_000));
    user.fails("tako import in --resume --into x/", 4, "other values or options");
    user.fails(&format!("tako import in --resume {elsewhere}"), 4, "another cluster");
    // The other cluster now seems to be at the same address, and has the same keys.
    let same_address =
        |file| format!("sed -i '1s|//127.0.0.1:[0-9]*|//127.0.0.1:{}|' {file}", other.proxy);
    user.must(&format!("tako import {elsewhere} < in; {}", same_address("in.tako-import")));
    user.fails(&format!("tako import in --resume {elsewhere}"), 4, "another cluster");
    let (mut import, bytes_left) =
        until_break(&user, "tako import in --resume > report 2>&1", 1_500_000);
    cluster.kill("n2");
    bytes_left.store(i64::MAX, SeqCst);
    assert!(import.must_end().success());
    let report = user.must("test ! -e in.tako-import; cat report");
    assert!(
        report.contains("resuming after 18 values") && report.contains("imported 90 values"),
        "{report}"
    );

    let running = until_break(&user, "tako export out", 4_800_000);
    user.fails("tako export out --resume", 4, "another export");
    drop(running);
    user.fails("test ! -e out; truncate -s -100 out.partial; tako export out", 4, "--resume");
    user.fails("tako export out --resume --prefix k", 4, "prefix");
    user.fails("touch out; tako export out --resume", 4, "--overwrite");
    user.must(&format!("rm out; {}", same_address("out.partial")));
    user.fails(&format!("tako export out --resume {elsewhere}"), 4, "another cluster");
    let (mut export, bytes_left) = until_break(&user, "tako export out --resume", 500_000);
    bytes_left.store(i64::MAX, SeqCst);
    assert!(export.must_end().success());
    assert!(values_in(&user.must("tako import out --dry-run > /dev/null; cat out")) == values);

    // A file is half written, and the value of a later one is deleted before the export goes on.
    drop(until_break(&user, "tako export --folder files", 4_800_000));
    user.must("truncate -s 1 files/k/70; test -e files/k/71; tako rm k/71");
    assert_eq!(user.json("tako export --folder files --resume")["resumed_after"], 60);
    assert_eq!(user.json("tako import files --dry-run")["imported"], 89);
    assert!(user.must("cat files/k/70") == "70".repeat(30_000));
    user.fails("tako import files/k --dry-run", 0, "is an export");

    // After a failed value, the earlier batches are not written again.
    user.fails("mv files/k/99 away; tako import files", 2, "could not be imported");
    user.must("mv away files/k/99; tako put k/10 newer; tako import files --resume");
    assert_eq!(user.must("tako get k/10"), "newer");
}
