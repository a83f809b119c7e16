//! The commands for data: `tako get`, `put`, `ls`, `rm`, `watch`, `db`, `export` and `import`.
//!
//! ```text
//! values/, db/ ───────────────────────┐
//! export/, import/ ─► listing, batch ─┴─► server: the public HTTP routes of one node or proxy
//!        └─► stream/, folder/: the formats of docs/formats/export.md
//! ```
//! All calls block. Results go to standard output; questions, progress and hints go to standard error.

mod batch;
mod db;
mod entry;
mod error;
mod export;
mod folder;
mod import;
mod listing;
mod output;
mod server;
mod stream;
mod terminal;
mod text;
mod values;

use clap::Subcommand;

pub use self::{
    error::{DataError, NEEDS_TOKEN},
    server::trusting,
    text::quoted,
};

/// A command for data, with its arguments.
#[derive(Debug, Subcommand)]
pub enum DataCommand {
    /// Print a value
    Get(values::GetArgs),
    /// Write a value
    Put(values::PutArgs),
    /// List keys
    #[command(alias = "list")]
    Ls(values::LsArgs),
    /// Delete values
    #[command(alias = "delete")]
    Rm(values::RmArgs),
    /// Print the keys that change
    Watch(values::WatchArgs),
    /// Copy values to a file, a pipe or a folder
    Export(export::ExportArgs),
    /// Load values from an export, or from any folder
    Import(import::ImportArgs),
    /// List, upload, download, branch, restore and delete databases
    Db(db::DbArgs),
}

impl DataCommand {
    /// Runs the command. It must not be called within an async runtime.
    ///
    /// # Errors
    /// Fails unless all that was asked is done. The text says what was done.
    pub fn run(&self) -> Result<(), DataError> {
        let done = match self {
            Self::Get(args) => args.run(),
            Self::Put(args) => args.run(),
            Self::Ls(args) => args.run(),
            Self::Rm(args) => args.run(),
            Self::Watch(args) => args.run(),
            Self::Export(args) => args.run(),
            Self::Import(args) => args.run(),
            Self::Db(args) => args.run(),
        };
        // A reader such as `head` may leave early.
        done.or_else(|error| if error.is_closed_pipe() { Ok(()) } else { Err(error) })
    }
}
