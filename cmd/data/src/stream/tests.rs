//! Streams come back equal, and damage is noticed.

use std::{io::Cursor, iter, path::Path};

use super::{Header, Reader, Totals, Writer};
use crate::{entry::Entry, error::Result};

fn read(stream: impl AsRef<[u8]>) -> Result<Vec<Entry>> {
    let mut reader = Reader::new(Cursor::new(stream.as_ref().to_vec()), Path::new("f"));
    iter::from_fn(|| reader.entry().transpose()).collect()
}

/// The example on the page of the format.
fn example() -> &'static str {
    let page = include_str!("../../../../docs/formats/export.md");
    page.split("```").nth(1).and_then(|it| it.strip_prefix("json\n")).expect("an example")
}

#[test]
fn the_documented_example_is_read_and_written_exactly() {
    let entries = read(example()).expect("valid");
    assert_eq!((&entries[1].key[..], entries[1].flags), (&b"users/\xff"[..], Some(7)));
    let header = Header::new("http://localhost:8080", b"users/");
    let mut writer = Writer::new(Vec::new(), &header, Totals::default()).expect("begun");
    entries.iter().for_each(|entry| writer.add(entry).expect("written"));
    assert_eq!(String::from_utf8_lossy(&writer.end().expect("ended")), example());
}

#[test]
fn each_cut_and_each_changed_byte_of_a_value_is_noticed() {
    let stream = example().trim_end();
    for length in 0..stream.len() {
        assert!(read(&stream[..length]).is_err(), "cut at {length}");
    }
    for at in stream.find('\n').expect("a header")..stream.len() {
        let mut changed = stream.as_bytes().to_vec();
        changed[at] ^= 1;
        assert!(read(changed).is_err(), "changed at {at}");
    }
}

#[test]
fn streams_are_read_as_people_save_and_join_them() {
    let saved = format!("\u{feff}{}", example().replace('\n', " \r\n\r\n"));
    assert_eq!(read(saved).expect("valid"), read(example()).expect("valid"));
    assert_eq!(read(example().repeat(2)).expect("valid").len(), 4);
    assert_eq!(read(r#"{"key": "a", "value": ""}"#).expect("valid").len(), 1);
}

#[test]
fn a_line_that_is_not_understood_is_refused_with_its_cause() {
    for (line, cause) in [
        (r#"{"key":"a","value":"1","contenttype":"x"}"#, "unknown field `contenttype`"),
        (r#"{"key":"a"}"#, "either value or value_base64"),
        (r#"{"key":"","value":"1"}"#, "0 bytes"),
        (r#"{"key":"a","value":"1","expires_at":1900000000}"#, "microseconds"),
        (r#"{"key":"a","value":"1","prefix":"b"}"#, "mixes"),
        (r#"{"tako_export":2}"#, "newer release"),
        ("[]", "JSON array"),
        ("a,b", "CSV"),
    ] {
        let said = read(line).expect_err(line).to_string();
        assert!(said.starts_with("f, line 1: ") && said.contains(cause), "{said}");
    }
}
