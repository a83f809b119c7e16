//! The small features that Vinz Clortho, kumofs and the first Tako had: joining at any node, claims, a proxy's cache,
//! and a profile.

use std::process::{Command, Stdio};

use rustix::process::Signal;

use crate::{
    automatic::must_have,
    support::{
        Cluster, free_port, http, json, must_be_ready, must_end, must_get, must_put, wait_for,
    },
};

fn text(method: &str, port: u16, path: &str, body: &str) -> (u16, String) {
    let (status, body) = http(method, port, path, body.as_bytes()).expect("an answer");
    (status, String::from_utf8_lossy(&body).into_owned())
}

fn http_port(cluster: &Cluster, id: &str) -> u16 {
    let nodes = json(cluster.proxy, "/cluster").expect("the cluster")["nodes"].take();
    let node = nodes
        .as_array()
        .and_then(|all| all.iter().find(|node| node["id"] == id))
        .expect("the node");
    node["http"]
        .as_str()
        .and_then(|address| address.rsplit_once(':')?.1.parse().ok())
        .expect("a port")
}

/// Claims so many partitions, and waits until the node holds about as many.
fn claim(port: u16, wanted: u32) {
    wait_for("a cluster at rest", || {
        (text("PUT", port, "/admin/claim", &format!("{wanted}\n")).0 == 200).then_some(())
    });
    wait_for("the claimed partitions", || {
        let held: u32 = text("GET", port, "/admin/claim", "").1.parse().expect("a number");
        (held.abs_diff(wanted) <= 1 && json(port, "/cluster")?["migration"].is_null()).then_some(())
    });
}

#[test]
fn nodes_join_at_any_node_and_claim_partitions() {
    let mut cluster = Cluster::new(2);
    cluster.partitions = 16;
    cluster.configure_buckets("1s", &[("d", 1, vec![&[1], &[2]])], "d", None);
    cluster.start();
    (0..20).for_each(|n| must_put(cluster.proxy, &format!("k{n}"), "value"));
    let (http, rpc) = cluster.nodes[0];
    for wrong in ["many", "0", "17"] {
        assert_eq!(text("PUT", http, "/admin/claim", wrong).0, 400);
    }
    assert_eq!(text("GET", cluster.proxy, "/admin/claim", "").0, 404);
    claim(http, 4);

    let joined = cluster.join_at("a", rpc);
    must_have(&cluster, &["j1", "n1", "n2"]);
    claim(http_port(&cluster, "j1"), 10);
    // It keeps its claim and its coordinators, although the node of its argument is gone.
    let weight = |cluster: &Cluster| {
        let buckets = json(cluster.proxy, "/cluster").expect("the cluster")["buckets"].take();
        let found = buckets.as_array().and_then(|all| all.iter().find(|it| it["name"] == "j1"));
        found.and_then(|bucket| bucket["weight"].as_f64()).expect("a weight")
    };
    let claimed = wait_for("the new weight", || Some(weight(&cluster)).filter(|it| 1.5 < *it));
    cluster.end_by_hand(joined, Signal::KILL);
    cluster.join_at("a", free_port());
    (0..20).for_each(|n| {
        assert_eq!(must_get(cluster.proxy, &format!("k{n}")).as_deref(), Some("value"))
    });

    cluster.join_at("b", http);
    must_have(&cluster, &["j1", "j2", "n1", "n2"]);
    assert_eq!(weight(&cluster), claimed);
}

#[test]
fn a_node_that_joined_at_another_node_returns_at_a_new_port_and_keeps_its_coordinators() {
    let mut cluster = Cluster::started(2);
    let (_, rpc) = cluster.nodes[0];
    let mut joined = cluster.join_at("a", rpc);
    must_have(&cluster, &["j1", "n1", "n2"]);
    let store = cluster.var().join("store").display().to_string();
    // The node of its argument still runs at first, and is gone the second time.
    for argument in [rpc, free_port()] {
        cluster.end_by_hand(joined, Signal::KILL);
        let port = free_port();
        cluster.arguments =
            ["--store", &store, "--port", &port.to_string()].map(String::from).into();
        joined = cluster.join_at("a", argument);
        must_be_ready(port);
        wait_for("its new port", || (http_port(&cluster, "j1") == port).then_some(()));
    }
    let ticket = std::fs::read_to_string(cluster.config().with_file_name("a/join/1/ticket.json"));
    let ticket = ticket.expect("a ticket");
    assert!(ticket.contains(&format!(":{}\"", cluster.coordinator)), "{ticket}");
}

#[test]
fn a_node_with_another_rpc_port_names_the_one_that_its_folder_has() {
    let mut cluster = Cluster::started(2);
    let joined = cluster.join("a");
    must_have(&cluster, &["j1", "n1", "n2"]);
    cluster.end_by_hand(joined, Signal::KILL);
    cluster.arguments = vec!["--rpc-port".to_owned(), free_port().to_string()];
    cluster.join_at("a", free_port());
    wait_for("the warning", || {
        let log = std::fs::read_to_string(cluster.var().join("log/machine-a.log")).ok()?;
        log.contains("to start j1 instead, leave out --rpc-port").then_some(())
    });
}

#[test]
fn a_proxys_cache_saves_bytes_and_is_never_stale() {
    let cluster = Cluster::started(3);
    let (port, coordinator) = (free_port(), format!("127.0.0.1:{}", cluster.coordinator));
    let mut proxy = Command::new(&cluster.program);
    proxy.args([
        "proxy",
        "--id",
        "p2",
        "--cache",
        "8MiB",
        "--stop-with-parent",
        "--coordinator",
        &coordinator,
    ]);
    proxy.args(["--port", &port.to_string(), "--var"]).arg(cluster.var());
    let mut proxy = proxy.stdin(Stdio::piped()).stderr(Stdio::null()).spawn().expect("it starts");
    must_be_ready(port);
    for letter in ["a", "b"] {
        let value = letter.repeat(100_000);
        must_put(cluster.proxy, "key", &value);
        wait_for("a hit", || {
            assert!(must_get(port, "key") == Some(value.clone()));
            let metrics = text("GET", port, "/metrics", "").1;
            (!metrics.contains("\ntako_proxy_cache_saved_bytes_total 0\n")).then_some(())
        });
    }
    assert_eq!(text("DELETE", cluster.proxy, "/values/key", "").0, 204);
    assert_eq!(must_get(port, "key"), None);
    drop(proxy.stdin.take());
    must_end(&mut proxy);
}

#[test]
fn push_writes_as_put_does_and_a_profile_names_the_code_that_ran() {
    let cluster = Cluster::started(1);
    let port = cluster.nodes[0].0;
    assert_eq!(text("PUSH", port, "/store/key", "value").0, 200);
    assert_eq!(text("GET", port, "/store/key", ""), (200, "value".to_owned()));
    assert_eq!(text("GET", port, "/debug/pprof/profile?seconds=0", "").0, 400);
    wait_for("a profile with samples", || {
        std::thread::scope(|scope| {
            let profile = scope.spawn(|| http("GET", port, "/debug/pprof/profile?seconds=1", b""));
            while !profile.is_finished() {
                must_put(port, "key", "value");
            }
            // On a busy machine, the first reading of the symbols can outlast a request.
            let (status, profile) = profile.join().expect("no panic").ok()?;
            let profile = String::from_utf8_lossy(&profile);
            (status == 200 && profile.contains("tako_gateway::")).then_some(())
        })
    });
}
