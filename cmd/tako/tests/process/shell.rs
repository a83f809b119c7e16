//! Clients of SQL with a real cluster: the shell in a pipe and in a terminal, Python, and Rust.

mod scripts;

use std::{fs, os::unix::process::CommandExt as _, path::Path, process::Command};

use serde_json::{Value, json};
use tako_node_core::client::Client;
use tako_segments::{Query, SqlClient, SqlValue};

use crate::{
    memcached::{clients, must_run},
    support::Cluster,
};

#[test]
fn the_commands_of_troughs_shell_and_the_new_ones_run_from_standard_input() {
    let cluster = Cluster::started(1);
    let folder = tempfile::tempdir().expect("a folder");
    let file = |name: &str| folder.path().join(name);
    let run = |arguments: &[&str], input: &str| {
        fs::write(file("input"), input).expect("written");
        let mut shell = Command::new(env!("CARGO_BIN_EXE_tako"));
        shell
            .arg0("trough-shell")
            .args(["-u", &format!("127.0.0.1:{}", cluster.proxy)])
            .args(arguments);
        let done = shell
            .current_dir(&folder)
            .stdin(fs::File::open(file("input")).expect("there"))
            .output()
            .expect("it runs");
        (done.status.code(), String::from_utf8([done.stdout, done.stderr].concat()).expect("text"))
    };
    fs::write(file("schema.sql"), "\u{feff}CREATE TABLE pages (\r\nurl UNIQUE, status);\r\n")
        .expect("written");
    fs::write(
        file("my rows.sql"),
        "INSERT INTO pages\nSELECT 'b', 404; -- gone\nINSERT INTO pages VALUES ('c', NULL);",
    )
    .expect("written");
    let session = [
        ("help shred", "SHRED DATABASE"),
        ("REGISTER SCHEMA Crawl schema.sql", "registered Crawl"),
        ("show schemas", "| Crawl   |"),
        ("show schema Crawl", "url UNIQUE"),
        ("connect Crawl-1\ninsert into pages values ('a,\"', 200)", "1 row changed"),
        ("connect 'Crawl 2'\ninfile my rows.sql", "2 rows changed"),
        ("begin\ndelete from pages\nrollback\nselect * from pages", "| c   | <null> |"),
        ("select * from pages where 0", "<no results>"),
        (
            "create table links (url REFERENCES pages (url) ON DELETE CASCADE)\ninsert into links values ('b')",
            "1 row",
        ),
        (
            "pragma foreign_keys = off\nreplace into pages values ('b', 404)\nselect * from links",
            "| b   |",
        ),
        ("show tables", "| pages |"),
        ("show create table PAGES", "CREATE TABLE pages"),
        ("export copy.db\nshow segments", "| Crawl 2 |\n| Crawl-1 |"),
        ("show databases matching -\\d", "+\n| Crawl-1 |\n+"),
        ("connect matching ^Crawl\nshow connections", "| Crawl 2 |\n| Crawl-1 |"),
        ("select status from pages", "3 rows from 2 databases"),
        ("reduce select sum(status) as sum from results\nexport sum.csv", "| 604 |"),
        ("promote", "Crawl-1.sqlite"),
        ("release", "released Crawl-1"),
        ("shred segment 'Crawl 2'", "deleted Crawl 2"),
        (
            "format pretty\nformat\nselect 9e999 as x",
            "PRETTY\n[\n  {\n    \"segment\": \"Crawl-1\",\n    \"x\": 9e999",
        ),
        ("format csv\nselect url from pages\nbye\nnonsense", "segment,url\nCrawl-1,\"a,\"\"\"\n"),
    ];
    let (code, said) = run(&["-w", "-s", "Crawl"], &session.map(|it| it.0).join("\n"));
    assert_eq!(code, Some(0), "{said}");
    session.iter().fold(said.as_str(), |rest, (command, expected)| {
        rest.split_once(expected).unwrap_or_else(|| panic!("{command}: no {expected} in\n{said}")).1
    });
    assert_eq!(fs::read_to_string(file("sum.csv")).expect("saved"), "sum\n604\n");
    assert!(fs::read(file("copy.db")).expect("saved").starts_with(b"SQLite format 3"));

    for (arguments, input, code, says) in [
        (&["Crawl-1"][..], "delete from pages", 2, "read-only"),
        (&["Crawl-1"], "with x as (select 1) delete from pages", 2, "may only read"),
        (&["-w", "Crawl-1", "gone"], "delete from pages", 2, "needs one"),
        (&["-w", "Crawl-1"], "begin\ndelete from pages", 2, "COMMIT is missing"),
        (&["-w", "Crawl-1"], "select wrong\ndelete from pages", 2, "no such column"),
        (&["-w", "Crawl-1"], "savepoint a; delete from pages;", 2, "needs BEGIN"),
        (&["Crawl-1", "gone"], "select 1", 1, "database gone: there is no database"),
    ] {
        let (found, said) = run(arguments, input);
        assert!(found == Some(code) && said.contains(says), "{input}: {found:?} {said}");
    }
    let (_, rows) = run(&["Crawl-1", "-f", "json", "-c", "select status from pages"], "");
    assert_eq!(rows.parse::<Value>().ok(), Some(json!([{"status": 200}])));
}

#[test]
#[ignore = "needs the clients of tests/clients/install"]
fn python_reads_segments_and_the_shell_works_in_a_terminal() {
    let tools = clients();
    let cluster = Cluster::started(1);
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for (script, arguments) in
        [("segments.py", None), ("terminal.py", Some(env!("CARGO_BIN_EXE_tako")))]
    {
        let mut python = Command::new(tools.join("python/bin/python"));
        python
            .env("PYTHONPATH", root.join("node-core/client/python"))
            .arg("-B")
            .arg(root.join("tests/clients/python").join(script));
        must_run(script, python.args(arguments).arg(cluster.proxy.to_string()));
    }
}

#[test]
fn the_rust_client_repeats_a_write_and_reduces_after_a_node_is_killed() {
    let cluster = Cluster::started(3);
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let client = Client::connect([format!("127.0.0.1:{}", cluster.coordinator)])
            .await
            .expect("connected");
        let sql = SqlClient::new(&client);
        for is_whole in [true, false] {
            for n in 0..12 {
                let insert =
                    Query::new("CREATE TABLE t (n, x); INSERT INTO t VALUES (?, ?) RETURNING x");
                let insert = insert.bind(n).bind(vec![0, 255]).idempotency_key("first");
                let id = format!("s{n}");
                let table = match sql.run(&id, insert.clone()).await {
                    Err(_) if !is_whole => sql.run(&id, insert).await,
                    table => table,
                };
                let table = table.expect("committed");
                assert_eq!(
                    (table.changes, table.rows),
                    (1, vec![vec![SqlValue::Blob(vec![0, 255])]])
                );
            }
            if is_whole {
                cluster.kill("n2");
            }
            let sum =
                sql.run_matching("^s", "SELECT n FROM t", Some("SELECT sum(n) FROM results")).await;
            let (table, report) = sum.expect("two nodes are there");
            assert_eq!((table.rows, report.segments), (vec![vec![SqlValue::Integer(66)]], 12));
        }
        client.close().await;
    });
}
