//! `tako import`: reads values (`source.rs`), writes them in batches (`send.rs`), and notes how far it is (`state.rs`).
//!
//! Invariant: the saved state counts only values whose writes are answered.

mod run;
mod send;
mod source;
mod state;

use std::{
    ffi::OsString,
    fs,
    io::{self, IsTerminal as _},
    path::{Path, PathBuf},
};

use clap::Args;
use serde_json::json;

use self::{run::Import, source::Source, state::Tally};
use crate::{
    error::{DataError, Result},
    server::{CommonArgs, Server},
    terminal::note,
    text::{beside, counted, shown},
};

/// Arguments of `tako import`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tako import users.ndjson
  tako import all.ndjson --resume                 go on after an interruption
  tako import all.ndjson --prefix users/ --if-absent
  tako import ./public --into site/               each file becomes a value, such as site/css/main.css
  zcat all.ndjson.gz | tako import

It replaces the values of the same keys. A file is checked before the first write. Symbolic links in a folder
are not followed. To load a database, use tako db upload; for CSV, tako sql.

Exit codes: 2 the input is invalid, or some values were refused; 7 the export is cut off or damaged.")]
pub struct ImportArgs {
    /// A file with a line of JSON for each value, or a folder [default: standard input]
    source: Option<PathBuf>,
    #[arg(long, hide = true, conflicts_with = "source")]
    folder: Option<PathBuf>,
    /// Import only keys that begin with this
    #[arg(long)]
    prefix: Option<OsString>,
    /// Put this before each key
    #[arg(long, value_name = "PREFIX")]
    into: Option<OsString>,
    /// Keep the values that exist already
    #[arg(long)]
    if_absent: bool,
    /// Go on with an interrupted import, if there is one
    #[arg(long)]
    resume: bool,
    /// File that notes the progress until the import ends [default: SOURCE.tako-import; none for a pipe]
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
    /// Check and count the values, and write none
    #[arg(long, conflicts_with_all = ["resume", "state", "if_absent"])]
    dry_run: bool,
    #[command(flatten)]
    common: CommonArgs,
}

impl ImportArgs {
    pub(crate) fn run(&self) -> Result<()> {
        if self.path().is_none() && io::stdin().is_terminal() {
            return Err(DataError::invalid("name a file or a folder, or send an export by a pipe"));
        }
        if let Some(into) = self
            .into
            .as_ref()
            .and_then(|it| it.to_str())
            .filter(|it| it.ends_with(char::is_alphanumeric))
        {
            note(shown(format!("--into adds no slash, so a key x becomes {into}x")));
        }
        let (server, state_path) = (Server::new(&self.common)?, self.state_path());
        let source = Source::open(self.path(), state_path.as_deref());
        let source = source.map_err(|error| error.and("nothing was imported"))?;
        let tally = Import::new(self, &server, source, state_path)?.run()?;
        let printed = self.report(&tally);
        if 0 < tally.failed {
            let values = counted(tally.failed, "value");
            return Err(DataError::invalid(format!("{values} could not be imported; see above")));
        }
        printed
    }

    /// The file or folder; `None` for standard input.
    fn path(&self) -> Option<&Path> {
        self.source.as_deref().or(self.folder.as_deref()).filter(|path| path.as_os_str() != "-")
    }

    fn state_path(&self) -> Option<PathBuf> {
        let source = self.path().and_then(|path| fs::canonicalize(path).ok());
        let source = source.filter(|path| !self.dry_run && (path.is_file() || path.is_dir()));
        self.state.clone().or(source.map(|path| beside(&path, ".tako-import")))
    }

    fn report(&self, tally: &Tally) -> Result<()> {
        let verb = if self.dry_run { "would import" } else { "imported" };
        let mut json = json!(tally);
        json["dry_run"] = self.dry_run.into();
        self.common.format.print(&format!("{verb} {tally}"), &json)
    }
}
