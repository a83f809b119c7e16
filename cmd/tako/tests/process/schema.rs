//! `tako schema apply` on a cluster of real processes.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

use serde_json::{Value, json};

use crate::{
    outage::{Fault, Outage},
    support::{Cluster, PROCESSORS, http, must_end, tako, wait_for},
};

const SEGMENTS: usize = 150;

/// Returns the rows of a script.
pub(crate) fn sql(cluster: &Cluster, path: &str, script: &str) -> Value {
    wait_for(script, || {
        match http("POST", cluster.proxy, &format!("/sql/{path}"), script.as_bytes()).ok()? {
            (200, body) => {
                Some(serde_json::from_slice::<Value>(&body).expect("JSON")["rows"].take())
            }
            (503, _) => None,
            (status, body) => panic!("{script}: {status} {}", String::from_utf8_lossy(&body)),
        }
    })
}

fn apply(cluster: &Cluster, folder: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(&cluster.program);
    command.args([
        "schema",
        "apply",
        "--output",
        "json",
        "--url",
        &format!("127.0.0.1:{}", cluster.proxy),
    ]);
    command.args(arguments).arg(folder).stdout(Stdio::piped());
    command
}

/// The exit code and the report.
fn applied(cluster: &Cluster, folder: &Path, arguments: &[&str]) -> (Option<i32>, Value) {
    let done = apply(cluster, folder, arguments).output().expect("it runs");
    (done.status.code(), serde_json::from_slice(&done.stdout).unwrap_or_default())
}

fn create(cluster: &Cluster, count: usize) {
    let script = "CREATE TABLE runs (n); CREATE TABLE parent (id INTEGER PRIMARY KEY); \
        CREATE TABLE child (id REFERENCES parent ON DELETE CASCADE); INSERT INTO parent VALUES (1); INSERT INTO child VALUES (1)";
    (0..count).for_each(|n| drop(sql(cluster, &format!("shop/{n:03}"), script)));
}

#[test]
fn each_script_runs_once_although_runs_and_a_node_are_killed() {
    let _busy = PROCESSORS.read();
    let (cluster, folder) = (Cluster::started(3), tempfile::tempdir().expect("a folder"));
    create(&cluster, SEGMENTS);
    sql(&cluster, "shopping", "CREATE TABLE other (x)");
    let folder = folder.path();
    for n in 1..=4 {
        fs::write(
            folder.join(format!("00{n}_count.sql")),
            format!("INSERT INTO runs VALUES ({n}) -- once"),
        )
        .expect("written");
    }
    // As Drizzle and Prisma write it. With foreign keys, it would delete the children.
    let rebuild = "PRAGMA foreign_keys=OFF;--> statement-breakpoint\r\nBEGIN;\r\n\
        CREATE TABLE new (id INTEGER PRIMARY KEY, name);\r\nINSERT INTO new SELECT id, 'x' FROM parent;\r\n\
        DROP TABLE parent;\r\nALTER TABLE new RENAME TO parent;\r\nCOMMIT;\r\nPRAGMA foreign_keys=ON;\r\nDELETE FROM runs WHERE n = 0";
    fs::write(folder.join("005_rebuild.sql"), rebuild).expect("written");
    let prefix = ["--prefix", "shop/"];
    let (_, planned) = applied(&cluster, folder, &["--prefix", "shop/", "--dry-run"]);
    assert_eq!((&planned["behind"], &planned["migrated"]), (&json!(SEGMENTS), &json!(0)));

    let begun =
        |id| wait_for(id, || (sql(&cluster, id, "SELECT 1 FROM runs") != json!([])).then_some(()));
    let mut killed = apply(&cluster, folder, &prefix).spawn().expect("it starts");
    begun("shop/010");
    killed.kill().expect("it runs or has ended");
    must_end(&mut killed);
    let mut both = [(); 2].map(|()| apply(&cluster, folder, &prefix).spawn().expect("it starts"));
    begun("shop/050");
    cluster.kill("n2");
    assert_eq!(both.each_mut().map(|run| run.wait().expect("it ends").code()), [Some(0); 2]);

    let state = "SELECT (SELECT group_concat(n) FROM runs) AS runs, count(*) AS rows FROM child, parent WHERE name = 'x'";
    let reduce = "SELECT runs, rows, count(*) FROM results GROUP BY 1, 2";
    let all =
        sql(&cluster, "?prefix=shop/&strict", &json!({"sql": state, "reduce": reduce}).to_string());
    assert_eq!(all, json!([["1,2,3,4", 1, SEGMENTS]]));
    assert_eq!(sql(&cluster, "shopping", "SELECT name FROM sqlite_schema"), json!([["other"]]));
}

#[test]
fn a_script_whose_answer_is_lost_counts_for_its_run() {
    let (cluster, folder) = (Cluster::started(1), tempfile::tempdir().expect("a folder"));
    create(&cluster, 2);
    fs::write(folder.path().join("1_count.sql"), "INSERT INTO runs VALUES (1)").expect("written");
    let outage = Outage::before(cluster.proxy, &[("foreign_keys=off", Fault::OutcomeUnknown)]);

    let path = folder.path().to_str().expect("a plain name");
    let done =
        tako(&["schema", "apply", "--prefix=shop/", "--format=json", "-u", &outage.url, path]);

    let report: Value = serde_json::from_slice(&done.stdout).unwrap_or_default();
    assert!(outage.is_over() && report["migrated"] == 2, "{done:?}");
    assert_eq!(sql(&cluster, "shop/000", "SELECT n FROM runs"), json!([[1]]));
}

#[test]
fn a_run_stops_early_on_failures_and_a_failed_script_changes_nothing() {
    let (cluster, folder) = (Cluster::started(1), tempfile::tempdir().expect("a folder"));
    create(&cluster, 40);
    let (folder, prefix) = (folder.path(), ["--prefix", "shop/", "--parallel", "2"]);
    let fails = |script: &str, cause: &str, counts: std::ops::Range<usize>| {
        fs::write(folder.join("2_next.sql"), script).expect("written");
        let (code, report) = applied(&cluster, folder, &prefix);
        let failed = report["failed"].as_object().expect("a report");
        assert!(code == Some(1) && counts.contains(&failed.len()), "{report}");
        assert!(failed.values().all(|error| error.to_string().contains(cause)), "{report}");
    };
    fs::write(folder.join("1_first.sql"), "CREATE TABLE IF NOT EXISTS runs (n)").expect("written");
    fails("INSERT INTO runs VALUES (1);\n\nSELEC 1", "2_next.sql, line 3", 1..2);
    fails("INSERT INTO runs VALUES (1); DELETE FROM parent", "foreign keys", 1..2);
    assert_eq!(sql(&cluster, "shop/000", "SELECT count(*) FROM runs, parent"), json!([[0]]));
    (1..40).for_each(|n| drop(sql(&cluster, &format!("shop/{n:03}"), "CREATE TABLE taken (x)")));
    fails("CREATE TABLE taken (x)", "already exists", 10..12);

    let (code, made) = applied(&cluster, folder, &["--segment", "shop/new"]);
    assert_eq!((code, &made["migrated"]), (Some(0), &json!(1)));
    fs::write(folder.join("1_first.sql"), "CREATE TABLE changed (n)").expect("written");
    let (code, changed) = applied(&cluster, folder, &["--segment", "shop/new"]);
    assert!(
        code == Some(1) && changed.to_string().contains("has changed since it ran"),
        "{changed}"
    );
    assert_eq!(applied(&cluster, folder, &["--prefix", "none/"]).0, Some(3));
}

#[test]
fn the_files_of_other_tools_run_without_their_parts_that_undo_and_past_broken_segments() {
    let (cluster, folder) = (Cluster::started(1), tempfile::tempdir().expect("a folder"));
    create(&cluster, 14);
    let (folder, prefix) = (folder.path(), ["--prefix", "shop/"]);
    let add = |name: &str, up: &str| {
        let text = format!("-- +goose Up\n{up};\n-- +goose Down\nDROP TABLE runs;\n");
        fs::write(folder.join(name), text).expect("written");
    };
    let outcome = |arguments: &[&str]| {
        let (code, report) = applied(&cluster, folder, arguments);
        (code, report["migrated"].as_u64(), report["failed"].as_object().map(|all| all.len()))
    };
    add("V1.9__a.sql", "INSERT INTO runs VALUES (1)");
    add("V1.10__b.sql", "INSERT INTO runs VALUES (2)");
    assert_eq!(outcome(&prefix), (Some(0), Some(14), Some(0)));

    sql(&cluster, "shop/013", "DELETE FROM tako_migrations WHERE name = 'V1.9__a.sql'");
    add("V2__c.sql", "INSERT INTO runs VALUES (3)");
    assert_eq!(outcome(&prefix), (Some(1), Some(13), Some(1)));
    assert_eq!(sql(&cluster, "shop/000", "SELECT n FROM runs"), json!([[1], [2], [3]]));

    add("V3__d.sql", "CREATE TABLE taken (x)");
    // A script that has changed since it ran stops a run, also for a segment that could take it.
    add("V2__c.sql", "INSERT INTO runs VALUES (4)");
    sql(&cluster, "shop/new", "CREATE TABLE runs (n)");
    assert_eq!(outcome(&prefix), (Some(1), Some(0), Some(14)));
    add("V2__c.sql", "INSERT INTO runs VALUES (3)");

    (0..11).for_each(|n| drop(sql(&cluster, &format!("shop/{n:03}"), "CREATE TABLE taken (x)")));
    assert_eq!(outcome(&prefix), (Some(1), Some(0), Some(2)));
    assert_eq!(outcome(&["--prefix", "shop/", "--keep-going"]), (Some(1), Some(3), Some(12)));

    add("V4__e.sql", "-- +goose ENVSUB ON\nDELETE FROM runs");
    assert_eq!(outcome(&prefix).0, Some(2));
}
