//! A value with its key and attributes, and its form as JSON in exports, listings and batches.

use std::{
    io::{self, Read},
    path::Path,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use serde::{Serialize, Serializer, ser::SerializeMap};
use tako_types::limits::VALUE_BYTES_MAX_LIMIT;

use crate::text::size;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) key: Vec<u8>,
    pub(crate) value: Bytes,
    pub(crate) content_type: Option<String>,
    pub(crate) content_encoding: Option<String>,
    /// memcached's flags; `None` means 0.
    pub(crate) flags: Option<u32>,
    /// Microseconds since 1970.
    pub(crate) expires_at: Option<u64>,
    /// The version at the source.
    pub(crate) version: Option<String>,
    /// In the index of a folder: the file that stands for `value`, and its length.
    pub(crate) file: Option<(String, u64)>,
}

impl Entry {
    /// The length of the value, wherever it is.
    pub(crate) fn bytes(&self) -> u64 {
        self.file.as_ref().map_or(self.value.len() as u64, |(_, bytes)| *bytes)
    }
}

impl Serialize for Entry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        match std::str::from_utf8(&self.key) {
            Ok(key) => map.serialize_entry("key", key)?,
            Err(_) => map.serialize_entry("key_base64", &BASE64_STANDARD.encode(&self.key))?,
        }
        if let Some((file, bytes)) = &self.file {
            map.serialize_entry("file", file)?;
            map.serialize_entry("bytes", bytes)?;
        } else if let Some(text) = plain_text(&self.value) {
            map.serialize_entry("value", text)?;
        } else {
            map.serialize_entry("value_base64", &BASE64_STANDARD.encode(&self.value))?;
        }
        optional(&mut map, "content_type", self.content_type.as_ref())?;
        optional(&mut map, "content_encoding", self.content_encoding.as_ref())?;
        optional(&mut map, "flags", self.flags.filter(|flags| *flags != 0))?;
        optional(&mut map, "expires_at", self.expires_at)?;
        optional(&mut map, "version", self.version.as_ref())?;
        map.end()
    }
}

fn optional<M: SerializeMap>(
    map: &mut M,
    name: &str,
    value: Option<impl Serialize>,
) -> Result<(), M::Error> {
    value.map_or(Ok(()), |value| map.serialize_entry(name, &value))
}

/// The value as text, if JSON writes it in at most twice its length.
fn plain_text(value: &[u8]) -> Option<&str> {
    let is_plain = |byte: &u8| matches!(byte, b' '..|b'\n'| b'\r' | b'\t');
    std::str::from_utf8(value).ok().filter(|_| value.iter().all(is_plain))
}

/// A JSON object with only a key.
pub(crate) fn key_json(key: &[u8]) -> serde_json::Value {
    match std::str::from_utf8(key) {
        Ok(key) => serde_json::json!({ "key": key }),
        Err(_) => serde_json::json!({ "key_base64": BASE64_STANDARD.encode(key) }),
    }
}

/// The bytes of the field `name`, or of its twin in base64.
pub(crate) fn either(
    name: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Vec<u8>, String> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(text)) => {
            BASE64_STANDARD.decode(text).map_err(|why| format!("{name}_base64 is no base64: {why}"))
        }
        _ => Err(format!("it needs either {name} or {name}_base64")),
    }
}

/// Reads a value to its end, unless it is longer than any cluster accepts.
pub(crate) fn read_value(source: impl Read) -> io::Result<Bytes> {
    let (mut value, limit) = (Vec::new(), VALUE_BYTES_MAX_LIMIT as u64);
    if limit < source.take(limit + 1).read_to_end(&mut value)? as u64 {
        let text = format!("a value has at most {}; split it", size(limit));
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, text));
    }
    Ok(value.into())
}

/// The content type that a file's ending stands for.
pub(crate) fn type_of(path: &Path) -> Option<String> {
    mime_guess::from_path(path).first_raw().map(str::to_owned)
}
