//! `tako ctl stat` and `tako ctl top`: show the past and the current load of nodes, from their metrics.

mod keys;
mod sample;

use std::{io::IsTerminal as _, process::ExitCode, time::Duration};

use clap::Args;
use futures::future::join_all;
use serde_json::{Value, json};
use tako_types::{config::parse_duration, limits::NAME_BYTES_MAX};
use tokio::time::{MissedTickBehavior, interval};

use self::{
    keys::Keys,
    sample::{Row, Sample},
};
use crate::{
    command::{
        coordinators::CommonArgs,
        output::{Output, print, print_json, print_next},
    },
    failure::Failure,
    http::Http,
};

/// A node that does not answer within this time is shown without numbers.
const DEADLINE: Duration = Duration::from_secs(5);
/// Moves the cursor to the top of the terminal and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[2J";

/// Arguments of `tako ctl stat`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tako ctl stat                        all nodes, since each started
  tako ctl stat n1 n2
  tako ctl stat n1 --all               everything that n1 counts (docs/reference/metrics.md)
  tako ctl stat --waits                find out why requests are slow
  tako ctl stat --format json

Each process counts the requests that clients sent to it. Times are in milliseconds; each is the upper
bound of its histogram bucket. `hits` is the share of a replica's answers that came from memory. `open`
counts records that are in no snapshot in the object store yet. The amount of data in the object store
is counted every 5 minutes; deleted and overwritten items count until they are merged.")]
pub(super) struct StatArgs {
    /// Nodes and proxies [default: all with an HTTP port]
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
    /// Show all metrics
    #[arg(long)]
    all: bool,
    /// Show what requests waited for: each node's disk, and the slowest other node
    #[arg(long, conflicts_with = "all")]
    waits: bool,
    #[command(flatten)]
    common: CommonArgs,
}

/// Arguments of `tako ctl top`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tako ctl top                         press q or Ctrl-C to end it
  tako ctl top n1 --interval 5s
  tako ctl top --count 10 --format json | jq -c '.nodes[]'

Rates are per second, averaged over the interval. For the columns see tako ctl stat.")]
pub(super) struct TopArgs {
    /// Nodes and proxies [default: all with an HTTP port]
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
    /// Time between two updates
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "1s")]
    interval: Duration,
    /// Show what requests wait for: each node's disk, and the slowest other node
    #[arg(long)]
    waits: bool,
    /// End after N tables
    #[arg(long, value_name = "N")]
    count: Option<usize>,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) async fn stat(args: StatArgs) -> Result<ExitCode, Failure> {
    let (http, nodes) = chosen(&args.common, &args.nodes).await?;
    let samples = join_all(nodes.iter().map(|node| ask(&http, node))).await;
    if args.all {
        let all: Vec<Value> = nodes
            .iter()
            .zip(&samples)
            .map(|(node, sample)| match sample {
                Ok(sample) => json!({"id": node.id, "metrics": sample.values}),
                Err(why) => json!({"id": node.id, "why": why}),
            })
            .collect();
        if args.common.output == Output::Json {
            print_json(&json!({ "nodes": all }))?;
        } else {
            for (node, sample) in nodes.iter().zip(&samples) {
                match sample {
                    Ok(sample) => {
                        for (series, value) in &sample.values {
                            print(&format!("{} {series} {value}", node.id))?;
                        }
                    }
                    Err(why) => print(&format!("{} {why}", node.id))?,
                }
            }
        }
    } else {
        let rows = nodes.iter().zip(&samples);
        let mut rows: Vec<Row> =
            rows.map(|(asked, sample)| Row::since_start(&asked.id, sample.as_ref())).collect();
        if 1 < rows.len() {
            rows.extend(Row::total(None, &samples));
        }
        show(&rows, (args.common.output, args.waits), "")?;
    }
    Ok(worst(samples.iter().all(Result::is_ok)))
}

pub(super) async fn top(args: TopArgs) -> Result<ExitCode, Failure> {
    let (http, nodes) = chosen(&args.common, &args.nodes).await?;
    let is_live = args.common.output == Output::Text
        && args.count.is_none()
        && std::io::stdout().is_terminal();
    let mut keys = if is_live { Keys::listen() } else { Keys::none() };
    let mut ticks = interval(args.interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks.tick().await;
    let mut before = join_all(nodes.iter().map(|node| ask(&http, node))).await;
    let mut shown = 0;
    while args.count.is_none_or(|count| shown < count) {
        tokio::select! {
            _ = ticks.tick() => {}
            () = keys.quit() => break,
        }
        let now = join_all(nodes.iter().map(|node| ask(&http, node))).await;
        let rows = nodes.iter().zip(before.iter().zip(&now));
        let mut rows: Vec<Row> =
            rows.map(|(asked, (before, now))| Row::between(&asked.id, before, now)).collect();
        if 1 < rows.len() {
            rows.extend(Row::total(Some(&before), &now));
        }
        let how = (args.common.output, args.waits);
        show(&rows, how, if is_live { CLEAR } else { "" })?;
        before = now;
        shown += 1;
    }
    Ok(ExitCode::SUCCESS)
}

fn worst(all_answer: bool) -> ExitCode {
    if all_answer { ExitCode::SUCCESS } else { ExitCode::from(1) }
}

fn show(rows: &[Row], (output, waits): (Output, bool), before: &str) -> Result<(), Failure> {
    match output {
        Output::Json => {
            let nodes: Vec<Value> = rows.iter().map(Row::json).collect();
            print_next(&json!({ "nodes": nodes }).to_string())
        }
        Output::Text if waits => print_next(&format!("{before}{}", sample::waits(rows))),
        Output::Text => print_next(&format!("{before}{}", sample::table(rows))),
    }
}

/// A process to ask.
struct StatSource {
    id: String,
    address: Result<String, String>,
}

/// Returns a client, and the named processes. Without names: all nodes with an HTTP port, and the proxies that they know.
async fn chosen(common: &CommonArgs, names: &[String]) -> Result<(Http, Vec<StatSource>), Failure> {
    let http = Http::new(&common.coordinators.ask)?;
    let (_, view) = common.look().await?;
    let http = http.of_cluster(view.published.cluster_id());
    let nodes: Vec<StatSource> = view
        .published
        .nodes()
        .map(|node| StatSource {
            id: node.id.as_str().to_owned(),
            address: match node.http_address() {
                Some(address) => Ok(address.to_string()),
                None => Err("it has no HTTP port".to_owned()),
            },
        })
        .collect();
    let proxies = proxies(&http, &nodes).await;
    if names.is_empty() {
        let nodes = nodes.into_iter().filter(|node| node.address.is_ok());
        return Ok((http, nodes.chain(proxies).collect()));
    }
    let mut all: Vec<StatSource> = nodes.into_iter().chain(proxies).collect();
    names
        .iter()
        .map(|name| {
            let found = all.iter().position(|one| one.id == *name).map(|at| all.swap_remove(at));
            let shown: String = name.chars().take(NAME_BYTES_MAX).collect();
            found.ok_or_else(|| {
                let text = format!("there is no node or proxy {shown}, or you named it twice");
                Failure::new(tako_types::ErrorKind::NotFound, text)
            })
        })
        .collect::<Result<_, _>>()
        .map(|chosen| (http, chosen))
}

/// Returns the proxies that the first answering node knows.
async fn proxies(http: &Http, nodes: &[StatSource]) -> Vec<StatSource> {
    for address in nodes.iter().filter_map(|node| node.address.as_ref().ok()) {
        let Ok(bytes) = http.get(address, "/cluster").timeout(DEADLINE).bytes().await else {
            continue;
        };
        let said: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        let rows = said["proxies"].as_array().map_or(&[][..], Vec::as_slice);
        let proxy = |row: &Value| {
            let (id, address) = (row["id"].as_str()?, row["http"].as_str()?);
            Some(StatSource { id: id.to_owned(), address: Ok(address.to_owned()) })
        };
        return rows.iter().filter_map(proxy).collect();
    }
    Vec::new()
}

async fn ask(http: &Http, asked: &StatSource) -> Result<Sample, String> {
    let address = asked.address.as_ref().map_err(Clone::clone)?;
    let text = http.get(address, "/metrics").timeout(DEADLINE).text().await;
    text.map(|text| Sample::read(&text)).map_err(|error| error.summary())
}
