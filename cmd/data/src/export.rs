//! `tako export`: lists keys, reads their values (`fetch.rs`), and writes them in order (`target.rs`).
//!
//! An interrupted export needs no other state than its own output (`resume.rs`).

mod fetch;
mod resume;
mod target;

use std::{ffi::OsString, os::unix::ffi::OsStrExt as _, path::PathBuf};

use clap::{ArgGroup, Args};
use serde_json::json;

use self::target::Target;
use crate::{
    error::Result,
    listing::{self, Listing, VALUES},
    server::{CommonArgs, Server},
    stream::Totals,
    terminal::{Progress, note},
    text::{counted, shown_path, size},
};

/// Arguments of `tako export`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("target"), after_help = "\
Examples:
  tako export --prefix users/ users.ndjson
  tako export all.ndjson --resume                 go on after an interruption
  tako export --prefix photos/ --folder saved     a file for each value
  tako export | tako import --url other:8080      copy all values to another cluster

It keeps each value's type, flags and expiry. It has all writes from before its start, and may have later ones.
For databases, use tako db download.")]
pub struct ExportArgs {
    /// The file to write, with a line of JSON for each value [default: standard output]
    #[arg(group = "target")]
    file: Option<PathBuf>,
    /// Write a file for each value into this folder, which must be new or empty
    #[arg(long, value_name = "DIR", group = "target")]
    folder: Option<PathBuf>,
    /// Export only keys that begin with this
    #[arg(long)]
    prefix: Option<OsString>,
    /// Go on with an interrupted export, if there is one
    #[arg(long, requires = "target")]
    resume: bool,
    /// Replace the file, once the new export is complete
    #[arg(long, requires = "file", conflicts_with = "folder")]
    overwrite: bool,
    #[command(flatten)]
    common: CommonArgs,
}

impl ExportArgs {
    pub(crate) fn run(&self) -> Result<()> {
        let server = Server::new(&self.common)?;
        // A wrong address or token leaves no file behind.
        listing::find(&server, VALUES, self.prefix())?;
        let has_flags = server.tells_attributes(self.prefix())?;
        if !has_flags {
            note(
                "this server does not tell memcached's flags, so the export has none; upgrade it if you need them",
            );
        }
        let mut target = Target::open(self, &server)?;
        let (is_pipe, resumed) = (target.is_pipe(), target.totals().values);
        self.copy(&server, &mut target).map_err(|error| match is_pipe {
            true => error.and("the export is incomplete"),
            false => error.and("the export is incomplete; repeat the command with --resume"),
        })?;
        let Totals { values, bytes, .. } = target.end()?;

        let text = format!("exported {} ({})", counted(values, "value"), size(bytes));
        let json = json!({ "exported": values, "bytes": bytes, "resumed_after": resumed, "has_flags": has_flags });
        if is_pipe {
            note(self.common.format.render(&text, &json));
            return Ok(());
        }
        let place = self.file.as_deref().or(self.folder.as_deref()).map(shown_path);
        self.common.format.print(&format!("{text} to {}", place.unwrap_or_default()), &json)
    }

    fn prefix(&self) -> &[u8] {
        self.prefix.as_ref().map_or(&[], |it| it.as_bytes())
    }

    /// Copies the values that the target lacks.
    fn copy(&self, server: &Server, target: &mut Target) -> Result<()> {
        let mut listing =
            Listing::new(server, VALUES, self.prefix()).after(target.after.as_deref());
        let mut progress = Progress::new("exporting", None);
        while let Some(page) = listing.page()? {
            fetch::each(server, &page, |entry| {
                progress.reach(target.totals().values);
                target.add(entry)
            })?;
        }
        Ok(())
    }
}
