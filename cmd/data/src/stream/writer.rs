//! Writes a stream.

use std::io::{self, BufWriter, Write};

use serde_json::json;

use super::{Header, Totals, line::End};
use crate::entry::Entry;

pub(crate) struct Writer<W: Write> {
    out: BufWriter<W>,
    pub(crate) totals: Totals,
}

impl<W: Write> Writer<W> {
    /// Goes on after the last character of an entry, or begins with the header if there is no entry yet.
    pub(crate) fn new(out: W, header: &Header, totals: Totals) -> io::Result<Self> {
        let mut out = BufWriter::with_capacity(64 << 10, out);
        if totals.values == 0 {
            serde_json::to_writer(&mut out, header)?;
        }
        out.write_all(b"\n")?;
        out.flush().map(|()| Self { out, totals })
    }

    pub(crate) fn add(&mut self, entry: &Entry) -> io::Result<()> {
        let mut line = Vec::with_capacity(entry.value.len() / 3 * 4 + entry.key.len() + 512);
        serde_json::to_writer(&mut line, entry)?;
        self.totals.add(entry, &line);
        self.out.write_all(&line)?;
        self.out.write_all(b"\n")
    }

    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }

    pub(crate) fn end(mut self) -> io::Result<W> {
        let end = End { values: self.totals.values, crc32: Some(self.totals.crc32()) };
        writeln!(self.out, "{}", json!({ "end": end }))?;
        Ok(self.out.into_inner()?)
    }
}
