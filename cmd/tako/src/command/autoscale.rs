//! `tako autoscale` shows the wanted number of nodes. [`ScaleCommand`] sets it, for `tako coordinator`.

use std::{
    path::PathBuf,
    process::{ExitCode, Stdio},
    time::Duration,
};

use async_trait::async_trait;
use clap::Args;
use serde_json::{Value, json};
use tako_coordinator::NodeGroup;
use tako_types::config::{Autoscale, format_duration};
use tokio::{process::Command, time::timeout};

use super::{
    coordinators::CommonArgs,
    output::{Output, print, print_json},
};
use crate::failure::Failure;

const COMMAND_DEADLINE: Duration = Duration::from_secs(60);
/// Exit code if the configuration has no `autoscale`.
const OFF: u8 = 1;

const AFTER_HELP: &str = "\
Examples:
  tako autoscale
  tako autoscale --format json | jq .wanted

The master coordinator computes the number if the configuration has `autoscale`, such as
`autoscale: {min: 3, max: 12, cpu: 60%}`. With --scale-command, it also sets it.

Exit codes: 0 success; 1 autoscale is off; 6 the master has no number yet, or does not answer.";

/// Arguments of `tako autoscale`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct AutoscaleArgs {
    #[command(flatten)]
    common: CommonArgs,
}

pub(crate) async fn run(args: AutoscaleArgs) -> Result<ExitCode, Failure> {
    let (_, view) = args.common.look().await?;
    let Some(rule) = &view.published.config.cluster.autoscale else {
        match args.common.output {
            Output::Json => print_json(&json!({ "wanted": null }))?,
            Output::Text => print(
                "Autoscale is off. To turn it on, add this to the configuration: autoscale: {max: 12}",
            )?,
        }
        return Ok(ExitCode::from(OFF));
    };
    match (&view.status["autoscale"], args.common.output) {
        (Value::Null, _) => {
            return Err(Failure::unavailable(
                "the master coordinator has no number yet, or does not answer; try again",
            ));
        }
        (advice, Output::Json) => print_json(advice)?,
        (advice, Output::Text) => print(&text(rule, advice))?,
    }
    Ok(ExitCode::SUCCESS)
}

fn text(rule: &Autoscale, advice: &Value) -> String {
    let (wanted, nodes, reason) =
        (&advice["wanted"], &advice["nodes"], advice["reason"].as_str().unwrap_or("-"));
    let mut lines = vec![
        format!("wanted   {wanted} ({reason}), between {} and {}", rule.min, rule.max),
        format!("nodes    {nodes}"),
    ];
    let mut line = |name: &str, now: Option<String>, target: Option<String>| {
        let target = target.map_or(String::new(), |target| format!(", target {target}"));
        lines.push(format!("{name:8} {}{target}", now.as_deref().unwrap_or("-")));
    };
    for (name, target) in [("cpu", Some(rule.cpu)), ("memory", rule.memory), ("disk", rule.disk)] {
        let now = advice["usage"][name].as_f64().map(|share| format!("{:.0}%", 100.0 * share));
        line(name, now, target.map(|percent| format!("{percent}%")));
    }
    let p99 = advice["p99_seconds"].as_f64().map(|seconds| format!("{:.1}ms", 1e3 * seconds));
    line("latency", p99, rule.latency.map(format_duration));
    if advice["sets"] != true {
        lines.push(
            "The number is only shown. To set it, start the coordinator with --scale-command."
                .to_owned(),
        );
    }
    lines.join("\n")
}

/// The operator's program that sets the number of machines. It is no part of the configuration, because that
/// can be replaced over the network.
pub(super) struct ScaleCommand(pub(super) PathBuf);

#[async_trait]
impl NodeGroup for ScaleCommand {
    async fn resize(&self, machines: usize) -> Result<(), String> {
        let mut command = Command::new(&self.0);
        // Its output goes to the coordinator's. A pipe would stay open in the nodes that it starts.
        command.arg(machines.to_string()).stdin(Stdio::null()).kill_on_drop(true);
        let failure = match timeout(COMMAND_DEADLINE, command.status()).await {
            Ok(Ok(status)) if status.success() => return Ok(()),
            Ok(Ok(status)) => status.to_string(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("not done within {COMMAND_DEADLINE:?}"),
        };
        Err(format!("{}: {failure}", self.0.display()))
    }
}
