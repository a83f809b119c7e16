//! `tako ctl activate` and `deactivate`: turns the features on and off whose data earlier releases cannot read.

use std::{collections::BTreeMap, process::ExitCode, time::Duration};

use clap::Args;
use serde_json::json;
use tako_types::config::{ClusterSettings, Config, Published, format_duration};
use tokio::time::sleep;

use super::servers::AtUrl;
use crate::{
    command::{
        coordinators::{Coordinators, View},
        migrate::orders::conflict,
        output::{Output, print, print_json},
    },
    failure::Failure,
    http::Method,
};

const ASK_EVERY: Duration = Duration::from_millis(200);
/// Time for the removal of all history.
const REMOVAL: Duration = Duration::from_secs(86_400);
/// Rounds of steps after it. The first may take too long, because it has the changes of all segments.
const STEP_TRIES: usize = 3;

pub(super) const ACTIVATE_HELP: &str = "\
Examples:
  tako ctl activate

A new cluster has these features from the start. In an upgraded one, this command sets segment_history: 1d,
changes: 1d and step_interval: 10m. It refuses unless all nodes answer and run this release; upgrade the proxies too.
The settings stay in force if a later file leaves them out. After deactivate, it also brings the default of history back.

Exit code 4: a node is not ready, or a migration runs.";

pub(super) const DEACTIVATE_HELP: &str = "\
Examples:
  tako ctl deactivate

Removes all history and the feed's changes for good, ends the log, and returns once earlier releases can read
all data. All nodes must answer, or it changes nothing and ends with 4. If the command is interrupted, repeat it.";

/// Arguments of both commands.
#[derive(Debug, Args)]
pub(super) struct ActivateArgs {
    /// Output format
    #[arg(long = "format", alias = "output", value_name = "FORMAT", value_enum, default_value_t = Output::Text)]
    output: Output,
    #[command(flatten)]
    url: AtUrl,
}

pub(super) async fn activate(args: ActivateArgs) -> Result<ExitCode, Failure> {
    let (coordinators, view) = args.url.look().await?;
    let (mut config, cluster) = ((*view.published.config).clone(), view.published.cluster_id());
    let settings = &mut config.cluster;
    let history = settings.segment_history_of(cluster);
    let history = history.unwrap_or_else(|| {
        *settings.segment_history.insert(ClusterSettings::SEGMENT_HISTORY_DEFAULT)
    });
    let changes = settings.changes_of(cluster);
    let changes =
        changes.unwrap_or_else(|| *settings.changes.insert(ClusterSettings::CHANGES_DEFAULT));
    let steps = settings.step_interval_of(cluster);
    let steps = steps
        .unwrap_or_else(|| *settings.step_interval.insert(ClusterSettings::STEP_INTERVAL_DEFAULT));
    if let Some(usual) = ClusterSettings::default().history_of(cluster)
        && settings.history_of(cluster).is_none()
    {
        settings.history = Some(usual);
    }
    let past = settings.history_of(cluster).map_or("off".to_owned(), format_duration);
    publish(&coordinators, &view, &config).await?;
    let [history, changes, steps] = [history, changes, steps].map(format_duration);
    match args.output {
        Output::Json => print_json(
            &json!({ "segment_history": history, "changes": changes, "step_interval": steps, "history": past }),
        )?,
        Output::Text => print(&format!(
            "Active: databases keep their history for {history}, the feed keeps changes for {changes}, and snapshots are written every {steps}. The setting history is {past}."
        ))?,
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn deactivate(args: ActivateArgs) -> Result<ExitCode, Failure> {
    let (coordinators, view) = args.url.look().await?;
    let silent = behind(&coordinators, &view.published, 0).await;
    if !silent.is_empty() {
        return Err(conflict(format!(
            "nothing was changed, because {silent} does not answer; start it, or detach it if it is gone for good"
        )));
    }
    let mut config = (*view.published.config).clone();
    config.cluster.turn_features_off();
    publish(&coordinators, &view, &config).await?;
    let view = coordinators.view().await?;
    if let Some(cluster) =
        view.published.cluster_id().filter(|_| view.published.migration.is_none())
    {
        // Earlier coordinators refuse a file with the keys, so they stay only where the default is on.
        let mut plain = (*view.published.config).clone();
        plain.cluster.drop_needless_offs(cluster);
        coordinators.order(&view, &plain).await?;
    }
    eprintln!("removing the history of all databases, and the changes of the feed");
    let server = args.url.of_cluster(view.published.cluster_id());
    server.ask(Method::POST, "segments/?expire", |request| request.timeout(REMOVAL)).await?;
    let document = coordinators.view().await?.published;
    let all = document.partitions().map(|p| (p, document.placement(p).snapshotters.clone()));
    let all: BTreeMap<_, _> = all.collect();
    let mut left = all.len();
    for _ in 0..STEP_TRIES {
        if 0 < left {
            left = coordinators.nodes().steps(&document, all.clone()).await;
        }
    }
    if 0 < left {
        let text = format!(
            "{left} partitions wrote no new snapshot; check tako ctl status, and repeat the command"
        );
        return Err(Failure::unavailable(text));
    }
    match args.output {
        Output::Json => print_json(
            &json!({ "segment_history": "off", "changes": "off", "step_interval": "off", "history": "off" }),
        )?,
        Output::Text => print("Inactive: earlier releases can read all data.")?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Puts a configuration in force, and waits until all nodes have it.
async fn publish(coordinators: &Coordinators, view: &View, config: &Config) -> Result<(), Failure> {
    if *config != *view.published.config {
        if view.published.migration.is_some() {
            return Err(conflict(
                "a migration is in progress; wait for its end (tako migrate status --wait)".into(),
            ));
        }
        coordinators.order(view, config).await?;
    }
    let mut said = String::new();
    for round in 0.. {
        let document = coordinators.view().await?.published;
        let behind = behind(coordinators, &document, document.epoch.number).await;
        if behind.is_empty() {
            break;
        } else if 25 < round && behind != said {
            eprintln!("waiting until {behind} has the configuration");
            said = behind;
        }
        sleep(ASK_EVERY).await;
    }
    Ok(())
}

/// Names the nodes that do not answer, or have a configuration below this number.
async fn behind(coordinators: &Coordinators, document: &Published, number: u64) -> String {
    let standings = coordinators.nodes().standings(document).await;
    let placed = document.nodes().filter(|node| document.rpc_address(&node.id).is_some());
    let behind = placed.filter(|node| standings.get(&node.id).is_none_or(|it| it.epoch < number));
    behind.map(|node| node.id.as_str()).collect::<Vec<_>>().join(", ")
}
