//! `tako bench`: runs the load generator with this process's certificate and token.

use std::process::ExitCode;

use clap::Args;
use tako_loadtest::bench::{self, BenchArgs, Credentials};
use tako_types::ErrorKind;

use crate::{failure::Failure, http::Http, security::AskArgs};

/// Options of `tako bench`.
#[derive(Debug, Args)]
#[command(
    mut_arg("output", |arg| arg.long("format").alias("output").value_name("FORMAT")),
    mut_arg("urls", |arg| arg.short('u')),
    after_help = "Examples:\n  tako bench --duration 30s --read-share 0.5"
)]
pub(crate) struct BenchCommandArgs {
    #[command(flatten)]
    bench: BenchArgs,
    #[command(flatten)]
    ask: AskArgs,
}

pub(crate) async fn run(args: BenchCommandArgs) -> Result<ExitCode, Failure> {
    let BenchCommandArgs { mut bench, ask } = args;
    let http = Http::new(&ask)?;
    bench.urls = bench.urls.iter().map(|url| http.base_url(url)).collect();
    bench.credentials = Credentials { certificates: ask.tls.open()?, token: ask.token()? };
    let done = bench::run(bench).await;
    done.map_err(|error| Failure::new(ErrorKind::Internal, format!("{error:#}")))
}
