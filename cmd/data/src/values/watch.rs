//! `tako watch`: follows the feed of changes.

use std::time::Duration;

use clap::Args;
use serde::Deserialize;

use crate::{
    error::Result,
    listing::{PrefixArgs, Row},
    server::{CommonArgs, Method, Retries, Server},
    terminal::note,
    text::{escaped, shown},
};

/// Arguments of `tako watch`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tako watch users/                               a line for each change: put or delete, version, key
  tako watch --databases shop-                    the commits of these databases
  tako watch config/ --once && reload             wait for the next change
  tako watch --format json                        a line for each change, with a cursor to go on from

Once it has begun, it outlasts outages of any length. A key may be shown more than once.")]
pub struct WatchArgs {
    #[command(flatten)]
    prefix: PrefixArgs,
    /// Watch databases instead of values
    #[arg(long, alias = "segments")]
    databases: bool,
    /// Begin after this cursor, instead of now
    #[arg(long)]
    cursor: Option<String>,
    /// End after the first changes
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Deserialize)]
struct Changes {
    changes: Vec<Row>,
    cursor: String,
}

impl WatchArgs {
    pub(crate) fn run(&self) -> Result<()> {
        let server = Server::new(&self.common)?;
        let mut cursor = self.cursor.clone().unwrap_or_default();
        let mut page: Changes = server.document(&self.path(&cursor, "0"))?;
        note("watching for changes");
        loop {
            let is_last = self.once && !page.changes.is_empty();
            cursor = self.print(page, &cursor)?;
            if is_last {
                return Ok(());
            }
            let next = || server.request(Method::GET, &self.path(&cursor, "30s")).send()?.json();
            page = Retries::new(&server, Duration::MAX).run(next)?;
        }
    }

    fn path(&self, cursor: &str, wait: &str) -> String {
        let (prefix, cursor) = (escaped(self.prefix.bytes()), escaped(cursor));
        format!("/changes/?prefix={prefix}&segments={}&cursor={cursor}&wait={wait}", self.databases)
    }

    /// Prints a page, and returns its cursor.
    fn print(&self, page: Changes, cursor_before: &str) -> Result<String> {
        let count = page.changes.len();
        for (number, row) in (1..).zip(page.changes) {
            let (key, row) = row.with_key()?;
            let mut json =
                if self.databases { crate::db::json_of(&key, &row) } else { row.json(&key) };
            // A reader that stops within a page must get the rest of it again.
            json["cursor"] = if number == count { &page.cursor } else { cursor_before }.into();
            let what = if row.deleted { "delete" } else { "put" };
            let text = format!("{what:<6}  {}  {}", row.version, shown(key));
            self.common.format.print(&text, &json)?;
        }
        Ok(page.cursor)
    }
}
