//! `tako ctl apply` and the port for probes, as the Helm chart uses them.

use std::fs;

use crate::{
    automatic::must_have,
    support::{Cluster, free_port, http, json, must_be_ready, must_get, must_put, tako, wait_for},
};

/// Starts a node with a port for probes, and returns the port.
fn start_with_probes(cluster: &mut Cluster, id: &str) -> u16 {
    let port = free_port();
    cluster.start_by_hand_with("node", id, &["--probe-listen", &format!("127.0.0.1:{port}")]);
    port
}

fn wait_for_probe(port: u16, status: u16, part: &str) {
    wait_for(&format!("the answer {status} `{part}`"), || {
        let (found, text) = http("GET", port, "/readyz", b"").ok()?;
        (found == status && String::from_utf8_lossy(&text).contains(part)).then_some(())
    });
}

#[test]
fn a_file_grows_and_shrinks_the_cluster_and_changes_its_settings() {
    let mut cluster = Cluster::new(4);
    let wanted = cluster.var().with_extension("wanted.yaml");
    let path = wanted.to_str().expect("text");
    cluster.configure("1s", 3);
    let three = fs::read_to_string(cluster.config()).expect("the file");
    cluster.configure("1s", 4);
    let four = fs::read_to_string(cluster.config()).expect("the file");
    cluster.configure("1s", 3);
    cluster.start();
    must_put(cluster.proxy, "key", "value");

    fs::write(&wanted, format!("{three}durability: os\n")).expect("written");
    let said = cluster.must_order(&["ctl", "apply", path]);
    assert!(said.contains("applies `durability` only when it starts"), "{said}");
    fs::write(&wanted, &three).expect("written");
    cluster.must_order(&["ctl", "apply", path]);

    fs::write(&wanted, format!("{four}history: 7d\n")).expect("written");
    let said = cluster.must_order(&["ctl", "apply", path, "--defer-new-nodes"]);
    assert!(said.contains("left for later; the settings have changed (history from "), "{said}");
    let status = json(cluster.coordinator, "/status").expect("a status");
    for (port, _) in &cluster.nodes[..3] {
        let node = json(*port, "/cluster").expect("a status");
        let has_it = node["epoch"] == status["epoch"]["number"];
        assert!(has_it || said.contains("does not have this configuration yet"), "{node}");
    }
    let probes = start_with_probes(&mut cluster, "n4");
    wait_for_probe(probes, 200, "ready");
    must_have(&cluster, &["n1", "n2", "n3"]);
    assert!(cluster.must_order(&["ctl", "apply", path]).contains("it has moved to 4 nodes"));
    must_have(&cluster, &["n1", "n2", "n3", "n4"]);
    assert!(cluster.must_order(&["ctl", "apply", path]).contains("matches the file already"));

    fs::write(&wanted, &three).expect("written");
    cluster.must_order(&["ctl", "apply", path, "--defer-new-nodes"]);
    must_have(&cluster, &["n1", "n2", "n3"]);
    assert_eq!(must_get(cluster.proxy, "key").as_deref(), Some("value"));

    fs::write(&wanted, three.replace("partitions: ", "partitions: 128 #")).expect("written");
    let (code, said) = cluster.order(&["ctl", "apply", path]);
    assert!(code == Some(2) && said.contains("the file says 128"), "{said}");

    cluster.nodes[2] = (free_port(), free_port());
    let outdated = cluster.layout("outdated", &[1, 2, 3]);
    let (code, said) = cluster.order(&["ctl", "apply", &outdated]);
    assert!(code == Some(4) && said.contains("n3 answers at"), "{said}");
    assert!(said.contains("tako ctl config"), "{said}");

    let node = format!("127.0.0.1:{}", cluster.nodes[0].0);
    let said = String::from_utf8(tako(&["ctl", "config", "-c", &node]).stderr).expect("text");
    assert!(said.contains("not that of a node or proxy"), "{said}");
}

#[test]
fn a_file_may_add_only_the_store_in_use_and_may_not_remove_it() {
    let cluster = Cluster::started(3);
    let without = fs::read_to_string(cluster.config()).expect("the file");
    let apply = |store: &str| {
        let path = cluster.var().with_extension("wanted.yaml");
        fs::write(&path, format!("{without}{store}\n")).expect("written");
        cluster.order(&["ctl", "apply", path.to_str().expect("text")])
    };
    let right = format!("store: file://{}/store", cluster.var().display());
    let (code, said) = apply(&format!("{right}x"));
    assert!(code == Some(2) && said.contains("the coordinator uses"), "{said}");
    let (code, said) = apply(&format!("{right}/"));
    assert!(code == Some(0) && said.contains("have changed (store)"), "{said}");
    let (code, said) = apply("");
    assert!(code == Some(2) && said.contains("the file has no store"), "{said}");
}

#[test]
fn a_refused_file_changes_nothing_and_a_late_failure_names_the_changed_settings() {
    let mut cluster = Cluster::new(4);
    cluster.configure("1s", 3);
    cluster.start();
    let apply = |cluster: &Cluster, nodes: &[usize], more: &[&str]| {
        let path = cluster.layout("wanted", nodes);
        let text = fs::read_to_string(&path).expect("the file");
        fs::write(&path, format!("{text}request_deadline: 20s\n")).expect("written");
        cluster.order(&[&["ctl", "apply", &path], more].concat())
    };
    let has_setting = |cluster: &Cluster| {
        cluster.must_order(&["ctl", "config"]).contains("request_deadline: 20s")
    };
    let must_refuse = |cluster: &Cluster, nodes: &[usize], code: i32, cause: &str| {
        let (found, said) = apply(cluster, nodes, &[]);
        assert!(!has_setting(cluster), "{said}");
        assert!(found == Some(code) && said.contains(cause), "{found:?} {said}");
    };

    // The file needs a move, and has an outdated address.
    let present = std::mem::replace(&mut cluster.nodes[2], (free_port(), free_port()));
    must_refuse(&cluster, &[1, 2, 3, 4], 4, "n3 answers at");
    cluster.kill("n3");
    must_refuse(&cluster, &[1, 2, 3, 4], 2, "another address");
    cluster.nodes[2] = present;
    cluster.kill("n2");
    must_refuse(&cluster, &[1, 4], 4, "the move is refused");

    // The move cannot end, because n4 does not run.
    for (id, (port, _)) in [("n2", cluster.nodes[1]), ("n3", cluster.nodes[2])] {
        cluster.start_by_hand("node", id);
        must_be_ready(port);
    }
    let (code, said) = apply(&cluster, &[1, 2, 3, 4], &["--timeout", "10s"]);
    assert!(code == Some(9) && said.contains("settings are in force already"), "{said}");
    assert!(has_setting(&cluster));
}

#[test]
fn a_restarted_node_is_ready_only_when_all_replicas_serve_and_a_dead_one_lags() {
    let mut cluster = Cluster::started(3);
    cluster.kill("n2");
    cluster.kill("n3");
    let probes = start_with_probes(&mut cluster, "n2");
    wait_for_probe(probes, 503, "2 of its replicas n1, n2, n3 serve");
    assert_eq!(http("GET", probes, "/healthz", b"").expect("an answer").0, 200);
    assert_eq!(http("GET", probes, "/cluster", b"").expect("an answer").0, 404);

    must_put(cluster.proxy, "key", "value");
    let lags = |proxy| -> Option<Vec<u64>> {
        json(proxy, "/cluster")?["nodes"]
            .as_array()?
            .iter()
            .map(|it| it["lag_seconds"].as_u64())
            .collect()
    };
    wait_for("the lag of n3", || lags(cluster.proxy).filter(|it| it[..2] == [0, 0] && 0 < it[2]));
    let metrics = http("GET", cluster.proxy, "/metrics", b"").expect("an answer").1;
    assert!(String::from_utf8_lossy(&metrics).contains("tako_peer_lag_seconds{node=\"n3\"}"));

    cluster.start_by_hand("node", "n3");
    wait_for_probe(probes, 200, "ready");
    wait_for("the end of the lag", || lags(cluster.proxy).filter(|it| *it == [0; 3]));
}
