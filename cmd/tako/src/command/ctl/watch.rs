//! `tako ctl watch`: prints the keys that change, until it is stopped.

use std::{process::ExitCode, time::Duration};

use clap::Args;
use serde_json::Value;
use tako_types::ErrorKind;
use tokio::time::sleep;

use super::{ls::key_of, servers::AtUrl};
use crate::{
    command::output::{Output, print_next},
    failure::Failure,
    http::escaped,
};

const AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Arguments of `tako ctl watch`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tako ctl watch users/                           a line for each change: put or delete, version, key
  tako ctl watch --databases shop-                the commits of these databases
  tako ctl watch config/ --once && reload         wait for the next change
  tako ctl watch --format json                    a line for each answer, with its cursor

It goes on while nodes are away. A key may be shown more than once.")]
pub(super) struct WatchArgs {
    /// Watch only keys with this prefix
    #[arg(value_name = "PREFIX", default_value = "")]
    prefix: String,
    /// Watch databases instead of values
    #[arg(long = "databases", alias = "segments")]
    segments: bool,
    /// Begin after this cursor, instead of now
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<String>,
    /// End after the first changes
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    at: AtUrl,
    /// Output format
    #[arg(long = "format", alias = "output", value_name = "FORMAT", value_enum, default_value_t = Output::Text)]
    output: Output,
}

pub(super) async fn run(args: WatchArgs) -> Result<ExitCode, Failure> {
    let path =
        format!("changes/?prefix={}&segments={}", escaped(args.prefix.as_bytes()), args.segments);
    let mut cursor = escaped(args.cursor.unwrap_or_default().as_bytes());
    let (mut has_begun, mut is_away) = (false, false);
    loop {
        let wait = if has_begun { "30s" } else { "0" };
        let page = match args.at.get(&format!("{path}&wait={wait}&cursor={cursor}")).await {
            Err(failure) if has_begun && failure.kind() == ErrorKind::Unavailable => {
                if !std::mem::replace(&mut is_away, true) {
                    eprintln!("no answer, so the watch tries again: {failure}");
                }
                sleep(AGAIN_AFTER).await;
                continue;
            }
            answer => serde_json::from_slice::<Value>(&answer?).unwrap_or_default(),
        };
        let (Some(changes), Some(next)) = (page["changes"].as_array(), page["cursor"].as_str())
        else {
            return Err(Failure::unavailable("the answer is no list of changes".to_owned()));
        };
        match args.output {
            Output::Json if has_begun && changes.is_empty() => {}
            Output::Json => print_next(&page.to_string())?,
            Output::Text => changes.iter().try_for_each(|row| print_next(&line(row)))?,
        }
        if args.once && !changes.is_empty() {
            return Ok(ExitCode::SUCCESS);
        }
        (cursor, has_begun, is_away) = (next.to_owned(), true, false);
    }
}

fn line(row: &Value) -> String {
    let what = if row["deleted"] == true { "delete" } else { "put" };
    format!("{what:<6}  {}  {}", row["version"].as_str().unwrap_or_default(), key_of(row))
}
