//! Runs the same load on several servers one after the other, each in its own protocol: `compare get
//! SERVER…`.
//!
//! Every connection keeps `--depth` requests in flight, and sends the next ones after all were answered.
//! Answers are compared with the stored values byte by byte. Each round measures all servers, so a slow
//! spell of the machine affects all of them. Ratios are calculated within a round.

mod etcd;
mod protocol;

use std::{
    hash::{BuildHasher as _, RandomState},
    io::Write as _,
    str::FromStr,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use clap::{Parser, ValueEnum};
use hdrhistogram::Histogram;
use protocol::{Client, Protocol};
use tokio::task::JoinSet;

#[derive(Clone, Parser)]
struct Args {
    /// Kind of request
    what: What,
    /// [NAME=][PROTOCOL://]HOST:PORT, with the protocol memcached (the default), redis, etcd or http
    /// (Tako's own); further ,HOST:PORT share the connections. The first server is compared with each of the
    /// others
    #[arg(required = true)]
    servers: Vec<Server>,
    #[arg(long, default_value_t = 64)]
    connections: usize,
    /// Requests in flight on each connection
    #[arg(long, default_value_t = 1)]
    depth: usize,
    #[arg(long, default_value_t = 10_000)]
    keys: usize,
    /// Leave out so many keys at the beginning, in the loads that visit every key once
    #[arg(long, default_value_t = 0)]
    skip: usize,
    #[arg(long, default_value_t = 1024)]
    value_bytes: usize,
    /// Request all keys equally often, in place of a few thousand keys repeatedly; the client then needs
    /// some time to build each request
    #[arg(long)]
    all_keys: bool,
    /// Pick keys by Zipf's law: the second key half as often as the first, the third a third as often
    #[arg(long, requires = "all_keys")]
    zipf: bool,
    /// Request only every Nth key
    #[arg(long, default_value_t = 1, conflicts_with = "zipf")]
    every: usize,
    /// The servers still have the keys of an earlier run
    #[arg(long)]
    filled: bool,
    /// Time for each server in each round; many short rounds suit a machine whose speed varies
    #[arg(long, default_value_t = 4.0)]
    seconds: f64,
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// True if every value is 0.
    #[arg(skip)]
    counts: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum What {
    Get,
    /// Get a missing key
    Miss,
    Set,
    /// Delete a key and set it again; both together count as one request
    Delete,
    /// Replace the client's own key on condition of its version; the servers must speak HTTP, or be etcd
    Swap,
    /// Add one to a counter, in memcached's protocol; there are as many counters as keys
    Incr,
    /// List the 50 keys after a key; the servers must speak HTTP, or be etcd or loadtest/rocksdb.cc
    Scan,
    /// Set every key once, and measure nothing
    SetAll,
    /// Get and verify every key once, and measure nothing
    GetAll,
    /// Delete every key once, and measure nothing
    DeleteAll,
}

#[derive(Clone)]
struct Server {
    name: String,
    protocol: Protocol,
    addresses: Vec<String>,
}

impl FromStr for Server {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, whole) = text.split_once('=').map_or((None, text), |(n, rest)| (Some(n), rest));
        let (protocol, address) = whole.split_once("://").unwrap_or(("memcached", whole));
        let protocol = <Protocol as ValueEnum>::from_str(protocol, false)?;
        let name = name.unwrap_or(whole).to_owned();
        Ok(Self { name, protocol, addresses: address.split(',').map(str::to_owned).collect() })
    }
}

/// Number of keys in one scan.
const SCANNED: usize = 50;

fn key(number: usize) -> String {
    format!("key-{number:08}")
}

/// Value of a key: printable, different for each key, and without a pattern that a server could compress.
fn value(number: usize, bytes: usize) -> String {
    let mut state = number as u64 + 1;
    let mut text = String::with_capacity(bytes + 9);
    while text.len() < bytes {
        // SplitMix64 gives ten characters of 6 bits each.
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = (state ^ state >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        for _ in 0..10 {
            text.push(char::from(b'0' + (mixed & 63) as u8));
            mixed >>= 6;
        }
    }
    text.truncate(bytes);
    text
}

/// Requests that a client sends together, with the expected answers.
fn turn(args: &Args, protocol: Protocol, client: usize, first: usize) -> protocol::Turn {
    let mut turn = protocol::Turn::default();
    for n in 0..args.depth {
        let number = match args.what {
            What::Delete => args.own_number(client, first + n * 7919),
            _ => args.number(first + n * 7919),
        };
        add(&mut turn, args, protocol, number);
    }
    turn
}

/// Adds the request for one key.
fn add(turn: &mut protocol::Turn, args: &Args, protocol: Protocol, number: usize) {
    let key = key(number);
    let value = || if args.counts { "0".to_owned() } else { value(number, args.value_bytes) };
    match args.what {
        What::Get | What::GetAll => protocol.get(turn, &key, &value()),
        What::DeleteAll => protocol.delete(turn, &key),
        What::Miss => protocol.miss(turn, &format!("{key}-not")),
        What::Set | What::SetAll | What::Swap => protocol.set(turn, &key, &value()),
        What::Incr => turn.incr(&key),
        What::Delete => {
            protocol.delete(turn, &key);
            protocol.set(turn, &key, &value());
        }
        What::Scan => {
            let behind = number + 1..args.keys.min(number + 1 + SCANNED);
            protocol.scan(turn, &key, behind.map(self::key).collect(), args.value_bytes);
        }
    }
}

impl Args {
    /// Maps a random number to a key.
    fn number(&self, random: usize) -> usize {
        // A prime spreads the ranks, so that frequent keys are not neighbours in a table.
        const SPREAD: usize = 2_654_435_761;
        if !self.zipf {
            return random % self.keys / self.every * self.every;
        }
        let share = (random & 0xffff_ffff) as f64 / 2f64.powi(32);
        let rank = (self.keys as f64 + 1.0).powf(share) as usize - 1;
        rank.min(self.keys - 1) * SPREAD % self.keys
    }

    /// Picks a key that no other client uses, so that two clients never delete the same key at once.
    fn own_number(&self, client: usize, random: usize) -> usize {
        random % (self.keys / self.connections) * self.connections + client
    }
}

/// Pseudo-random number for the nth request of a client.
fn scattered(seed: u64, n: usize) -> usize {
    let mut mixed = seed ^ n as u64;
    for factor in [0xbf58_476d_1ce4_e5b9, 0x94d0_49bb_1331_11eb] {
        mixed = (mixed ^ mixed >> 30).wrapping_add(0x9e37_79b9_7f4a_7c15).wrapping_mul(factor);
    }
    (mixed >> 32) as usize
}

/// Sends one request for every key.
async fn each_key(args: &Args, server: &Server) -> anyhow::Result<()> {
    const CLIENTS: usize = 16;
    const AT_ONCE: usize = 64;
    let mut clients = JoinSet::new();
    let connections = Client::all(server.protocol, &server.addresses, CLIENTS).await?;
    for (client, mut connection) in connections.into_iter().enumerate() {
        let (protocol, args) = (server.protocol, args.clone());
        let mut numbers =
            (args.skip..args.keys).step_by(args.every).skip(client).step_by(CLIENTS).peekable();
        clients.spawn(async move {
            while numbers.peek().is_some() {
                let mut turn = protocol::Turn::default();
                for number in numbers.by_ref().take(AT_ONCE) {
                    add(&mut turn, &args, protocol, number);
                }
                connection.exchange(&turn).await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(filled) = clients.join_next().await {
        filled??;
    }
    Ok(())
}

/// Longest time that is recorded for one exchange; longer ones count as this.
const MICROS_MAX: u64 = 60_000_000;

/// Returns the requests per second, and the durations of the exchanges in microseconds.
async fn load(args: &Args, server: &Server) -> anyhow::Result<(f64, Histogram<u64>)> {
    let mut clients = JoinSet::new();
    let shared = Arc::new(args.clone());
    let mut prepared = Vec::new();
    let connections = Client::all(server.protocol, &server.addresses, args.connections).await?;
    for (client, connection) in connections.into_iter().enumerate() {
        let turn = |n: usize| turn(args, server.protocol, client, client * 1_000_003 + n * 104_729);
        let turns: Vec<_> = (0..64).map(turn).collect();
        prepared.push((client, turns, connection));
    }
    let began = Instant::now();
    let until = began + Duration::try_from_secs_f64(args.seconds).context("--seconds")?;
    for (client, turns, mut connection) in prepared {
        let (args, protocol) = (shared.clone(), server.protocol);
        // With the keys of the round before, a round would measure only caches.
        let seed = RandomState::new().hash_one(client);
        clients.spawn(async move {
            let mut took = Histogram::<u64>::new_with_bounds(1, MICROS_MAX, 3)?;
            let (mut at, mut version) = (0, None);
            let own = (key(client), value(client, args.value_bytes));
            while Instant::now() < until {
                let new =
                    args.all_keys.then(|| self::turn(&args, protocol, client, scattered(seed, at)));
                let sent = Instant::now();
                if args.what == What::Swap {
                    version = Some(connection.swap(&own.0, &own.1, version.as_deref()).await?);
                } else {
                    connection.exchange(new.as_ref().unwrap_or(&turns[at % turns.len()])).await?;
                }
                took.saturating_record(u64::try_from(sent.elapsed().as_micros())?);
                at += 1;
            }
            anyhow::Ok(took)
        });
    }
    let mut all = Histogram::<u64>::new_with_bounds(1, MICROS_MAX, 3)?;
    while let Some(took) = clients.join_next().await {
        all.add(took??)?;
    }
    let rate = all.len() as f64 * args.depth as f64 / began.elapsed().as_secs_f64();
    Ok((rate, all))
}

/// Figures of one server in all rounds.
#[derive(Default)]
struct Rounds {
    rates: Vec<f64>,
    p50: Vec<f64>,
    p99: Vec<f64>,
}

fn sorted(figures: &[f64]) -> Vec<f64> {
    let mut sorted = figures.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted
}

fn median(figures: &[f64]) -> f64 {
    sorted(figures)[figures.len() / 2]
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    if [args.rounds, args.keys, args.every, args.depth, args.connections].contains(&0) {
        bail!("--rounds, --keys, --every, --depth and --connections must be above 0");
    }
    if args.what == What::Delete && args.keys < args.connections * args.depth {
        bail!("for deletes, set --keys to at least --connections times --depth");
    }
    let can = |server: &Server| match args.what {
        What::Scan => server.protocol != Protocol::Redis,
        What::Swap => matches!(server.protocol, Protocol::Http | Protocol::Etcd) && args.depth == 1,
        What::Incr => server.protocol == Protocol::Memcached,
        _ => true,
    };
    if let Some(server) = args.servers.iter().find(|server| !can(server)) {
        bail!("this load does not work with {} and these options; see --help", server.name);
    }
    if matches!(args.what, What::SetAll | What::GetAll | What::DeleteAll) {
        for server in &args.servers {
            each_key(&args, server).await.with_context(|| server.name.clone())?;
        }
        return Ok(());
    }
    for server in args.servers.iter().filter(|_| !args.filled) {
        each_key(
            &Args { what: What::SetAll, counts: args.what == What::Incr, ..args.clone() },
            server,
        )
        .await
        .with_context(|| format!("filling {}", server.name))?;
    }
    let mut all: Vec<Rounds> = args.servers.iter().map(|_| Rounds::default()).collect();
    for round in 1..=args.rounds {
        for (server, rounds) in args.servers.iter().zip(&mut all) {
            let (rate, took) = load(&args, server).await.with_context(|| server.name.clone())?;
            let (p50, p99) = (took.value_at_quantile(0.5), took.value_at_quantile(0.99));
            let mut stderr = std::io::stderr();
            writeln!(
                stderr,
                "round {round} {}: {rate:.0}/s, p50 {p50} us, p99 {p99} us",
                server.name
            )?;
            rounds.rates.push(rate);
            rounds.p50.push(p50 as f64);
            rounds.p99.push(p99 as f64);
        }
    }
    let first = &args.servers[0].name;
    let mut stdout = std::io::stdout();
    writeln!(
        stdout,
        "| server | rate/s | p50 ms | p99 ms | {first} / it |\n|---|---|---|---|---|"
    )?;
    for (at, (server, rounds)) in args.servers.iter().zip(&all).enumerate() {
        let ratio = |(own, other): (&f64, &f64)| own / other;
        let ratios: Vec<f64> = all[0].rates.iter().zip(&rounds.rates).map(ratio).collect();
        let ratios = sorted(&ratios);
        let ratio = match at {
            0 => String::new(),
            _ => {
                format!("{:.2} ({:.2}–{:.2})", median(&ratios), ratios[0], ratios[ratios.len() - 1])
            }
        };
        writeln!(
            stdout,
            "| {} | {:.0} | {:.2} | {:.2} | {ratio} |",
            server.name,
            median(&rounds.rates),
            median(&rounds.p50) / 1e3,
            median(&rounds.p99) / 1e3
        )?;
    }
    Ok(())
}
