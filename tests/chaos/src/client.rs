//! Clients: they send requests to nodes and the proxy over HTTP, and record the answers.
//!
//! Invariant: a write is recorded as `Unknown`, unless docs/reference/http.md guarantees that nothing was stored.
//! This covers a 503, a broken connection and a timeout.

use std::{collections::BTreeMap, time::Duration};

use fastrand::Rng;
use tako_checkers::{Op, Operation, Outcome, Seen, Version};
use tako_test_cluster::http::Answer;
use tokio::time::{Instant, sleep};

use crate::{
    chance::Chance as _,
    http::{Failed, Http},
    notes::Notes,
};

/// Longest wait for an answer; above `request_deadline`.
const PATIENCE: Duration = Duration::from_secs(12);
/// Longest time between two requests of one client.
const THINK: Duration = Duration::from_millis(25);
/// Share of the requests that are for keys with conditional writes.
const CHANGES: f64 = 0.3;
/// Most padding bytes after the number in a value.
const PADDING_MAX: usize = 6_000;
/// Largest age of a client's own timestamp. `tombstone_grace` must exceed the sum of this, the longest stop
/// of a process and the request deadline.
const BACK_MAX: Duration = Duration::from_secs(3);

/// Settings of a client.
#[derive(Debug, Clone)]
pub struct Habits {
    /// Addresses; each request goes to a random one.
    pub targets: Vec<String>,
    /// Names of the keys with plain writes.
    pub keys: Vec<String>,
    /// Names of the keys that get only reads and conditional writes.
    pub changed: Vec<String>,
    /// Number of replicas.
    pub n: usize,
    /// Usual read level.
    pub r: usize,
    /// Usual write level.
    pub w: usize,
    /// Allows writes to a single replica. False if disks are emptied, because such a write may be lost with
    /// its disk.
    pub w_of_one: bool,
}

/// Names of `count` keys with plain writes.
#[must_use]
pub fn key_names(count: usize) -> Vec<String> {
    (0..count).map(|n| format!("k{n}")).collect()
}

/// Names of `count` keys with conditional writes only.
#[must_use]
pub fn changed_names(count: usize) -> Vec<String> {
    (0..count).map(|n| format!("c{n}")).collect()
}

/// Last known value and version of each key with conditional writes; `None` if the key has no value.
type Known = BTreeMap<String, Option<(u64, Version)>>;

/// Runs one client until `until`.
pub async fn run(habits: Habits, notes: Notes, id: u32, mut chance: Rng, until: Instant) {
    let mut lines: Vec<Http> = habits.targets.iter().map(|target| Http::new(target)).collect();
    let mut known = Known::new();
    while Instant::now() < until {
        sleep(chance.time(Duration::ZERO, THINK)).await;
        let at = chance.usize(..lines.len());
        if chance.yes(CHANGES)
            && let Some(key) = chance.choice(&habits.changed).cloned()
        {
            let line = &mut lines[at];
            change(&habits, &notes, id, &mut chance, line, (&key, &mut known)).await;
            continue;
        }
        let Some(key) = chance.choice(&habits.keys).cloned() else { return };
        request(&habits, &notes, id, &mut chance, &mut lines[at], &key).await;
    }
}

/// Reads a key, or writes or deletes it on the condition that it is unchanged since the last read.
async fn change(
    habits: &Habits,
    notes: &Notes,
    client: u32,
    chance: &mut Rng,
    line: &mut Http,
    (key, known): (&str, &mut Known),
) {
    let path = format!("/values/{key}");
    let Some(expected) = known.get(key).copied().filter(|_| chance.yes(0.6)) else {
        match read(notes, client, habits.n, habits.r, key, line, &path).await {
            Outcome::Found { value, version } => {
                known.insert(key.to_owned(), Some((value, version)));
            }
            Outcome::Absent { .. } => drop(known.insert(key.to_owned(), None)),
            _ => {}
        }
        return;
    };
    // A delete of a missing value would prove nothing, so a missing value is always written.
    let new = (expected.is_none() || chance.yes(0.85)).then(|| notes.value());
    let method = if new.is_some() { "PUT" } else { "DELETE" };
    let header = match expected {
        Some((_, Version { micros, origin })) => {
            ("if-match", format!("\"{micros}-{origin:016x}\""))
        }
        None => ("if-none-match", "*".to_owned()),
    };
    let body = new.map_or_else(String::new, |value| format!("{value}:"));
    let invoked_at = notes.micros();
    let outcome = match line.ask(method, &path, &[header], body.as_bytes(), PATIENCE).await {
        Ok(answer) => changed(notes, &answer),
        Err(Failed::NotSent(_)) => Outcome::Refused,
        Err(Failed::Sent(_)) => Outcome::Unknown,
    };
    match (&outcome, new) {
        (Outcome::Applied { version }, new) => {
            known.insert(key.to_owned(), new.map(|value| (value, *version)));
        }
        // Forgets the known version; otherwise the client would retry it for ever.
        (Outcome::Mismatch { .. } | Outcome::Unknown, _) => drop(known.remove(key)),
        _ => {}
    }
    let expected = expected.map(|(value, _)| value);
    notes.push(Operation {
        client,
        key: key.to_owned(),
        n: count(habits.n),
        invoked_at,
        returned_at: Some(notes.micros()),
        op: Op::Cas { expected, new, w: count(habits.w), expires_at: None },
        outcome,
    });
}

/// Translates the answer to a conditional write, as docs/reference/http.md defines it.
fn changed(notes: &Notes, answer: &Answer) -> Outcome {
    match (answer.status, version(answer)) {
        (200 | 204, Some(version)) => Outcome::Applied { version },
        (412, _) => Outcome::Mismatch { seen: Seen::Untold },
        (503, _) if answer.text().contains("nothing was changed") => Outcome::Refused,
        (503, _) if answer.text().contains("\"outcome unknown\"") => Outcome::Unknown,
        (status, _) => {
            notes.odd(format!("a conditional write got status {status}: {}", answer.text()));
            Outcome::Unknown
        }
    }
}

async fn request(
    habits: &Habits,
    notes: &Notes,
    client: u32,
    chance: &mut Rng,
    line: &mut Http,
    key: &str,
) {
    let level = |chance: &mut Rng, usual: usize, least: usize| match chance.usize(..12) {
        0 => least,
        1 => habits.n,
        _ => usual,
    };
    let path = format!("/values/{key}");
    let least = if habits.w_of_one { 1 } else { 2.min(habits.n) };
    let kind = chance.usize(..100);
    if kind < 50 {
        let r = level(chance, habits.r, 1);
        let query = if r == habits.r { String::new() } else { format!("?r={r}") };
        read(notes, client, habits.n, r, key, line, &format!("{path}{query}")).await;
        return;
    }
    let w = level(chance, habits.w, least);
    let mut query = if w == habits.w { Vec::new() } else { vec![format!("w={w}")] };
    let mut headers = Vec::new();
    let timestamp = chance.yes(0.12).then(|| {
        let back = chance.time(Duration::ZERO, BACK_MAX);
        notes.timestamp(notes.micros() - u64::try_from(back.as_micros()).unwrap_or(0))
    });
    headers.extend(timestamp.map(|micros| ("x-timestamp", micros.to_string())));
    let (method, mut body, value, ttl) = if kind < 85 {
        let value = notes.value();
        let mut text = format!("{value}:").into_bytes();
        if chance.yes(0.2) {
            text.resize(text.len() + chance.usize(..PADDING_MAX), b'.');
        }
        let ttl = chance.yes(0.1).then(|| chance.time(Duration::from_secs(1), 6 * BACK_MAX / 3));
        ("PUT", text, Some(value), ttl)
    } else {
        ("DELETE", Vec::new(), None, None)
    };
    query.extend(ttl.map(|ttl| format!("ttl={}ms", ttl.as_millis())));
    let query = if query.is_empty() { String::new() } else { format!("?{}", query.join("&")) };
    let invoked_at = notes.micros();
    let ttl = ttl.and_then(|ttl| u64::try_from(ttl.as_millis()).ok());
    let expires_at = ttl.map(|millis| invoked_at + millis * 1_000);
    let level = count(w);
    let path = format!("{path}{query}");
    let result = line.ask(method, &path, &headers, &body, PATIENCE).await;
    body.clear();
    let outcome = match result {
        Ok(answer) => written(notes, &answer, timestamp),
        Err(Failed::NotSent(_)) => Outcome::Refused,
        Err(Failed::Sent(_)) => Outcome::Unknown,
    };
    let n = count(habits.n);
    let returned_at = notes.micros();
    // The server counts the time to live from the arrival of the request.
    let expires_by = ttl.map(|millis| returned_at + millis * 1_000);
    let op = match value {
        Some(value) => Op::Put { value, w: level, expires_at, expires_by, timestamp },
        None => Op::Delete { w: level, timestamp },
    };
    let returned_at = Some(returned_at);
    notes.push(Operation { client, key: key.to_owned(), n, invoked_at, returned_at, op, outcome });
}

/// Makes one read and records it.
pub(crate) async fn read(
    notes: &Notes,
    client: u32,
    n: usize,
    r: usize,
    key: &str,
    line: &mut Http,
    path: &str,
) -> Outcome {
    let invoked_at = notes.micros();
    let outcome = match line.ask("GET", path, &[], b"", PATIENCE).await {
        Ok(answer) => found(notes, &answer),
        Err(_) => Outcome::Unavailable,
    };
    notes.push(Operation {
        client,
        key: key.to_owned(),
        n: count(n),
        invoked_at,
        returned_at: Some(notes.micros()),
        op: Op::Get { r: count(r) },
        outcome: outcome.clone(),
    });
    outcome
}

fn written(notes: &Notes, answer: &Answer, timestamp: Option<u64>) -> Outcome {
    match (answer.status, version(answer)) {
        (200 | 204, Some(version)) if answer.header("x-tako-superseded").is_some() => {
            Outcome::Superseded { version }
        }
        (200 | 204, Some(version)) => {
            if timestamp.is_some_and(|micros| micros != version.micros) {
                notes.odd(format!("a write with timestamp {timestamp:?} got version {version}"));
            }
            Outcome::Acked { version }
        }
        (400, _) => {
            notes.odd(format!("a write got status 400: {}", answer.text()));
            Outcome::Refused
        }
        (408 | 503, _) => Outcome::Unknown,
        (status, _) => {
            notes.odd(format!("a write got status {status}: {}", answer.text()));
            Outcome::Unknown
        }
    }
}

fn found(notes: &Notes, answer: &Answer) -> Outcome {
    match (answer.status, version(answer)) {
        (200, Some(version)) => Outcome::Found { value: number(&answer.body), version },
        (404, _) => Outcome::Absent { version: None },
        (503, _) => Outcome::Unavailable,
        (status, _) => {
            notes.odd(format!("a read got status {status}: {}", answer.text()));
            Outcome::Unavailable
        }
    }
}

/// Number at the start of a value; 0, which no client writes, if there is none.
#[must_use]
pub fn number(value: &[u8]) -> u64 {
    let end = value.iter().position(|byte| *byte == b':').unwrap_or(0);
    std::str::from_utf8(&value[..end]).ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Parses the version in an ETag: `"<micros>-<origin, hex>"`.
fn version(answer: &Answer) -> Option<Version> {
    let (micros, origin) = answer.header("etag")?.trim_matches('"').split_once('-')?;
    Some(Version::new(micros.parse().ok()?, u64::from_str_radix(origin, 16).ok()?))
}

fn count(level: usize) -> u32 {
    u32::try_from(level).unwrap_or(u32::MAX)
}
