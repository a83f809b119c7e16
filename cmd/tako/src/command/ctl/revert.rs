//! `tako ctl revert`: brings values back to a point in time, by ordinary writes to the running cluster.
//!
//! Invariant: all its writes have one timestamp, the cluster's time at the start of the first attempt. So every later write
//! of a client wins, also a deletion, and a repeated command changes nothing twice. The store keeps that time meanwhile.

mod past;
mod writes;

use std::{
    collections::{BTreeMap, HashMap},
    process::ExitCode,
    time::{Duration, UNIX_EPOCH},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use clap::{Args, builder::NonEmptyStringValueParser};
use reqwest::Method;
use serde_json::{Value, json};
use tako_segments::format_time;
use tako_snapshot::backup::{Backups, PointInTime, Progress};
use tako_types::{Clock as _, SystemClock, Version};
use xxhash_rust::xxh3::xxh3_64;

use self::{past::PastValues, writes::Writes};
use super::{
    source::{StoreArgs, narrator},
    value::{AtUrl, escaped},
};
use crate::{
    command::{
        coordinators::CoordinatorsArgs,
        output::{Output, print, print_json},
    },
    failure::Failure,
    security::AskArgs,
};

/// Keys in one page of the listing.
const PAGE: usize = 10_000;

/// Arguments of `tako ctl revert`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tako ctl revert --store s3://bucket/c1 --at -10m --prefix users/ --dry-run     show what would change
  tako ctl revert --store s3://bucket/c1 --at 2026-11-21T17:00:00Z --prefix users/
  tako ctl revert --store ./var/store --at -1h --key config/main                 for tako cluster

It needs the setting `history`. Values of that time come back as new versions, and keys that had none then are deleted. A
key that a client writes after the command began keeps that write. If the command is interrupted, repeat it with the same
arguments.

Exit code 3: the history does not reach back so far.")]
pub(super) struct RevertArgs {
    /// The time: 2026-11-21T17:00:00Z, microseconds since 1970, or -10m
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: String,
    /// Revert the keys with this prefix; '' means all
    #[arg(long, value_name = "PREFIX", required_unless_present = "key")]
    prefix: Option<String>,
    /// Revert only this key
    #[arg(long, value_name = "KEY", conflicts_with = "prefix", value_parser = NonEmptyStringValueParser::new())]
    key: Option<String>,
    /// Print the changes, and make none
    #[arg(long)]
    dry_run: bool,
    /// URL of a node or proxy to ask, instead of any node of the configuration
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    /// File with the token for nodes and proxies [default: the variable TAKO_TOKEN]
    #[arg(long, value_name = "FILE")]
    token_file: Option<std::path::PathBuf>,
    #[command(flatten)]
    source: StoreArgs,
    /// Output format
    #[arg(long, value_enum, default_value_t = Output::Text)]
    output: Output,
}

/// The keys to revert.
struct Selection {
    prefix: Bytes,
    is_one: bool,
}

impl Selection {
    fn has(&self, key: &[u8]) -> bool {
        if self.is_one { key == self.prefix } else { key.starts_with(&self.prefix) }
    }
}

pub(super) async fn run(args: RevertArgs) -> Result<ExitCode, Failure> {
    let source = args.source.open().await?;
    let ask = AskArgs { tls: args.source.tls.clone(), token_file: args.token_file.clone() };
    let cluster =
        AtUrl::new(args.url.clone(), CoordinatorsArgs::new(args.source.named.clone(), ask));
    let cluster = cluster.of_cluster(source.store.cluster_id(None).await?);
    let (point, grace) = (source.point_at(&args.at)?, source.settings_of_cluster().tombstone_grace);
    let backups = source.backups().await?;
    let outcome = revert(&args, &backups, &cluster, (point, grace)).await;
    backups.close().await;
    outcome.map(|()| ExitCode::SUCCESS)
}

async fn revert(
    args: &RevertArgs,
    backups: &Backups,
    cluster: &AtUrl,
    (mut point, grace): (PointInTime, Duration),
) -> Result<(), Failure> {
    let prefix = args.key.clone().or(args.prefix.clone()).unwrap_or_default();
    let selection = Selection { prefix: prefix.into(), is_one: args.key.is_some() };
    let name =
        format!("{:016x}", xxh3_64(json!([args.at, args.prefix, args.key]).to_string().as_bytes()));
    let mut begun = cluster_time(cluster).await?;
    if !args.dry_run {
        (point.at_micros, begun) = resume(backups, &name, (point.at_micros, begun), grace).await?;
    }
    let narrate = narrator();
    let states = match backups.states_at(point, &narrate).await {
        Err(error @ tako_snapshot::backup::BackupError::TooEarly { .. }) if !args.dry_run => {
            backups.end_revert(&name).await?;
            return Err(error.into());
        }
        states => states?,
    };
    let mut present = present_versions(cluster, &selection).await?;
    let mut writes = Writes::new(cluster, begun, args.dry_run.then_some(args.output));
    for (done, (p, state)) in (1..).zip(&states) {
        let mut past = PastValues::open(backups, *p, state, &selection).await?;
        while let Some((key, stat)) = past.next().await? {
            let now = SystemClock.now_micros();
            if !stat.is_live_at(now) {
                writes.counts.expired +=
                    u64::from(!stat.is_tombstone && stat.is_live_at(point.at_micros));
                continue;
            }
            match present.remove(&key) {
                Some(version) if version == stat.version => writes.counts.unchanged += 1,
                Some(version) if begun <= version.micros => writes.pass_over(version),
                _ => writes.put(&key, &past.record(&key).await?).await?,
            }
        }
        narrate(Progress { doing: "reverting", done, of: states.len() });
    }
    for (key, version) in present.into_iter().collect::<BTreeMap<_, _>>() {
        match begun <= version.micros {
            true => writes.pass_over(version),
            false => writes.delete(&key).await?,
        }
    }
    let counts = writes.finish().await?;
    if !args.dry_run {
        backups.end_revert(&name).await?;
    }
    let at = format_time(point.at_micros);
    match args.output {
        Output::Json => {
            print_json(&json!({ "at": at, "dry_run": args.dry_run, "counts": counts.json() }))
        }
        Output::Text if args.dry_run => {
            print(&format!("nothing was changed; a revert to {at} would give: {counts}"))
        }
        Output::Text => print(&format!("reverted to {at}: {counts}")),
    }
}

/// The time and the start of an earlier attempt, or else the given ones, which later attempts will find.
async fn resume(
    backups: &Backups,
    name: &str,
    own: (u64, u64),
    grace: Duration,
) -> Result<(u64, u64), Failure> {
    loop {
        let note = backups.begin_revert(name, json!(own).to_string().into()).await?;
        // After the grace, a client's deletion may be purged, and would no longer win.
        let is_young = |(_, begun): &(u64, u64)| {
            Duration::from_micros(own.1.saturating_sub(*begun)) < grace / 2
        };
        match serde_json::from_slice(&note).ok().filter(is_young) {
            Some(found) => {
                if found != own {
                    eprintln!("going on with the revert that began at {}", format_time(found.1));
                }
                return Ok(found);
            }
            None => backups.end_revert(name).await?,
        }
    }
}

/// A time of the cluster's clock that is after the call, and has passed.
async fn cluster_time(cluster: &AtUrl) -> Result<u64, Failure> {
    // A date has whole seconds, and the server renews it once a second.
    let date = async || {
        let answer = cluster.ask(Method::GET, "healthz", |request| request).await?;
        let date = answer
            .headers()
            .get("date")
            .and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok());
        let since = date.and_then(|date| date.duration_since(UNIX_EPOCH).ok());
        since.ok_or_else(|| Failure::unavailable("the server's answer has no date".to_owned()))
    };
    let first = date().await?;
    loop {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let now = date().await?;
        if first + Duration::from_secs(1) < now {
            return Ok(now.as_micros() as u64);
        }
    }
}

/// The version of each selected key that has a value now.
async fn present_versions(
    cluster: &AtUrl,
    selection: &Selection,
) -> Result<HashMap<Bytes, Version>, Failure> {
    let limit = if selection.is_one { 1 } else { PAGE };
    let (mut all, mut after) = (HashMap::new(), String::new());
    loop {
        let path = format!("values/?prefix={}&limit={limit}{after}", escaped(&selection.prefix));
        let page: Value = serde_json::from_slice(&cluster.get(&path).await?).unwrap_or_default();
        let broken =
            || Failure::unavailable("the listing was cut off; repeat the command".to_owned());
        for row in page["values"].as_array().ok_or_else(broken)? {
            let key = match row["key"].as_str() {
                Some(text) => Some(text.as_bytes().to_vec()),
                None => {
                    row["key_base64"].as_str().and_then(|text| BASE64_STANDARD.decode(text).ok())
                }
            };
            let version = row["version"].as_str().and_then(|text| text.parse().ok());
            let (key, version) = key.zip(version).ok_or_else(broken)?;
            if selection.has(&key) {
                all.insert(key.into(), version);
            }
        }
        match page["next"].as_str().filter(|_| !selection.is_one) {
            Some(next) => after = format!("&after={next}"),
            None => return Ok(all),
        }
    }
}
