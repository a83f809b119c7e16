//! Tests which nodes are asked for steps, when they hear of a configuration, and that slow ones are left out.

use std::sync::Mutex;

use futures::future::BoxFuture;
use tako_flatbuf::{
    CallHead, Caller, MemoryNetwork, NodeState, PartitionStanding, Response, ServeOptions, Service,
    serve,
};
use tako_types::{
    Incarnation, Lsn, StepNumber,
    config::{Config, Migration, Phase},
};
use tokio_util::sync::CancellationToken;

use super::*;

/// A node that takes every step, and records that it did.
struct Taker {
    node: NodeId,
    taken: Arc<Mutex<BTreeMap<PartitionId, NodeId>>>,
}

impl Service for Taker {
    fn call<'a>(
        &'a self,
        _: &'a Caller,
        _: &'a CallHead,
        request: Request,
    ) -> BoxFuture<'a, Result<Response, RpcError>> {
        Box::pin(async move {
            let (node, incarnation) = (self.node.clone(), Incarnation(1));
            match request {
                Request::Hello { .. } => Ok(Response::Hello { cluster: None, node, incarnation }),
                Request::ForceStep { partition } => {
                    self.taken.lock().expect("nobody panics with it").insert(partition, node);
                    Ok(Response::ForceStep { step: StepNumber(1) })
                }
                _ => Err(RpcError::unavailable("it does nothing else")),
            }
        })
    }
}

#[tokio::test(start_paused = true)]
async fn a_step_is_asked_of_the_node_whose_turn_it_is() {
    let text = "partitions: 16\nactive_deployment: d\ndeployments: {d: {hash: {buckets_per_key: 1}, \
                buckets: {b1: {n1: [n1, 47], n2: [n2, 47], n3: [n3, 47]}}}}";
    let config = Arc::new(Config::parse(text).expect("valid"));
    let document = tako_ring::publish(config, 1, None).expect("a document");
    let (network, stop) = (MemoryNetwork::new(), CancellationToken::new());
    let taken: Arc<Mutex<BTreeMap<PartitionId, NodeId>>> = Arc::default();
    for node in document.replicas(PartitionId(0)) {
        let host = network.as_host(node.as_str());
        let listener = host.listen(&format!("{node}:47")).await.expect("free");
        let taker = Arc::new(Taker { node: node.clone(), taken: taken.clone() });
        tokio::spawn(serve(listener, taker, ServeOptions::default(), stop.clone()));
    }
    let nodes = Nodes::new(Arc::new(network.as_host("c1")), "c1");
    let all: BTreeMap<PartitionId, Vec<NodeId>> =
        document.partitions().map(|p| (p, document.replicas(p).to_vec())).collect();
    nodes.steps(&document, all.clone()).await;
    let first = |(p, by): (&PartitionId, &Vec<NodeId>)| (*p, rendezvous(*p, by)[0].clone());
    let turns: BTreeMap<PartitionId, NodeId> = all.iter().map(first).collect();
    assert_eq!(*taken.lock().expect("nobody panics with it"), turns);
    stop.cancel();
}

/// A node that records the time of each announcement.
struct Listener {
    node: NodeId,
    heard: Arc<Mutex<Vec<Instant>>>,
}

impl Service for Listener {
    fn call<'a>(
        &'a self,
        _: &'a Caller,
        _: &'a CallHead,
        request: Request,
    ) -> BoxFuture<'a, Result<Response, RpcError>> {
        Box::pin(async move {
            if let Request::Hello { .. } = request {
                let (node, incarnation) = (self.node.clone(), Incarnation(1));
                return Ok(Response::Hello { cluster: None, node, incarnation });
            }
            self.heard.lock().expect("nobody panics with it").push(Instant::now());
            Err(RpcError::unavailable("it only listens"))
        })
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_slow_move_is_announced_to_one_node_after_the_other() {
    let text = "partitions: 4\nactive_deployment: d\ntarget_deployment: e\ndeployments:\n  \
                d: {hash: {buckets_per_key: 1}, buckets: {b1: {n1: [n1, 47]}}}\n  \
                e: {hash: {buckets_per_key: 1}, buckets: {b1: {n1: [n1, 47]}, b2: {j1: [j1, 47]}}}";
    let moving = |derived_from: Option<&str>| {
        let mut config = Config::parse(text).expect("valid");
        let target = config.deployments.get_mut("e").expect("it is there");
        target.automatic.derived_from = derived_from.map(str::to_owned);
        let migration = Migration { phase: Phase::Join, other: "e".into(), barrier: Vec::new() };
        tako_ring::publish_migration(Arc::new(config), 2, Some(migration), None).expect("valid")
    };
    let (by_hand, slow) = (moving(None), moving(Some("d")));
    let (network, stop) = (MemoryNetwork::new(), CancellationToken::new());
    let heard: Arc<Mutex<Vec<Instant>>> = Arc::default();
    for id in ["n1", "j1"] {
        let listener = network.as_host(id).listen(&format!("{id}:47")).await.expect("free");
        let node = Arc::new(Listener { node: NodeId::new(id), heard: heard.clone() });
        tokio::spawn(serve(listener, node, ServeOptions::default(), stop.clone()));
    }
    let nodes = Nodes::new(Arc::new(network.as_host("c1")), "c1");
    let gap = async |before: &Published, document: &Published| {
        nodes.announce(before, document).await;
        let heard = std::mem::take(&mut *heard.lock().expect("nobody panics with it"));
        let [first, second] = heard[..] else { panic!("not both nodes heard it: {heard:?}") };
        second - first
    };
    assert_eq!(gap(&by_hand, &by_hand).await, Duration::ZERO);
    assert_eq!(gap(&by_hand, &slow).await, ANNOUNCE_SPREAD / 2);
    assert_eq!(gap(&slow, &by_hand).await, ANNOUNCE_SPREAD / 2, "also at its end");
    stop.cancel();
}

/// A node that reports its status in many pages, each just before its deadline.
struct Slow;

impl Service for Slow {
    fn call<'a>(
        &'a self,
        _: &'a Caller,
        _: &'a CallHead,
        request: Request,
    ) -> BoxFuture<'a, Result<Response, RpcError>> {
        Box::pin(async move {
            let (node, incarnation) = (NodeId::new("n1"), Incarnation(1));
            let Request::Standing { from } = request else {
                return Ok(Response::Hello { cluster: None, node, incarnation });
            };
            tokio::time::sleep(CALL_DEADLINE - Duration::from_millis(100)).await;
            let row = PartitionStanding {
                partition: from,
                holder: true,
                adopted_lsn: None,
                last_lsn: Lsn(0),
                step: StepNumber(1),
                uncovered: 0,
                recovered: true,
                voting: true,
                coverage: Vec::new(),
                has_log: false,
                is_crowded: false,
            };
            let (state, partitions) = (NodeState::Serving, vec![row]);
            let more = from.0 < 60;
            Ok(Response::Standing(Standing {
                cluster: None,
                epoch: 1,
                noted: 0,
                state,
                incarnation,
                partitions,
                more,
                disk_fault: None,
                store_fault: None,
                generation: 0,
                ahead_micros: 0,
            }))
        })
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_tells_too_slowly_is_left_out() {
    let text = "partitions: 64\nactive_deployment: d\ndeployments: {d: {hash: {buckets_per_key: 1}, \
                buckets: {b1: {n1: [n1, 47]}}}}";
    let config = Arc::new(Config::parse(text).expect("valid"));
    let document = tako_ring::publish(config, 1, None).expect("a document");
    let (network, stop) = (MemoryNetwork::new(), CancellationToken::new());
    let listener = network.as_host("n1").listen("n1:47").await.expect("free");
    tokio::spawn(serve(listener, Arc::new(Slow), ServeOptions::default(), stop.clone()));
    let nodes = Nodes::new(Arc::new(network.as_host("c1")), "c1");
    let asked = tokio::time::Instant::now();
    assert_eq!(nodes.standings(&document).await, Standings::new());
    assert!(asked.elapsed() <= STANDING_MAX + CALL_DEADLINE, "{:?}", asked.elapsed());
    stop.cancel();
}

/// A node `n1` of cluster 7, which knows a much later configuration.
struct Stranger;

impl Service for Stranger {
    fn call<'a>(
        &'a self,
        _: &'a Caller,
        _: &'a CallHead,
        request: Request,
    ) -> BoxFuture<'a, Result<Response, RpcError>> {
        Box::pin(async move {
            let (cluster, incarnation) = (Some(ClusterId(7)), Incarnation(1));
            if let Request::Hello { .. } = request {
                return Ok(Response::Hello { cluster, node: NodeId::new("n1"), incarnation });
            }
            Ok(Response::Standing(Standing {
                cluster,
                epoch: 50,
                noted: 50,
                state: NodeState::Serving,
                incarnation,
                partitions: Vec::new(),
                more: false,
                disk_fault: None,
                store_fault: None,
                generation: 0,
                ahead_micros: 0,
            }))
        })
    }
}

#[tokio::test(start_paused = true)]
async fn a_stranger_at_the_address_of_a_node_does_not_speak_for_it() {
    let (network, stop) = (MemoryNetwork::new(), CancellationToken::new());
    let listener = network.as_host("h").listen("h:47").await.expect("free");
    tokio::spawn(serve(listener, Arc::new(Stranger), ServeOptions::default(), stop.clone()));
    let nodes = Nodes::new(Arc::new(network.as_host("c1")), "c1");
    for (node, cluster, answers) in [("n1", 7, 1), ("n1", 8, 0), ("n2", 7, 0)] {
        let layout =
            format!("{{hash: {{buckets_per_key: 1}}, buckets: {{b1: {{{node}: [h, 47]}}}}}}");
        let config = Config::parse(&format!("active_deployment: d\ndeployments: {{d: {layout}}}"));
        let document = tako_ring::publish(Arc::new(config.expect("valid")), 1, None);
        let document = document.expect("a document").of_cluster(Some(ClusterId(cluster).into()));
        assert_eq!(nodes.standings(&document).await.len(), answers, "{node} of {cluster}");
    }
    stop.cancel();
}
