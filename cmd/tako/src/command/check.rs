//! `tako check`: validates a configuration, and shows it with the defaults that the file alone decides.
//!
//! The document goes to standard output, with the store's secret masked. Warnings go to standard error. The
//! command contacts no process and changes nothing.

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
};

use clap::{Args, ValueEnum};
use serde_json::Value;
use tako_node_core::machine::{
    MEMORY_BYTES_MIN, MemoryBudgets, SQL_PART, default_memory_bytes, disk_budget,
};
use tako_types::{
    ErrorKind,
    config::{Config, PublishedError, format_size, parse_size},
    text_of,
};

use crate::{command::output::print_bytes, failure::Failure};

const AFTER_HELP: &str = "\
Examples:
  tako check examples/local_cluster.yaml
  tako check --memory 512MiB cluster.yaml
  tako check --format json cluster.yaml | jq .deployments

Exit codes: 0 the configuration is valid; 2 it is invalid, and the message says where and why;
3 the file cannot be read.";

/// Arguments of `tako check`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct CheckArgs {
    /// The configuration file, YAML or JSON
    #[arg(value_name = "CONFIG")]
    config: PathBuf,
    /// Output format of the effective configuration
    #[arg(long = "format", alias = "output", value_name = "FORMAT", value_enum, default_value_t = CheckFormat::Yaml)]
    output: CheckFormat,
    /// Show the shares of a node with this much memory [default: as for a node on this machine]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    memory: Option<u64>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum CheckFormat {
    /// YAML, for people
    Yaml,
    /// JSON, for programs
    Json,
}

pub(crate) fn run(args: &CheckArgs) -> Result<ExitCode, Failure> {
    let text = read(&args.config)?;
    let config = Arc::new(parse(&args.config, &text)?);
    let number = config.epoch.unwrap_or(1);
    let published =
        tako_ring::publish(config.clone(), number, None).map_err(|error| match error {
            PublishedError::Config(error) => Failure::invalid(error.to_string()),
            error => Failure::new(error.kind(), error.to_string()),
        })?;
    let mut stderr = io::stderr();
    let warnings = config.warnings().into_iter().chain(tako_ring::zone_warnings(&published));
    let memory = args.memory.unwrap_or_else(default_memory_bytes);
    for warning in
        warnings.chain(Config::placeholder_warnings(&text)).chain(memory_warnings(&config, memory))
    {
        let _ = writeln!(stderr, "warning: {warning}");
    }
    let shown = match args.output {
        CheckFormat::Yaml => config.effective_yaml() + &shares(&config, memory),
        CheckFormat::Json => masked_json(&config)?,
    };
    print_bytes(shown.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

fn mib(bytes: u64) -> String {
    format!("{} MiB", bytes >> 20)
}

/// Returns YAML comments with the shares of a node's memory and disk.
fn shares(config: &Config, memory: u64) -> String {
    let budgets = MemoryBudgets::new(&config.cluster, memory);
    let shares = [
        (budgets.work, "work: bodies, answers, snapshots, compactions"),
        (budgets.records, "cache of records"),
        (budgets.blocks, "cache of blocks"),
        (budgets.metadata, "filters and indexes of snapshots"),
        (budgets.journal, "records that are not in a snapshot yet"),
        (budgets.index(), "index of those records"),
    ];
    let lines = shares.map(|(bytes, name)| format!("# {:>12}  {name}\n", mib(bytes))).concat();
    let copies = match disk_budget(&config.cluster.cache) {
        Some(None) => "as much as stays free".to_owned(),
        Some(Some(bytes)) => format_size(bytes),
        None => "none".to_owned(),
    };
    format!(
        "# Shares of a node with {} of memory:\n{lines}# Filters and indexes may also take {} of the cache of \
         records.\n# SQL processes get what these leave unused, and at least {}.\n# Copies of tables on its disk: {copies}\n",
        mib(memory),
        mib(budgets.records - budgets.records_least),
        mib(memory / SQL_PART),
    )
}

/// The reasons why a node with this configuration may exceed its memory.
fn memory_warnings(config: &Config, memory: u64) -> Vec<String> {
    let budgets = MemoryBudgets::new(&config.cluster, memory);
    let value_bytes = config.cluster.value_bytes_max as u64;
    let mut warnings = Vec::new();
    if memory < MEMORY_BYTES_MIN {
        let least = mib(MEMORY_BYTES_MIN);
        warnings.push(format!("a node with less than {least} of memory may exceed it"));
    } else if memory < budgets.total() {
        warnings.push(format!(
            "the shares add up to {}, but the node has {}; make the caches smaller",
            mib(budgets.total()),
            mib(memory)
        ));
    }
    if budgets.value_bytes_max() < value_bytes {
        warnings.push(format!(
            "value_bytes_max is {}, but a node with {} of memory has room for values of {}",
            mib(value_bytes),
            mib(memory),
            mib(budgets.value_bytes_max())
        ));
    }
    warnings
}

/// Reads and validates a configuration file.
pub(crate) fn load(path: impl AsRef<Path>) -> Result<Config, Failure> {
    let path = path.as_ref();
    parse(path, &read(path)?)
}

fn read(path: &Path) -> Result<String, Failure> {
    // `NotFound` tells a supervisor that a restart does not help: somebody has to provide the file.
    std::fs::read(path).and_then(text_of).map_err(|error| {
        Failure::new(ErrorKind::NotFound, format!("cannot read {}: {error}", path.display()))
    })
}

fn parse(path: &Path, text: &str) -> Result<Config, Failure> {
    Config::parse(text).map_err(|error| Failure::invalid(format!("{}: {error}", path.display())))
}

fn masked_json(config: &Config) -> Result<String, Failure> {
    let internal = |error: serde_json::Error| Failure::new(ErrorKind::Internal, error.to_string());
    let mut document: Value =
        serde_json::from_str(&config.to_canonical_json()).map_err(internal)?;
    if let Some(epoch) = config.epoch {
        document["epoch"] = epoch.into();
    }
    if !config.accept_loss.is_empty() {
        let nodes: Vec<_> = config.accept_loss.iter().map(|node| node.as_str()).collect();
        document["migration"] = serde_json::json!({ "accept_loss": nodes });
    }
    // The canonical form has placeholders for the sizes that follow the machine.
    let (cache, journal) = (&config.cluster.cache, &config.cluster.journal);
    for (group, key, size) in [
        ("journal", "memory", journal.memory_bytes),
        ("cache", "records", cache.records_bytes),
        ("cache", "memory", cache.memory_bytes),
        ("cache", "disk", cache.disk_bytes),
    ] {
        if size.is_none() {
            document[group][key] = Value::Null;
        }
    }
    for store in ["store", "files"] {
        if let Some(secret) = document.pointer_mut(&format!("/{store}/secret_access_key")) {
            *secret = "********".into();
        }
    }
    serde_json::to_string_pretty(&document).map(|text| text + "\n").map_err(internal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_shown_in_neither_form() {
        let text = "active_deployment: a\n\
                    deployments: {a: {hash: {buckets_per_key: 1}, buckets: {b: {n: [h, 1]}}}}\n\
                    store: {url: 's3://b/p', access_key_id: me, secret_access_key: hush}\n";
        let config = Config::parse(text).expect("valid");
        let json = masked_json(&config).expect("json");
        assert!(json.contains("****") && !json.contains("hush"), "{json}");
        assert!(!config.effective_yaml().contains("hush"));
    }
}
