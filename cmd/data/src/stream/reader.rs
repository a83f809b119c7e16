//! Reads the entries of a stream, and checks them against its end.

use std::{
    io::{BufRead as _, BufReader, Read},
    path::{Path, PathBuf},
};

use tako_types::{ErrorKind, limits::VALUE_BYTES_MAX_LIMIT};

use super::{
    Header, Totals,
    line::{End, Line, parse},
};
use crate::{
    entry::Entry,
    error::{AtPath as _, DataError, Result},
    text::{counted, shown, shown_path},
};

/// The longest value with each byte escaped, and room for the other fields.
const LINE_BYTES_MAX: u64 = 2 * VALUE_BYTES_MAX_LIMIT as u64 + (1 << 20);
const CUT_OFF: &str =
    "the export is cut off here; copy it again, or finish it with tako export --resume";

pub(crate) struct Reader {
    input: BufReader<Box<dyn Read>>,
    name: PathBuf,
    line_number: u64,
    read_bytes: u64,
    /// True between a header and its end.
    awaits_end: bool,
    /// True if the last error means that the stream ends too early.
    pub(crate) is_cut_off: bool,
    pub(crate) header: Option<Header>,
    /// The values since the last header.
    pub(crate) totals: Totals,
    /// The offset after the last entry, before its line end.
    pub(crate) offset: u64,
}

impl Reader {
    pub(crate) fn new(input: impl Read + 'static, name: &Path) -> Self {
        Self {
            input: BufReader::with_capacity(64 << 10, Box::new(input)),
            name: name.to_owned(),
            line_number: 0,
            read_bytes: 0,
            awaits_end: false,
            is_cut_off: false,
            header: None,
            totals: Totals::default(),
            offset: 0,
        }
    }

    /// The next entry; `None` at the end of a complete stream.
    pub(crate) fn entry(&mut self) -> Result<Option<Entry>> {
        loop {
            let (start, raw) = (self.read_bytes, self.line()?);
            if raw.is_empty() {
                return self.check_complete().map(|()| None);
            }
            let line = raw.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&raw).trim_ascii();
            if line.is_empty() {
                continue;
            }
            match parse(line) {
                Ok(Line::Entry(entry)) => {
                    self.totals.add(&entry, line);
                    self.offset = start + raw.trim_ascii_end().len() as u64;
                    return Ok(Some(entry));
                }
                Ok(Line::Header(_)) if self.awaits_end => return Err(self.damaged(CUT_OFF)),
                Ok(Line::Header(header)) => {
                    (self.header, self.totals) = (Some(header), Totals::default());
                    self.awaits_end = true;
                }
                Ok(Line::End(end)) => self.check_end(&end)?,
                Err(_) if self.awaits_end && !raw.ends_with(b"\n") => {}
                Err(why) if self.awaits_end => return Err(self.damaged(&why)),
                Err(why) => return Err(self.error(ErrorKind::Invalid, &why)),
            }
        }
    }

    /// The next line with its end; empty after the last.
    fn line(&mut self) -> Result<Vec<u8>> {
        let mut line = Vec::new();
        let read = self.input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
        let bytes = read.at(&self.name)? as u64;
        self.read_bytes += bytes;
        self.line_number += u64::from(0 < bytes);
        match bytes {
            LINE_BYTES_MAX => Err(self.error(ErrorKind::Invalid, "it is longer than any value")),
            _ => Ok(line),
        }
    }

    fn check_end(&mut self, end: &End) -> Result<()> {
        self.awaits_end = false;
        let why = if end.values != self.totals.values {
            format!(
                "the export had {}, but has {}",
                counted(end.values, "value"),
                self.totals.values
            )
        } else if end.crc32.is_some_and(|sum| sum != self.totals.crc32()) {
            "the checksum differs, so the export was changed".to_owned()
        } else {
            return Ok(());
        };
        Err(self.damaged(&why).and("if you have edited it, remove its first and last line"))
    }

    fn check_complete(&mut self) -> Result<()> {
        // An export that fails at once leaves an empty pipe or file.
        let is_empty = self.header.is_none() && self.totals.values == 0;
        self.is_cut_off = is_empty || self.awaits_end;
        if is_empty {
            let text = "it is empty; check the command that wrote it";
            return Err(DataError::new(ErrorKind::Corrupt, text).about(shown_path(&self.name)));
        }
        if self.awaits_end { Err(self.damaged(CUT_OFF)) } else { Ok(()) }
    }

    fn damaged(&self, why: &str) -> DataError {
        self.error(ErrorKind::Corrupt, why)
    }

    /// An error in the line that was read last.
    pub(crate) fn error(&self, kind: ErrorKind, why: &str) -> DataError {
        let place = format!("{}, line {}", shown_path(&self.name), self.line_number);
        DataError::new(kind, shown(why)).about(place)
    }
}
