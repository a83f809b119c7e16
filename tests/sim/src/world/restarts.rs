//! The scenario `restarts`: nodes and proxies are restarted in order, and the cluster moves, under short transactions.
//!
//! None of them may fail. As behind a load balancer, each request goes to a random process that is not being restarted.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures::future::try_join_all;
use http_body_util::Full;
use hyper::{Request, header};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{World, story::WITHIN};
use crate::{
    chance::Chance,
    client::host,
    http::HttpClient,
    operator::Wish,
    scenario::{MOVING, Scenario},
};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "restarts",
    about: "processes are restarted in order and the cluster moves, and no short transaction fails",
    proxies: 2,
    ..MOVING
};
const CHANGES: usize = 8;
const CLIENTS: usize = 4;
const SEGMENTS: [&str; 2] = ["app-1", "app-2"];
const PATIENCE: Duration = Duration::from_secs(30);
const SECOND: Duration = Duration::from_secs(1);

/// The state that the clients and the operator share.
#[derive(Default)]
struct Shared {
    /// The processes that the load balancer leaves out.
    away: Mutex<BTreeSet<String>>,
    is_over: AtomicBool,
    commits: AtomicU64,
}

struct Client<'a> {
    world: &'a World,
    shared: &'a Shared,
    http: HttpClient,
    chance: Chance,
}

impl World {
    pub(super) async fn restart_in_order(&self, mut chance: Chance) -> Result<(), String> {
        self.start_all(WITHIN).await?;
        self.quiet(WITHIN).await?;
        let shared = &Shared::default();
        let client = |n: usize| {
            let http = HttpClient::new(self.network_of(&host(self.scenario(), n)));
            Client { world: self, shared, http, chance: chance.part(&format!("client {n}")) }
        };
        let (mut first, clients) = (client(CLIENTS), Vec::from_iter((0..CLIENTS).map(client)));
        for segment in SEGMENTS {
            first.run(segment, &["CREATE TABLE t AS SELECT 0 AS n"]).await?;
        }
        let operator = async {
            for _ in 0..CHANGES {
                self.change_something(shared, &mut chance).await?;
                sleep(chance.time(Duration::ZERO, 2 * SECOND)).await;
            }
            shared.is_over.store(true, Ordering::Relaxed);
            Ok(())
        };
        futures::future::try_join(operator, try_join_all(clients.into_iter().map(Client::work)))
            .await?;
        let mut stored = 0;
        for segment in SEGMENTS {
            let result = first.run(segment, &["SELECT n FROM t"]).await?;
            stored += result["rows"][0][0]["value"]
                .as_str()
                .and_then(|n| n.parse::<u64>().ok())
                .unwrap_or(0);
        }
        self.end_all();
        match shared.commits.load(Ordering::Relaxed) {
            commits if commits == stored => Ok(()),
            commits => Err(format!("{commits} commits were answered, but {stored} are stored")),
        }
    }

    /// The proxies, and the nodes that run. A machine that no deployment names waits without a port.
    fn in_service(&self) -> Vec<String> {
        let proxies = self.processes().split_off(self.scenario().nodes);
        self.nodes().into_iter().map(|(id, _)| id).chain(proxies).collect()
    }

    async fn change_something(&self, shared: &Shared, chance: &mut Chance) -> Result<(), String> {
        let (nodes, published) = (self.scenario().nodes, self.published());
        let mut sets = published.partitions().flat_map(|p| published.placement(p).write_sets());
        if chance.yes(0.3) || sets.any(|set| set.nodes.len() < 3) {
            self.coordinators().order(Wish::Further, None, None, 5 * SECOND);
            sleep(6 * SECOND).await;
            return Ok(());
        }
        let process = chance.pick(&self.in_service()).clone();
        let n =
            self.processes().iter().position(|it| *it == process).ok_or("an unknown process")?;
        shared.away.lock().insert(process);
        if n < nodes {
            // Requests that are on their way arrive meanwhile.
            sleep(SECOND / 5).await;
            let life = self.inner.machines.lock()[n].life;
            self.drain(n, chance.time(Duration::ZERO, 3 * SECOND));
            let has_started = |world: &Self| match life < world.inner.machines.lock()[n].life {
                true => Ok(()),
                false => Err(format!("n{} has not stopped", n + 1)),
            };
            self.wait_until("a node stops", WITHIN, has_started).await?;
        } else {
            // Its requests end meanwhile.
            sleep(5 * SECOND).await;
            self.crash_proxy(n - nodes);
            self.start_proxy(n - nodes);
            self.counts().add("proxy restarted");
        }
        // As `/readyz?replicas=all` tells an operator.
        let is_complete = |world: &Self| {
            world.is_serving()?;
            world.nodes().iter().try_for_each(|(_, node)| node.serving.completeness())
        };
        self.wait_until("all replicas serve", WITHIN, is_complete).await?;
        sleep(2 * SECOND).await;
        shared.away.lock().clear();
        Ok(())
    }
}

impl Client<'_> {
    async fn work(mut self) -> Result<(), String> {
        const COUNT: &str = "UPDATE t SET n = n + 1";
        while !self.shared.is_over.load(Ordering::Relaxed) {
            let segment = *self.chance.pick(&SEGMENTS);
            let statements: &[&str] = match self.chance.yes(0.7) {
                true => &["BEGIN IMMEDIATE", "SELECT n FROM t", COUNT, "COMMIT"],
                false => &[COUNT],
            };
            self.run(segment, statements).await?;
            self.shared.commits.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Sends statements one by one on a new stream, and returns the result of the last one.
    async fn run(&mut self, segment: &str, statements: &[&str]) -> Result<Value, String> {
        let mut answer = Value::Null;
        for sql in statements {
            sleep(self.chance.time(Duration::ZERO, Duration::from_millis(300))).await;
            let mut processes = self.world.in_service();
            processes.retain(|process| !self.shared.away.lock().contains(process));
            let process = self.chance.pick(&processes);
            let requests = json!([{"type": "execute", "stmt": {"sql": sql}}]);
            let body = json!({"baton": answer["baton"], "requests": requests}).to_string();
            let request =
                Request::post(format!("/db/{segment}/v3/pipeline")).header(header::HOST, process);
            let request =
                request.body(Full::new(Bytes::from(body))).map_err(|error| error.to_string())?;
            let failed = |why: &dyn std::fmt::Debug| {
                format!("{sql} on {segment} failed at {process}: {why:?}")
            };
            let body =
                self.http.ask(process, request, PATIENCE).await.map_err(|it| failed(&it))?.body;
            answer = serde_json::from_slice(&body).unwrap_or_default();
            if answer["results"][0]["type"] != "ok" {
                return Err(failed(&body));
            }
        }
        Ok(answer["results"][0]["response"]["result"].take())
    }
}
