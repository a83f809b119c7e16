//! Tests that try every route with each token, an unknown option, each condition, and headers that it does not read.
//! `routes.txt` has the requests, and says what each route takes.

use std::{collections::BTreeSet, net::SocketAddr};

use axum::Router;
use serde_json::json;
use tako_gateway::{Access, GatewayOptions, Hosts, guarded, route_names};
use tempfile::TempDir;
use tokio::net::TcpListener;

use crate::{
    access::{bearer, line},
    common::{Answer, Client, Place, eventually},
    signed::{entry, new_key, signed_by},
    sql::ok,
};

const LONG_AGO: &str = "Sun, 06 Nov 1994 08:49:37 GMT";

/// One method of a line of `routes.txt`.
#[derive(Debug)]
struct Sample {
    route: &'static str,
    port: &'static str,
    method: &'static str,
    target: &'static str,
    tokens: Vec<&'static str>,
    options: &'static str,
    conditions: &'static str,
    header: &'static str,
    body: &'static str,
}

fn samples() -> Vec<Sample> {
    let mut samples = Vec::new();
    for line in include_str!("routes.txt").lines().filter(|line| !line.starts_with('#')) {
        let columns: Vec<_> = line.split('|').map(str::trim).chain(["", ""]).collect();
        let words: Vec<_> = columns[0].split(' ').collect();
        samples.extend(words[1].split(',').map(|method| Sample {
            route: columns[0],
            port: words[0],
            method,
            target: columns[1],
            tokens: columns[2].split(' ').collect(),
            options: columns[3],
            conditions: columns[4],
            header: columns[5],
            body: columns[6],
        }));
    }
    samples
}

/// A node with data, and the port of a coordinator whose handlers answer all with 200.
struct Site {
    place: Place,
    coordinator: SocketAddr,
}

impl Site {
    async fn with(options: GatewayOptions) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let coordinator = listener.local_addr().expect("its address");
        let routes = guarded(Router::new().fallback(async || "done"), Hosts::default());
        tokio::spawn(async { axum::serve(listener, routes).await });
        let site = Self { place: Place::with(options).await, coordinator };
        for (path, body) in [
            ("/values/shop1", "old"),
            ("/store/shop1", "old"),
            ("/sql/shop1", "CREATE TABLE t (x)"),
            ("/segments/shop1?mark=empty", ""),
            ("/sql/shop1", "INSERT INTO t VALUES (1)"),
        ] {
            let answer = site.place.ask("POST", path, &bearer("root"), body.as_bytes()).await;
            assert_eq!(answer.status, 200, "{path}: {}", answer.text());
        }
        site
    }

    /// Sends a sample with one more option and header, either of which may be empty.
    async fn send(&self, sample: &Sample, option: &str, header: &str) -> Answer {
        let address = match sample.port {
            "Main" => self.place.address,
            "Manager" => self.place.trough[0],
            "Reader" => self.place.trough[1],
            "Writer" => self.place.trough[2],
            _ => self.coordinator,
        };
        let mut target = sample.target.to_owned();
        if !option.is_empty() {
            target.push(if target.contains('?') { '&' } else { '?' });
            target.push_str(option);
        }
        let mut head = format!("{} {target} HTTP/1.1\r\nHost: t\r\n", sample.method);
        for header in [sample.header, header].into_iter().filter(|it| !it.is_empty()) {
            head += &format!("{}\r\n", header.trim_end());
        }
        let (mut client, body) = (Client::to(address).await, sample.body);
        client.send(format!("{head}Content-Length: {}\r\n\r\n{body}", body.len()).as_bytes()).await;
        client.answer_to(sample.method).await
    }

    /// Checks that the request gets 400, with an error that has `name`.
    async fn refuses(&self, sample: &Sample, option: &str, header: &str, name: &str) {
        let answer = self.send(sample, option, header).await;
        let text = String::from_utf8_lossy(&answer.body).to_lowercase();
        let is_named = sample.method == "HEAD" || text.contains(&name.to_lowercase());
        let status = answer.status;
        assert!(status == 400 && is_named, "{sample:?} {option}{header}: {status} {text}");
    }

    /// Everything that a sample could change.
    async fn data(&self) -> Vec<String> {
        let marks = self.place.get("/segments/shop1?history").await.json()["marks"].to_string();
        let mut data = vec![marks];
        for path in [
            "/values/?values=true",
            "/store/shop1",
            "/schemas/",
            "/sql/?match=.&format=csv&sql=SELECT+*+FROM+t",
        ] {
            data.push(self.place.get(path).await.text().to_owned());
        }
        data
    }
}

#[test]
fn every_route_has_a_sample() {
    let sampled: BTreeSet<_> = samples().iter().map(|sample| sample.route.to_owned()).collect();
    let routes: BTreeSet<_> = route_names().into_iter().collect();
    let unmatched: Vec<_> = sampled.symmetric_difference(&routes).collect();
    assert!(unmatched.is_empty(), "{unmatched:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_admits_the_tokens_that_it_did_before_and_no_others() {
    let (folder, key) = (TempDir::new().expect("a folder"), new_key());
    let of_file = [
        ("shop", "scopes: [read, write], prefixes: [shop]"),
        ("other", "scopes: [read, write], prefixes: [other]"),
        ("reader", "scopes: [read]"),
        ("writer", "scopes: [write]"),
        ("eye", "scopes: [monitor]"),
        ("root", "scopes: [admin]"),
    ];
    let [tokens, issuers] = ["tokens", "issuers"].map(|name| folder.path().join(name));
    std::fs::write(&tokens, of_file.map(|(name, rest)| line(name, rest)).concat())
        .expect("written");
    std::fs::write(&issuers, entry("app", &key, "")).expect("written");
    let access = Access::open_with(&tokens, Some(&issuers)).expect("tokens");
    let site = Site::with(GatewayOptions { access: Some(access), ..Default::default() }).await;
    let mut clients = of_file.map(|(name, _)| (name, bearer(name))).to_vec();
    clients.extend([
        ("none", String::new()),
        ("unknown", bearer("unknown")),
        ("signed", bearer(&signed_by(&key, &json!({})))),
        ("signed-reader", bearer(&signed_by(&key, &json!({"scope": "read"})))),
        ("signed-other", bearer(&signed_by(&key, &json!({"sub": "shop10"})))),
    ]);
    for sample in samples() {
        for (name, header) in &clients {
            let status = site.send(&sample, "", header).await.status;
            let is_admitted = sample.tokens == ["all"] || sample.tokens.contains(name);
            let refusal = if ["none", "unknown"].contains(name) { 401 } else { 403 };
            let expected = (!is_admitted).then_some(refusal);
            let got = [401, 403].contains(&status).then_some(status);
            assert_eq!(got, expected, "{name}: {sample:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_refuses_an_unknown_option_but_probes_and_cache_busters_work() {
    let site = Site::with(GatewayOptions::default()).await;
    let before = site.data().await;
    for sample in samples() {
        for (option, passes) in [
            ("dry_run", sample.options == "all"),
            ("_=1700000000", sample.options != "none"),
            ("0.123", sample.options != "none"),
        ] {
            if passes {
                let plain = site.send(&sample, "", "").await.status;
                assert_eq!(site.send(&sample, option, "").await.status, plain, "{sample:?}");
            } else {
                site.refuses(&sample, option, "", option).await;
            }
        }
    }
    assert_eq!(site.data().await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_honours_a_condition_or_refuses_it() {
    let site = Site::with(GatewayOptions::default()).await;
    let before = site.data().await;
    let conditions = [
        ("If-Match", "\"1-0\""),
        ("If-None-Match", "*"),
        ("If-Unmodified-Since", LONG_AGO),
        ("If-Modified-Since", LONG_AGO),
        ("If-Range", "\"1-0\""),
        ("If", "(<urn:lock>)"),
    ];
    for sample in samples() {
        // 0 stands for a case that another test has.
        let statuses = match sample.conditions {
            "read" => [412, 304, 412, 200, 200, 400],
            "query" => [412, 200, 412, 200, 200, 400],
            "write" => [412, 412, 501, 400, 400, 400],
            "create" => [412, 0, 501, 400, 400, 400],
            "match" => [0, 400, 400, 400, 400, 400],
            "off" => [0, 0, 0, 0, 0, 400],
            _ => [400; 6],
        };
        for ((name, value), status) in conditions.into_iter().zip(statuses) {
            let header = format!("{name}: {value}");
            if status == 400 {
                site.refuses(&sample, "", &header, &format!("header {name},")).await;
            } else if status != 0 {
                let answer = site.send(&sample, "", &header).await;
                assert_eq!(answer.status, status, "{header}: {sample:?}");
            }
        }
    }
    assert_eq!(site.data().await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_refuses_the_headers_that_it_cannot_honour() {
    let site = Site::with(GatewayOptions::default()).await;
    let before = site.data().await;
    let writes = |sample: &Sample| {
        !["GET", "HEAD", "PROPFIND", "MKCOL"].contains(&sample.method)
            && !["Main POST /sql/", "Reader POST /"].contains(&sample.route)
    };
    for sample in samples().into_iter().filter(writes) {
        // Each header, with parts of the names of the routes that read it.
        for (name, readers) in [
            ("X-Timestamp", &["POST /values/{", "DELETE /values/{"][..]),
            ("X-Tako-TTL", &["POST /values/{"]),
            ("X-Tako-Context", &["/store/"]),
            ("X-VinzClortho-Context", &["/store/"]),
            ("Content-Encoding", &["POST /values/{", "PUSH /store/"]),
            ("Idempotency-Key", &["/sql/{", "?import"]),
            ("Content-Range", &[]),
            ("Range", &[]),
            ("X-HTTP-Method-Override", &[]),
            ("X-Tako-Dry-Run", &[]),
            ("Tako-TTL", &[]),
            ("X-Idempotency-Key", &[]),
        ] {
            if !readers.iter().any(|part| sample.route.contains(*part)) {
                site.refuses(&sample, "", &format!("{name}: 1"), name).await;
            }
        }
    }
    assert_eq!(site.data().await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn options_that_contradict_each_other_or_belong_to_another_request_are_refused() {
    let site = Site::with(GatewayOptions::default()).await;
    let (place, before) = (&site.place, site.data().await);
    for (method, path, part) in [
        ("PUT", "/segments/shop1?form=template", "?from=ID"),
        ("PUT", "/segments/shop1?import=t", "need POST"),
        ("POST", "/segments/shop1", "?restore"),
        ("POST", "/segments/shop1?restore=false&at=empty", "leave it out"),
        ("POST", "/segments/shop1?restore&at=empty&mark=new", "mark is unknown"),
        ("POST", "/segments/shop1?restore&at=empty&at=-1s", "give it once"),
        ("DELETE", "/segments/shop1?purge=later", "on or off"),
        ("GET", "/segments/shop1?as_of=empty", "use at"),
        ("GET", "/segments/shop1?history&at=empty", "at is unknown"),
        ("DELETE", "/values/?prefix=shop&prefix=other", "give it once"),
        ("DELETE", "/values/shop1?ttl=1h", "ttl is unknown"),
        ("GET", "/files?scan", "need POST"),
        ("GET", "/readyz?probe=1&replicas=any", "use all"),
        ("GET", "/readyz?replica=all", "use replicas"),
    ] {
        place.ask(method, path, "", b"").await.problem(400, part);
    }
    // Some drivers append their path to the whole URL.
    for path in ["/db/shop1/v1/execute?at=empty", "/db/shop1/?at=empty/v3/pipeline"] {
        let answer = place.ask("POST", path, "", b"").await.json();
        let message = answer["message"].as_str().expect("an error for drivers");
        assert!(message.contains("/sql/<id>?at=TIME"), "{message}");
    }
    assert_eq!(site.data().await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_may_use_one_address_and_one_set_of_headers_for_its_reads_and_writes() {
    let site = Site::with(GatewayOptions::default()).await;
    let statement = r#"{"stmt": {"sql": "SELECT 1"}}"#;
    for (method, path, headers, body) in [
        ("PUT", "/values/k?r=1&w=1&ttl=1h&w=1", "X-Tako-Client: me\r\n", ""),
        ("GET", "/values/k?r=1&w=1&ttl=1h", "X-Tako-TTL: 1h\r\n", ""),
        ("DELETE", "/values/k?r=1&w=1", "Content-Encoding: identity\r\n", ""),
        ("PROPFIND", "/values/", "Depth: 0\r\n", ""),
        ("GET", "/sql/shop1?schema=default&sql=SELECT+1", "", ""),
        ("POST", "/sql/?match=.&strict=&foreign_keys=off", "Idempotency-Key: k\r\n", "SELECT 1"),
        ("POST", "/db/shop1/v1/execute?authToken=t&tls=0", "", statement),
        ("POST", "/segments/shop1?import=t&Separator=tab", "", "x\n2\n"),
        ("PUT", "/segments/shop2?from=shop1", "If-None-Match: *\r\n", ""),
        ("GET", "/readyz?replicas=all&probe=1", "", ""),
    ] {
        let answer = site.place.ask(method, path, headers, body.as_bytes()).await;
        assert!((200..300).contains(&answer.status), "{method} {path}: {}", answer.text());
    }
}

/// The header by which a request needs the version that the segment `s` has now.
async fn if_unchanged(place: &Place) -> String {
    let answer = place.ask("HEAD", "/segments/s", "", b"").await;
    format!("If-Match: {}\r\n", answer.header("etag").expect("a version"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_a_segment_happens_only_at_the_version_that_it_names() {
    let place = Place::one().await;
    for (method, path, body) in [
        ("POST", "/segments/s?import=t", "x\n2\n"),
        ("POST", "/sql/s", "INSERT INTO t VALUES (3)"),
        ("POST", "/segments/s?mark=m", ""),
        ("DELETE", "/segments/s", ""),
        ("DELETE", "/segments/s?purge", ""),
    ] {
        ok(&place, "s", "CREATE TABLE IF NOT EXISTS t (x)").await;
        let old = if_unchanged(&place).await;
        ok(&place, "s", "INSERT INTO t VALUES (1)").await;
        place.ask(method, path, &old, body.as_bytes()).await.problem(412, "condition");
        // Merges in the background change the version too.
        eventually(path, async || {
            let current = if_unchanged(&place).await;
            place.ask(method, path, &current, body.as_bytes()).await.status < 300
        })
        .await;
    }
    place.get("/segments/s?history").await.problem(404, "no database");
    let (absent, create) = ("If-None-Match: *\r\n", b"CREATE TABLE t (x)");
    place.ask("POST", "/sql/s?schema=default", absent, create).await.problem(400, "schema");
    assert_eq!(place.ask("POST", "/sql/s", absent, create).await.status, 200);
    place.ask("POST", "/sql/s", absent, b"VACUUM").await.problem(400, "no condition");
}

#[tokio::test(flavor = "multi_thread")]
async fn of_all_scripts_and_imports_that_name_one_version_only_one_is_committed() {
    let place = Place::one().await;
    ok(&place, "s", "CREATE TABLE t (x)").await;
    let mut committed = 0;
    for _ in 0..4 {
        let same = if_unchanged(&place).await;
        let requests = [("/sql/s", "INSERT INTO t VALUES (1)"), ("/segments/s?import=t", "x\n1\n")];
        let requests = requests.into_iter().cycle().take(8);
        let asked = requests.map(|(path, body)| place.ask("POST", path, &same, body.as_bytes()));
        let answers = futures::future::join_all(asked).await;
        let count = |status: u16| answers.iter().filter(|it| it.status == status).count();
        assert!(count(200) <= 1 && count(200) + count(412) == 8, "{answers:?}");
        committed += count(200);
    }
    let rows = place.get("/sql/s?sql=SELECT+count(*)+FROM+t").await.json()["rows"].clone();
    assert!(0 < committed && rows == json!([[committed]]), "{committed}: {rows}");
}
