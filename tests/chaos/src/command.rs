//! Command line and printed output.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use clap::{Args, Parser, Subcommand, ValueEnum};
use serde_json::{Value, json};

use crate::{
    cluster::{Cluster, Settings},
    fault::Kind,
    hang, old_disk,
    run::{self, Order, Outcome},
    sandbox::Sandbox,
    store::ObjectStore,
};

const AFTER_HELP: &str = "\
Examples:
  tako-chaos --seed 1 --minutes 2
  tako-chaos --seed 7 --minutes 0.5 --faults kill,stop,cut --verbose
  tako-chaos --seed 1 --nodes 4 --keep /tmp/chaos
  tako-chaos old-disk
  tako-chaos hang --nodes 4 --rate 500 --seconds 15 --output json

Needs Linux. If namespaces are permitted, each process has its own network, and each node a small
disk. This needs util-linux and iproute2, and root only if user namespaces are not permitted.
Otherwise forwarders between the nodes hold bytes back, and the fault `disk` is skipped with a
message.

The fault `store` uses an S3 server if there is one: minio or moto_server in target/tools or the
PATH, or, without namespaces, the server in TAKO_TEST_S3. Otherwise the store is a folder.

The seed decides the faults, but not how processes are scheduled, so a run does not repeat exactly.

Exit codes: 0 no errors were found; 1 errors were found, and the folder is kept; 2 it could not run.";

/// Runs a cluster of real processes under faults, and checks the answers that clients received
#[derive(Debug, Parser)]
#[command(name = "tako-chaos", version, after_help = AFTER_HELP, max_term_width = 100)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Arguments {
    #[command(subcommand)]
    scenario: Option<Scenario>,
    #[command(flatten)]
    chaos: ChaosArgs,
    #[command(flatten)]
    place: PlaceArgs,
}

/// Fixed scenarios.
#[derive(Debug, Subcommand)]
enum Scenario {
    /// Delete keys while a node is down, then restart it with its old folder: no key may come back
    OldDisk(OldDiskArgs),
    /// Measure the latency of clients while one replica is stopped, so that it neither answers nor ends
    Hang(HangArgs),
}

/// Options of `old-disk`.
#[derive(Debug, Clone, Args)]
struct OldDiskArgs {
    /// Format of the result
    #[arg(long, value_enum, default_value_t = Output::Text)]
    output: Output,
}

/// Options of `hang`.
#[derive(Debug, Clone, Args)]
struct HangArgs {
    /// Requests per second at fixed times, half of them GET, half PUT
    #[arg(long, value_name = "NUMBER", default_value_t = 500,
          value_parser = clap::value_parser!(u32).range(1..=5_000))]
    rate: u32,
    /// Length of each of the three parts: before, during and after the hang
    #[arg(long, value_name = "SECONDS", default_value_t = 15,
          value_parser = clap::value_parser!(u64).range(6..=300))]
    seconds: u64,
    /// Format of the result
    #[arg(long, value_enum, default_value_t = Output::Text)]
    output: Output,
}

/// Format of a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Output {
    /// A table
    Text,
    /// A JSON document
    Json,
}

/// Options of every run.
#[derive(Debug, Clone, Args)]
pub struct PlaceArgs {
    /// The `tako` program [default: in the folder of this program, then target/release, then target/debug]
    #[arg(long, value_name = "PATH", global = true)]
    tako: Option<PathBuf>,
    /// Number of nodes, all in one bucket
    #[arg(long, value_name = "N", default_value_t = 3, global = true,
          value_parser = clap::value_parser!(u8).range(3..=7))]
    nodes: u8,
    /// Folder for all files of the run; it must be empty or new, and is never deleted
    #[arg(long, value_name = "DIR", global = true)]
    keep: Option<PathBuf>,
    /// Print events as they happen
    #[arg(short, long, global = true)]
    verbose: bool,
    /// Do not use namespaces, even if they are permitted
    #[arg(long, global = true)]
    no_namespaces: bool,
}

/// Options of a run under faults.
#[derive(Debug, Clone, Args)]
pub struct ChaosArgs {
    /// Seed for the kind and time of the faults
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    seed: u64,
    /// How long clients send requests
    #[arg(long, value_name = "MINUTES", default_value_t = 1.0)]
    minutes: f64,
    /// Kinds of faults to inject
    #[arg(
        long,
        value_name = "KINDS",
        value_enum,
        value_delimiter = ',',
        default_value = "kill,stop,cut,disk,store,empty,drain"
    )]
    faults: Vec<Kind>,
    /// Also send SQL, and have Porcupine judge; `tests/porcupine/build` makes this program
    #[arg(long, value_name = "PROGRAM")]
    porcupine: Option<PathBuf>,
}

impl Arguments {
    /// True if namespaces are to be used.
    #[must_use]
    pub fn namespaces(&self) -> bool {
        !self.place.no_namespaces
    }
}

/// Executes the command; returns true if no error was found.
///
/// # Errors
/// Something that the run needs is missing.
pub async fn run(arguments: &Arguments, sandbox: &Sandbox) -> anyhow::Result<bool> {
    let place = Place::new(&arguments.place)?;
    let done = match &arguments.scenario {
        None => chaos(&arguments.chaos, &place, sandbox).await,
        Some(Scenario::OldDisk(args)) => old_disk(args, &place, sandbox).await,
        Some(Scenario::Hang(args)) => hang(args, &place, sandbox).await,
    };
    let good = matches!(done, Ok(true));
    place.end(good);
    done
}

/// Program, folder and size of a run.
#[derive(Debug)]
pub(crate) struct Place {
    pub(crate) tako: PathBuf,
    pub(crate) folder: PathBuf,
    pub(crate) nodes: usize,
    pub(crate) verbose: bool,
    temporary: Option<tempfile::TempDir>,
}

impl Place {
    fn new(args: &PlaceArgs) -> anyhow::Result<Self> {
        let tako = match &args.tako {
            Some(path) => std::path::absolute(path)?,
            None => {
                find_tako().context("no program `tako` found; build it, or give --tako PATH")?
            }
        };
        ensure!(tako.is_file(), "{} is not a file; give --tako PATH", tako.display());
        let (folder, temporary) = match &args.keep {
            Some(folder) => (std::path::absolute(folder)?, None),
            None => {
                let temporary = tempfile::Builder::new().prefix("tako-chaos-").tempdir()?;
                (temporary.path().to_owned(), Some(temporary))
            }
        };
        std::fs::create_dir_all(&folder).with_context(|| folder.display().to_string())?;
        if std::fs::read_dir(&folder)?.next().is_some() {
            bail!("{} is not empty; give a new or empty folder", folder.display());
        }
        Ok(Self { tako, folder, nodes: args.nodes.into(), verbose: args.verbose, temporary })
    }

    /// Keeps the folder if an error was found.
    fn end(mut self, good: bool) {
        if !good {
            self.temporary = self.temporary.take().and_then(|temporary| {
                let _kept = temporary.keep();
                None
            });
            println!("the history and all logs are in {}", self.folder.display());
        }
    }
}

/// Finds `tako` in the folder of this program, one folder up (for the program of a test), or in `target`.
fn find_tako() -> Option<PathBuf> {
    let own = std::env::current_exe().ok()?;
    let beside = own.ancestors().skip(1).take(2).map(|folder| folder.join("tako"));
    let target = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target");
    let built = ["release/tako", "debug/tako"].map(|path| target.join(path));
    beside.chain(built).find(|path| path.is_file())
}

/// Makes the cluster of a scenario, with a folder as its store.
fn cluster(place: &Place, sandbox: &Sandbox, tombstone_grace: Duration) -> anyhow::Result<Cluster> {
    let settings = Settings {
        tako: place.tako.clone(),
        folder: place.folder.clone(),
        nodes: place.nodes,
        networks: *sandbox == Sandbox::Inside,
        small_disks: false,
        tombstone_grace,
    };
    let cluster = Cluster::new(settings, ObjectStore::folder(&place.folder.join("store")))?;
    if place.verbose {
        cluster.verbose();
    }
    Ok(cluster)
}

async fn old_disk(args: &OldDiskArgs, place: &Place, sandbox: &Sandbox) -> anyhow::Result<bool> {
    let cluster = cluster(place, sandbox, old_disk::GRACE)?;
    let cases = interruptible(old_disk::run(&cluster)).await?;
    let good = cases.iter().all(old_disk::Case::is_good);
    let rows: Vec<Value> = cases.iter().map(old_disk::Case::json).collect();
    let lines = cases.iter().map(old_disk::Case::line).collect();
    show(args.output, place.nodes, "cases", rows, old_disk::Case::HEAD, lines);
    Ok(good)
}

async fn hang(args: &HangArgs, place: &Place, sandbox: &Sandbox) -> anyhow::Result<bool> {
    let cluster = cluster(place, sandbox, Duration::from_secs(600))?;
    let load = hang::Load { rate: args.rate, phase: Duration::from_secs(args.seconds) };
    let rows = interruptible(hang::run(&cluster, load)).await?;
    let lines = rows.iter().map(hang::Row::line).collect();
    let rows = rows.iter().map(hang::Row::json).collect();
    show(args.output, place.nodes, "phases", rows, hang::Row::HEAD, lines);
    Ok(true)
}

fn show(out: Output, nodes: usize, name: &str, rows: Vec<Value>, head: &str, lines: Vec<String>) {
    match out {
        Output::Text => println!("{nodes} nodes\n{head}\n{}", lines.join("\n")),
        Output::Json => println!("{}", json!({ "nodes": nodes, (name): rows })),
    }
}

/// Stops the work and its processes on Ctrl-C.
async fn interruptible<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::select! {
        done = work => done,
        _ = tokio::signal::ctrl_c() => bail!("interrupted"),
    }
}

async fn chaos(args: &ChaosArgs, place: &Place, sandbox: &Sandbox) -> anyhow::Result<bool> {
    let load = Duration::try_from_secs_f64(args.minutes * 60.0).context("--minutes")?;
    let order = Order {
        tako: place.tako.clone(),
        folder: place.folder.clone(),
        nodes: place.nodes,
        seed: args.seed,
        load,
        faults: args.faults.clone(),
        porcupine: args.porcupine.clone(),
        verbose: place.verbose,
    };
    println!("seed {}, {} nodes, {load:?}, {}", args.seed, place.nodes, place.tako.display());
    let outcome = interruptible(run::run(&order, sandbox)).await?;
    print(&outcome);
    Ok(outcome.wrong.is_empty())
}

fn print(outcome: &Outcome) {
    for remark in &outcome.remarks {
        println!("{remark}");
    }
    let all = |counts: &std::collections::BTreeMap<String, u64>| {
        counts.iter().map(|(kind, count)| format!("{kind} {count}")).collect::<Vec<_>>().join(", ")
    };
    println!("faults: {}", all(&outcome.faults));
    println!("answers: {}", all(&outcome.answers));
    let considered: Vec<_> =
        outcome.considered.iter().map(|(check, count)| format!("{check} {count}")).collect();
    println!("checked: {}", considered.join(", "));
    if outcome.wrong.is_empty() {
        println!("no errors were found");
    }
    for wrong in &outcome.wrong {
        println!("WRONG: {wrong}");
    }
}
