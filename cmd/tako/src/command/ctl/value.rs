//! `tako ctl get`, `put`, `delete`: access one value over HTTP. Any node or proxy with an HTTP port can
//! answer.

use std::{
    fs,
    io::{self, Read as _},
    path::PathBuf,
    process::ExitCode,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use clap::{Args, builder::NonEmptyStringValueParser};
use serde_json::{Value, json};

use super::servers::{AtUrl, body_of};
use crate::{
    command::output::{Output, print, print_bytes, print_json},
    failure::Failure,
    http::{Answer, Method, Request, escaped, header::HeaderName},
};

const TTL: HeaderName = HeaderName::from_static("x-tako-ttl");

/// Arguments of `tako ctl get`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tako ctl get users/1                            print the value unchanged to standard output
  tako ctl get users/1 > file
  tako ctl get users/1 --url http://proxy:8080    ask this proxy, and no coordinator
  tako ctl get users/1 --format json              with its version

Exit code 3: the value does not exist.")]
pub(super) struct GetArgs {
    #[command(flatten)]
    at: AtArgs,
}

/// Arguments of `tako ctl put`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tako ctl put users/1 hello
  tako ctl put users/1 --file photo.jpg
  generate | tako ctl put users/1                 from standard input")]
pub(super) struct PutArgs {
    #[command(flatten)]
    at: AtArgs,
    /// The value [default: read from standard input]
    #[arg(value_name = "VALUE", conflicts_with = "file")]
    value: Option<String>,
    /// Read the value from this file
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Delete the value after this time: seconds, or a duration such as 1h
    #[arg(long, value_name = "TIME")]
    ttl: Option<String>,
}

/// Arguments of `tako ctl delete`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tako ctl delete users/1")]
pub(super) struct DeleteArgs {
    #[command(flatten)]
    at: AtArgs,
}

/// The key, and the server to ask.
#[derive(Debug, Args)]
struct AtArgs {
    /// The key as it is, without escapes
    #[arg(value_name = "KEY", value_parser = NonEmptyStringValueParser::new())]
    key: String,
    /// Output format; JSON includes the version and the time of the write
    #[arg(long = "format", alias = "output", value_name = "FORMAT", value_enum, default_value_t = Output::Text)]
    output: Output,
    #[command(flatten)]
    url: AtUrl,
}

pub(super) async fn get(args: GetArgs) -> Result<ExitCode, Failure> {
    let answer = args.at.ask(Method::GET, |request| request).await?;
    let mut told = args.at.told(&answer);
    told["content_type"] = answer.header("content-type").into();
    if answer.headers().contains_key("content-encoding") {
        told["content_encoding"] = answer.header("content-encoding").into();
    }
    let bytes = body_of(answer).await?;
    if args.at.output == Output::Json {
        match std::str::from_utf8(&bytes) {
            Ok(text) => told["value"] = text.into(),
            Err(_) => told["value_base64"] = BASE64_STANDARD.encode(&bytes).into(),
        }
        print_json(&told)?;
        return Ok(ExitCode::SUCCESS);
    }
    print_bytes(&bytes)?;
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn put(args: PutArgs) -> Result<ExitCode, Failure> {
    let value = match (args.value, &args.file) {
        (Some(value), _) => value.into_bytes(),
        (None, Some(file)) => fs::read(file)
            .map_err(|error| Failure::invalid(format!("{}: {error}", file.display())))?,
        (None, None) => {
            let mut value = Vec::new();
            let read = io::stdin().read_to_end(&mut value);
            read.map_err(|error| Failure::invalid(format!("standard input: {error}")))?;
            value
        }
    };
    let with = |request: Request| match &args.ttl {
        Some(ttl) => request.header(TTL, ttl).body(value.clone()),
        None => request.body(value.clone()),
    };
    args.at.written(&args.at.ask(Method::PUT, with).await?)
}

pub(super) async fn delete(args: DeleteArgs) -> Result<ExitCode, Failure> {
    args.at.written(&args.at.ask(Method::DELETE, |request| request).await?)
}

/// Returns the version in an answer's `ETag`.
fn version(answer: &Answer) -> &str {
    answer.header("etag").trim_matches('"')
}

impl AtArgs {
    /// Describes the key for JSON output. `timestamp` is in microseconds.
    fn told(&self, answer: &Answer) -> Value {
        let timestamp = answer.header("x-timestamp").parse::<u64>().ok();
        json!({"key": self.key, "version": version(answer), "timestamp": timestamp})
    }

    /// Prints the version that is in force after a write.
    fn written(&self, answer: &Answer) -> Result<ExitCode, Failure> {
        match self.output {
            Output::Text => print(version(answer))?,
            Output::Json => print_json(&self.told(answer))?,
        }
        Ok(ExitCode::SUCCESS)
    }

    async fn ask(
        &self,
        method: Method,
        with: impl Fn(Request) -> Request,
    ) -> Result<Answer, Failure> {
        let path = format!("values/{}", escaped(self.key.as_bytes()));
        self.url.ask(method, &path, with).await
    }
}
