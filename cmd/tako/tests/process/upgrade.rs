//! Opens the data of an earlier release with this one, and rolls a running cluster from the last release and back.
//!
//! tests/release/ has the folders and the store of a three-node cluster for each release. They were saved
//! after all processes had been killed; `make.sh` there shows the writes. `build.sh` builds a release's program.
//! Without it, the rolling test is skipped, unless `TAKO_REQUIRE_RELEASE` is set.

use std::{
    collections::BTreeMap,
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::{
    automatic::must_have,
    support::{
        Cluster, http, http_with, lives, must_be_ready, must_get, must_put, signal, wait_for,
    },
};

const LAST_RELEASE: &str = "0e0d9e5";

/// Unpacks the data of a release into the cluster's folder.
fn left_by(release: &str, cluster: &Cluster) {
    let archive =
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/release/{release}.tar.gz"));
    let folder = cluster.config().parent().expect("a folder").to_owned();
    let done = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(folder).status();
    assert!(done.expect("tar runs").success());
    assert!(fs::exists(cluster.var().join("data")).expect("it can be looked at"));
}

/// Checks the values that `make.sh` writes with every release.
fn check_values(proxy: u16) {
    for n in 1..=8 {
        let covered = must_get(proxy, &format!("covered-{n}"));
        assert_eq!(covered.as_deref(), Some(&*format!("covered {n}")));
        let open = must_get(proxy, &format!("open-{n}"));
        assert_eq!(open.as_deref(), Some(&*format!("open {n}")));
    }
    assert_eq!(must_get(proxy, "typed").as_deref(), Some("{\"a\": 1}"));
    assert_eq!(must_get(proxy, "a%20b%2Bc").as_deref(), Some("spaces and signs"));
    assert_eq!(must_get(proxy, "gone"), None);
    let (status, body) = http("GET", proxy, "/store/siblings", b"").expect("an answer");
    assert_eq!((status, body.as_slice()), (200, &b"one"[..]));
    let (_, listed) = http("GET", proxy, "/values/?prefix=open-", b"").expect("a listing");
    assert_eq!(String::from_utf8_lossy(&listed).matches("open-").count(), 8);
}

/// Runs a script once, however often it must be sent. Returns its rows, or `None` without the segment.
fn sql(port: u16, segment: &str, key: Option<&str>, script: &str) -> Option<Value> {
    let header = key.map_or(String::new(), |key| format!("idempotency-key: {key}\r\n"));
    let path = format!("/sql/{segment}{}", if key.is_some() { "" } else { "?read" });
    wait_for(script, || match http_with("POST", port, &path, &header, script.as_bytes()).ok()? {
        (200, body) => {
            Some(Some(serde_json::from_slice::<Value>(&body).expect("JSON")["rows"].take()))
        }
        (404, _) => Some(None),
        (503 | 504, _) => None,
        (status, body) => panic!("{script}: {status} {}", String::from_utf8_lossy(&body)),
    })
}

#[test]
fn what_the_first_release_left_opens_whole() {
    let mut cluster = Cluster::new(3);
    left_by("4ef743b", &cluster);
    cluster.start();
    check_values(cluster.proxy);
    assert_eq!(must_get(cluster.proxy, "rewritten").as_deref(), Some("new"));
    must_put(cluster.proxy, "rewritten", "by this release");
    assert!(cluster.stop().success());
    cluster.start();
    check_values(cluster.proxy);
    assert_eq!(must_get(cluster.proxy, "rewritten").as_deref(), Some("by this release"));
}

/// Three configured nodes, beside which others can join.
fn in_three_buckets() -> Cluster {
    let cluster = Cluster::new(3);
    cluster.configure_buckets("1s", &[("d", 3, vec![&[1], &[2], &[3]])], "d", None);
    cluster
}

const WITH_JOINED: [&str; 5] = ["j1", "j2", "n1", "n2", "n3"];

#[test]
fn segments_compressed_tables_and_joined_nodes_of_the_second_release_open_whole() {
    let mut cluster = in_three_buckets();
    left_by("0e0d9e5", &cluster);
    fs::create_dir(cluster.var().join("log")).expect("a folder");
    // The launcher is ready only once the joined nodes serve too.
    let joined = ["a", "b"].map(|machine| cluster.join(machine));
    cluster.start();
    must_have(&cluster, &WITH_JOINED);
    for (machine, id) in [("a", "j1"), ("b", "j2")] {
        let folders = fs::read_dir(cluster.config().with_file_name(machine).join("data"));
        let names: Vec<_> = folders.expect("a folder").flatten().map(|it| it.file_name()).collect();
        assert_eq!(names, [id], "it keeps its id and its journal");
    }
    let check = |proxy, books: u32| {
        check_values(proxy);
        assert_eq!(must_get(proxy, "rewritten").as_deref(), Some("new"));
        let summary =
            "SELECT count(*), (SELECT id FROM books WHERE title = 'changed last') FROM books";
        assert_eq!(sql(proxy, "shop", None, summary), Some(json!([[books, 1]])));
        assert_eq!(sql(proxy, "shop", None, "PRAGMA integrity_check"), Some(json!([["ok"]])));
        assert_eq!(
            sql(proxy, "tiny", None, "SELECT x FROM t"),
            Some(json!([["only in journals"]]))
        );
        assert_eq!(sql(proxy, "gone", None, "SELECT x FROM t"), None);
    };
    check(cluster.proxy, 4_000);
    sql(cluster.proxy, "shop", Some("new"), "INSERT INTO books (title) VALUES ('by this release')");
    for node in joined {
        assert!(cluster.end_by_hand(node, Signal::TERM).success());
    }
    must_have(&cluster, &WITH_JOINED[2..]);
    check(cluster.proxy, 4_001);
}

/// The program of the last release, if it was built.
fn last_release() -> Option<PathBuf> {
    let tools = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/tools/releases");
    let program = tools.join(LAST_RELEASE);
    if !program.exists() {
        let cure = format!("run cmd/tako/tests/release/build.sh {LAST_RELEASE}");
        assert!(env::var_os("TAKO_REQUIRE_RELEASE").is_none(), "{cure}");
        eprintln!("skipped: {cure}");
        return None;
    }
    Some(program)
}

/// In an upgraded cluster. Afterwards the old release must be able to serve it again.
fn use_history_and_give_it_up(cluster: &Cluster, old: &Path) {
    let status = |method, path| http(method, cluster.proxy, path, b"").expect("an answer").0;
    assert_eq!(status("GET", "/segments/ledger?history"), 400, "nothing changes unasked");
    assert_eq!(status("GET", "/changes/"), 409);
    cluster.must_order(&["ctl", "activate"]);
    let now = wait_for("the feed", || {
        crate::support::json(cluster.proxy, "/changes/")?["cursor"].as_str().map(str::to_owned)
    });
    wait_for("a mark", || (status("POST", "/segments/ledger?mark=whole") == 200).then_some(()));
    sql(cluster.proxy, "ledger", Some("mistake"), "DELETE FROM rounds");
    assert_eq!(status("POST", "/segments/ledger?restore&at=whole"), 200);
    assert_eq!(status("PUT", "/segments/gone?from=ledger"), 201);
    assert_eq!(status("DELETE", "/segments/gone"), 204);
    // This command reads the configuration with the code of the old release's Rust client.
    let coordinator = format!("127.0.0.1:{}", cluster.coordinator);
    let done = Command::new(old).args(["ctl", "get", "while-0", "-c", &coordinator]).output();
    assert_eq!(done.expect("it runs").stdout, b"p1");
    let changed = crate::support::json(
        cluster.proxy,
        &format!("/changes/?segments&prefix=gone&wait=1m&cursor={now}"),
    );
    assert_eq!(changed.expect("an answer")["changes"][0]["deleted"], true);
    // The backup's steps write change rows, which the old release's scrub must not find.
    let store = cluster.var().join("store");
    cluster.must_order(&[
        "ctl",
        "backup",
        "create",
        "active",
        "--store",
        store.to_str().expect("text"),
    ]);
    cluster.must_order(&["ctl", "deactivate"]);
}

#[test]
fn a_cluster_rolls_from_the_last_release_to_this_one_and_back() {
    let Some(old) = last_release() else { return };
    let mut cluster = in_three_buckets();
    let new = std::mem::replace(&mut cluster.program, old.clone());
    cluster.start();
    let mut pids = BTreeMap::new();
    for (machine, count) in [("a", 1), ("b", 2)] {
        pids.insert(machine, cluster.join(machine));
        must_have(&cluster, &[&WITH_JOINED[..count], &WITH_JOINED[2..]].concat());
    }
    let create = "CREATE TABLE rounds (n INTEGER PRIMARY KEY, filler)";
    sql(cluster.proxy, "ledger", Some("create"), create);

    let order = [
        ("proxy", "p1"),
        ("coordinator", "c1"),
        ("node", "n1"),
        ("join", "a"),
        ("node", "n2"),
        ("node", "n3"),
        ("join", "b"),
    ];
    let forth = order.iter().map(|process| (process, &new));
    let back = order.iter().rev().map(|process| (process, &old));
    for (round, (&(role, id), program)) in forth.chain(back).enumerate() {
        let pid = pids.get(id).copied().or_else(|| cluster.pid(id)).expect("it runs");
        // One joined node hands its partitions over and joins anew; the other comes back to its place.
        signal(pid, if id == "b" { Signal::KILL } else { Signal::TERM });
        wait_for(&format!("the end of {id}"), || (!lives(pid)).then_some(()));
        let port = cluster.nodes[usize::from(id == "n1")].0;
        must_put(port, &format!("while-{round}"), id);
        let insert = format!("INSERT INTO rounds VALUES ({round}, hex(randomblob(20000)))");
        sql(port, "ledger", Some(&format!("round {round}")), &insert);

        if round == order.len() - 1 {
            let (code, said) = cluster.order(&["ctl", "activate"]);
            assert!(code == Some(4) && said.contains("does not answer"), "{said}");
        }
        cluster.program.clone_from(program);
        match role {
            "join" => drop(cluster.join(id)),
            _ => cluster.start_by_hand(role, id),
        }
        pids.insert(id, cluster.last_by_hand());
        wait_for("all nodes", || (cluster.order(&["ctl", "status"]).0 == Some(0)).then_some(()));
        must_have(&cluster, &WITH_JOINED);
        for port in cluster.nodes.iter().map(|node| node.0).chain([cluster.proxy]) {
            must_be_ready(port);
            assert!(
                (0..=round).all(|n| must_get(port, &format!("while-{n}")).is_some()),
                "{round}"
            );
            let listed = crate::support::json(port, "/values/?prefix=while-0").expect("a listing");
            assert_eq!(listed["values"][0]["key"], "while-0");
            let all = sql(port, "ledger", None, "SELECT count(*), min(length(filler)) FROM rounds");
            assert_eq!(all, Some(json!([[round + 1, 40_000]])));
        }
        if round == order.len() - 2 {
            let (code, said) = cluster.order(&["ctl", "activate"]);
            assert!(code == Some(4) && said.contains("runs an earlier release"), "{said}");
        } else if round == order.len() - 1 {
            use_history_and_give_it_up(&cluster, &old);
        }
    }
    assert_eq!(sql(cluster.proxy, "ledger", None, "PRAGMA integrity_check"), Some(json!([["ok"]])));
    cluster.must_order(&["ctl", "scrub"]);
}
