//! `tako ctl ls`: lists keys over HTTP, page by page. Any node or proxy with an HTTP port can answer.

use std::process::ExitCode;

use clap::Args;
use serde_json::{Value, json};

use super::servers::AtUrl;
use crate::{
    command::output::{Output, print_json, print_next},
    failure::Failure,
    http::escaped,
};

/// Values in one page.
const PAGE: usize = 1_000;

/// Arguments of `tako ctl ls`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tako ctl ls                                     all keys, in their order
  tako ctl ls users/ --long                       keys with this prefix, with length and times
  tako ctl ls --after users/7 --limit 100
  tako ctl ls users/ --format json

Keys that are no valid text are shown with \\xNN escapes, and in JSON as key_base64.")]
pub(super) struct LsArgs {
    /// List only keys with this prefix
    #[arg(value_name = "PREFIX", default_value = "")]
    prefix: String,
    /// List only keys after this one
    #[arg(long, value_name = "KEY")]
    after: Option<String>,
    /// List at most N keys
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
    /// Show the length, the time of the write, and the time of expiry as well
    #[arg(long, short)]
    long: bool,
    #[command(flatten)]
    at: AtUrl,
    /// Output format
    #[arg(long = "format", alias = "output", value_name = "FORMAT", value_enum, default_value_t = Output::Text)]
    output: Output,
}

pub(super) async fn run(args: LsArgs) -> Result<ExitCode, Failure> {
    let mut left = args.limit.unwrap_or(usize::MAX);
    let mut after = args.after.as_ref().map(|after| escaped(after.as_bytes()));
    let mut all = Vec::new();
    while 0 < left {
        let mut path =
            format!("values/?prefix={}&limit={}", escaped(args.prefix.as_bytes()), left.min(PAGE));
        if let Some(after) = &after {
            path += &format!("&after={after}");
        }
        let answer = args.at.get(&path).await?;
        let mut page: Value = serde_json::from_slice(&answer).map_err(|error| {
            Failure::unavailable(format!("the answer is incomplete or no JSON: {error}"))
        })?;
        let rows = match page["values"].take() {
            Value::Array(rows) => rows,
            _ => return Err(Failure::unavailable("the answer is not a listing".to_owned())),
        };
        left = left.saturating_sub(rows.len());
        match args.output {
            Output::Json => all.extend(rows),
            Output::Text => {
                for row in &rows {
                    print_next(&line(row, args.long))?;
                }
            }
        }
        match page["next"].as_str() {
            Some(next) => after = Some(next.to_owned()),
            None => break,
        }
    }
    if args.output == Output::Json {
        print_json(&json!({ "values": all }))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// The key of a row, with escapes for all that a terminal would act on.
pub(super) fn key_of(row: &Value) -> String {
    match row["key"].as_str() {
        Some(text) => text.escape_debug().to_string(),
        None => {
            let encoded = row["key_base64"].as_str().unwrap_or_default();
            let bytes = base64::Engine::decode(&base64::prelude::BASE64_STANDARD, encoded);
            bytes.unwrap_or_default().escape_ascii().to_string()
        }
    }
}

fn line(row: &Value, long: bool) -> String {
    let key = key_of(row);
    if !long {
        return key;
    }
    let time = |micros: &Value| micros.as_u64().map_or_else(|| "-".to_owned(), at);
    format!(
        "{:>12}  {}  {:>20}  {key}",
        row["bytes"].as_u64().unwrap_or_default(),
        time(&row["timestamp"]),
        time(&row["expires_at"]),
    )
}

/// Formats a time for people, to the second. A time beyond the calendar's range stays a number.
fn at(micros: u64) -> String {
    let seconds = i64::try_from(micros / 1_000_000).ok();
    let time = seconds.and_then(|seconds| chrono::DateTime::from_timestamp(seconds, 0));
    time.map_or_else(|| micros.to_string(), |time| time.format("%Y-%m-%dT%H:%M:%SZ").to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_shows_any_key_and_with_long_what_it_is() {
        let row = json!({"key": "a\tb", "bytes": 3, "timestamp": 1_790_000_000_000_000_u64});
        assert_eq!(line(&row, false), "a\\tb");
        let long = line(&row, true);
        assert_eq!(long, "           3  2026-09-21T14:13:20Z                     -  a\\tb");
        assert_eq!(line(&json!({"key_base64": "/wA="}), false), "\\xff\\x00");
        assert_eq!(at(u64::MAX), "18446744073709551615".to_owned());
    }
}
