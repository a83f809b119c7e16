//! A node in this process with its HTTP on a real loopback port, and a client that sends raw bytes.
//!
//! The client has its own strict parser, so the tests check the bytes on the wire.
#![allow(dead_code, unreachable_pub, reason = "every test file uses its own part of this")]

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use tako_flatbuf::{MemoryNetwork, Network, ScrubOrder, TcpNetwork};
use tako_gateway::{Gateway, GatewayOptions, TroughListeners};
use tako_journal::{Blocking, FsDisk};
use tako_node_core::{
    configuration::ConfigSource,
    node::{Node, NodeOptions},
};
use tako_segments::{Launch, SegmentOptions, Segments, Sizes};
use tako_snapshot::{Store, Upkeep};
use tako_types::{Clock, NodeId, PartitionId, SystemClock, limits::HEALING_INTERVAL_MIN};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// Longest wait for anything before the test fails.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// Longest value in [`one_node`].
pub const VALUE_LIMIT: usize = 100_000;

pub fn one_node() -> String {
    configuration(1)
}

/// A configuration of one bucket with `nodes` nodes, small values and short deadlines.
pub fn configuration(nodes: usize) -> String {
    let mut text = format!(
        "partitions: 4\nvalue_bytes_max: {VALUE_LIMIT}\nrequest_deadline: 3s\nsnapshot: {{interval: \
         300ms}}\nactive_deployment: d\ndeployments:\n  d:\n    hash: {{buckets_per_key: 1}}\n    \
         buckets:\n      b1:\n"
    );
    for n in 1..=nodes {
        text.push_str(&format!("        n{n}: [localhost, {}]\n", 4700 + n));
    }
    text
}

/// A wall clock that tests can shift and stop.
#[derive(Debug, Default)]
pub struct SkewedClock {
    offset_micros: AtomicI64,
    /// The time at which it was stopped; 0 while it runs.
    stopped_at: AtomicU64,
}

impl SkewedClock {
    pub fn skew(&self, by: Duration) {
        let micros = i64::try_from(by.as_micros()).expect("a short time");
        self.offset_micros.store(micros, Ordering::SeqCst);
    }

    /// Stops the clock. From then on, only [`Self::skew`] moves it.
    pub fn stop(&self) {
        self.stopped_at.store(SystemClock.now_micros(), Ordering::SeqCst);
    }
}

impl Clock for SkewedClock {
    fn now_micros(&self) -> u64 {
        let now = match self.stopped_at.load(Ordering::SeqCst) {
            0 => SystemClock.now_micros(),
            at => at,
        };
        now.saturating_add_signed(self.offset_micros.load(Ordering::SeqCst))
    }
}

pub struct Place {
    dir: TempDir,
    network: MemoryNetwork,
    store: Store,
    pub nodes: Vec<Arc<Node>>,
    pub clock: Arc<SkewedClock>,
    pub address: SocketAddr,
    pub memcached: SocketAddr,
    /// Trough's manager, reader and writer.
    pub trough: [SocketAddr; 3],
    pub shutdown: CancellationToken,
    pub served: JoinHandle<()>,
}

impl Place {
    /// A serving node with the default options.
    pub async fn one() -> Self {
        Self::with(GatewayOptions::default()).await
    }

    /// A serving node with these options.
    pub async fn with(options: GatewayOptions) -> Self {
        let place = Self::started(&one_node(), options).await;
        place.ready().await;
        place
    }

    /// The node n1 of a configuration, which may not be ready yet.
    pub async fn started(config: &str, options: GatewayOptions) -> Self {
        let dir = tempfile::tempdir().expect("a temporary folder");
        std::fs::write(dir.path().join("config.yaml"), config).expect("a small file");
        let network = MemoryNetwork::new();
        let store = Store::in_memory();
        let clock = Arc::new(SkewedClock::default());
        let segments = segments();
        let node = start_node(&dir, &network, &store, &clock, ("n1", &segments)).await;
        let options = GatewayOptions { segments: Some(segments), ..options };
        let listener = TcpNetwork.listen("127.0.0.1:0").await.expect("a port");
        let address = listener.address().parse().expect("its address");
        let lines = TcpNetwork.listen("127.0.0.1:0").await.expect("a port");
        let memcached = lines.address().parse().expect("its address");
        let shutdown = CancellationToken::new();
        let gateway = Gateway::new(node.serving.clone(), options);
        let http = tako_gateway::serve(listener, gateway.clone(), shutdown.clone());
        let lines = tako_gateway::serve_memcached(lines, gateway.clone(), shutdown.clone());
        let mut listeners = Vec::new();
        for _ in 0..3 {
            listeners.push(TcpNetwork.listen("127.0.0.1:0").await.expect("a port"));
        }
        let trough = [0, 1, 2].map(|n: usize| listeners[n].address().parse().expect("its address"));
        let mut listeners = listeners.into_iter();
        let mut next = || listeners.next().expect("three");
        let listeners = TroughListeners { manager: next(), reader: next(), writer: next() };
        let served_trough =
            tako_gateway::serve_trough(listeners, gateway.clone(), shutdown.clone());
        let served = tokio::spawn(async {
            tokio::join!(http, lines, served_trough);
        });
        let nodes = vec![node];
        Self { dir, network, store, nodes, clock, address, memcached, trough, shutdown, served }
    }

    /// Starts another node of the configuration.
    pub async fn start(&mut self, id: &str) {
        let node = (id, &segments());
        let node = start_node(&self.dir, &self.network, &self.store, &self.clock, node).await;
        self.nodes.push(node);
    }

    /// Lets time pass on all nodes, in steps that are too small to count as jumps of the clock.
    pub fn pass(&self, seconds: u64) {
        for step in (0..seconds).step_by(50).map(|done| (seconds - done).min(50)) {
            self.clock.offset_micros.fetch_add(step as i64 * 1_000_000, Ordering::SeqCst);
            for node in &self.nodes {
                let _ = node.serving.replica_client().passed_micros(self.clock.now_micros());
            }
        }
    }

    /// Lets the first node take a step of all four partitions, and then read them.
    pub async fn scrub(&self) {
        let (node, partitions) = (&self.nodes[0], (0..4).map(PartitionId).collect());
        let order = ScrubOrder { start: true, partitions, ..ScrubOrder::default() };
        let begun = node.serving.clock().now_micros();
        eventually("all partitions have a step", async || {
            // Flushed records would wait for `step_interval`.
            for p in &order.partitions {
                let _ = node.snapshotter.step_here(*p).await;
            }
            (0..4).all(|p| node.replica.engine().partition_status(PartitionId(p)).uncovered == 0)
        })
        .await;
        node.healer.on_order(&order).expect("a scrub");
        eventually("all partitions are read", async || {
            let report = node.healer.report();
            let ended = report.partitions.iter().filter(|it| begun < it.ended_micros).count();
            ended == 4 && report.waiting.is_empty()
        })
        .await;
    }

    /// Cuts the network between one node and others.
    pub fn cut(&self, one: &str, others: &[&str]) {
        for other in others {
            self.network.cut_both(one, other);
        }
    }

    /// Restores all connections.
    pub fn heal(&self) {
        self.network.heal_all();
    }

    pub async fn ready(&self) {
        eventually("the node is ready", async || self.get("/readyz").await.status == 200).await;
    }

    pub async fn client(&self) -> Client {
        Client::to(self.address).await
    }

    /// Sends one request to a port of Trough's interface: 0 the manager, 1 the reader, 2 the writer.
    pub async fn ask_trough(&self, port: usize, method: &str, path: &str, body: &str) -> Answer {
        Client::to(self.trough[port]).await.ask(method, path, "", body.as_bytes()).await
    }

    /// Sends one request on a new connection.
    pub async fn ask(&self, method: &str, path: &str, headers: &str, body: &[u8]) -> Answer {
        let mut client = self.client().await;
        client.ask(method, path, headers, body).await
    }

    pub async fn get(&self, path: &str) -> Answer {
        self.ask("GET", path, "", b"").await
    }

    pub async fn put(&self, path: &str, body: &[u8]) -> Answer {
        self.ask("PUT", path, "", body).await
    }
}

/// SQL in this process.
fn segments() -> Arc<Segments> {
    // Small sizes, so that short databases have parts and folds.
    let sizes = Sizes {
        head_bytes: 1_000,
        part_bytes: 4_000,
        leaf_bytes: 8_192,
        shard_bytes: 262_144,
        runs: 2,
        // Longer than any read, as in a real cluster.
        dropped_micros: 2_000_000,
        dropped_parts: 4,
        listed_points: 3,
        orphan_micros: 3_600_000_000,
    };
    Segments::new(Some(SegmentOptions { launch: Launch::Here, processes: 2, sizes }))
}

async fn start_node(
    dir: &TempDir,
    network: &MemoryNetwork,
    store: &Store,
    clock: &Arc<SkewedClock>,
    (id, segments): (&str, &Arc<Segments>),
) -> Arc<Node> {
    let options = NodeOptions {
        claim: None,
        id: NodeId::new(id),
        var: dir.path().join(id),
        source: ConfigSource::File(dir.path().join("config.yaml")),
        store: Some(store.clone()),
        accept_loss: false,
        clock: clock.clone(),
        seed: id.bytes().map(u64::from).sum(),
        network: Arc::new(network.as_host(id)),
        disk: Arc::new(FsDisk),
        blocking: Blocking::Threads,
        upkeep: Upkeep::default(),
        journal_file_bytes: 1 << 20,
        memory_bytes: Some(1 << 28),
        healing_interval_min: HEALING_INTERVAL_MIN,
        segments: Some(segments.service()),
    };
    let node = Node::start(options, CancellationToken::new()).await.expect("a node starts");
    let (segments, serving) = (segments.clone(), node.serving.clone());
    tokio::spawn(async move {
        tokio::join!(segments.past(&serving).tend(), segments.files(&serving).tend());
    });
    node
}

/// A client's connection.
pub struct Client {
    tcp: TcpStream,
    buffer: Vec<u8>,
}

impl Client {
    pub async fn to(address: SocketAddr) -> Self {
        Self { tcp: TcpStream::connect(address).await.expect("connected"), buffer: Vec::new() }
    }

    pub async fn send(&mut self, bytes: &[u8]) {
        self.tcp.write_all(bytes).await.expect("sent");
    }

    /// Sends bytes that the server may refuse to read.
    pub async fn try_send(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        timeout(PATIENCE, self.tcp.write_all(bytes)).await.expect("moved on")
    }

    pub async fn send_head(&mut self, method: &str, path: &str, headers: &str) {
        self.send(format!("{method} {path} HTTP/1.1\r\nHost: t\r\n{headers}\r\n").as_bytes()).await;
    }

    pub async fn ask(&mut self, method: &str, path: &str, headers: &str, body: &[u8]) -> Answer {
        let length = match method {
            "PUT" | "POST" => format!("Content-Length: {}\r\n", body.len()),
            _ => String::new(),
        };
        self.send_head(method, path, &format!("{length}{headers}")).await;
        self.send(body).await;
        self.answer_to(method).await
    }

    /// Closes the client's side.
    pub async fn half_close(&mut self) {
        self.tcp.shutdown().await.expect("shut down");
    }

    pub async fn answer(&mut self) -> Answer {
        self.answer_to("GET").await
    }

    pub async fn answer_to(&mut self, method: &str) -> Answer {
        timeout(PATIENCE, self.read_answer(method))
            .await
            .expect("an answer in time")
            .expect("an answer before the end")
    }

    /// An answer; `None` if the connection ends before one.
    pub async fn maybe_answer(&mut self) -> Option<Answer> {
        timeout(PATIENCE, self.read_answer("GET")).await.expect("an answer or the end in time")
    }

    /// Waits for the end of the connection. Returns the bytes that came before it.
    pub async fn end(&mut self) -> Vec<u8> {
        while timeout(PATIENCE, self.more()).await.expect("the end in time") {}
        std::mem::take(&mut self.buffer)
    }

    async fn more(&mut self) -> bool {
        self.tcp.read_buf(&mut self.buffer).await.is_ok_and(|count| count > 0)
    }

    async fn read_answer(&mut self, method: &str) -> Option<Answer> {
        let head_end = loop {
            if let Some(at) = self.buffer.windows(4).position(|four| four == b"\r\n\r\n") {
                break at;
            }
            if !self.more().await {
                return None;
            }
        };
        let head = String::from_utf8(self.buffer.drain(..head_end + 4).collect()).expect("a text");
        let mut lines = head.trim_end().split("\r\n");
        let status_line = lines.next().expect("a status line");
        let status = status_line.split(' ').nth(1).expect("a status").parse().expect("a number");
        let headers: Vec<(String, String)> = lines
            .map(|line| {
                let (name, value) = line.split_once(": ").expect("a header");
                (name.to_ascii_lowercase(), value.to_owned())
            })
            .collect();
        let mut answer = Answer { status, headers, body: Vec::new() };
        if let Some(encoding) = answer.header("transfer-encoding") {
            assert_eq!(encoding, "chunked");
            answer.body = self.chunks().await?;
            return Some(answer);
        }
        if method != "HEAD" && !matches!(status, 100 | 204 | 304) {
            let length: usize =
                answer.header("content-length").expect("a length").parse().expect("a number");
            while self.buffer.len() < length {
                if !self.more().await {
                    return None;
                }
            }
            answer.body = self.buffer.drain(..length).collect();
        }
        Some(answer)
    }
}

impl Client {
    /// Reads a whole body in chunks. Returns `None` if the connection ends before its end.
    async fn chunks(&mut self) -> Option<Vec<u8>> {
        let mut body = Vec::new();
        loop {
            let line_end = loop {
                if let Some(at) = self.buffer.windows(2).position(|two| two == b"\r\n") {
                    break at;
                }
                if !self.more().await {
                    return None;
                }
            };
            let line =
                String::from_utf8(self.buffer.drain(..line_end + 2).collect()).expect("text");
            let length = usize::from_str_radix(line.trim(), 16).expect("a length");
            while self.buffer.len() < length + 2 {
                if !self.more().await {
                    return None;
                }
            }
            body.extend(self.buffer.drain(..length));
            assert_eq!(self.buffer.drain(..2).collect::<Vec<_>>(), b"\r\n");
            if length == 0 {
                return Some(body);
            }
        }
    }
}

#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Answer {
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut all = self.headers.iter().filter(|(own, _)| own == name);
        let first = all.next();
        assert!(all.next().is_none(), "{name} is there once");
        first.map(|(_, value)| value.as_str())
    }

    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).expect("a text")
    }

    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).expect("JSON")
    }

    /// The timestamp in the header. Also checks its format.
    pub fn timestamp(&self) -> u64 {
        let text = self.header("x-timestamp").expect("a timestamp");
        assert!(text.len() >= 12 && text.bytes().all(|b| b.is_ascii_digit()), "{text}");
        text.parse().expect("a number")
    }

    /// Checks that this is an error answer with a useful text that contains `part`.
    pub fn problem(&self, status: u16, part: &str) -> serde_json::Value {
        assert_eq!(self.status, status, "{self:?}");
        assert_eq!(self.header("content-type"), Some("application/problem+json"));
        assert!(self.body.ends_with(b"\n"), "{self:?}");
        assert_eq!(self.header("retry-after"), (status == 503).then_some("1"));
        let json = self.json();
        assert_eq!(json["status"], status);
        assert!(!json["title"].as_str().expect("a title").is_empty());
        let detail = json["detail"].as_str().expect("a detail");
        assert!(!detail.is_empty() && detail.contains(part), "`{part}` in {detail}");
        json
    }
}

/// Polls a condition until it is true. Panics with `what` if that takes too long.
pub async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let until = Instant::now() + PATIENCE;
    while !holds().await {
        assert!(Instant::now() < until, "never: {what}");
        sleep(Duration::from_millis(20)).await;
    }
}
