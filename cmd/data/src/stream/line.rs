//! Parses one line of a stream. Unknown fields are refused, because they may be misspelled attributes.

use serde::{Deserialize, Serialize};
use tako_types::limits::KEY_BYTES_MAX;

use crate::{
    entry::{Entry, either},
    text::with_escapes,
};

const FORMAT: u32 = 1;
/// An earlier expiry, before 1973, was surely meant in seconds or milliseconds.
const EXPIRY_MICROS_MIN: u64 = 100_000_000_000_000;

#[derive(Debug, Clone, Serialize)]
pub(crate) struct Header {
    tako_export: u32,
    /// The URL of the server.
    pub(crate) source: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cluster: Option<String>,
    /// The prefix, with `%XX` for `%` and for bytes that are no UTF-8.
    pub(crate) prefix: String,
}

impl Header {
    pub(crate) fn new(source: &str, prefix: &[u8]) -> Self {
        let prefix = with_escapes(prefix, "%", |c| c == '%');
        Self { tako_export: FORMAT, source: source.to_owned(), cluster: None, prefix }
    }
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct End {
    pub(super) values: u64,
    pub(super) crc32: Option<u32>,
}

pub(super) enum Line {
    Header(Header),
    Entry(Entry),
    End(End),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    content_type: Option<String>,
    content_encoding: Option<String>,
    flags: Option<u32>,
    expires_at: Option<u64>,
    version: Option<String>,
    file: Option<String>,
    bytes: Option<u64>,
    tako_export: Option<u32>,
    source: Option<String>,
    cluster: Option<String>,
    prefix: Option<String>,
    end: Option<End>,
}

pub(super) fn parse(line: &[u8]) -> Result<Line, String> {
    if !line.starts_with(b"{") {
        return Err(advice_for(line).to_owned());
    }
    let mut fields: Fields = serde_json::from_slice(line).map_err(|error| {
        format!("{:.400}", error.to_string().replace(" line 1 column", " column"))
    })?;
    let has_key = fields.key.is_some() || fields.key_base64.is_some();
    match (fields.tako_export, fields.end.take()) {
        (None, None) if [&fields.source, &fields.cluster, &fields.prefix] == [&None; 3] => {
            entry_of(fields).map(Line::Entry)
        }
        (None, Some(end)) if !has_key => Ok(Line::End(end)),
        (Some(FORMAT), None) if !has_key => Ok(Line::Header(Header {
            tako_export: FORMAT,
            source: fields.source.unwrap_or_default(),
            cluster: fields.cluster,
            prefix: fields.prefix.unwrap_or_default(),
        })),
        (Some(format), _) if format != FORMAT => {
            Err(format!("this is format {format} of exports; use a newer release of Tako"))
        }
        _ => Err("it mixes the fields of a header, a value or an end".to_owned()),
    }
}

fn entry_of(fields: Fields) -> Result<Entry, String> {
    let Fields { content_type, content_encoding, flags, expires_at, version, .. } = fields;
    let key = either("key", fields.key, fields.key_base64)?;
    if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
        return Err(format!("the key has {} bytes; give 1 to {KEY_BYTES_MAX}", key.len()));
    }
    if expires_at.is_some_and(|micros| micros < EXPIRY_MICROS_MIN) {
        return Err("expires_at is too small; give microseconds since 1970, or leave it out".into());
    }
    let file = fields.file.map(|file| (file, fields.bytes.unwrap_or_default()));
    let value = match (&file, fields.value, fields.value_base64) {
        (None, text, base64) => either("value", text, base64)?.into(),
        (Some(_), None, None) => bytes::Bytes::new(),
        (Some(_), ..) => return Err("it has both a file and a value".to_owned()),
    };
    Ok(Entry { key, value, content_type, content_encoding, flags, expires_at, version, file })
}

/// Tells what to do with a line that is no JSON object.
fn advice_for(line: &[u8]) -> &'static str {
    match line {
        [0x1f, 0x8b, ..] | [0x28, 0xb5, 0x2f, 0xfd, ..] => {
            "it is compressed; unpack it into a pipe, as in zcat FILE | tako import"
        }
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => "it is UTF-16; save it as UTF-8",
        [b'[', ..] => "it is a JSON array; write one object on each line, as jq -c '.[]' does",
        _ if line.starts_with(b"SQLite format") => "it is a database; use tako db upload",
        _ => {
            r#"it is no JSON object such as {"key":"a","value":"1"}; to load CSV or SQL, use tako sql"#
        }
    }
}
