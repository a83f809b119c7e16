//! Mirrors that are built from a listing and the feed while faults happen. In the end, each must equal the cluster.
//!
//! Their keys are written once or twice, so no later write hides a change that the feed has missed.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, header};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::{chance::Chance, client::host, http::HttpClient, notes::Notes, world::World};

/// The prefix of the keys, which sorts after all others.
pub const PREFIX: &str = "zz/";
/// The setting `changes`. A mirror that sleeps long finds its cursor too old.
pub const KEPT: Duration = Duration::from_secs(30);
const PATIENCE: Duration = Duration::from_secs(20);
/// Requests of the last check, after all faults have ended.
const LAST_REQUESTS_MAX: usize = 200;

/// A client that asks any process.
pub(crate) struct Asker {
    world: World,
    notes: Notes,
    chance: Chance,
    http: HttpClient,
}

impl Asker {
    pub(crate) fn new(world: &World, notes: &Notes, n: usize, chance: Chance) -> Self {
        let http = HttpClient::new(world.network_of(&host(world.scenario(), n)));
        Self { world: world.clone(), notes: notes.clone(), chance, http }
    }

    /// The status and the JSON of an answer; 503 if there is none.
    async fn ask(&mut self, method: &str, path: &str) -> (u16, Value) {
        let process = self.chance.pick(&self.world.processes()).clone();
        let request = Request::builder().method(method).uri(path).header(header::HOST, &process);
        let Ok(request) = request.body(Full::new(Bytes::new())) else { return (503, Value::Null) };
        let Ok(answer) = self.http.ask(&process, request, PATIENCE).await else {
            return (503, Value::Null);
        };
        let (status, body) =
            (answer.status, serde_json::from_slice(&answer.body).unwrap_or_default());
        tracing::debug!("{process}: {method} {path} was answered {status}: {body}");
        if ![200, 204, 410, 503].contains(&status) {
            self.notes.wrong(format!("{process}: {method} {path} was answered {status}: {body}"));
        }
        (status, body)
    }

    async fn pause(&mut self, most: Duration) {
        sleep(self.chance.time(Duration::ZERO, most)).await;
    }

    /// Repeats a write, after pauses, until it is acknowledged.
    pub(crate) async fn write(&mut self, method: &str, key: usize) {
        loop {
            self.pause(Duration::from_millis(600)).await;
            self.notes.begin_mirrored(format!("{PREFIX}{key}"));
            if self.ask(method, &format!("/values/{PREFIX}{key}")).await.0 != 503 {
                return;
            }
        }
    }

    /// The version of each key.
    pub(crate) async fn list(&mut self) -> Option<BTreeMap<String, String>> {
        let (status, page) = self.ask("GET", &format!("/values/?prefix={PREFIX}")).await;
        (status == 200)
            .then(|| page["values"].as_array().into_iter().flatten().map(entry).collect())
    }
}

fn entry(row: &Value) -> (String, String) {
    let text = |name: &str| row[name].as_str().unwrap_or_default().to_owned();
    (text("key"), text("version"))
}

/// Writes new keys until `until`, and deletes or replaces some. It repeats a request until it is acknowledged.
pub async fn write(world: World, notes: Notes, n: usize, chance: Chance, until: Instant) {
    let mut asker = Asker::new(&world, &notes, n, chance);
    for next in 1.. {
        let (method, key) = match asker.chance.below(6) {
            0 => ("DELETE", asker.chance.below(next)),
            1 => ("PUT", asker.chance.below(next)),
            _ => ("PUT", next),
        };
        asker.write(method, key).await;
        if until <= Instant::now() {
            return;
        }
    }
}

/// A copy of the keys' versions.
pub struct Mirror {
    asker: Asker,
    /// `None` until the keys are listed.
    cursor: Option<String>,
    versions: BTreeMap<String, String>,
    /// The time when it got its cursor.
    begun: Instant,
}

impl Mirror {
    /// A mirror at the client's host `n`.
    #[must_use]
    pub fn new(world: &World, notes: &Notes, n: usize, chance: Chance) -> Self {
        let asker = Asker::new(world, notes, n, chance);
        Self { asker, cursor: None, versions: BTreeMap::new(), begun: Instant::now() }
    }

    /// Begins at some time, and follows the feed until `until`, with pauses of up to `pause_max`.
    pub async fn run(mut self, pause_max: Duration, until: Instant) -> Self {
        self.asker.pause((until - Instant::now()) / 2).await;
        while Instant::now() < until {
            self.follow("5s").await;
            self.asker.pause(pause_max.min(until - Instant::now())).await;
        }
        self
    }

    /// Asks once for changes. Returns true if the mirror has all that the cluster knows.
    async fn follow(&mut self, wait: &str) -> bool {
        let Some(cursor) = &self.cursor else {
            let (_, now) = self.asker.ask("GET", &format!("/changes/?prefix={PREFIX}")).await;
            self.begun = Instant::now();
            if let Some(cursor) = now["cursor"].as_str()
                && let Some(listed) = self.asker.list().await
            {
                (self.cursor, self.versions) = (Some(cursor.to_owned()), listed);
                self.asker.notes.count("mirror begun");
            }
            return false;
        };
        let path = format!("/changes/?prefix={PREFIX}&wait={wait}&cursor={cursor}");
        let (status, page) = self.asker.ask("GET", &path).await;
        if status != 200 {
            self.asker.notes.count(if status == 410 {
                "cursor gone"
            } else {
                "feed without an answer"
            });
            self.cursor.take_if(|_| status == 410);
            return false;
        }
        let changes = page["changes"].as_array().cloned().unwrap_or_default();
        // Without a majority, `consistency: available` may report an older record after a newer one.
        let may_go_back = self.asker.world.published().config.prefers_availability();
        for row in &changes {
            self.asker.notes.count("change of the feed");
            let (key, version) = entry(row);
            let version = if row["deleted"] == true { version + DELETED } else { version };
            if !may_go_back || self.versions.get(&key).is_none_or(|held| *held < version) {
                self.versions.insert(key, version);
            }
        }
        self.cursor = page["cursor"].as_str().map(str::to_owned);
        changes.is_empty() && page["more"] == false
    }

    /// Compares the mirror with the cluster, which must be quiet.
    pub async fn check(&mut self) {
        for _ in 0..LAST_REQUESTS_MAX {
            if self.follow("0").await
                && let Some(listed) = self.asker.list().await
            {
                self.versions.retain(|_, version| !version.ends_with(DELETED));
                // Without a majority, `consistency: available` may list less than was written before the cursor.
                let may_list_less = self.asker.world.published().config.prefers_availability();
                let keys = listed.keys().chain(self.versions.keys());
                let mut keys = keys.filter(|key| {
                    !may_list_less || self.asker.notes.is_written_since(key, self.begun)
                });
                if let Some(key) = keys.find(|key| listed.get(*key) != self.versions.get(*key)) {
                    let (own, real) = (self.versions.get(key), listed.get(key));
                    self.asker
                        .notes
                        .wrong(format!("a mirror has {own:?} of {key}, the cluster {real:?}"));
                }
                return self.asker.notes.count("mirror compared");
            }
            self.asker.pause(Duration::from_millis(200)).await;
        }
        self.asker.notes.wrong("a mirror does not catch up".to_owned());
    }
}

/// Follows the version of a deleted key.
const DELETED: &str = " deleted";
