//! Processes of the world: nodes and proxies start under a supervisor, and end.
//!
//! Invariant: a process that ends loses network, disk and store at that instant, even if parts of
//! it still run. Not here: the times when processes end (`faults.rs`), and coordinators.

use std::{path::PathBuf, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tako_coordinator::Member;
use tako_journal::Blocking;
use tako_node_core::{
    node::{Node, NodeOptions},
    proxy::{Proxy, ProxyOptions},
};
use tako_segments::Segments;
use tako_types::NodeId;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{RunningProcess, RunningProxy, World, judged::note_folders};
use crate::{
    client_ports::{ClientPorts, segments},
    clock::SimClock,
    disk::Crash,
};

/// Small, so that a run of one minute fills several files.
const JOURNAL_FILE_BYTES: u64 = 256 << 10;
/// Low enough for every interval of background healing that a run draws.
const HEALING_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Time until a supervisor restarts a process that ended by itself.
const START_AGAIN_AFTER: Duration = Duration::from_secs(2);
/// Longest time of one piece of disk work.
const DISK_WORK_MAX: Duration = Duration::from_millis(20);

impl World {
    pub(super) fn start(&self, n: usize) {
        let inner = &self.inner;
        let mut machines = inner.machines.lock();
        let machine = &mut machines[n];
        if machine.running.is_some() {
            return;
        }
        machine.life += 1;
        let life = machine.life;
        let id = machine.id.clone();
        let dead = CancellationToken::new();
        machine.running = Some(RunningProcess {
            node: None,
            member: None,
            stopping: dead.child_token(),
            client_ports: None,
            dead: dead.clone(),
        });
        machine.disk.remember();
        let options = {
            let (world, name) = (self.clone(), format!("disk work of {id} {life}"));
            let chance = Mutex::new(world.inner.chance.lock().part(&name));
            move || {
                let (clock, disk) = {
                    let machines = world.inner.machines.lock();
                    (machines[n].clock.clone(), machines[n].disk.clone())
                };
                let (seed, pace) = {
                    let mut chance = chance.lock();
                    (chance.number(), Mutex::new(chance.part("pace")))
                };
                NodeOptions {
                    claim: None,
                    id: NodeId::new(&id),
                    var: PathBuf::from("/var"),
                    source: world.inner.coordinators.source(),
                    store: None,
                    accept_loss: world.inner.alarms.lock().accepts_loss,
                    clock: Arc::new(clock),
                    seed,
                    network: Arc::new(world.inner.network.as_host(&id, life)),
                    disk: Arc::new(disk),
                    blocking: Blocking::Here(Arc::new(move || {
                        pace.lock().time(Duration::ZERO, DISK_WORK_MAX)
                    })),
                    upkeep: tako_snapshot::Upkeep::default(),
                    journal_file_bytes: JOURNAL_FILE_BYTES,
                    memory_bytes: Some(if world.scenario().has_defaults {
                        1 << 31
                    } else {
                        1 << 28
                    }),
                    healing_interval_min: HEALING_INTERVAL_MIN,
                    segments: None,
                }
            }
        };
        drop(machines);
        let world = self.clone();
        let id = format!("n{}", n + 1);
        world.say(|| format!("{id} starts, life {life}"));
        inner.tasks.spawn(async move {
            let store = world.inner.store.view(&id, life);
            // The supervisor tries again if a start fails.
            while !dead.is_cancelled() {
                let segments = segments();
                let service = Some(segments.service());
                let store = Some(store.clone());
                let options = NodeOptions { store, segments: service, ..options() };
                match world.start_member(n, options, &dead).await {
                    Ok(node) => {
                        world.took_off(n, life, node, segments, &dead).await;
                        return;
                    }
                    Err(error) => {
                        world.note_alarm(&id, &error);
                        world.say(|| format!("{id} cannot start: {error}"));
                    }
                }
                sleep(START_AGAIN_AFTER).await;
            }
        });
    }

    /// Registers a node that has started, unless it crashed meanwhile.
    async fn took_off(
        &self,
        n: usize,
        life: u64,
        (node, member): (Arc<Node>, Member),
        segments: Arc<Segments>,
        dead: &CancellationToken,
    ) {
        let id = format!("n{}", n + 1);
        let network = self.inner.network.as_host(&id, life);
        let opened = ClientPorts::open(&network, &id, &node.serving, Some(segments), dead).await;
        if let Err(error) = &opened {
            self.say(|| format!("{id} has no HTTP: {error}"));
        }
        let member = Arc::new(member);
        let stopping = {
            let mut machines = self.inner.machines.lock();
            let machine = &mut machines[n];
            machine.up_since = Some(Instant::now());
            match &mut machine.running {
                Some(running) if machine.life == life => {
                    running.node = Some(node.clone());
                    running.member = Some(member.clone());
                    running.client_ports = opened.ok();
                    let dead = running.dead.clone();
                    self.inner.coordinators.watch(&machine.id, &node.config, dead);
                    Some(running.stopping.clone())
                }
                _ => None,
            }
        };
        let Some(stopping) = stopping else { return node.stop().await };
        self.watch_alarms(&id, &node, dead);
        let world = self.clone();
        self.inner.tasks.spawn(async move {
            // `tako node` ends in this case, and its supervisor restarts it.
            let replaced = async {
                tokio::select! {
                    () = node.replaced() => {}
                    () = member.report(&node.serving, Some(world.meter())) => {}
                }
            };
            if stopping.run_until_cancelled(replaced).await.is_some() {
                match node.take_error() {
                    Some(error) => {
                        world.note_alarm(&id, &error.to_string());
                        world.say(|| format!("{id} ends: {error}"));
                    }
                    None => world.inner.counts.add("node ended because it has a later data folder"),
                }
                node.stop().await;
                world.ended(n, life, START_AGAIN_AFTER);
            }
        });
    }

    /// Schedules the restart of a node whose process ended in good order.
    pub(super) fn ended(&self, n: usize, life: u64, down: Duration) {
        {
            let machine = &self.inner.machines.lock()[n];
            if machine.life != life || machine.running.is_none() {
                return;
            }
        }
        // The process has ended already, so killing it does no harm.
        self.crash(n, Crash::Kept, false);
        if self.inner.over.is_cancelled() {
            // The node was still draining when all stopped nodes were started.
            return self.start(n);
        }
        self.later(down, move |world| world.start(n));
    }

    pub(super) fn start_proxy(&self, n: usize) {
        let mut proxies = self.inner.proxies.lock();
        let place = &mut proxies[n];
        if place.running.is_some() {
            return;
        }
        place.life += 1;
        let (id, life, disk) = (place.id.clone(), place.life, place.disk.clone());
        let dead = CancellationToken::new();
        place.running = Some(RunningProxy { proxy: None, dead: dead.clone() });
        drop(proxies);
        let world = self.clone();
        self.inner.tasks.spawn(async move {
            // The supervisor tries again if a start fails.
            while !dead.is_cancelled() {
                let options = ProxyOptions {
                    id: NodeId::new(&id),
                    var: Some(PathBuf::from("/var")),
                    source: world.inner.coordinators.source(),
                    clock: Arc::new(SimClock::new(world.inner.began)),
                    seed: world.inner.chance.lock().part(&format!("{id} {life}")).number(),
                    network: Arc::new(world.inner.network.as_host(&id, life)),
                    disk: Arc::new(disk.clone()),
                };
                match Proxy::start(options, dead.clone()).await {
                    Ok(Some(proxy)) => return world.proxy_took_off(n, life, proxy, dead).await,
                    Ok(None) => {}
                    Err(error) => world.say(|| format!("{id} cannot start: {error}")),
                }
                sleep(START_AGAIN_AFTER).await;
            }
        });
    }

    /// Registers a proxy that has started, unless it crashed meanwhile.
    async fn proxy_took_off(&self, n: usize, life: u64, proxy: Proxy, dead: CancellationToken) {
        let id = self.inner.proxies.lock()[n].id.clone();
        let network = self.inner.network.as_host(&id, life);
        let opened = ClientPorts::open(&network, &id, &proxy.serving, None, &dead).await;
        if let Err(error) = opened {
            self.say(|| format!("{id} has no HTTP: {error}"));
        }
        let config = proxy.config.clone();
        let place = &mut self.inner.proxies.lock()[n];
        match &mut place.running {
            Some(running) if place.life == life => {
                running.proxy = Some(Arc::new(proxy));
                self.inner.coordinators.watch(&id, &config, dead);
            }
            _ => {
                let proxy = Arc::new(proxy);
                self.inner.tasks.spawn(async move { proxy.stop().await });
            }
        }
    }

    /// Ends a node's process at this instant.
    pub(super) fn crash(&self, n: usize, after: Crash, damage: bool) {
        let node = {
            let mut machines = self.inner.machines.lock();
            note_folders(&mut machines);
            let machine = &mut machines[n];
            let Some(running) = machine.running.take() else { return };
            let (id, life) = (machine.id.clone(), machine.life);
            self.say(|| format!("{id} crashes, life {life}: {after:?}, damage: {damage}"));
            if let Some(node) = &running.node
                && !machine.disk.is_dead()
            {
                self.inner.healing.lock().note(&id, node);
                self.inner.reports.lock().note(&id, node);
            }
            running.dead.cancel();
            self.inner.network.crash(&machine.id);
            self.inner.store.crash(&machine.id, machine.life);
            machine.disk.die();
            machine.disk = machine.disk.after_crash(after, &mut machine.chance);
            machine.failing = false;
            if matches!(after, Crash::Empty | Crash::RolledBack) {
                self.inner.coordinators.epochs().forget(&machine.id);
            }
            if damage {
                machine.disk.damage(&mut machine.chance);
            }
            running.node
        };
        self.inner.counts.add("node crashed");
        if let Some(node) = node {
            // The process has no effect any more, but its tasks must end.
            self.inner.tasks.spawn(async move { node.stop().await });
        }
    }

    pub(super) fn crash_proxy(&self, n: usize) {
        let taken = {
            let mut proxies = self.inner.proxies.lock();
            let taken = proxies[n].running.take();
            self.inner.network.crash(&proxies[n].id);
            taken
        };
        let Some(RunningProxy { proxy, dead }) = taken else { return };
        dead.cancel();
        self.inner.counts.add("proxy crashed");
        if let Some(proxy) = proxy {
            self.inner.tasks.spawn(async move { proxy.stop().await });
        }
    }
}
