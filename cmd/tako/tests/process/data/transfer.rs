//! `export` and `import`: values come back equal, and files stay within their folder.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Value, json};

use super::User;
use crate::support::{Cluster, http_with};

/// Values with odd keys and all kinds of attributes, in the order and the form of an export.
fn odd_values() -> Vec<Value> {
    let short = r". .. ../x ../../x /x a a/ a/b a//b A A/b a\b % %2E é .tako-export.ndjson";
    let long = ["n".repeat(300), "n".repeat(301), "ü".repeat(2_048), "d/".repeat(2_048)];
    let mut keys: Vec<&[u8]> = short.split(' ').map(str::as_bytes).collect();
    keys.extend(long.iter().map(String::as_bytes).chain([&b"\0\n"[..], b"\xff/\xfe"]));
    keys.sort();
    let value = |(number, key): (usize, &[u8])| {
        let mut entry = match number % 3 {
            _ if key == b".." => {
                json!({ "value": "long".repeat(300_000), "flags": 1, "expires_at": 1_u64 << 52 })
            }
            0 => json!({ "value": "", "expires_at": (1 << 52) + number }),
            1 => {
                json!({ "value_base64": BASE64_STANDARD.encode([0xff, number as u8]), "flags": u32::MAX })
            }
            _ => json!({ "value": format!("\"{number}\"\r\n"), "content_encoding": "gzip" }),
        };
        entry["content_type"] = format!("x/y; n={number}").into();
        match std::str::from_utf8(key) {
            Ok(key) => entry["key"] = key.into(),
            Err(_) => entry["key_base64"] = BASE64_STANDARD.encode(key).into(),
        }
        entry
    };
    keys.into_iter().enumerate().map(value).collect()
}

pub(super) fn lines(values: &[Value]) -> String {
    values.iter().map(|value| format!("{value}\n")).collect()
}

/// The values of a stream, without their versions.
pub(super) fn values_in(stream: &str) -> Vec<Value> {
    let lines = stream.lines().map(|line| line.parse::<Value>().expect("JSON"));
    lines.filter_map(|mut line| line.as_object_mut()?.remove("version").map(|_| line)).collect()
}

#[test]
fn odd_values_come_back_equal_through_a_folder_and_a_stream() {
    let (source, mut target) = (Cluster::started(1), Cluster::new(1));
    target.more = "expire: [{prefix: a, ttl: 1h}]\n".to_owned();
    target.configure("1s", 1);
    target.start();
    let (user, values) = (User::of(&source), odd_values());
    user.write("in", lines(&values));
    user.must("tako import in; tako export --folder x/y/out");
    assert_eq!(user.must("find . -type f -not -path './x/y/out/*'"), "./in\n");
    assert_eq!(user.must("find x -type f | sort -fu").lines().count(), values.len() + 1);

    let at = format!("--url 127.0.0.1:{}", target.proxy);
    assert_eq!(user.json(&format!("tako import x/y/out {at}"))["imported"], values.len());
    assert!(values_in(&user.must(&format!("tako export {at}"))) == values);
    let again = user.json(&format!("tako export | tako import --if-absent --prefix a/ {at}"));
    assert_eq!([&again["imported"], &again["kept"]], [0, 3]);
}

#[test]
fn bad_input_is_named_and_no_link_is_followed() {
    let cluster = Cluster::started(1);
    let user = User::of(&cluster);
    user.must(
        "mkdir -p site/css other; echo own > other/a.css; echo b > site/css/a.css; touch site/z",
    );
    user.must("ln -s ../other site/folder; ln -s ../other/a.css site/file; mkfifo site/pipe");
    assert_eq!(
        user.must("tako import site --dry-run; tako ls"),
        "would import 2 values (2 bytes), 3 skipped\n"
    );
    user.must("tako import site; tako export all; tako export --folder out");
    assert_eq!(user.json("tako get css/a.css")["content_type"], "text/css");
    user.fails("tako export all", 4, "--overwrite");
    user.fails("tako export all --resume", 4, "is complete");
    user.must("cp all late.partial; tako export late --resume; cmp all late");
    user.fails("tako export --folder site", 4, "not empty");
    user.fails("tako export other/a.css --resume", 2, "cannot be resumed");

    user.fails("head -c -60 all > cut; tako import cut --into new/", 7, "cut off");
    user.fails("sed s/text.css/x/ all > changed; tako import changed --into new/", 7, "checksum");
    user.fails("tako import", 7, "empty");
    assert_eq!(user.must("tako ls"), "css/a.css\nz\n");
    user.fails("tako import --into part/ < cut", 7, "so far: 1 value");

    user.must("rm -r out/css; ln -s ../other out/css; touch out/added");
    user.fails("tako import out --into new/", 2, "symbolic link");
    user.fails(
        "sed -i '$d' out/.tako-export.ndjson; tako export --folder out --resume",
        2,
        "symbolic link",
    );
    user.write("out/.tako-export.ndjson", r#"{"key":"k","file":"../other/a.css"}"#);
    user.fails("tako import out --into new/", 2, "not within the folder");
    assert_eq!(user.must("tako ls new/; cat other/a.css"), "new/added\nnew/z\nown\n");

    let z = |value| json!({ "key": "z", "value": value });
    user.write(
        "twice",
        lines(&[z("1"), z("2"), json!({ "key": "z", "value": "3", "expires_at": 1_u64 << 50 })]),
    );
    assert_eq!(
        user.must("tako import twice; tako get z"),
        "imported 2 values (2 bytes), 1 expired\n2"
    );

    // A deletion from a clock that is ahead does not swallow an import.
    let ahead = user.json("tako put z 0")["timestamp"].as_u64().expect("a time") + 50_000_000;
    let deleted = http_with(
        "DELETE",
        cluster.nodes[0].0,
        "/values/z",
        &format!("X-Timestamp: {ahead}\r\n"),
        b"",
    );
    assert_eq!(deleted.expect("answered").0, 204);
    assert_eq!(user.must("tako import twice > /dev/null; tako get z"), "2");
}
