//! Clients of `/store/`. They add siblings, or replace the values that they have seen.
//!
//! A client keeps the context of its last answer, and the values that this context stands for.
//! `docs/reference/http.md` defines each answer. The checker `siblings_are_kept` judges the recorded answers.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Method, Request, header};
use tako_checkers::{Op, Operation, Outcome};
use tako_flatbuf::Siblings;
use tako_types::{Key, NAMESPACE_STORE, StoredKey};
use tokio::time::{Instant, sleep};

use crate::{
    chance::Chance,
    client::host,
    contract::{Told, of_change},
    dump::vote,
    http::{Answer, HttpClient},
    load::{value_bytes, value_of},
    notes::Notes,
    world::World,
};

const KEYS: [&str; 2] = ["s0", "s1"];
const PATIENCE: Duration = Duration::from_secs(12);
const CONTEXT: &str = "x-tako-context";
/// Number of writes after which a client reads again, because a context holds only a few own writes.
const BLIND_MAX: usize = 8;

/// State of a key that a client has seen.
#[derive(Default)]
struct Seen {
    context: Option<String>,
    values: Vec<u64>,
    writes: usize,
}

/// One client.
pub struct SiblingsClient {
    world: World,
    notes: Notes,
    id: u32,
    chance: Chance,
    http: HttpClient,
    seen: BTreeMap<&'static str, Seen>,
}

impl SiblingsClient {
    /// Creates the client with the index `n`.
    #[must_use]
    pub fn new(world: &World, notes: &Notes, n: usize, chance: Chance) -> Self {
        let http = HttpClient::new(world.network_of(&host(world.scenario(), n)));
        let (world, notes, id) = (world.clone(), notes.clone(), u32::try_from(n).unwrap_or(0));
        Self { world, notes, id, chance, http, seen: BTreeMap::new() }
    }

    /// Sends requests until `until`.
    pub async fn run(mut self, think: Duration, until: Instant) {
        while Instant::now() < until {
            sleep(self.chance.time(Duration::ZERO, think)).await;
            let key = *self.chance.pick(&KEYS);
            let process = self.chance.pick(&self.world.processes()).clone();
            let seen = self.seen.get(key);
            let writes = seen.map_or(0, |seen| seen.writes);
            match self.chance.below(10) {
                _ if BLIND_MAX <= writes => self.read(&process, key).await,
                0..4 => self.read(&process, key).await,
                4 if seen.is_some_and(|seen| seen.context.is_some()) => {
                    self.change(&process, key, None).await;
                }
                _ => {
                    let value = self.notes.next_value();
                    self.change(&process, key, Some(value)).await;
                }
            }
        }
    }

    /// Reads every key through every process.
    pub async fn read_everywhere(&mut self) {
        for process in self.world.processes() {
            for key in KEYS {
                self.read(&process, key).await;
            }
        }
    }

    async fn read(&mut self, process: &str, key: &'static str) {
        let invoked_at = self.world.micros();
        let request = self.request(process, key, Method::GET, Bytes::new(), None);
        let answer = match request {
            Ok(request) => self.http.ask(process, request, PATIENCE).await,
            Err(why) => return self.notes.wrong(why),
        };
        self.notes.count("siblings by http");
        let outcome = match &answer {
            Err(_) => Outcome::Unavailable,
            Ok(answer) => match shown(answer) {
                Ok(Some(values)) => {
                    let context = answer.header(CONTEXT).map(str::to_owned);
                    let seen = Seen { context, values: values.clone(), writes: 0 };
                    self.seen.insert(key, seen);
                    Outcome::Siblings { values }
                }
                Ok(None) => Outcome::Unavailable,
                Err(why) => {
                    self.notes.wrong(format!("{process}: /store/{key}: {why}"));
                    Outcome::Unavailable
                }
            },
        };
        let (n, r) = self.world.read_level(&stored(key));
        self.note(key, invoked_at, n, Op::Get { r }, outcome);
    }

    /// Writes a value, or deletes, in place of the seen values. Sometimes it adds a sibling instead.
    async fn change(&mut self, process: &str, key: &'static str, value: Option<u64>) {
        let knows = value.is_none() || self.chance.yes(0.8);
        let seen = self.seen.get(key).filter(|seen| knows && seen.context.is_some());
        let (context, replaced) =
            seen.map_or((None, Vec::new()), |seen| (seen.context.clone(), seen.values.clone()));
        let bytes = value.map_or_else(Bytes::new, |value| value_bytes(value, 0));
        let method = if value.is_some() { Method::PUT } else { Method::DELETE };
        let done = if value.is_some() { 200 } else { 204 };
        let request = match self.request(process, key, method, bytes, context) {
            Ok(request) => request,
            Err(why) => return self.notes.wrong(why),
        };
        let invoked_at = self.world.micros();
        let answer = self.http.ask(process, request, PATIENCE).await;
        self.notes.count("change of siblings by http");
        let outcome = match &answer {
            Err(crate::http::NoAnswer::NotSent) => Outcome::Refused,
            Err(crate::http::NoAnswer::Lost) => Outcome::Unknown,
            // The key has no room for another value.
            Ok(answer) if answer.status == 413 => Outcome::Refused,
            Ok(answer) => match of_change("change of siblings", done, answer) {
                Told::Sure(outcome) => outcome,
                Told::There => Outcome::Unknown,
                Told::Wrong(why, outcome) => {
                    self.notes.wrong(format!("{process}: /store/{key}: {why}"));
                    outcome
                }
            },
        };
        let context = answer.ok().and_then(|answer| answer.header(CONTEXT).map(str::to_owned));
        if let (Outcome::Applied { .. }, Some(value), Some(context)) = (&outcome, value, context) {
            let seen = self.seen.entry(key).or_default();
            seen.writes += 1;
            seen.context = Some(context);
            seen.values.clone_from(&replaced);
            seen.values.push(value);
        } else {
            // The client must not replace the same values twice, so it forgets them.
            self.seen.remove(key);
        }
        let (n, w) = self.world.write_level(&stored(key));
        self.note(key, invoked_at, n, Op::Store { value, seen: replaced, w }, outcome);
    }

    fn request(
        &self,
        process: &str,
        key: &str,
        method: Method,
        body: Bytes,
        context: Option<String>,
    ) -> Result<Request<Full<Bytes>>, String> {
        let request = Request::builder().method(method).uri(format!("/store/{key}"));
        let mut request = request.header(header::HOST, process);
        if let Some(context) = context {
            request = request.header(CONTEXT, context);
        }
        request.body(Full::new(body)).map_err(|error| format!("{key}: {error}"))
    }

    fn note(&self, key: &str, invoked_at: u64, n: u32, op: Op, outcome: Outcome) {
        let (client, key) = (self.id, name(key));
        let returned_at = Some(self.world.micros());
        self.notes.push(Operation { client, key, n, invoked_at, returned_at, op, outcome });
    }
}

/// Records the values that each node holds by itself for these keys, as reads.
///
/// # Errors
/// A node could not read a key, or holds an invalid record.
pub async fn held(world: &World, notes: &Notes) -> Result<(), String> {
    let published = world.published();
    for (id, node) in world.nodes() {
        let engine = node.replica.engine();
        for key in KEYS {
            let stored = stored(key);
            let p = stored.partition(published.partitions_log2());
            if !published.replicas(p).contains(engine.node()) {
                continue;
            }
            let invoked_at = world.micros();
            let record = vote(&id, engine, p, &stored).await?;
            let live = record.filter(|it| it.kind() == tako_types::Kind::Value);
            let siblings = live.map(|record| Siblings::decode(&record.value()));
            let siblings = siblings.transpose().map_err(|error| format!("{id}: {key}: {error}"))?;
            let values = siblings.unwrap_or_default().0;
            let values = values.iter().map(|it| value_of(&it.value).unwrap_or(0)).collect();
            let (client, n, op) = (u32::MAX, 1, Op::Get { r: 1 });
            let (key, returned_at) = (name(key), Some(world.micros()));
            let outcome = Outcome::Siblings { values };
            notes.push(Operation { client, key, n, invoked_at, returned_at, op, outcome });
        }
    }
    Ok(())
}

fn name(key: &str) -> String {
    format!("/store/{key}")
}

fn stored(key: &str) -> StoredKey {
    let bytes = Bytes::copy_from_slice(key.as_bytes());
    Key::new(NAMESPACE_STORE, bytes).expect("a short key").stored()
}

/// The values of an answer; `None` if the process could not answer.
fn shown(answer: &Answer) -> Result<Option<Vec<u64>>, String> {
    let wrong = |what: &str| Err(format!("a read was answered {}: {what}", answer.status));
    let values: Vec<u64> = match answer.status {
        404 => return Ok(Some(Vec::new())),
        503 => return Ok(None),
        200 => value_of(&answer.body).into_iter().collect(),
        // The last line of each part is its value. No other line has the form of a value.
        300 => {
            let text = String::from_utf8_lossy(&answer.body).into_owned();
            text.lines().filter_map(|line| value_of(line.trim_end().as_bytes())).collect()
        }
        _ => return wrong(&String::from_utf8_lossy(&answer.body)),
    };
    match answer.header("x-tako-siblings").map(str::parse::<usize>) {
        Some(Ok(count)) if values.len() == count => Ok(Some(values)),
        count => wrong(&format!("the header counts {count:?} values, the body has {values:?}")),
    }
}
