//! Results on standard output: text for people, JSON for programs.

use std::io::{self, BufWriter, Stdout, Write as _};

use clap::ValueEnum;
use serde_json::Value;
use tako_types::ErrorKind;

use crate::error::{DataError, Result};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    Text,
    Json,
}

impl Format {
    /// One result in this format.
    pub(crate) fn render(self, text: &str, json: &Value) -> String {
        match self {
            Self::Text => text.to_owned(),
            Self::Json => json.to_string(),
        }
    }

    /// Prints one result as a line.
    pub(crate) fn print(self, text: &str, json: &Value) -> Result<()> {
        write((self.render(text, json) + "\n").as_bytes())
    }
}

pub(crate) fn write(bytes: &[u8]) -> Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush()).map_err(unwritten)
}

fn unwritten(error: io::Error) -> DataError {
    let is_closed = error.kind() == io::ErrorKind::BrokenPipe;
    let kind = if is_closed { ErrorKind::Closed } else { ErrorKind::Unavailable };
    DataError::new(kind, format!("cannot write the output: {error}"))
}

/// A list that is printed as it comes. As JSON it is an array, which does not parse unless it is complete.
pub(crate) struct List {
    format: Format,
    out: BufWriter<Stdout>,
    is_empty: bool,
}

impl List {
    pub(crate) fn new(format: Format) -> Self {
        Self { format, out: BufWriter::new(io::stdout()), is_empty: true }
    }

    pub(crate) fn add(&mut self, text: &str, json: impl FnOnce() -> Value) -> Result<()> {
        let before = if std::mem::take(&mut self.is_empty) { '[' } else { ',' };
        match self.format {
            Format::Text => writeln!(self.out, "{text}"),
            Format::Json => write!(self.out, "{before}\n{}", json()),
        }
        .map_err(unwritten)
    }

    pub(crate) fn end(mut self) -> Result<()> {
        self.out.flush().map_err(unwritten)?;
        match self.format {
            Format::Text => Ok(()),
            Format::Json => write(if self.is_empty { b"[]\n" } else { b"\n]\n" }),
        }
    }
}
