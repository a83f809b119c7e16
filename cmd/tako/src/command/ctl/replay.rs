//! `tako ctl replay`: repeats the writes of a file, in batches.

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader},
    path::PathBuf,
    process::ExitCode,
};

use clap::Args;
use serde_json::{Value, json};

use super::servers::{AtUrl, body_of};
use crate::{
    command::output::{Output, tell},
    failure::Failure,
    http::Method,
};

/// Limits of one batch, in lines and bytes. A server takes up to 10,000 lines and 16 MiB.
const LINES_MAX: usize = 1_000;
const BYTES_MAX: usize = 8 << 20;
/// Refused lines that are shown; the others are only counted.
const SHOWN_MAX: usize = 20;

/// Arguments of `tako ctl replay`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  mv failed.ndjson again.ndjson                   so that new failures go to a new file
  tako ctl replay again.ndjson

Each line is an item of POST /batch. The lines that --failed-writes kept have the time of their first
attempt, so they do not replace a value that was written later. It is therefore safe to repeat a file.

Exit code 6: some writes were not made.")]
pub(super) struct ReplayArgs {
    /// The file that a node or proxy with `--failed-writes` wrote
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    url: AtUrl,
    /// Output format
    #[arg(long, value_enum, default_value_t = Output::Text)]
    format: Output,
}

#[derive(Debug, Default)]
struct Tally {
    made: usize,
    superseded: usize,
    failed: usize,
}

pub(super) async fn run(args: ReplayArgs) -> Result<ExitCode, Failure> {
    let wrong = |error: io::Error| Failure::invalid(format!("{}: {error}", args.file.display()));
    let mut lines = BufReader::new(File::open(&args.file).map_err(wrong)?).split(b'\n').peekable();
    let (mut tally, mut before) = (Tally::default(), 0);
    while lines.peek().is_some() {
        let (mut batch, mut count) = (Vec::new(), 0);
        let fits = |batch: &[u8], line: &io::Result<Vec<u8>>| {
            let more = line.as_ref().map_or(0, Vec::len);
            batch.is_empty() || batch.len() + more < BYTES_MAX
        };
        while count < LINES_MAX
            && let Some(line) = lines.next_if(|line| fits(&batch, line))
        {
            batch.extend(line.map_err(wrong)?);
            batch.push(b'\n');
            count += 1;
        }
        let answer = args.url.ask(Method::POST, "batch", |request| request.body(batch.clone()));
        let answer = answer.await.map_err(|failure| {
            let text = format!("{failure}; the {before} lines before this batch were sent");
            Failure::new(failure.kind(), text)
        })?;
        let rows = body_of(answer).await?;
        tally.add(&rows, before);
        before += count;
    }
    let Tally { made, superseded, failed } = tally;
    args.format.print(
        &format!("{made} writes made, {superseded} not needed because a newer value exists"),
        &json!({ "made": made, "superseded": superseded, "failed": failed }),
    )?;
    if 0 < failed {
        let text =
            format!("{failed} writes were not made; run the command again with the same file");
        return Err(Failure::unavailable(text));
    }
    Ok(ExitCode::SUCCESS)
}

impl Tally {
    /// Counts the answers to a batch that starts after `before` lines.
    fn add(&mut self, rows: &[u8], before: usize) {
        for row in rows.split(|byte| *byte == b'\n').filter(|row| !row.is_empty()) {
            let row: Value = serde_json::from_slice(row).unwrap_or_default();
            match row["status"].as_u64() {
                Some(200..300) if row["superseded"] == true => self.superseded += 1,
                Some(200..300) => self.made += 1,
                _ => {
                    self.failed += 1;
                    if self.failed <= SHOWN_MAX {
                        let line = before + row["line"].as_u64().unwrap_or(0) as usize;
                        let why = row["error"].as_str().unwrap_or("no answer");
                        tell(format_args!("line {line}: {why}"));
                    }
                }
            }
        }
    }
}
