//! `tako ctl attach`: adds nodes, by a migration to a new layout.

use std::{collections::BTreeSet, process::ExitCode};

use clap::Args;

use super::layout::{Into, Place, attached, place};
use crate::{
    command::{
        coordinators::CommonArgs,
        migrate::{Move, start},
    },
    failure::Failure,
};

const AFTER_HELP: &str = "\
Examples:
  tako ctl attach 10.0.0.7:5711:4711                      to the node group with the fewest nodes
  tako ctl attach --group b2 n7=10.0.0.7:5711:4711
  tako ctl attach --new-group b4 10.0.0.7:5711:4711 10.0.0.8:5711:4711
  tako ctl attach --dry-run 10.0.0.7:5711:4711            only show the plan

The command makes a new layout: the active one with these nodes added. The cluster then moves
there while it serves (see tako migrate). Start the nodes before or after: tako node --id n7
--coordinator … A node without an id gets the next free one of n1, n2, …; the plan shows it.";

/// Arguments of `tako ctl attach`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(super) struct AttachArgs {
    /// Addresses of the new nodes: [ID=]HOST:HTTP_PORT:RPC_PORT
    #[arg(required = true, value_name = "[ID=]HOST:HTTP:RPC", value_parser = place)]
    nodes: Vec<Place>,
    /// Add them to this node group, instead of the one with the fewest nodes
    #[arg(long = "group", alias = "bucket", value_name = "GROUP", conflicts_with = "new_bucket")]
    bucket: Option<String>,
    /// Add them to a new node group of this name
    #[arg(long = "new-group", alias = "new-bucket", value_name = "NAME")]
    new_bucket: Option<String>,
    #[command(flatten)]
    how: HowArgs,
}

/// Options for the migration that these commands start.
#[derive(Debug, Args)]
pub(super) struct HowArgs {
    /// Show the plan; change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not wait for the end of the migration; it continues without this command
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

impl HowArgs {
    /// Returns a migration to `deployment` that completes without further commands.
    pub(super) fn to(&self, deployment: tako_types::config::Deployment) -> Move {
        Move {
            deployment,
            go_on: true,
            wait: !self.no_wait,
            dry_run: self.dry_run,
            lost: BTreeSet::new(),
            output: self.common.output,
        }
    }
}

pub(super) async fn run(args: AttachArgs) -> Result<ExitCode, Failure> {
    let (coordinators, view) = args.how.common.look().await?;
    let to = match (args.bucket, args.new_bucket) {
        (Some(bucket), _) => Into::Bucket(bucket),
        (None, Some(bucket)) => Into::New(bucket),
        (None, None) => Into::Smallest,
    };
    let deployment = attached(&view.published.config, &args.nodes, &to)?;
    if deployment.buckets.len() == 1 {
        eprintln!(
            "the cluster has only one node group, and all nodes of a group hold the same data: another node \
             adds a copy and read capacity, but no space; --new-group NAME adds space"
        );
    }
    let move_ = args.how.to(deployment);
    start(&coordinators, &view, move_).await
}
