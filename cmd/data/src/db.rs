//! `tako db`: the commands for whole databases.

mod files;
mod ls;
mod past;
mod rm;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use tako_types::limits::SEGMENT_ID_BYTES_MAX;

use crate::{error::Result, listing::Row, text::escaped};

const NO_DATABASE: &str = "there is no such database; see tako db ls, also with --deleted";
const OTHER_VERSION: &str = "it does not have this version, so nothing was changed";

/// Arguments of `tako db`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tako db upload shop shop.db
  tako db ls --long
  tako db branch shop shop-test
  tako db restore shop --at -10m

To run SQL, use tako sql.")]
pub struct DbArgs {
    #[command(subcommand)]
    command: DbCommand,
}

#[derive(Debug, Subcommand)]
enum DbCommand {
    /// List databases
    #[command(alias = "list")]
    Ls(ls::LsArgs),
    /// Make a database from an SQLite file
    Upload(files::UploadArgs),
    /// Save a database as an SQLite file
    Download(files::DownloadArgs),
    /// List the times to which a database can go back
    History(past::HistoryArgs),
    /// Copy a database, as it is or as it was
    Branch(past::BranchArgs),
    /// Give a database an earlier content, also after it was deleted
    Restore(past::RestoreArgs),
    /// Delete databases
    #[command(alias = "delete")]
    Rm(rm::RmArgs),
}

impl DbArgs {
    pub(crate) fn run(&self) -> Result<()> {
        match &self.command {
            DbCommand::Ls(args) => args.run(),
            DbCommand::Upload(args) => args.run(),
            DbCommand::Download(args) => args.run(),
            DbCommand::History(args) => args.run(),
            DbCommand::Branch(args) => args.run(),
            DbCommand::Restore(args) => args.run(),
            DbCommand::Rm(args) => args.run(),
        }
    }
}

/// The path of a database, with those options that have a value.
fn path_of(name: &str, options: &[(&str, Option<&str>)]) -> String {
    let mut path = format!("/segments/{}", escaped(name));
    for (option, value) in options {
        let separator = if path.contains('?') { '&' } else { '?' };
        path.extend(value.map(|value| format!("{separator}{option}={}", escaped(value))));
    }
    path
}

/// Parses the name of a database, or a prefix of names.
fn name(text: &str) -> std::result::Result<String, String> {
    match (1..=SEGMENT_ID_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control) {
        true => Ok(text.to_owned()),
        false => Err(format!("give 1 to {SEGMENT_ID_BYTES_MAX} bytes without control characters")),
    }
}

/// A database in a listing or in the feed. The row's length is left out, because it is not that of the database.
pub(crate) fn json_of(name: &[u8], row: &Row) -> Value {
    let name = String::from_utf8_lossy(name);
    let mut json = json!({ "database": name, "timestamp": row.timestamp, "version": row.version });
    if row.deleted {
        json["deleted"] = true.into();
    }
    json
}
