//! The commands for the past of segments, on a cluster of real processes: the shell's, and `tako ctl`.

use serde_json::json;

use crate::{
    schema::sql,
    support::{Cluster, http, tako},
};

/// Runs commands in the shell. Returns its rows as CSV, and its messages.
fn shell(cluster: &Cluster, segment: &str, commands: &[&str]) -> (String, String) {
    let url = format!("127.0.0.1:{}", cluster.proxy);
    let mut arguments = vec!["sql", "-w", "-f", "csv", "--url", &url, segment];
    arguments.extend(commands.iter().flat_map(|command| ["-c", command]));
    let done = tako(&arguments);
    let [rows, messages] =
        [done.stdout, done.stderr].map(|it| String::from_utf8(it).expect("text"));
    (rows.replace('\n', " "), messages)
}

#[test]
fn the_shell_reads_the_past_branches_and_undoes_a_mistake() {
    let cluster = Cluster::started(1);
    // A line that begins with the word of a command can still be SQL.
    let create = "CREATE TABLE\nhistory (\nat,\nbranch);\nINSERT INTO history VALUES (1, 2);";
    let read = "SELECT at FROM history";
    shell(&cluster, "shop", &[create, "MARK good", "UPDATE history SET at = 0;"]);
    let (rows, messages) = shell(
        &cluster,
        "shop",
        &["AT good", read, "BRANCH 'shop copy'", "at now", read, "HISTORY"],
    );
    assert!(
        rows.starts_with("at 1 at 0 time,cause 2") && rows.contains("Z,mark good "),
        "{rows}{messages}"
    );
    assert_eq!(shell(&cluster, "shop copy", &[read]).0, "at 1 ");
    assert!(shell(&cluster, "shop", &["AT good", "DELETE FROM history;"]).1.contains("AT NOW"));
    assert!(shell(&cluster, "shop", &["AT 2026-11-21 17:00"]).1.contains("no zone"));

    let (rows, messages) = shell(&cluster, "shop", &["RESTORE AT good", read]);
    let undo =
        messages.split("; ").nth(1).and_then(|it| it.split(" undoes").next()).expect(&messages);
    assert_eq!((rows, shell(&cluster, "shop", &[undo, read]).0), ("at 1 ".into(), "at 0 ".into()));
    assert!(
        shell(&cluster, "shop", &["SHRED DATABASE shop", "RESTORE AT good"]).1.contains("no mark")
    );
}

#[test]
fn one_segment_comes_back_from_a_backup_and_history_can_be_turned_off_and_on() {
    let cluster = Cluster::started(3);
    let store = cluster.var().join("store");
    let store = store.to_str().expect("a plain name");
    // A run with an index, a short one with patches of its pages, and more patches in the head.
    let many = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 3000)";
    sql(
        &cluster,
        "shop",
        &format!(
            "CREATE TABLE IF NOT EXISTS t AS {many} SELECT 0 AS n, randomblob(1800) AS filler FROM n"
        ),
    );
    for every in [2, 700] {
        sql(&cluster, "shop", &format!("UPDATE t SET n = n + 5 WHERE rowid % {every} = 0"));
    }
    let file =
        |id: &str| http("GET", cluster.proxy, &format!("/segments/{id}"), b"").expect("an answer");
    let before = file("shop");
    cluster.must_order(&["ctl", "backup", "create", "night", "--store", store]);
    sql(&cluster, "shop", "DELETE FROM t");
    let restore = |more: &[&str]| {
        cluster.order(
            &[&["ctl", "restore", "--store", store, "--snapshot", "night", "--segment"], more]
                .concat(),
        )
    };
    assert_eq!(restore(&["shop", "--as", "copy"]).0, Some(0));
    assert_eq!(sql(&cluster, "shop", "SELECT count(*) FROM t"), json!([[0]]));
    assert_ne!(restore(&["shop", "--as", "copy"]).0, Some(0));
    assert_eq!((restore(&["shop"]).0, restore(&["other"]).0), (Some(0), Some(3)));
    assert!(file("shop") == before && file("copy") == before);

    assert_eq!(http("DELETE", cluster.proxy, "/segments/copy", b"").expect("an answer").0, 204);
    cluster.must_order(&["ctl", "deactivate"]);
    assert_eq!(String::from_utf8_lossy(&file("?deleted").1).matches("copy").count(), 0);
    assert!(file("shop") == before);
    cluster.kill("n3");
    let (code, said) = cluster.order(&["ctl", "activate"]);
    assert!(code == Some(4) && said.contains("n3 does not answer"), "{said}");
    let (code, said) = cluster.order(&["ctl", "deactivate"]);
    assert!(code == Some(4) && said.contains("nothing was changed"), "{said}");
}
