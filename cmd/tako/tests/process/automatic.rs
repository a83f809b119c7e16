//! A cluster heals, grows, shrinks and sleeps by itself, and serves without a majority if it may.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpStream,
};

use rustix::process::Signal;

use crate::{
    s3_server::S3Server,
    support::{
        Cluster, PROCESSORS, free_port, http, http_with, json, must_get, must_put, put, wait_for,
    },
};

/// Waits until the proxy knows exactly these nodes, all serve, and no move runs.
pub(crate) fn must_have(cluster: &Cluster, nodes: &[&str]) {
    wait_for(&format!("the nodes {nodes:?}"), || {
        let seen = json(cluster.proxy, "/cluster")?;
        let ids = seen["nodes"].as_array()?.iter().filter_map(|node| node["id"].as_str());
        let is_settled = seen["migration"].is_null() && seen["health"]["state"] == "whole";
        (is_settled && ids.eq(nodes.iter().copied())).then_some(())
    });
}

fn text(port: u16, path: &str) -> String {
    String::from_utf8(http("GET", port, path, b"").expect("an answer").1).expect("text")
}

fn edit(cluster: &Cluster, change: impl FnOnce(String) -> String) {
    let text = fs::read_to_string(cluster.config()).expect("the file");
    fs::write(cluster.config(), change(text)).expect("written");
}

#[test]
fn a_dead_node_is_replaced_so_that_a_second_one_may_die_and_both_are_taken_back() {
    let mut cluster = Cluster::new(4);
    cluster.more = "auto_replace: 3s\n".to_owned();
    cluster.configure_buckets("1s", &[("d", 3, vec![&[1], &[2], &[3], &[4]])], "d", None);
    let file = fs::read(cluster.config()).expect("the file");
    cluster.start();
    (0..20).for_each(|n| must_put(cluster.proxy, &format!("k{n}"), "old"));

    cluster.kill("n4");
    must_have(&cluster, &["n1", "n2", "n3"]);
    assert!(text(cluster.proxy, "/events").contains("n4 is replaced"));
    assert!(text(cluster.proxy, "/metrics").contains("\ntako_replaced_nodes 1"));
    cluster.kill("n3");
    (0..10).for_each(|n| must_put(cluster.proxy, &format!("k{n}"), "new"));
    wait_for("the reason", || {
        cluster.order(&["ctl", "status"]).1.contains("take the place of n3").then_some(())
    });

    cluster.start_by_hand("node", "n4");
    must_have(&cluster, &["n1", "n2", "n4"]);
    cluster.start_by_hand("node", "n3");
    must_have(&cluster, &["n1", "n2", "n3", "n4"]);
    for n in 0..20 {
        assert_eq!(
            must_get(cluster.proxy, &format!("k{n}")).as_deref(),
            Some(if n < 10 { "new" } else { "old" })
        );
    }
    assert_eq!(fs::read(cluster.config()).expect("the file"), file);
}

#[test]
fn a_joined_node_keeps_its_id_and_commands_still_work() {
    let mut cluster = Cluster::started(3);
    must_put(cluster.proxy, "key", "value");
    let first = cluster.join("a");
    must_have(&cluster, &["j1", "n1", "n2", "n3"]);
    let second = cluster.join("b");
    must_have(&cluster, &["j1", "j2", "n1", "n2", "n3"]);

    cluster.end_by_hand(first, Signal::KILL);
    cluster.join("a");
    wait_for("j1", || (cluster.order(&["ctl", "safe-to-stop", "n3"]).0 == Some(0)).then_some(()));
    cluster.kill("n3");
    cluster.must_order(&["ctl", "detach", "n3"]);
    must_have(&cluster, &["j1", "j2", "n1", "n2"]);

    assert!(cluster.end_by_hand(second, Signal::TERM).success());
    must_have(&cluster, &["j1", "n1", "n2"]);
    cluster.join("b");
    must_have(&cluster, &["j1", "j2", "n1", "n2"]);
    cluster.must_order(&["ctl", "detach", "j1"]);
    must_have(&cluster, &["j2", "n1", "n2"]);
    assert_eq!(must_get(cluster.proxy, "key").as_deref(), Some("value"));
}

#[test]
#[ignore = "needs an S3 server"]
fn a_cluster_sleeps_in_s3_and_one_empty_node_wakes_it() {
    let server = S3Server::shared();
    let _calm = PROCESSORS.write();
    let mut cluster = Cluster::over_s3(0, server, "sleep");
    cluster.more = "autoscale: {max: 3, sleep_after: 3s}\n".to_owned();
    // Only the moves and the drain write steps.
    cluster.configure_buckets("1h", &[("d", 3, Vec::new())], "d", None);
    edit(&cluster, |text| text.replace("buckets:\n", "buckets: join\n"));
    cluster.start();
    let nodes = ["a", "b", "c"].map(|machine| cluster.join(machine));
    must_have(&cluster, &["j1", "j2", "j3"]);
    let feed = |query: &str| crate::support::json(cluster.proxy, &format!("/changes/?{query}"));
    let cursor = wait_for("a cursor", || Some(feed("")?["cursor"].as_str()?.to_owned()));
    (0..20).for_each(|n| must_put(cluster.proxy, &format!("k{n}"), "value"));

    wait_for("the wish to sleep", || {
        cluster.order(&["autoscale"]).1.contains("wanted   0 (no requests)").then_some(())
    });
    for (at, node) in nodes.into_iter().enumerate() {
        must_put(cluster.proxy, &format!("k{}", 20 + at), "value");
        assert!(cluster.end_by_hand(node, Signal::TERM).success());
    }
    assert!(cluster.must_order(&["ctl", "status"]).contains("asleep"));

    cluster.join("d");
    for n in 0..23 {
        assert_eq!(must_get(cluster.proxy, &format!("k{n}")).as_deref(), Some("value"));
    }
    let changed = crate::support::json(cluster.proxy, &format!("/changes/?cursor={cursor}"));
    assert_eq!(changed.expect("an answer")["changes"].as_array().map(Vec::len), Some(23));
    must_put(cluster.proxy, "k0", "awake");
}

#[test]
fn one_replica_serves_with_the_level_available_and_the_others_catch_up() {
    let (mut cluster, memcached) = (Cluster::new(3), free_port());
    edit(&cluster, |text| text + "    consistency: available\n");
    cluster.arguments = vec!["--memcached".to_owned(), memcached.to_string()];
    cluster.start();
    cluster.arguments.clear();
    for key in ["changed", "deleted", "cached"] {
        must_put(cluster.proxy, &format!("{key}?w=3"), "old");
    }
    cluster.kill("n2");
    cluster.kill("n3");

    assert!(put(cluster.proxy, "changed", "new"));
    assert_eq!(text(cluster.proxy, "/values/changed"), "new");
    assert_eq!(http("DELETE", cluster.proxy, "/values/deleted", b"").expect("an answer").0, 204);
    let mut stream = TcpStream::connect(("127.0.0.1", memcached)).expect("a connection");
    stream.write_all(b"delete cached\r\n").expect("sent");
    assert_eq!(BufReader::new(stream).lines().next().expect("a line").expect("text"), "DELETED");
    assert_eq!(text(cluster.proxy, "/readyz"), "ready\n");
    let conditional = http_with("PUT", cluster.proxy, "/values/lock", "if-none-match: *\r\n", b"");
    assert_eq!(conditional.expect("an answer").0, 503, "it still needs a majority");

    cluster.start_by_hand("node", "n2");
    cluster.start_by_hand("node", "n3");
    // With `r=1`, a node asks only itself, and repairs nothing.
    for (port, _) in &cluster.nodes[1..] {
        let held = || ["changed?r=1", "deleted?r=1", "cached?r=1"].map(|key| must_get(*port, key));
        must_have(&cluster, &["n1", "n2", "n3"]);
        wait_for("the merge", || (held() == [Some("new".to_owned()), None, None]).then_some(()));
    }
}
