//! `tako get`: reads one value with its attributes.

use std::{
    ffi::OsString,
    io::{self, IsTerminal as _},
    os::unix::ffi::OsStrExt as _,
};

use clap::Args;
use serde_json::json;

use super::{key, path_of};
use crate::{
    entry::Entry,
    error::{DataError, Result},
    listing::{self, VALUES},
    output::{self, Format},
    server::{CommonArgs, Method, Server},
    text::{is_unprintable, size},
};

/// Arguments of `tako get`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tako get users/1
  tako get photos/cat.jpg > cat.jpg               a file or pipe gets exactly the stored bytes
  tako get users/1 --format json                  with its version, type, flags and expiry

Exit codes: 3 there is no such value; 4 it has another version.")]
pub struct GetArgs {
    /// The key as it is, without escapes
    #[arg(value_parser = key())]
    key: OsString,
    /// Fail unless it has this version
    #[arg(long, value_name = "VERSION")]
    if_match: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

impl GetArgs {
    pub(crate) fn run(&self) -> Result<()> {
        let server = Server::new(&self.common)?;
        let mut entry = read(&server, self.key.as_bytes(), self.if_match.as_deref())?;
        if self.common.format == Format::Json {
            complete_expiry(&server, &mut entry)?;
            return Format::Json.print("", &json!(entry));
        }
        if !io::stdout().is_terminal() {
            return output::write(&entry.value);
        }
        match std::str::from_utf8(&entry.value).ok().filter(|it| !it.contains(is_unprintable)) {
            Some(text) if text.ends_with('\n') => output::write(text.as_bytes()),
            Some(text) => output::write(format!("{text}\n").as_bytes()),
            None => Err(DataError::invalid(format!(
                "the value ({}) is no text, and could garble the terminal; add > FILE, or --format json",
                size(entry.bytes())
            ))),
        }
    }
}

/// Reads a value, with retries.
pub(crate) fn read(server: &Server, key: &[u8], version: Option<&str>) -> Result<Entry> {
    let read = server.retrying(|| {
        let mut answer = server.request(Method::GET, &path_of(key)).if_match(version).send()?;
        let until = answer.header("x-tako-ttl").and_then(|it| it.strip_prefix("until="));
        Ok(Entry {
            key: key.to_vec(),
            version: Some(answer.version()?.0),
            content_type: answer.header("content-type").map(str::to_owned),
            content_encoding: answer.header("content-encoding").map(str::to_owned),
            flags: answer.header("x-tako-flags").and_then(|it| it.parse().ok()),
            expires_at: until.and_then(|it| it.parse().ok()),
            value: answer.bytes()?.into(),
            file: None,
        })
    });
    read.map_err(|error| error.if_status(412, "it has another version").about(key))
}

/// Takes the expiry from a listing, if the server is of a release whose reads tell neither flags nor expiry.
/// Returns false if the value has gone meanwhile.
pub(crate) fn complete_expiry(server: &Server, entry: &mut Entry) -> Result<bool> {
    if !server.tells_attributes(&entry.key)? {
        let Some(row) = listing::find(server, VALUES, &entry.key)? else { return Ok(false) };
        entry.expires_at = row.expires_at;
    }
    Ok(true)
}
