//! `tako ctl files`: shows the last scan of SQLite files, begins one, or takes a file that is in conflict.

use std::{
    process::ExitCode,
    time::{Duration, Instant},
};

use clap::{Args, Subcommand};
use serde_json::json;
use tako_segments::{FilesReport, ScanCounts, SkippedFiles, format_time};
use tako_types::ErrorKind;

use super::servers::{AtUrl, body_of};
use crate::{
    command::{
        output::{Output, print, print_json},
        sql::printable,
    },
    failure::Failure,
    http::{Method, escaped},
};

const ASK_EVERY: Duration = Duration::from_millis(200);
const PROGRESS_EVERY: Duration = Duration::from_secs(2);

/// Arguments of `tako ctl files`.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  tako ctl files                                  the last scan, and the files that have problems
  tako ctl files scan                             scan now, and show the progress
  tako ctl files take 2026/shop.sqlite            replace the database by this file, and drop its writes

The setting `files` of the configuration names the folder. Ctrl-C does not end a scan.

Exit code 6: the scan ended early. Problems of single files leave it 0."
)]
pub(super) struct FilesArgs {
    #[command(subcommand)]
    command: Option<FilesCommand>,
    #[command(flatten)]
    at: At,
}

#[derive(Debug, Subcommand)]
enum FilesCommand {
    /// Scan the folder now, and wait for the result
    #[command(after_help = "Examples:\n  tako ctl files scan")]
    Scan(At),
    /// Replace a database by a file, even if it has writes that the file lacks, or was deleted
    #[command(after_help = "Examples:\n  tako ctl files take 2026/shop.sqlite")]
    Take {
        /// The path of the file below the folder
        path: String,
        #[command(flatten)]
        at: At,
    },
}

#[derive(Debug, Args)]
struct At {
    /// Output format
    #[arg(long = "format", alias = "output", value_name = "FORMAT", value_enum, default_value_t = Output::Text)]
    output: Output,
    #[command(flatten)]
    url: AtUrl,
}

pub(super) async fn run(args: FilesArgs) -> Result<ExitCode, Failure> {
    match args.command {
        None => args.at.show(&args.at.ask(Method::GET, "files").await?)?,
        Some(FilesCommand::Scan(at)) => {
            let report = at.scan().await?;
            at.show(&report)?;
            if let Some(error) = report.last.and_then(|last| last.error) {
                return Err(Failure::unavailable(format!(
                    "the scan ended early: {}",
                    printable(&error)
                )));
            }
        }
        Some(FilesCommand::Take { path, at }) => {
            at.ask(Method::POST, &format!("files?take={}", escaped(path.as_bytes()))).await?;
            match at.output {
                Output::Json => print_json(&json!({ "taken": path }))?,
                Output::Text => print(&format!("took {path}"))?,
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

impl At {
    async fn ask(&self, method: Method, path: &str) -> Result<FilesReport, Failure> {
        let answer = self.url.ask(method, path, |request| request).await?;
        let body = body_of(answer).await?;
        serde_json::from_slice(&body).map_err(|error| {
            Failure::new(ErrorKind::Internal, format!("the answer cannot be read: {error}"))
        })
    }

    /// Begins a scan, and returns the report after its end.
    async fn scan(&self) -> Result<FilesReport, Failure> {
        let (mut node, mut told) =
            (self.ask(Method::POST, "files?scan").await?.node, Instant::now());
        loop {
            tokio::time::sleep(ASK_EVERY).await;
            let report = self.ask(Method::GET, "files").await?;
            match report.running {
                // The node has stopped or restarted, so the scan must begin again.
                _ if report.node != node || (report.running.is_none() && report.last.is_none()) => {
                    node = self.ask(Method::POST, "files?scan").await?.node;
                    eprintln!(
                        "the scanning node changed or restarted, so {} scans again; files that the earlier scan \
                         took are served, but do not count as new or replaced",
                        printable(&node)
                    );
                }
                None => return Ok(report),
                Some(counts) if PROGRESS_EVERY <= told.elapsed() => {
                    told = Instant::now();
                    eprintln!("so far {}", in_words(counts));
                }
                Some(_) => {}
            }
        }
    }

    fn show(&self, report: &FilesReport) -> Result<(), Failure> {
        if self.output == Output::Json {
            return print_json(&json!(report));
        }
        let mut lines = vec![format!("{}, scanned by {}", report.url, report.node)];
        lines.extend(
            report.running.map(|counts| format!("scanning now: so far {}", in_words(counts))),
        );
        if let Some(last) = &report.last {
            lines.push(format!(
                "last scan, {} in {:.1} s: {}",
                format_time(last.ended_micros),
                last.seconds,
                in_words(last.counts)
            ));
            lines.extend(last.error.iter().map(|error| format!("it ended early: {error}")));
            for problem in &last.problems {
                let kind = format!("{:?}", problem.kind).to_lowercase();
                lines.push(format!("{kind:<9}  {}: {}", problem.path, problem.detail));
            }
            let more = last.counts.problems.saturating_sub(last.problems.len() as u64);
            lines.extend((0 < more).then(|| format!("and {more} more")));
            for SkippedFiles { ending, count, example } in &last.skipped {
                let ending = if ending.is_empty() { "no ending" } else { ending };
                lines.push(format!("skipped    {count} with {ending}, such as {example}"));
            }
            if !last.skipped.is_empty() {
                lines.push("to serve skipped files, add their endings to files.endings".into());
            }
        } else if report.running.is_none() {
            lines.push("no scan since that node started; run tako ctl files scan".into());
        }
        lines.iter().try_for_each(|line| print(&printable(line)))
    }
}

fn in_words(ScanCounts { files, new, replaced, problems, skipped }: ScanCounts) -> String {
    let skipped = if skipped == 0 { String::new() } else { format!("; {skipped} others skipped") };
    format!("{files} files, {new} new, {replaced} replaced, {problems} with problems{skipped}")
}
