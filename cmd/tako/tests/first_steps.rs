//! The README's first steps with the real program. The long suite in `process/` has all other tests of it.

#[path = "process/support.rs"]
#[expect(dead_code, reason = "the long suite uses the rest")]
mod support;

use serde_json::{Value, json};

use crate::support::{Cluster, http, must_get, must_put, wait_for};

/// Posts a script, again while the cluster is too busy for it, and returns its rows.
fn rows(cluster: &Cluster, script: &str) -> Value {
    let body = wait_for(script, || {
        let (status, body) = http("POST", cluster.proxy, "/sql/shop", script.as_bytes()).ok()?;
        assert!(matches!(status, 200 | 503 | 504), "{status}: {}", String::from_utf8_lossy(&body));
        (status == 200).then_some(body)
    });
    serde_json::from_slice::<Value>(&body).expect("JSON")["rows"].take()
}

#[test]
fn a_cluster_keeps_a_value_and_a_row_until_its_next_start() {
    let mut cluster = Cluster::started(3);
    must_put(cluster.proxy, "greeting", "hello");
    rows(&cluster, "CREATE TABLE IF NOT EXISTS books AS SELECT 'Dune' AS title");
    assert!(cluster.stop().success(), "{}", cluster.launcher_log());

    cluster.start();
    assert_eq!(must_get(cluster.proxy, "greeting").as_deref(), Some("hello"));
    assert_eq!(rows(&cluster, "SELECT title FROM books"), json!([["Dune"]]));
}
