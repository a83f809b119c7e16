//! One bench from options to exit code: preload, rounds, report.
//!
//! Without a peer there is one load. The events of a scenario and the queries of the servers' counters run
//! during it.
//! With a peer the rounds alternate (target, peer, target, peer), so a slow spell of the machine affects
//! both. Ctrl-C ends the load and reports the figures so far.

use std::{
    fs::File,
    hash::{BuildHasher as _, Hasher as _, RandomState},
    io::{self, BufWriter, IsTerminal as _, Write as _},
    path::PathBuf,
    process::ExitCode,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context as _, bail};
use futures::future::BoxFuture;
use tokio::{sync::watch, task::JoinSet};

use super::{
    args::{BenchArgs, Output, Verify},
    event::{self, EventResult},
    load::{Driven, Load},
    page,
    peer::{self, Peer},
    plan::{Plan, Target},
    report::{Report, SideResult},
    scenario::{Event, Scenario},
    scrape::{Scraper, Series, Server},
    tally::{Interval, Logged, Side},
    time_series::TimeSeries,
};

/// Runs the bench and prints its report on standard output.
///
/// Returns failure if an answer failed its verification, an event failed, or all requests to a server failed. Progress
/// goes to standard error if that is a terminal.
///
/// # Errors
/// Options contradict each other, a name does not resolve, a preload was not acknowledged in full, or a
/// peer did not start.
pub fn run(args: BenchArgs) -> BoxFuture<'static, anyhow::Result<ExitCode>> {
    Box::pin(async move {
        if let Some(port) = args.serve_bare_axum {
            peer::serve(port, args.peer_workers, args.value_bytes()).await?;
            return Ok(ExitCode::SUCCESS);
        }
        let (stop, stopped) = watch::channel(false);
        let interrupted = async move {
            if tokio::signal::ctrl_c().await.is_ok() {
                stop.send_replace(true);
            }
            std::future::pending::<()>().await;
        };
        let report = tokio::select! {
            report = measure(&args, stopped) => report?,
            () = interrupted => bail!("interrupted"),
        };
        let mut stdout = std::io::stdout().lock();
        match args.output {
            Output::Text => write!(stdout, "{report}")?,
            Output::Json => {
                serde_json::to_writer_pretty(&mut stdout, &report)?;
                writeln!(stdout)?;
            }
        }
        Ok(if report.passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    })
}

/// Runs the bench and returns its report. Ends early once `stop` becomes true.
///
/// # Errors
/// As [`run`].
pub async fn measure(args: &BenchArgs, stop: watch::Receiver<bool>) -> anyhow::Result<Report> {
    let stretch = args.stretch.unwrap_or(1.0);
    let scenario = args.scenario.as_ref().map(|path| Scenario::read(path, stretch)).transpose()?;
    let args = &args.resolved(scenario.as_ref())?;
    let plan = Arc::new(Plan::new(args, scenario.as_ref())?);
    // Creates the files before the load, so a path that cannot be written is reported at once.
    let create = |path: &PathBuf| {
        File::create(path).with_context(|| format!("cannot write {}", path.display()))
    };
    let answers = args.answers.as_ref().map(create).transpose()?;
    let page = args.report.as_ref().map(create).transpose()?;
    let result = args.result.as_ref().map(create).transpose()?;
    let mut servers = Vec::new();
    for url in &args.metrics {
        servers.push(Server::resolve(url, &args.credentials).await?);
    }
    let target = Target::named(args, new_run()).await?;
    // Kept until the end, because dropping it ends the child.
    let mut _child = None;
    let other = match args.peer.as_deref() {
        None => None,
        Some("axum") => {
            let peer = Peer::start(args).await?;
            let label = format!("bare axum at {}", peer.addr);
            let target = Target::fixed(&label, peer.addr, &args.prefix, args.key_count());
            _child = Some(peer);
            Some(target)
        }
        Some(url) => {
            let urls = [url.to_owned()];
            Some(Target::http(&urls, args, new_run()).await?)
        }
    };
    let sides: Vec<&Arc<Target>> = [Some(&target), other.as_ref()].into_iter().flatten().collect();

    let mut preloaded = Vec::new();
    for side in &sides {
        preloaded.push(match args.no_preload || side.fixed {
            true => None,
            false => {
                let keys = preload(&plan, side, &stop).await?;
                tracing::info!(keys, target = side.label, "preloaded");
                Some(keys)
            }
        });
    }
    let (about, events) = scenario.map_or((String::new(), Vec::new()), |it| (it.about, it.events));
    let mut driven: Vec<Vec<Driven>> = sides.iter().map(|_| Vec::new()).collect();
    let mut time_series = None;
    if other.is_none() {
        if !*stop.borrow() {
            let load = Load::mixed(&plan, &target, &stop);
            let beside = Beside::start(&load, servers, events);
            let round = watched(&load).await?;
            let (servers, events) = beside.end().await;
            time_series = Some(TimeSeries::new(about, &load, &round, servers, events));
            driven = vec![vec![round]];
        }
    } else {
        for _ in 0..args.rounds {
            for (side, driven) in sides.iter().zip(&mut driven) {
                if !*stop.borrow() {
                    driven.push(watched(&Load::mixed(&plan, side, &stop)).await?);
                }
            }
        }
    }
    if let Some(file) = answers {
        write_answers(file, driven.first().into_iter().flatten())
            .context("cannot write the answers")?;
    }
    let samples = sides.iter().zip(preloaded).zip(driven).map(|((side, preloaded), rounds)| {
        SideResult { label: side.label.clone(), preloaded, rounds }
    });
    let report = Report::new(args, samples.collect(), time_series);
    if let Some(mut file) = result {
        serde_json::to_writer_pretty(&mut file, &report).context("cannot write the result")?;
    }
    if let Some(mut file) = page {
        file.write_all(page::html(&report).as_bytes()).context("cannot write the report")?;
    }
    Ok(report)
}

/// Tasks that run during a load: queries of the servers' counters, and events.
struct Beside {
    over: watch::Sender<bool>,
    scraper: Scraper,
    events: JoinSet<Vec<EventResult>>,
}

impl Beside {
    fn start(load: &Load, servers: Vec<Server>, events: Vec<Event>) -> Self {
        let (over, is_over) = watch::channel(false);
        let start = load.began().unwrap_or_else(Instant::now);
        let scraper = Scraper::start(servers, start, &is_over);
        let mut running = JoinSet::new();
        running.spawn(event::run(events, start, is_over));
        Self { over, scraper, events: running }
    }

    /// Ends the tasks after the load and returns their results.
    async fn end(self) -> (Vec<Series>, Vec<EventResult>) {
        self.over.send_replace(true);
        let events = self.events.join_all().await.into_iter().flatten().collect();
        (self.scraper.series().await, events)
    }
}

/// Writes the file of [`BenchArgs::answers`].
fn write_answers<'a>(file: File, rounds: impl Iterator<Item = &'a Driven>) -> io::Result<()> {
    let mut answers: Vec<_> = rounds.flat_map(|round| round.tally.log.iter().flatten()).collect();
    answers.sort_by_key(|answer| answer.intended);
    let (now, wall) = (Instant::now(), SystemTime::now());
    let mut file = BufWriter::new(file);
    writeln!(file, "due_unix_ms,kind,latency_us")?;
    for Logged { intended, side, latency } in answers {
        let due = wall - now.duration_since(*intended);
        let millis = due.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis();
        let kind = match side {
            Side::Read => "read",
            Side::Write => "write",
        };
        writeln!(file, "{millis},{kind},{}", latency.as_micros())?;
    }
    file.flush()
}

/// Makes a number that marks the values of this process. Never 0, because the bare peer uses it.
fn new_run() -> u32 {
    let random = RandomState::new().build_hasher().finish();
    u32::try_from(random >> 32).unwrap_or(0) | 1
}

async fn preload(
    plan: &Arc<Plan>,
    target: &Arc<Target>,
    stop: &watch::Receiver<bool>,
) -> anyhow::Result<u64> {
    let load = Load::preload(plan, target, stop);
    let driven = watched(&load).await?;
    let written = load.preloaded();
    if written < plan.key_count && !driven.stopped {
        bail!(
            "preload of {}: {written} of {} keys acknowledged, errors: {:?}",
            target.label,
            plan.key_count,
            driven.tally.errors
        );
    }
    if written == plan.key_count {
        // An error is impossible, because each target is filled once.
        let _ = target.preloaded.set(Instant::now());
    }
    Ok(written)
}

/// Runs a load. Prints a progress line each second if standard error is a terminal.
async fn watched(load: &Arc<Load>) -> anyhow::Result<Driven> {
    if !std::io::stderr().is_terminal() {
        return load.drive().await;
    }
    let progress = async {
        let mut second = tokio::time::interval(Duration::from_secs(1));
        second.tick().await;
        loop {
            second.tick().await;
            show_progress(load);
        }
    };
    tokio::select! {
        driven = load.drive() => driven.context("drive the load"),
        () = progress => bail!("progress does not end"),
    }
}

fn show_progress(load: &Load) {
    let mut interval = Interval::default();
    for tally in &load.tallies {
        let mut tally = tally.lock();
        interval.merge(&tally.interval);
        tally.interval.clear();
    }
    #[expect(clippy::cast_precision_loss, reason = "for show")]
    let millis = |quantile| interval.latency.value_at_quantile(quantile) as f64 / 1e6;
    let phase = match load.elapsed() {
        None => "preload".to_owned(),
        Some(elapsed) => format!("{:4.0} s", elapsed.as_secs_f64()),
    };
    let verify = if load.plan.verify == Verify::None { " (unverified)" } else { "" };
    // The measurement continues even if standard error is closed.
    let _ = writeln!(
        std::io::stderr(),
        "{} {phase}: {}/s, p50 {:.3} ms, p99 {:.3} ms, {} errors{verify}",
        load.target.label,
        interval.latency.len(),
        millis(0.5),
        millis(0.99),
        interval.errors,
    );
}
