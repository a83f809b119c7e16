//! `tako ctl log`: merges the event logs of all processes of a cluster into one stream.
//!
//! Each process is asked page by page. With `--follow`, a process delays its answer until it has new events.
//! Events are sorted by time among those that have arrived. If a process does not answer, was restarted or
//! has dropped events, the stream shows that as an event of its own.

use std::{collections::BTreeSet, process::ExitCode, time::Duration};

use clap::{Args, ValueEnum};
use futures::future::join_all;
use serde_json::{Value, json};
use tako_types::ClusterId;
use tako_types::{ErrorKind, config::parse_duration};
use tokio::{sync::mpsc, time::sleep};

use crate::{
    arguments::host_and_port,
    command::{
        coordinators::CommonArgs,
        output::{Output, print, print_next},
    },
    failure::Failure,
    http::{Http, Method},
};

/// Events in one answer.
const PAGE: usize = 500;
/// Seconds that a process may wait for a new event before it answers that there is none.
const WAIT_SECONDS: u64 = 20;
/// A process counts as away if it does not answer within this time, beyond its wait.
const DEADLINE: Duration = Duration::from_secs(5);
/// Pause before a process that is away is asked again.
const AGAIN: Duration = Duration::from_secs(1);
/// Pages of events that may wait for standard output.
const PAGES_MAX: usize = 16;

/// Arguments of `tako ctl log`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tako ctl log                         all events that nodes and coordinators remember, oldest first
  tako ctl log --follow                the same, then new events as they happen; Ctrl-C ends it
  tako ctl log n1 c1 --level warn --since 10m
  tako ctl log --address localhost:8080  a proxy, because the configuration does not name proxies
  tako ctl log n3 --set-level info,tako_node_core=debug     until the next change or restart
  tako ctl log -f --format json | jq 'select(.level == \"error\")'

Each process remembers its last 2,048 events since it started. It writes its whole log to standard
error.

Exit codes: 0 all processes answered; 1 some did not; 3 no such process; 6 no coordinator answers.")]
pub(super) struct ShowLogArgs {
    /// Nodes and coordinators to ask [default: all with an HTTP port]
    #[arg(value_name = "PROCESS")]
    processes: Vec<String>,
    /// Address of another process to ask, such as a proxy; repeat it for several
    #[arg(long = "address", alias = "at", value_name = "HOST:PORT", value_parser = host_and_port)]
    at: Vec<String>,
    /// Change the level of the log that the processes write to standard error, and show no events
    #[arg(long, value_name = "LEVEL", conflicts_with_all = ["follow", "level", "since"])]
    set_level: Option<String>,
    /// Continue with new events as they happen
    #[arg(long, short)]
    follow: bool,
    /// Show only events of at least this level
    #[arg(long, value_enum, default_value_t = Level::Info)]
    level: Level,
    /// Show only events of the last TIME, such as 10m
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    since: Option<Duration>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum Level {
    Info,
    Warn,
    Error,
}

/// A process to ask.
struct LogSource {
    id: String,
    address: String,
}

/// The events that are shown, and their format.
#[derive(Clone, Copy)]
struct LogFilter {
    level: Level,
    since_micros: u64,
    output: Output,
}

pub(super) async fn run(args: ShowLogArgs) -> Result<ExitCode, Failure> {
    let (asked, cluster) = chosen(&args).await?;
    let http = Http::new(&args.common.coordinators.ask)?.of_cluster(cluster);
    if let Some(level) = &args.set_level {
        return set_level(&http, &asked, level, args.common.output).await;
    }
    let now = chrono::Utc::now().timestamp_micros().unsigned_abs();
    let since = args.since.map_or(now, |since| u64::try_from(since.as_micros()).unwrap_or(now));
    let shown = LogFilter {
        level: args.level,
        since_micros: now.saturating_sub(since),
        output: args.common.output,
    };
    let mut followed: Vec<Follow> =
        asked.into_iter().map(|asked| Follow::new(http.clone(), asked)).collect();
    let all = join_all(followed.iter_mut().map(Follow::held)).await;
    let all_answer = all.iter().all(|(_, answers)| *answers);
    shown.print(all.into_iter().flat_map(|(events, _)| events).collect())?;
    if !args.follow {
        return Ok(if all_answer { ExitCode::SUCCESS } else { ExitCode::from(1) });
    }
    let (sender, mut pages) = mpsc::channel(PAGES_MAX);
    for follow in followed {
        tokio::spawn(follow.run(sender.clone()));
    }
    drop(sender);
    while let Some(mut events) = pages.recv().await {
        while let Ok(more) = pages.try_recv() {
            events.extend(more);
        }
        shown.print(events)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Changes the log level of each process.
async fn set_level(
    http: &Http,
    asked: &[LogSource],
    level: &str,
    output: Output,
) -> Result<ExitCode, Failure> {
    let orders = asked.iter().map(async |LogSource { id, address }| {
        let request = http.request(Method::PUT, address, "/log-level").timeout(DEADLINE);
        let (is_done, said) = match request.body(level.to_owned()).text().await {
            Ok(said) => (true, said.trim().to_owned()),
            Err(error) => (false, error.to_string()),
        };
        (id, is_done, said)
    });
    let done = join_all(orders).await;
    for (id, is_done, said) in &done {
        match output {
            Output::Json => {
                let level = is_done.then_some(said);
                let why = (!is_done).then_some(said);
                print(&json!({ "process": id, "level": level, "why": why }).to_string())?;
            }
            Output::Text => print(&format!("{id}  {said}"))?,
        }
    }
    let all = done.iter().all(|(_, is_done, _)| *is_done);
    Ok(if all { ExitCode::SUCCESS } else { ExitCode::from(1) })
}

/// Returns the named processes, or all that have an address for HTTP. Also returns their cluster, if a
/// configuration has named them.
async fn chosen(args: &ShowLogArgs) -> Result<(Vec<LogSource>, Option<ClusterId>), Failure> {
    let named = |at: &String| LogSource { id: at.clone(), address: at.clone() };
    let mut asked: Vec<LogSource> = args.at.iter().map(named).collect();
    if !asked.is_empty() && args.processes.is_empty() {
        return Ok((asked, None));
    }
    let (_, view) = args.common.look().await?;
    let coordinators = view.published.config.coordinators.iter();
    let mut known: Vec<LogSource> = coordinators
        .map(|(id, address)| LogSource { id: id.clone(), address: address.to_string() })
        .collect();
    known.extend(view.published.nodes().filter_map(|node| {
        let address = node.http_address()?.to_string();
        Some(LogSource { id: node.id.as_str().to_owned(), address })
    }));
    if !args.processes.is_empty() {
        let names: BTreeSet<&str> = args.processes.iter().map(String::as_str).collect();
        if let Some(name) = names.iter().find(|name| !known.iter().any(|one| one.id == **name)) {
            let text = format!("no coordinator and no node with an HTTP port has the name {name}");
            return Err(Failure::new(ErrorKind::NotFound, text));
        }
        known.retain(|one| names.contains(one.id.as_str()));
    }
    asked.extend(known);
    Ok((asked, view.published.cluster_id()))
}

/// The state of one process that is asked for events.
struct Follow {
    http: Http,
    asked: LogSource,
    /// The id of the process's current run, once it has answered.
    run: Option<String>,
    after: u64,
    is_away: bool,
}

impl Follow {
    fn new(http: Http, asked: LogSource) -> Self {
        Self { http, asked, run: None, after: 0, is_away: false }
    }

    /// Returns all events that the process remembers, and true if it answered.
    async fn held(&mut self) -> (Vec<Value>, bool) {
        let mut events = Vec::new();
        loop {
            let before = self.after;
            events.extend(self.page(0).await);
            if self.is_away || self.after == before {
                return (events, !self.is_away);
            }
        }
    }

    /// Sends new events until the receiver is gone.
    async fn run(mut self, pages: mpsc::Sender<Vec<Value>>) {
        loop {
            let events = self.page(WAIT_SECONDS).await;
            if !events.is_empty() && pages.send(events).await.is_err() {
                return;
            }
            if self.is_away {
                sleep(AGAIN).await;
            }
        }
    }

    /// Returns the next events, and events about the process itself, such as that it does not answer.
    async fn page(&mut self, wait_seconds: u64) -> Vec<Value> {
        let mut events = Vec::new();
        let mut page = match self.ask(wait_seconds).await {
            Ok(page) => page,
            Err(why) => {
                if !self.is_away {
                    events.push(self.own("warn", format!("{} {why}", self.asked.address)));
                }
                self.is_away = true;
                return events;
            }
        };
        if let Some(id) = page["process"].as_str() {
            self.asked.id = id.to_owned();
        }
        let run = page["run"].as_str().map(str::to_owned);
        if self.is_away && self.run == run {
            events.push(self.own("info", "it answers again".to_owned()));
        }
        self.is_away = false;
        let lost = page["lost"].as_u64().unwrap_or(0);
        if 0 < lost && self.run.is_some() {
            events.push(
                self.own("warn", format!("{lost} events were dropped before they were read")),
            );
        }
        self.run = run;
        self.after = page["next"].as_u64().unwrap_or(self.after);
        if let Value::Array(rows) = page["events"].take() {
            events.extend(rows.into_iter().map(|mut row| {
                row["process"] = self.asked.id.as_str().into();
                row
            }));
        }
        events
    }

    /// The error continues a sentence that begins with the address.
    async fn ask(&self, wait_seconds: u64) -> Result<Value, String> {
        let LogSource { address, .. } = &self.asked;
        let mut path = format!("/events?after={}&limit={PAGE}&wait={wait_seconds}", self.after);
        if let Some(run) = &self.run {
            path += &format!("&run={run}");
        }
        let request =
            self.http.get(address, &path).timeout(DEADLINE + Duration::from_secs(wait_seconds));
        let bytes = request.bytes().await.map_err(|error| match error.is_denied() {
            true => format!("refuses: {}", error.summary()),
            false => format!("does not answer: {}", error.summary()),
        })?;
        serde_json::from_slice(&bytes).map_err(|error| format!("does not answer: {error}"))
    }

    /// Makes an event about something that this command has noticed.
    fn own(&self, level: &str, text: String) -> Value {
        let at = chrono::Utc::now().timestamp_micros();
        let (process, part) = (&self.asked.id, "tako::ctl::log");
        json!({"process": process, "at": at, "level": level, "part": part, "text": text, "fields": {}})
    }
}

impl LogFilter {
    /// Prints the events that pass the filter, sorted by time.
    fn print(self, mut events: Vec<Value>) -> Result<(), Failure> {
        events.retain(|event| {
            let level = event["level"].as_str().map_or(Level::Info, level_of);
            self.level <= level && self.since_micros <= event["at"].as_u64().unwrap_or(0)
        });
        events.sort_by_key(|event| event["at"].as_u64());
        for event in &events {
            match self.output {
                Output::Json => print_next(&event.to_string())?,
                Output::Text => print_next(&line(event))?,
            }
        }
        Ok(())
    }
}

fn level_of(text: &str) -> Level {
    match text {
        "error" => Level::Error,
        "warn" => Level::Warn,
        _ => Level::Info,
    }
}

fn line(event: &Value) -> String {
    let micros = event["at"].as_i64().unwrap_or(0);
    let time = chrono::DateTime::from_timestamp_micros(micros).unwrap_or_default();
    let word = |name: &str| event[name].as_str().unwrap_or_default();
    let mut text = format!(
        "{}  {:5}  {:10}  {}",
        time.format("%Y-%m-%dT%H:%M:%S%.3fZ"),
        word("level").to_uppercase(),
        word("process"),
        // Escaped, because the text comes from other processes and goes to a terminal.
        word("text").escape_debug().to_string().replace("\\'", "'").replace("\\\"", "\""),
    );
    for (name, value) in event["fields"].as_object().into_iter().flatten() {
        let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        text += &format!("  {name}={}", value.escape_debug());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_one_line_whatever_is_in_it() {
        let event = json!({
            "at": 1_790_000_000_123_456_i64, "level": "warn", "process": "n1",
            "text": "it's \"late\"\x1b[2J\nso", "fields": {"p": 3, "why": "a\nb"},
        });
        let expected = "2026-09-21T14:13:20.123Z  WARN   n1          it's \"late\"\\u{1b}[2J\\nso  p=3  \
                        why=a\\nb";
        assert_eq!(line(&event), expected);
    }
}
