//! Claims that hold for any request about segments: SQL, uploads, and Trough's ports. A panic is a finding.
//!
//! Each input finds the segment `s` with the same content.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use hyper::{
    Method, Request,
    header::{CONTENT_TYPE, ETAG, HeaderValue},
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tako_sqlite::{in_tree_order, is_inner, pack_page, split_file, unpack_page};

use crate::node::{Answer, FuzzedNode, Port};

const SEGMENT: &str = "/segments/s";
const CONTENT: &str = "CREATE TABLE p (id INTEGER PRIMARY KEY, name UNIQUE); \
    CREATE TABLE c (p REFERENCES p ON DELETE CASCADE, x); \
    INSERT INTO p VALUES (1, 'a'), (2, x'00ff'); INSERT INTO c VALUES (1, 0.5), (2, NULL)";
/// The headers that an input may set. Others could break the framing of HTTP, which is hyper's task.
const HEADERS: [&str; 3] = ["accept", "content-type", "idempotency-key"];
/// Ends scripts that never would.
const TIMEOUT: &str = "timeout=1s";
/// The smallest page of SQLite.
const PAGE_BYTES_MIN: usize = 512;

struct Fixture {
    node: FuzzedNode,
    /// The first content of the segment.
    file: Bytes,
}

thread_local! {
    static FIXTURE: Fixture = {
        let node = FuzzedNode::start();
        let made = node.ask(Port::Http, "POST", "/sql/s", CONTENT.as_bytes());
        assert_eq!(made.status, 200, "{made:?}");
        let file = node.ask(Port::Http, "GET", SEGMENT, b"").body.expect("the file");
        Fixture { node, file }
    };
}

impl Fixture {
    fn download(&self) -> Option<Bytes> {
        let answer = self.node.ask(Port::Http, "GET", SEGMENT, b"");
        assert!(matches!(answer.status, 200 | 404), "{answer:?}");
        answer.body.filter(|_| answer.status == 200)
    }

    fn reset(&self) {
        let stored = self.node.ask(Port::Http, "PUT", SEGMENT, &self.file);
        assert_eq!(stored.status, 200, "{stored:?}");
    }

    fn query(&self, sql: &str) -> Answer {
        self.node.ask(Port::Http, "POST", &format!("/sql/s?read&{TIMEOUT}"), sql.as_bytes())
    }

    /// Checks that the segment is as at first, or intact if it may have changed. Then gives it its first content.
    fn check_and_reset(&self, may_have_changed: bool, answer: &Answer) {
        let file = self.download();
        if file.as_ref() == Some(&self.file) {
            return;
        }
        assert!(may_have_changed, "the segment has changed after {answer:?}");
        if file.is_some() {
            let checked = self.query("PRAGMA quick_check");
            assert!(checked.status != 500, "{checked:?}");
        }
        self.reset();
    }
}

/// Reads `METHOD TARGET`, lines of headers, an empty line, and the body.
fn request_in(bytes: &[u8], target_of: impl Fn(&str) -> String) -> Option<Request<Bytes>> {
    let end = bytes.windows(2).position(|two| two == b"\n\n")?;
    let mut lines = std::str::from_utf8(&bytes[..end]).ok()?.split('\n');
    let (method, target) = lines.next()?.split_once(' ')?;
    let method = [Method::GET, Method::POST, Method::PUT, Method::DELETE]
        .into_iter()
        .find(|it| it == method)?;
    let mut request = Request::builder().method(method).uri(target_of(target));
    for (name, value) in lines.filter_map(|line| line.split_once(": ")) {
        request = request.header(*HEADERS.iter().find(|it| **it == name)?, value);
    }
    request.body(Bytes::copy_from_slice(&bytes[end + 2..])).ok()
}

/// Checks that a refusal tells its cause, and that the client is the cause.
fn check_refusal(answer: &Answer) {
    assert!(matches!(answer.status, 400..500 | 504), "{answer:?}");
    assert!(answer.json()["detail"].as_str().is_some_and(|it| !it.is_empty()), "{answer:?}");
}

/// Checks that rows have the format that their header names.
fn check_rows(answer: &Answer) {
    // An error after the first rows breaks the connection.
    let Some(body) = &answer.body else { return };
    let is_json =
        |text: &[u8]| serde_json::from_slice::<&serde_json::value::RawValue>(text).is_ok();
    let is_valid = match answer.headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes) {
        Some(b"application/json") => is_json(body),
        Some(b"application/x-ndjson") => body.split_inclusive(|byte| *byte == b'\n').all(is_json),
        Some(b"text/csv; charset=utf-8") => {
            body.iter().filter(|byte| **byte == b'"').count() % 2 == 0
        }
        _ => false,
    };
    assert!(is_valid, "{answer:?}");
}

/// A request to `/sql/s`, or to `/sql/` if its target begins with `*`. The rest of the target is the query.
///
/// The answer is rows in the format that it names, or a refusal with a cause. Only a POST that succeeds, and that
/// may write, changes the segment. A script with a NUL is refused.
pub(crate) fn sql_request(bytes: &[u8]) {
    let target_of = |query: &str| {
        let (id, query) = query.strip_prefix('*').map_or(("s", query), |query| ("", query));
        format!("/sql/{id}?{}&{TIMEOUT}", query.replace('#', "%23"))
    };
    let Some(request) = request_in(bytes, target_of) else { return };
    let is_post = request.method() == Method::POST;
    let only_reads = request.uri().query().unwrap_or_default().split('&').any(|it| it == "read");
    let may_write = is_post && !only_reads && request.uri().path() == "/sql/s";
    let document: Value = serde_json::from_slice(request.body()).unwrap_or_default();
    let has_nul =
        request.body().contains(&0) || document["sql"].as_str().is_some_and(|it| it.contains('\0'));
    FIXTURE.with(|fixture| {
        let answer = fixture.node.send(Port::Http, request);
        match answer.status {
            200 => check_rows(&answer),
            _ => check_refusal(&answer),
        }
        assert!(!(is_post && has_nul && answer.status == 200), "a NUL is taken");
        fixture.check_and_reset(may_write && answer.status == 200, &answer);
    });
}

/// The body of a pipeline for `/db/s/`, or of a batch if it has no `requests`.
///
/// The answer is JSON, or a refusal with a cause. The segment stays intact.
pub(crate) fn hrana_request(bytes: &[u8]) {
    // Such a statement may never end, and Hrana has no way to shorten the time limit.
    if bytes.windows(4).any(|word| word.eq_ignore_ascii_case(b"with")) {
        return;
    }
    let mut document: Value = serde_json::from_slice(bytes).unwrap_or_default();
    // An open transaction would keep the next input waiting.
    let (path, body) = match document.get_mut("requests").and_then(Value::as_array_mut) {
        Some(requests) => {
            requests.push(serde_json::json!({"type": "close"}));
            ("/db/s/v3/pipeline", document.to_string().into_bytes())
        }
        None => ("/db/s/v1/batch", bytes.to_vec()),
    };
    FIXTURE.with(|fixture| {
        let answer = fixture.node.ask(Port::Http, "POST", path, &body);
        check_rows(&answer);
        let code = if answer.status == 200 { Value::Null } else { answer.json()["code"].take() };
        let may_have_changed = answer.status == 200 || code == "OUTCOME_UNKNOWN";
        assert!(may_have_changed || (answer.status < 500 && code.is_string()), "{answer:?}");
        fixture.check_and_reset(may_have_changed, &answer);
    });
}

/// An upload of the bytes, filled up to a whole page.
///
/// A file that is refused changes nothing. One that is taken comes back as it was, and no table of it is damaged.
pub(crate) fn sqlite_file(bytes: &[u8]) {
    check_pages(bytes);
    let mut file = bytes.to_vec();
    file.resize(bytes.len().next_multiple_of(PAGE_BYTES_MIN), 0);
    FIXTURE.with(|fixture| {
        let answer = fixture.node.ask(Port::Http, "PUT", SEGMENT, &file);
        if answer.status != 200 {
            check_refusal(&answer);
            return fixture.check_and_reset(false, &answer);
        }
        assert!(answer.headers.contains_key(ETAG));
        // These two bytes say that the file has a write-ahead log, which no segment has.
        file.iter_mut().skip(18).take(2).for_each(|byte| *byte = 1);
        assert!(fixture.download().is_some_and(|back| back == file), "another file comes back");
        let tables = fixture.query("SELECT name FROM sqlite_schema WHERE type = 'table'");
        assert_eq!(tables.status, 200, "{tables:?}");
        for name in
            tables.json()["rows"].as_array().into_iter().flatten().filter_map(|row| row[0].as_str())
        {
            let rows = fixture.query(&format!("SELECT * FROM \"{}\"", name.replace('"', "\"\"")));
            match rows.status {
                200 => check_rows(&rows),
                _ => check_refusal(&rows),
            }
        }
        fixture.reset();
    });
}

/// The pages of a file survive compression, and their order has each of them once.
fn check_pages(file: &[u8]) {
    let Ok((page_bytes, pages)) = split_file(file) else { return };
    assert_eq!(page_bytes * pages.len(), file.len());
    for page in pages.values() {
        assert_eq!(unpack_page(&pack_page(page).expect("packed"), page_bytes).as_ref(), Some(page));
    }
    let numbers: BTreeSet<u32> = pages.keys().copied().collect();
    let inner: BTreeMap<_, _> =
        pages.into_iter().filter(|(number, page)| is_inner(*number, page)).collect();
    let mut order = in_tree_order(&inner, &numbers);
    order.sort_unstable();
    assert!(order.iter().eq(&numbers), "{order:?}");
}

/// A request to one of Trough's ports. The first byte names it: `r`eader, `w`riter, or else the manager.
///
/// The reader answers JSON, and changes nothing. A request that fails changes nothing. A `write_url` leads to the
/// segment that was provisioned, and a stored schema comes back as it was sent.
pub(crate) fn trough_request(bytes: &[u8]) {
    let (port, rest) = match bytes {
        [b'r', rest @ ..] => (Port::Reader, rest),
        [b'w', rest @ ..] => (Port::Writer, rest),
        [_, rest @ ..] => (Port::Manager, rest),
        [] => return,
    };
    let Some(request) = request_in(rest, |target| format!("/{target}")) else { return };
    let (method, path, body) =
        (request.method().clone(), request.uri().path().to_owned(), request.body().clone());
    let text = String::from_utf8_lossy(&body);
    let document: Value = text.parse().unwrap_or_default();
    FIXTURE.with(|fixture| {
        let answer = fixture.node.send(port, request);
        // Trough's status for a client's mistakes is 500.
        assert!(answer.status <= 500, "{answer:?}");
        let is_done = answer.status < 300;
        match (port, path.as_str()) {
            _ if !is_done => {}
            (Port::Reader | Port::Writer, _) if body.contains(&0) => panic!("a NUL is taken"),
            (Port::Reader, _) => check_rows(&answer),
            (Port::Manager, "/provision") => {
                let (url, id) = (&answer.json()["write_url"], document["segment"].as_str());
                check_write_url(fixture, url.as_str().expect("a URL"), id);
            }
            (Port::Manager, "/") => {
                let url = String::from_utf8_lossy(answer.body.as_deref().unwrap_or_default());
                check_write_url(fixture, &url, Some(text.trim()));
            }
            (Port::Manager, _) if method == Method::PUT => {
                let back = fixture.node.ask(port, "GET", &path, b"");
                match path.matches('/').count() {
                    2 => assert!(document.is_null() || back.json() == document, "{back:?}"),
                    _ => assert_eq!(back.body.as_ref(), Some(&body)),
                }
                // Later inputs make segments with this schema.
                fixture.node.ask(Port::Http, "PUT", "/schemas/default", b"");
            }
            _ => {}
        }
        fixture.check_and_reset(is_done && port != Port::Reader && method != Method::GET, &answer);
    });
}

/// Writes through the URL, finds the write in the segment, and deletes that.
fn check_write_url(fixture: &Fixture, url: &str, id: Option<&str>) {
    let target = url.strip_prefix("http://localhost:6222").expect("the writer's port");
    let written = fixture.node.ask(Port::Writer, "POST", target, b"PRAGMA user_version = 77");
    assert_eq!(written.status, 200, "{url}: {written:?}");
    let Some(id) = id.map(|id| utf8_percent_encode(id, NON_ALPHANUMERIC)) else { return };
    let read = fixture.node.ask(Port::Http, "POST", &format!("/sql/{id}"), b"PRAGMA user_version");
    assert_eq!(read.json()["rows"][0][0], 77, "{url} leads to another segment: {read:?}");
    fixture.node.ask(Port::Http, "DELETE", &format!("/segments/{id}"), b"");
}
