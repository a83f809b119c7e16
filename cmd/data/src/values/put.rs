//! `tako put`: writes one value.

use std::{
    ffi::OsString,
    fs::File,
    io::{self, IsTerminal as _},
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use clap::Args;

use super::{key, path_of};
use crate::{
    entry::{Entry, key_json, read_value, type_of},
    error::{AtPath as _, DataError, Result},
    server::{CommonArgs, Method, Request, Server},
    terminal::note,
    text::exact_time,
};

/// Arguments of `tako put`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tako put users/1 Ann
  tako put photos/cat.jpg --file cat.jpg          with the type that the file's ending stands for
  date | tako put last-run --content-type text/plain
  tako put locks/report me --if-absent --ttl 10m
  tako put users/1 Anna --if-match VERSION        only if nobody has changed it

It prints the new version. Exit code 4: the condition does not hold, and nothing was written.")]
pub struct PutArgs {
    /// The key as it is, without escapes
    #[arg(value_parser = key())]
    key: OsString,
    /// The value [default: read from standard input]
    #[arg(conflicts_with = "file", allow_negative_numbers = true)]
    value: Option<OsString>,
    /// Read the value from this file
    #[arg(long)]
    file: Option<PathBuf>,
    /// Type that readers get, such as application/json [default: by the ending of --file]
    #[arg(long, value_name = "TYPE")]
    content_type: Option<String>,
    /// Encoding that the value has already, such as gzip
    #[arg(long, value_name = "ENCODING")]
    content_encoding: Option<String>,
    /// Delete the value after this time: seconds, a duration such as 1h, or never
    #[arg(long, value_name = "TIME")]
    ttl: Option<String>,
    /// Flags for memcached clients
    #[arg(long, value_name = "NUMBER")]
    flags: Option<u32>,
    /// Fail unless it has this version
    #[arg(long, value_name = "VERSION")]
    if_match: Option<String>,
    /// Fail if the key has a value
    #[arg(long, conflicts_with = "if_match")]
    if_absent: bool,
    #[command(flatten)]
    common: CommonArgs,
}

impl PutArgs {
    pub(crate) fn run(&self) -> Result<()> {
        let (server, key) = (Server::new(&self.common)?, self.key.as_bytes());
        if self.flags.is_some() && matches!(server.tells_attributes(key), Ok(false)) {
            let text = "this server would drop the flags; upgrade it, or use tako import";
            return Err(DataError::invalid(text));
        }
        let entry = Entry {
            key: key.to_vec(),
            value: self.value()?,
            content_type: self.content_type.clone().or_else(|| type_of(self.file.as_ref()?)),
            content_encoding: self.content_encoding.clone(),
            flags: self.flags,
            ..Entry::default()
        };
        let unmet = match self.if_absent {
            true => "it has a value already, so nothing was written",
            false => "it does not have this version, so nothing was written; read it again",
        };
        let request = write_request(&server, &entry, self.ttl.as_deref());
        let sent = request.if_match(self.if_match.as_deref()).if_absent(self.if_absent).send_once();
        let answer = sent.map_err(|error| error.if_status(412, unmet).about(key))?;
        let (version, micros) = answer.version()?;
        if answer.is_superseded() {
            let text = format!("a write with the later time {} has won", exact_time(micros));
            return Err(DataError::conflict(text).about(key));
        }
        let mut json = key_json(key);
        (json["version"], json["timestamp"]) = (version.as_str().into(), micros.into());
        self.common.format.print(&version, &json)
    }

    fn value(&self) -> Result<Bytes> {
        if let Some(value) = &self.value {
            if value == "-" {
                note("the value is the text `-`; to read standard input, leave it out");
            } else if Path::new(value).is_file() {
                note("the value is the name of a file; to store its content, use --file");
            }
            return Ok(Bytes::copy_from_slice(value.as_bytes()));
        }
        if let Some(path) = self.file.as_ref().filter(|path| path.as_os_str() != "-") {
            return File::open(path).and_then(read_value).at(path);
        }
        if io::stdin().is_terminal() {
            note("type the value, and end it with Ctrl-D");
        }
        read_value(io::stdin()).at(Path::new("standard input"))
    }
}

/// The request that writes an entry. `ttl` takes the place of its expiry.
pub(crate) fn write_request<'a>(
    server: &'a Server,
    entry: &Entry,
    ttl: Option<&str>,
) -> Request<'a> {
    server
        .request(Method::PUT, &path_of(&entry.key))
        .header("content-type", entry.content_type.as_ref())
        .header("content-encoding", entry.content_encoding.as_ref())
        .header("x-tako-flags", entry.flags)
        .header("x-tako-ttl", ttl)
        .body(entry.value.clone())
}
