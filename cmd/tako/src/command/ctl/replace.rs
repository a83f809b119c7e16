//! `tako ctl replace`: gives a node another address, which needs no migration.

use std::{
    io::{self, Write as _},
    process::ExitCode,
    time::Duration,
};

use clap::Args;
use serde_json::json;
use tako_coordinator::{FOREIGN, Standings, Verdict, cluster_of, is_foreign, verdict};
use tako_data::quoted;
use tako_flatbuf::NodeState;
use tako_types::{
    NodeId,
    config::{NodeConfig, Published},
};
use tokio::time::sleep;

use super::{
    hint::{coordinator_options, option},
    layout::{Place, moved, place, rpc_address, unknown},
};
use crate::{
    command::{
        coordinators::{CommonArgs, Coordinators, CoordinatorsArgs},
        migrate::orders::{checked, conflict},
        output::{Output, print, print_json},
    },
    failure::Failure,
    signals::{AT_ONCE, Stops},
};

const ASK_EVERY: Duration = Duration::from_millis(300);

const AFTER_HELP: &str = "\
Examples:
  tako ctl replace n3 10.0.0.9:5711:4711

Afterwards, start the node on the new machine: tako node --id n3 --coordinator … If its folder is
empty, it copies the data that is in no snapshot yet from the other replicas, within seconds. This
command waits until the node serves. The old machine must not run as n3 any more.";

/// Arguments of `tako ctl replace`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(super) struct ReplaceArgs {
    /// The node
    #[arg(value_name = "NODE")]
    node: String,
    /// Its new address
    #[arg(value_name = "HOST:HTTP:RPC", value_parser = place)]
    place: Place,
    /// Do not wait until the node serves there
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) async fn run(args: ReplaceArgs) -> Result<ExitCode, Failure> {
    let (coordinators, view) = args.common.look().await?;
    let in_force = &view.published;
    let node = NodeId::new(&args.node);
    if in_force.token_of(&node).is_some() {
        return Err(conflict(format!(
            "{node} has joined by itself; start another node with --join, and detach {node}"
        )));
    }
    let is_away = in_force.config.active_deployment().away().any(|it| it.id == node);
    if in_force.node(&node).is_none() && !is_away {
        return Err(unknown(&in_force.config, &node));
    }
    if in_force.migration.is_some() {
        return Err(conflict(
            "a migration is in progress, and addresses cannot change during one; wait for its end (tako \
             migrate status --wait), or abort it: tako migrate abort"
                .to_owned(),
        ));
    }
    let config = checked(moved(&in_force.config, &node, &args.place)?)?;
    let address = rpc_address(&args.place);
    let mut warning = None;
    if let Some(old) = in_force.node(&node).filter(|it| it.rpc_address().to_string() != address) {
        let standings = coordinators.nodes().standings(in_force).await;
        if standings.contains_key(&node) {
            refuse_an_outage(in_force, &standings, &node)?;
            warning = Some(running_warning(&args.common.coordinators, old, &address));
        }
    }
    let status = coordinators.order(&view, &config).await?;
    let nodes = config.active_deployment().buckets.iter().flat_map(|bucket| &bucket.nodes);
    let http = nodes.filter(|it| it.id == node).find_map(|it| it.http_address());
    let place = http.map_or(address.clone(), |http| format!("{address} (HTTP: {http})"));
    if let Some(warning) = warning {
        eprintln!("warning: {warning}");
    }
    if !args.no_wait {
        let document = coordinators.view().await?.published;
        if let Some(code) = wait(&coordinators, &node, &address, &document).await? {
            return Ok(code);
        }
    }
    match (args.common.output, args.no_wait) {
        (Output::Json, _) => print_json(
            &json!({ "node": node.as_str(), "address": address, "epoch": status["epoch"] }),
        )?,
        (Output::Text, true) => {
            print(&format!("{node} is at {place} from now on; start it there."))?
        }
        (Output::Text, false) => print(&format!("Done: {node} serves at {place}."))?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Refuses to take a running node away that is needed because another one is down. Its id is probably a typo.
fn refuse_an_outage(
    in_force: &Published,
    standings: &Standings,
    id: &NodeId,
) -> Result<(), Failure> {
    let down = in_force.nodes().find(|it| !standings.contains_key(&it.id));
    let Verdict { against, .. } = verdict(in_force, standings, &[id.clone()].into());
    match down.zip(against.first()) {
        None => Ok(()),
        Some((down, why)) => Err(conflict(format!(
            "{id} still runs, and the cluster needs it: {why}. Did you mean {}? To replace {id} anyway, stop it \
             first",
            down.id
        ))),
    }
}

/// The warning for a node that still runs at another address. Its id may be a typo, so this names the way back.
fn running_warning(given: &CoordinatorsArgs, node: &NodeConfig, address: &str) -> String {
    let id = &node.id;
    let mut text = format!(
        "{id} still runs at {}, but the cluster lacks it until it answers at {address}",
        node.rpc_address()
    );
    if let Some(http) = node.http_address() {
        let place = quoted(format!("{http}:{}", node.rpc_port));
        let options = coordinator_options(&given.named, &given.ask.tls)
            + &option("token-file", given.ask.token_file.as_ref());
        text += &format!(". To undo this: tako ctl replace {id} {place}{options}");
    }
    text
}

fn word(state: NodeState) -> &'static str {
    match state {
        NodeState::Starting => "starting",
        NodeState::Recovering => "recovering",
        NodeState::Serving => "serving",
        NodeState::Draining => "draining",
    }
}

/// Waits until the node serves with `document` or a newer one.
async fn wait(
    coordinators: &Coordinators,
    node: &NodeId,
    address: &str,
    document: &Published,
) -> Result<Option<ExitCode>, Failure> {
    let mut stops = Stops::new()?;
    let nodes = coordinators.nodes();
    let mut said = String::new();
    loop {
        // A replaced node is in no deployment until the coordinator has taken it back.
        let document = &match document.node(node) {
            Some(_) => document.clone(),
            None => coordinators.view().await?.published,
        };
        let standings = nodes.standings(document).await;
        let now = match standings.get(node) {
            None => format!(
                "waiting for {node} at {address}; start it there, or restart it if it already runs"
            ),
            Some(standing) if is_foreign(standing, cluster_of(document, &standings)) => {
                format!("{node} {FOREIGN}")
            }
            Some(standing) if standing.epoch < document.epoch.number => {
                format!("{node} does not have this configuration yet")
            }
            Some(standing) if standing.state == NodeState::Serving => return Ok(None),
            Some(standing) => format!("{node} is {}", word(standing.state)),
        };
        if now != said {
            let _ = writeln!(io::stderr(), "{now}");
            said = now;
        }
        tokio::select! {
            () = sleep(ASK_EVERY) => {}
            () = stops.next() => return Ok(Some(ExitCode::from(AT_ONCE))),
        }
    }
}
