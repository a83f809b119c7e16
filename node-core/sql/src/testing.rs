//! A node in this process, and stand-ins for the wire, with which tests run a layer without those above it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use tako_flatbuf::MemoryNetwork;
use tako_journal::{Blocking, FsDisk};
use tako_node_core::{
    configuration::ConfigSource,
    node::{Node, NodeOptions},
    replication::QuorumClient,
};
use tako_types::{Clock, NodeId, SystemClock, limits::HEALING_INTERVAL_MIN};
use tokio_util::sync::CancellationToken;

use crate::{
    base::{SegmentError, SegmentId},
    commit::{Claim, LeadCalls},
    engine::Engine,
    pool::{Launch, Pool},
    resources::Resources,
    stored::{FileRange, FileReader, Images, load, runs::Sizes},
    update::Heads,
};

/// A clock that is so many microseconds ahead.
#[derive(Debug, Default)]
pub(crate) struct Ahead(pub(crate) AtomicU64);

impl Clock for Ahead {
    fn now_micros(&self) -> u64 {
        SystemClock.now_micros() + self.0.load(Ordering::Relaxed)
    }
}

pub(crate) async fn start_node(folder: &std::path::Path, clock: Arc<Ahead>) -> Arc<Node> {
    start_node_with(folder, clock, "", None).await
}

/// The same, with more lines of the configuration, and perhaps another store than a folder.
pub(crate) async fn start_node_with(
    folder: &std::path::Path,
    clock: Arc<Ahead>,
    settings: &str,
    store: Option<tako_snapshot::Store>,
) -> Arc<Node> {
    let file = folder.join("config.yaml");
    let text = "partitions: 4\nrequest_deadline: 30s\nactive_deployment: d\n\
                deployments: {d: {hash: {buckets_per_key: 1}, buckets: {b1: {n1: [localhost, 4701]}}}}";
    std::fs::write(&file, format!("{settings}{text}")).expect("written");
    let options = NodeOptions {
        claim: None,
        id: NodeId::new("n1"),
        var: folder.to_owned(),
        source: ConfigSource::File(file),
        store,
        accept_loss: false,
        clock,
        seed: 1,
        network: Arc::new(MemoryNetwork::default().as_host("n1")),
        disk: Arc::new(FsDisk),
        blocking: Blocking::Threads,
        upkeep: tako_snapshot::Upkeep::default(),
        journal_file_bytes: 1 << 20,
        memory_bytes: Some(1 << 28),
        healing_interval_min: HEALING_INTERVAL_MIN,
        segments: None,
    };
    let node = Node::start(options, CancellationToken::new()).await.expect("a node starts");
    for _ in 0..300 {
        if load(&node.serving, &shop()).await.is_ok() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    node
}

pub(crate) fn shop() -> SegmentId {
    SegmentId::new(b"shop").expect("an id")
}

/// Stands for the other nodes in a cluster of one. A test that reaches it fails.
pub(crate) struct NoCalls;

impl FileReader for NoCalls {
    fn read<'a>(
        &'a self,
        _: &'a QuorumClient,
        wanted: FileRange,
    ) -> BoxFuture<'a, Result<Bytes, SegmentError>> {
        panic!("no file backs a segment here: {wanted:?}")
    }
}

impl LeadCalls for NoCalls {
    fn claim<'a>(
        &'a self,
        _: &'a QuorumClient,
        node: &'a NodeId,
        _: &'a SegmentId,
        _: Claim,
    ) -> BoxFuture<'a, Result<bool, SegmentError>> {
        panic!("there is no node {node}")
    }
}

/// Layers 1 to 4, with SQLite in this process.
pub(crate) fn engine(sizes: Sizes) -> Arc<Engine> {
    let (images, pool) = (Images::new(Arc::new(NoCalls)), Pool::new(Launch::Here, 1));
    let resources = Resources::new(images, Some(Arc::new(pool)), Arc::new(Heads::new(sizes)));
    Arc::new(Engine::new(resources, Box::new(NoCalls)))
}
