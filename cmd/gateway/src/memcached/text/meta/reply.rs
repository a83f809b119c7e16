//! Answers to meta commands: a code, then the fields that the flags ask for, in the order of the flags.

use bytes::{Bytes, BytesMut};
use tako_flatbuf::Record;

use super::{
    super::{
        super::request::{FetchedItem, Outcome},
        write_failure, write_number,
    },
    arguments::Flag,
};

/// Data for the answer to a meta command; see the module.
pub(in super::super::super) struct MetaReply {
    pub(super) kind: Kind,
    /// The key as the client sent it, maybe in base64.
    pub(super) key: Bytes,
    pub(super) flags: Vec<Flag>,
    /// Codes for a missing value, and for a value that fails the condition.
    pub(super) missing: &'static [u8],
    pub(super) differs: &'static [u8],
    /// Length of the stored value.
    pub(super) length: usize,
    /// Tokens behind the flags C and E.
    pub(super) known_token: Option<u64>,
    pub(super) given_token: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Get,
    Set,
    Delete,
    Arithmetic,
    Debug,
}

impl MetaReply {
    pub(in super::super) fn write(
        &self,
        outcomes: &[Outcome],
        now_micros: u64,
        out: &mut BytesMut,
    ) {
        let Some(outcome) = outcomes.first() else { return };
        match outcome {
            Outcome::Item(item) if self.kind == Kind::Debug => {
                self.write_debug(item, now_micros, out)
            }
            Outcome::Item(item) => self.write_item(item, now_micros, out),
            Outcome::Written { .. } if self.has(b'q') => {}
            Outcome::Written { version, record } => {
                let token = self.given_token.unwrap_or_else(|| version.token());
                let record = record.as_ref();
                match record.filter(|_| self.has(b'v')) {
                    Some(with_value) => self.write_value(with_value, token, now_micros, out),
                    None => self.write_line(b"HD", record, token, now_micros, out),
                }
            }
            Outcome::Missing if self.kind == Kind::Get && self.has(b'q') => {}
            Outcome::Missing | Outcome::Differs(None) => {
                self.write_line(self.missing, None, 0, now_micros, out);
            }
            Outcome::Differs(Some(_)) => self.write_line(self.differs, None, 0, now_micros, out),
            failure => write_failure(failure, out),
        }
    }

    fn has(&self, letter: u8) -> bool {
        self.flags.iter().any(|flag| flag.letter == letter)
    }

    fn write_item(&self, item: &FetchedItem, now_micros: u64, out: &mut BytesMut) {
        let record = &item.record;
        // A client that has this version of the value already does not get it again.
        let with_value = self.has(b'v') && self.known_token != Some(item.token);
        begin(if with_value { Some(record) } else { None }, b"HD", out);
        for flag in &self.flags {
            match flag.letter {
                b'h' => {
                    out.extend_from_slice(if item.last_access.is_some() { b" h1" } else { b" h0" });
                }
                b'l' => {
                    out.extend_from_slice(b" l");
                    write_number(out, idle_seconds(item, now_micros));
                }
                _ => self.write_flag(flag, Some(record), item.token, now_micros, out),
            }
        }
        let marks = record.marks();
        if marks.is_claimed && !item.won {
            out.extend_from_slice(b" Z");
        }
        if marks.is_stale {
            out.extend_from_slice(b" X");
        }
        if item.won {
            out.extend_from_slice(b" W");
        }
        end(if with_value { Some(record) } else { None }, out);
    }

    fn write_value(&self, record: &Record, token: u64, now_micros: u64, out: &mut BytesMut) {
        begin(Some(record), b"", out);
        for flag in &self.flags {
            self.write_flag(flag, Some(record), token, now_micros, out);
        }
        end(Some(record), out);
    }

    fn write_line(
        &self,
        code: &[u8],
        record: Option<&Record>,
        token: u64,
        now_micros: u64,
        out: &mut BytesMut,
    ) {
        begin(None, code, out);
        for flag in &self.flags {
            self.write_flag(flag, record, token, now_micros, out);
        }
        end(None, out);
    }

    /// Writes the field that a flag asks for, if there is one.
    fn write_flag(
        &self,
        Flag { letter, token: given }: &Flag,
        record: Option<&Record>,
        token: u64,
        now_micros: u64,
        out: &mut BytesMut,
    ) {
        match (letter, record) {
            (b'O', _) => {
                out.extend_from_slice(b" O");
                out.extend_from_slice(given);
            }
            (b'k', _) => {
                out.extend_from_slice(b" k");
                out.extend_from_slice(&self.key);
                if self.has(b'b') {
                    out.extend_from_slice(b" b");
                }
            }
            (b'c', _) if record.is_some() || self.kind == Kind::Set => {
                out.extend_from_slice(b" c");
                write_number(out, token);
            }
            (b'f', Some(record)) if self.kind == Kind::Get => {
                out.extend_from_slice(b" f");
                write_number(out, record.head().flags.into());
            }
            (b's', Some(record)) if self.kind == Kind::Get => {
                out.extend_from_slice(b" s");
                write_number(out, record.value().len() as u64);
            }
            (b's', None) if self.kind == Kind::Set => {
                out.extend_from_slice(b" s");
                write_number(out, self.length as u64);
            }
            (b't', Some(record)) => {
                out.extend_from_slice(b" t");
                write_remaining(record, now_micros, out);
            }
            _ => {}
        }
    }

    fn write_debug(&self, item: &FetchedItem, now_micros: u64, out: &mut BytesMut) {
        let record = &item.record;
        out.extend_from_slice(b"ME ");
        out.extend_from_slice(&self.key);
        out.extend_from_slice(b" exp=");
        write_remaining(record, now_micros, out);
        let (idle, size) = (idle_seconds(item, now_micros), record.bytes().len());
        let fetched = if item.last_access.is_some() { "yes" } else { "no" };
        let (token, version) = (item.token, record.version());
        out.extend_from_slice(
            format!(" la={idle} cas={token} fetch={fetched} size={size} version={version}\r\n")
                .as_bytes(),
        );
    }
}

fn begin(value: Option<&Record>, code: &[u8], out: &mut BytesMut) {
    match value {
        Some(record) => {
            out.extend_from_slice(b"VA ");
            write_number(out, record.value().len() as u64);
        }
        None => out.extend_from_slice(code),
    }
}

fn end(value: Option<&Record>, out: &mut BytesMut) {
    out.extend_from_slice(b"\r\n");
    if let Some(record) = value {
        out.extend_from_slice(&record.value());
        out.extend_from_slice(b"\r\n");
    }
}

/// Seconds since the last read at this port, or since the write if there was none.
fn idle_seconds(item: &FetchedItem, now_micros: u64) -> u64 {
    let written = item.record.version().micros / 1_000_000;
    (now_micros / 1_000_000).saturating_sub(item.last_access.unwrap_or(written))
}

/// Writes the seconds until the value expires; -1 for never.
fn write_remaining(record: &Record, now_micros: u64, out: &mut BytesMut) {
    match record.head().expires_at_micros {
        0 => out.extend_from_slice(b"-1"),
        at => write_number(out, at.saturating_sub(now_micros).div_ceil(1_000_000)),
    }
}
