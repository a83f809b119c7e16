//! The scenario `rollback`: an older copy takes the place of the store, or it is emptied in whole or in part.
//!
//! Every node that knows a lost step must refuse the store or report it, and until then no acknowledged write may be
//! missing. After the operator accepts the loss, the nodes name it, serve and store again, and no lost key comes back.
//!
//! In all other scenarios, such a refusal or report is a false alarm.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::TryStreamExt as _;
use http_body_util::Full;
use hyper::{Request, header};
use object_store::{ObjectStoreExt as _, path::Path};
use serde_json::Value;
use tako_node_core::node::Node;
use tako_types::{PartitionId, StepNumber};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::World;
use crate::{
    chance::Chance,
    disk::Crash,
    http::HttpClient,
    load::stored,
    scenario::{Scenario, USUAL},
};

/// The scenario.
pub(crate) const SCENARIO: Scenario = Scenario {
    name: "rollback",
    about: "the object store goes back or is emptied, while nodes run or are stopped",
    ..USUAL
};

/// Longest time until a node has noticed the loss.
const NOTICED_WITHIN: Duration = Duration::from_secs(90);
const SETTLE_MAX: Duration = Duration::from_secs(300);
const PATIENCE: Duration = Duration::from_secs(20);
/// Interval at which the findings of a node are read.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Longer than any run.
const FOR_GOOD: Duration = Duration::from_secs(36_000);

type Objects = BTreeMap<Path, Bytes>;

/// The alarms about the store, and the operator's answer to them.
#[derive(Debug, Default)]
pub(super) struct Alarms {
    /// The first one of each machine.
    raised: BTreeMap<String, String>,
    /// True from the loss until the end of the run.
    are_due: bool,
    /// True while nodes start with `--accept-loss`.
    pub(super) accepts_loss: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Loss {
    OlderCopy,
    Emptied,
    EmptiedPartition,
}

/// The state of the nodes when the store loses data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Nodes {
    Writing,
    Resting,
    Killed,
    Drained,
}

impl World {
    /// Notes the reason why a node ended, or the text of its damage, if that blames the store for a loss.
    pub(super) fn note_alarm(&self, id: &str, text: &str) {
        if text.contains("object store") && text.contains("--accept-loss") {
            let raised = &mut self.inner.alarms.lock().raised;
            raised.entry(id.to_owned()).or_insert_with(|| text.to_owned());
        }
    }

    /// Reads the findings of a node until its process ends.
    pub(super) fn watch_alarms(&self, id: &str, node: &Node, dead: &CancellationToken) {
        let (world, id, engine) = (self.clone(), id.to_owned(), node.replica.engine().clone());
        self.inner.tasks.spawn(dead.clone().run_until_cancelled_owned(async move {
            loop {
                sleep(LOOK_EVERY).await;
                engine.findings().damages().iter().for_each(|text| world.note_alarm(&id, text));
            }
        }));
    }

    /// Alarms about a store that has lost nothing.
    #[must_use]
    pub fn false_alarms(&self) -> Vec<String> {
        let alarms = self.inner.alarms.lock();
        let raised = alarms.raised.iter().filter(|_| !alarms.are_due);
        raised.map(|(id, text)| format!("a false alarm of {id}: {text}")).collect()
    }

    /// Runs the scenario.
    ///
    /// # Errors
    /// The first demand that was not met.
    pub async fn roll_back(&self, chance: &Chance) -> Result<(), String> {
        let mut draw = chance.part("rollback");
        let loss =
            *draw.pick(&[Loss::OlderCopy, Loss::OlderCopy, Loss::Emptied, Loss::EmptiedPartition]);
        let state = *draw.pick(&[
            Nodes::Writing,
            Nodes::Writing,
            Nodes::Resting,
            Nodes::Killed,
            Nodes::Drained,
        ]);
        let away = draw.yes(0.4).then(|| draw.below(self.scenario().nodes));
        let present: Vec<_> = (0..self.scenario().nodes).filter(|n| Some(*n) != away).collect();
        self.say(|| format!("{loss:?}, {state:?}, away: {away:?}"));
        self.start_all(SETTLE_MAX).await?;
        let mut user = User::new(self, chance.part("user"));
        user.write_for(Duration::from_secs(3)).await;
        self.quiet(SETTLE_MAX).await?;
        let mut safe = user.acknowledged.clone();

        user.write_for(draw.time(Duration::ZERO, Duration::from_secs(10))).await;
        let copy = self.objects().await?;
        let steps_then = self.lowest_steps();
        user.write_for(draw.time(Duration::ZERO, Duration::from_secs(10))).await;
        away.into_iter().for_each(|n| self.crash(n, Crash::Kept, false));
        let until = Instant::now() + SETTLE_MAX;
        // A step may have been on its way when the copy was made.
        while self.lowest_steps().iter().zip(&steps_then).any(|(now, then)| now.0 < then.0 + 2) {
            user.write_for(Duration::from_secs(1)).await;
            if until < Instant::now() {
                return Err("no steps followed the copy".to_owned());
            }
        }
        user.write_for(draw.time(Duration::from_secs(2), Duration::from_secs(6))).await;

        match state {
            Nodes::Writing => {}
            Nodes::Resting => sleep(Duration::from_secs(30)).await,
            Nodes::Killed => present.iter().for_each(|n| self.crash(*n, Crash::Torn, false)),
            Nodes::Drained => {
                present.iter().for_each(|n| self.drain(*n, FOR_GOOD));
                self.await_that("all have stopped", SETTLE_MAX, || self.nodes().is_empty()).await?;
            }
        }
        if let Some(alarm) = self.false_alarms().pop() {
            return Err(alarm);
        }
        self.inner.alarms.lock().are_due = true;
        self.note_real_loss();
        let log2 = self.published().partitions_log2();
        let rest = match loss {
            Loss::OlderCopy => copy,
            Loss::Emptied => {
                safe.clear();
                Objects::new()
            }
            Loss::EmptiedPartition => {
                safe.clone_from(&user.acknowledged);
                safe.retain(|key| stored(key).partition(log2) != PartitionId(0));
                let mut rest = self.objects().await?;
                rest.retain(|path, _| !path.as_ref().contains(&format!("/partitions/{log2}-0/")));
                rest
            }
        };
        self.replace_objects(&rest).await?;
        self.counts().add("store went back");
        present.iter().for_each(|n| self.start(*n));
        self.await_alarms(&present, &mut user, state == Nodes::Writing).await?;

        self.inner.alarms.lock().accepts_loss = true;
        present.iter().for_each(|n| self.crash(*n, Crash::Kept, false));
        present.iter().for_each(|n| self.start(*n));
        let names_loss = |(_, node): &(String, Arc<Node>)| {
            let losses = node.replica.engine().findings().losses();
            node.serving.readiness().is_ok()
                && losses.iter().any(|it| it.contains("had lost snapshots"))
        };
        let all_name_it = || self.nodes().into_iter().filter(names_loss).count() == present.len();
        self.await_that("all serve, and name the loss", SETTLE_MAX, all_name_it).await?;
        self.inner.alarms.lock().accepts_loss = false;
        self.counts().add("loss in the store accepted");
        self.check_after_the_loss(&mut user, &safe).await
    }

    /// Waits until these nodes have raised an alarm. No acknowledged key may be missing meanwhile.
    async fn await_alarms(
        &self,
        nodes: &[usize],
        user: &mut User,
        writes: bool,
    ) -> Result<(), String> {
        let until = Instant::now() + NOTICED_WITHIN;
        let is_silent =
            |n: &&usize| !self.inner.alarms.lock().raised.contains_key(&format!("n{}", *n + 1));
        while let Some(silent) = nodes.iter().find(is_silent) {
            if until < Instant::now() {
                return Err(format!("n{} is silent about the store's loss", silent + 1));
            }
            if writes {
                user.write_for(Duration::from_millis(500)).await;
            }
            let key = user.acknowledged.iter().nth(user.chance.below(user.acknowledged.len()));
            let path = format!("/values/{}", key.ok_or("no write was acknowledged")?);
            if let Ok((404, _)) = timeout(LOOK_EVERY, user.ask("GET", &path, "")).await {
                return Err(format!("{path} was acknowledged, and gives 404"));
            }
            sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }

    /// `safe` are the keys that the loss cannot have touched.
    async fn check_after_the_loss(
        &self,
        user: &mut User,
        safe: &BTreeSet<String>,
    ) -> Result<(), String> {
        let (left, first_new) = (user.keys().await?, user.next);
        if let Some(key) = safe.difference(&left).next() {
            return Err(format!("{key} is gone, although the store had lost nothing of it"));
        }
        user.acknowledged.clear();
        let rows = user.rows().await?;
        user.write_for(Duration::from_secs(3)).await;
        if user.acknowledged.is_empty() {
            return Err("no write was acknowledged after the loss".to_owned());
        }
        for when in ["the return of all nodes", "a restart", "the loss of all disks"] {
            match when {
                "a restart" => (0..self.scenario().nodes).for_each(|n| self.restart(n)),
                "the loss of all disks" => self.rebuild(SETTLE_MAX).await?,
                _ => {}
            }
            self.quiet(SETTLE_MAX).await?;
            let keys = user.keys().await?;
            if let Some(key) = left.union(&user.acknowledged).find(|key| !keys.contains(*key)) {
                return Err(format!("{key} is gone after {when}"));
            }
            if let Some(key) = keys.difference(&left).find(|key| **key < key_of(first_new)) {
                return Err(format!("{key} was lost, and is back after {when}"));
            }
            let mut now = user.rows().await?;
            now.retain(|row| *row < first_new);
            if now != rows {
                return Err(format!(
                    "the database had the rows {rows:?}, and has {now:?} after {when}"
                ));
            }
            for (id, node) in self.nodes() {
                let mut damages = node.replica.engine().findings().damages();
                // A backup by a rule may have needed the lost snapshots. The scrub rightly reports that.
                let found = node.healer.all_findings();
                let is_of_backup = |text: &String| text.contains("the snapshot that the backup");
                if !found.is_empty() && found.iter().all(is_of_backup) {
                    damages.retain(|text| !text.starts_with("the scrub could not repair"));
                }
                if let Some(damage) = damages.pop() {
                    return Err(format!("{id} reports damage after {when}: {damage}"));
                }
            }
        }
        Ok(())
    }

    async fn await_that(
        &self,
        what: &str,
        within: Duration,
        holds: impl Fn() -> bool,
    ) -> Result<(), String> {
        let waiting = async {
            while !holds() {
                sleep(Duration::from_millis(250)).await;
            }
        };
        timeout(within, waiting).await.map_err(|_| format!("timeout after {within:?} ({what})"))
    }

    /// For each partition, the oldest view of a running node.
    fn lowest_steps(&self) -> Vec<StepNumber> {
        let nodes = self.nodes();
        let lowest = |p| nodes.iter().map(|(_, node)| node.replica.engine().step(p)).min();
        self.published().partitions().map(|p| lowest(p).unwrap_or_default()).collect()
    }

    async fn objects(&self) -> Result<Objects, String> {
        let store = self.store().backend();
        let read = async {
            let mut objects = Objects::new();
            for object in store.list(None).try_collect::<Vec<_>>().await? {
                let bytes = store.get(&object.location).await?.bytes().await?;
                objects.insert(object.location, bytes);
            }
            Ok::<_, object_store::Error>(objects)
        };
        read.await.map_err(|error| format!("the store was not copied: {error}"))
    }

    async fn replace_objects(&self, objects: &Objects) -> Result<(), String> {
        let (store, present) = (self.store().backend(), self.objects().await?);
        let replace = async {
            for path in present.keys().filter(|path| !objects.contains_key(*path)) {
                store.delete(path).await?;
            }
            for (path, bytes) in objects.iter().filter(|it| present.get(it.0) != Some(it.1)) {
                store.put(path, bytes.clone().into()).await?;
            }
            Ok::<_, object_store::Error>(())
        };
        replace.await.map_err(|error| format!("the store was not replaced: {error}"))
    }
}

fn key_of(number: u64) -> String {
    format!("r/{number:06}")
}

/// A client that writes each key once, and now and then a row with the key's number.
struct User {
    processes: Vec<String>,
    chance: Chance,
    http: HttpClient,
    next: u64,
    acknowledged: BTreeSet<String>,
}

impl User {
    const TABLE: &str = "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, filler BLOB)";
    /// Requests that may fail in a row while the cluster serves.
    const TRIES: usize = 30;

    fn new(world: &World, chance: Chance) -> Self {
        // The host `c1` would crash with the coordinator of that name.
        let http = HttpClient::new(world.network_of("u1"));
        Self { processes: world.processes(), chance, http, next: 0, acknowledged: BTreeSet::new() }
    }

    /// The status and the JSON of an answer; 503 if there is none.
    async fn ask(&mut self, method: &str, path: &str, body: &str) -> (u16, Value) {
        let process = self.chance.pick(&self.processes).clone();
        let request = Request::builder().method(method).uri(path).header(header::HOST, &process);
        let Ok(request) = request.body(Full::new(Bytes::from(body.to_owned()))) else {
            return (503, Value::Null);
        };
        match self.http.ask(&process, request, PATIENCE).await {
            Ok(answer) => (answer.status, serde_json::from_slice(&answer.body).unwrap_or_default()),
            Err(_) => (503, Value::Null),
        }
    }

    async fn must_ask(&mut self, method: &str, path: &str, body: &str) -> Result<Value, String> {
        for _ in 0..Self::TRIES {
            match self.ask(method, path, body).await {
                (200, answer) => return Ok(answer),
                (503, _) => sleep(Duration::from_secs(1)).await,
                (status, answer) => return Err(format!("{method} {path} got {status}: {answer}")),
            }
        }
        Err(format!("{method} {path} got no answer"))
    }

    async fn write_for(&mut self, time: Duration) {
        let until = Instant::now() + time;
        while Instant::now() < until {
            let (number, key) = (self.next, key_of(self.next));
            self.next += 1;
            if self.ask("PUT", &format!("/values/{key}"), "value").await.0 == 200 {
                self.acknowledged.insert(key);
            }
            if number.is_multiple_of(4) {
                let script =
                    format!("{}; INSERT INTO t VALUES ({number}, zeroblob(9000))", Self::TABLE);
                self.ask("POST", "/sql/rows", &script).await;
            }
            sleep(self.chance.time(Duration::from_millis(50), Duration::from_millis(400))).await;
        }
    }

    async fn keys(&mut self) -> Result<BTreeSet<String>, String> {
        let page = self.must_ask("GET", "/values/?prefix=r/&limit=1000", "").await?;
        let rows = page["values"].as_array().into_iter().flatten();
        Ok(rows.filter_map(|row| Some(row["key"].as_str()?.to_owned())).collect())
    }

    /// Reads all pages of the database, and returns the numbers of its rows.
    async fn rows(&mut self) -> Result<Vec<u64>, String> {
        let script = format!("{}; SELECT id, length(hex(filler)) FROM t ORDER BY id", Self::TABLE);
        let answer = self.must_ask("POST", "/sql/rows", &script).await?;
        let rows = answer["rows"].as_array().ok_or_else(|| format!("no rows in {answer}"))?;
        rows.iter().map(|row| row[0].as_u64().ok_or_else(|| format!("no id in {row}"))).collect()
    }
}
