//! `tako ctl config`: prints the configuration in force as a file. It asks no node.

use std::process::ExitCode;

use clap::Args;
use tako_types::config::Config;

use crate::{
    command::{
        coordinators::CommonArgs,
        output::{Output, print},
    },
    failure::Failure,
};

const AFTER_HELP: &str = "\
Examples:
  tako ctl config > current.yaml

The output is YAML or JSON. It contains the store's secret if the configuration has one.";

/// Arguments of `tako ctl config`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(super) struct ShowConfigArgs {
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) async fn run(args: ShowConfigArgs) -> Result<ExitCode, Failure> {
    let (_, view) = args.common.look().await?;
    let file = Config { epoch: None, ..(*view.published.config).clone() };
    let text = match args.common.output {
        Output::Text => file.to_yaml(),
        Output::Json => file.to_canonical_json(),
    };
    print(text.trim_end())?;
    Ok(ExitCode::SUCCESS)
}
