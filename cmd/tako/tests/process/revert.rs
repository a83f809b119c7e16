//! Keys, segments and a whole cluster go back to a point in time.

mod exact;
mod losses;
mod segments;

use std::{
    ffi::OsStr,
    os::unix::ffi::OsStrExt as _,
    process::{Command, Stdio},
};

use serde_json::{Value, json};
use tako_types::{Clock as _, SystemClock};

use crate::{
    outage::{Fault, Outage},
    support::{Cluster, http, http_with, json, must_be_ready, must_get, must_put, tako, wait_for},
};

fn with_history() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.configure("1s", 3);
    cluster.start();
    cluster
}

fn store(cluster: &Cluster) -> String {
    format!("file://{}", cluster.var().join("store").display())
}

/// A time at which the store has all earlier writes.
fn stored(cluster: &Cluster) -> String {
    for (at, (port, _)) in cluster.nodes.iter().enumerate() {
        wait_for("a flush", || {
            (json(*port, "/cluster")?["nodes"][at]["uncovered_partitions"] == 0).then_some(())
        });
    }
    SystemClock.now_micros().to_string()
}

fn command(cluster: &Cluster, args: &[&str]) -> Command {
    let (store, coordinator) = (store(cluster), format!("127.0.0.1:{}", cluster.coordinator));
    let mut command = Command::new(env!("CARGO_BIN_EXE_tako"));
    command
        .args(["ctl", "revert", "--store", &store, "-c", &coordinator, "--output", "json"])
        .args(args);
    command
}

fn now() -> String {
    SystemClock.now_micros().to_string()
}

/// Runs `tako ctl revert`, and returns its counts.
fn revert(cluster: &Cluster, args: &[&str]) -> Value {
    report(cluster, args)["counts"].take()
}

/// Runs `tako ctl revert`, and returns all that it reports.
fn report(cluster: &Cluster, args: &[&str]) -> Value {
    let done = command(cluster, args).output().expect("it runs");
    assert!(done.status.success(), "{args:?}: {}", String::from_utf8_lossy(&done.stderr));
    serde_json::from_slice::<Value>(&done.stdout).expect("JSON")
}

fn counts(restored: u64, deleted: u64, unchanged: u64, kept: u64) -> Value {
    json!({ "restored": restored, "deleted": deleted, "unchanged": unchanged, "kept": kept, "expired": 0 })
}

#[test]
fn keys_and_the_cluster_go_back_to_a_time() {
    let cluster = with_history();
    let port = cluster.proxy;
    let values = |port| {
        ["a/changed", "a/deleted", "a/same", "a/new", "b"]
            .map(|key| must_get(port, key).unwrap_or_default())
    };
    for key in ["a/changed", "a/deleted", "a/same", "b"] {
        must_put(port, key, "then");
    }
    http_with("PUT", port, "/values/a/caf%C3%A9%20%FF", "content-type: text/x-odd\r\n", b"then")
        .expect("written");
    let sql =
        |port, text: &str| http("POST", port, "/sql/shop", text.as_bytes()).expect("an answer");
    assert_eq!(sql(port, "create table t (a); insert into t values ('then')").0, 200);
    let then = stored(&cluster);
    for key in ["a/changed", "a/new", "b"] {
        must_put(port, key, "mistake");
    }
    for key in ["a/deleted", "a/caf%C3%A9%20%FF"] {
        http("DELETE", port, &format!("/values/{key}"), b"").expect("deleted");
    }
    assert_eq!(sql(port, "update t set a = 'mistake'").0, 200);
    let mistake = stored(&cluster);

    assert_eq!(
        revert(&cluster, &["--at", &then, "--prefix", "a/", "--dry-run"]),
        counts(3, 1, 1, 0)
    );
    assert_eq!(values(port), ["mistake", "", "then", "mistake", "mistake"]);
    assert_eq!(revert(&cluster, &["--at", &then, "--prefix", "a/"]), counts(3, 1, 1, 0));
    assert_eq!(values(port), ["then", "then", "then", "", "mistake"]);
    assert_eq!(must_get(port, "a/caf%C3%A9%20%FF").as_deref(), Some("then"));
    // A revert can be reverted.
    assert_eq!(revert(&cluster, &["--at", &mistake, "--key", "a/new"]), counts(1, 0, 0, 0));
    assert_eq!(must_get(port, "a/new").as_deref(), Some("mistake"));
    let typo = ["ctl", "revert", "--store", &store(&cluster), "--at", &then, "--key", "a/nwe"];
    let said = cluster.must_order(&typo);
    assert!(said.contains("no key matches") && said.contains("needs --database"), "{said}");
    assert!(said.contains("has every write up to"), "{said}");
    let said = cluster.must_order(&[
        "ctl",
        "revert",
        "--store",
        &store(&cluster),
        "--at",
        &then,
        "--prefix",
        "typo/",
    ]);
    assert!(said.contains("nothing was changed"), "{said}");
    assert!(!said.contains("reverted to") && !said.contains("to undo this"), "{said}");

    for (at, code, told) in [
        ("-2d", 3, "reaches back only to"),
        // The cluster did not exist then.
        ("-2h", 3, "reaches back only to"),
        ("2999-01-01T00:00:00Z", 2, "future"),
        ("noon", 2, "-10m"),
    ] {
        let done = command(&cluster, &["--at", at, "--prefix", ""]).output().expect("it runs");
        let said = String::from_utf8_lossy(&done.stderr);
        assert!(done.status.code() == Some(code) && said.contains(told), "{at}: {done:?}");
    }

    let mut other = Cluster::new(3);
    let (root, config) = (store(&other), other.config().display().to_string());
    let done = tako(&[
        "ctl",
        "restore",
        "--store",
        &store(&cluster),
        "--at",
        &then,
        "--to",
        &root,
        "--new-config",
        &config,
    ]);
    assert!(done.status.success(), "{done:?}");
    assert!(String::from_utf8_lossy(&done.stdout).contains("with every write up to"), "{done:?}");
    other.arguments = vec!["--store".to_owned(), root];
    other.start();
    must_be_ready(other.proxy);
    assert_eq!(values(other.proxy), ["then", "then", "then", "", "then"]);
    assert!(String::from_utf8_lossy(&sql(other.proxy, "select a from t").1).contains("then"));
}

#[test]
fn a_revert_of_values_outlasts_a_short_outage() {
    let cluster = with_history();
    let (port, keys) = (cluster.proxy, ["changed", "new"]);
    must_put(port, "changed", "then");
    let then = stored(&cluster);
    keys.iter().for_each(|key| must_put(port, key, "mistake"));
    let faults = [Fault::Unavailable, Fault::ItemsUnavailable, Fault::OutcomeUnknown];
    let outage = Outage::before(port, &faults.map(|fault| ("POST /batch", fault)));
    let told = revert(&cluster, &["--at", &then, "--prefix", "", "--url", &outage.url]);
    assert!(outage.is_over());
    assert_eq!(told, counts(1, 1, 0, 0));
    assert_eq!(keys.map(|key| must_get(port, key).unwrap_or_default()), ["then", ""]);
}

#[test]
fn a_revert_that_is_killed_and_repeated_keeps_the_writes_of_clients() {
    let cluster = with_history();
    let (port, keys) = (cluster.proxy, ["written", "deleted", "untouched"]);
    keys.iter().for_each(|key| must_put(port, key, "then"));
    let then = stored(&cluster);
    keys.iter().for_each(|key| must_put(port, key, "mistake"));
    let args = ["--at", &then, "--prefix", ""];
    // The command can tell the time, but cannot list keys without a majority.
    cluster.kill("n2");
    cluster.kill("n3");
    let url = format!("http://127.0.0.1:{}", cluster.nodes[0].0);
    let args = [&args[..], &["--url", &url]].concat();
    let mut first = command(&cluster, &args).stderr(Stdio::null()).spawn().expect("it starts");
    wait_for("the start of the revert", || {
        let mut names = std::fs::read_dir(cluster.var().join("store/log")).ok()?.flatten();
        names.find(|it| {
            it.file_name().to_string_lossy().starts_with("revert-")
                && !it.file_name().to_string_lossy().contains('#')
        })
    });
    first.kill().and_then(|()| first.wait()).expect("it ends");
    let mut cluster = cluster;
    cluster.start_by_hand("node", "n2");
    must_put(port, "written", "later");
    must_put(port, "new", "later");
    assert_eq!(http("DELETE", port, "/values/deleted", b"").expect("an answer").0, 204);

    for more in [&["--dry-run"][..], &[]] {
        let told = report(&cluster, &[&args[..], more].concat());
        assert_eq!(
            (&told["counts"], &told["resumed"]),
            (&counts(1, 0, 0, 3), &json!(true)),
            "{more:?}"
        );
    }
    let values = ["written", "deleted", "untouched", "new"]
        .map(|key| must_get(port, key).unwrap_or_default());
    assert_eq!(values, ["later", "", "then", "later"]);
}

#[test]
fn a_time_whose_deleted_segments_an_earlier_window_has_dropped_is_refused() {
    let cluster = with_history();
    let post = |path: &str, sql: &str| {
        http("POST", cluster.proxy, path, sql.as_bytes()).expect("an answer").0
    };
    assert_eq!(post("/sql/shop/gone", "CREATE TABLE t (x)"), 200);
    let then = stored(&cluster);
    http("DELETE", cluster.proxy, "/segments/shop/gone", b"").expect("deleted");
    cluster.must_order(&["ctl", "deactivate"]);
    cluster.must_order(&["ctl", "activate"]);
    for path in ["/sql/shop/gone?", "/sql/?prefix=shop/&"] {
        wait_for(path, || (post(&format!("{path}at={then}"), "SELECT 1") == 410).then_some(()));
    }
    let done =
        command(&cluster, &["--at", &then, "--segments", "shop/"]).output().expect("it runs");
    let said = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.code() == Some(3) && said.contains("was shorter"), "{done:?}");
}

#[test]
fn a_key_and_a_prefix_need_not_be_utf_8() {
    let cluster = with_history();
    let keys = ["a%FF", "a%FFb", "a%FE"];
    for key in keys {
        must_put(cluster.proxy, key, "then");
    }
    let then = stored(&cluster);
    for key in keys {
        must_put(cluster.proxy, key, "mistake");
    }
    for (option, expected) in
        [("--key", ["then", "mistake", "mistake"]), ("--prefix", ["then", "then", "mistake"])]
    {
        let mut command = command(&cluster, &["--at", &then, option]);
        let done = command.arg(OsStr::from_bytes(b"a\xff")).output().expect("it runs");
        assert!(done.status.success(), "{done:?}");
        assert_eq!(keys.map(|key| must_get(cluster.proxy, key).unwrap_or_default()), expected);
    }
}

#[test]
fn a_revert_without_history_is_refused_before_it_waits_for_timestamps() {
    let mut cluster = Cluster::new(3);
    cluster.more = "history: off\n".to_owned();
    cluster.configure("1s", 3);
    cluster.start();
    let ahead = format!("x-timestamp: {}\r\n", SystemClock.now_micros() + 25_000_000);
    let (status, _) =
        http_with("PUT", cluster.proxy, "/values/k", &ahead, b"v").expect("an answer");
    assert!(status < 300, "{status}");
    let done = command(&cluster, &["--at", &now(), "--key", "k"]).output().expect("it runs");
    let said = String::from_utf8_lossy(&done.stderr);
    assert!(said.contains("keeps no history") && !said.contains("begins only at"), "{said}");
}
