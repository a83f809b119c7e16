//! Meetings with a second cluster ([`crate::neighbour`]): it takes addresses over, and operators mix the two up.
//!
//! The checkers of the first cluster then find its lost writes and foreign configurations. The checks here find
//! what reached the second one, and joins that should have been refused.

use std::{path::Path, sync::Arc, time::Duration};

use object_store::path::Path as Root;
use tako_coordinator::{JoinError, Member, Ticket};
use tako_journal::{Disk, Identity};
use tako_node_core::configuration::ConfigSource;
use tako_snapshot::Store;
use tako_types::NodeId;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{RunningProcess, World, joining::machine_at};
use crate::{
    disk::{Crash, SimDisk},
    neighbour::{Host, Layout, Neighbour},
    plan::Stranger,
};

impl World {
    /// Lets the first cluster meet another one, for at most `lasts`.
    pub(super) fn meet(&self, stranger: Stranger, node: usize, lasts: Duration) {
        let seed = self.inner.chance.lock().number();
        let world = self.clone();
        self.inner.tasks.spawn(async move {
            let met = match stranger {
                Stranger::AtNode => world.lend_node(node, seed, lasts).await,
                Stranger::AtCoordinator => world.lend_coordinator(node, seed, lasts).await,
                Stranger::WrongStore => world.join_with_another_store(seed, lasts).await,
                Stranger::WrongCoordinator => world.join_another_cluster(node, seed, lasts).await,
            };
            if let Err(wrong) = met {
                world.inner.mixed.lock().push(format!("{stranger:?}: {wrong}"));
            }
        });
    }

    /// The ways in which the two clusters have mixed.
    #[must_use]
    pub fn mixed(&self) -> Vec<String> {
        self.inner.mixed.lock().clone()
    }

    /// A node dies, and a node of another cluster gets its name and its address.
    async fn lend_node(&self, n: usize, seed: u64, lasts: Duration) -> Result<(), String> {
        let Some((id, host, dead)) = self.take_machine(n) else { return Ok(()) };
        let layout = Layout { node: (id, host), ..self.layout(seed) };
        let met = self.host_neighbour(layout, &dead, lasts).await;
        self.give_back(n, &dead);
        met
    }

    /// A coordinator dies, and one of another cluster gets its address.
    async fn lend_coordinator(&self, n: usize, seed: u64, lasts: Duration) -> Result<(), String> {
        let (coordinators, n) = (&self.inner.coordinators, n % self.inner.scenario.coordinators);
        let Some((coordinator, dead)) = coordinators.take_machine(n) else { return Ok(()) };
        let layout = Layout { coordinator, ..self.layout(seed) };
        let met = self.host_neighbour(layout, &dead, lasts).await;
        coordinators.give_back(n, &dead);
        met
    }

    async fn host_neighbour(
        &self,
        layout: Layout,
        dead: &CancellationToken,
        lasts: Duration,
    ) -> Result<(), String> {
        let Some(neighbour) = self.start_neighbour(layout, dead, lasts).await else {
            return Ok(());
        };
        self.inner.counts.add("address taken by another cluster");
        self.during(dead, lasts, std::future::pending::<()>()).await;
        neighbour.stop().await
    }

    /// A new machine joins with a mistyped store.
    async fn join_with_another_store(&self, seed: u64, lasts: Duration) -> Result<(), String> {
        let store = self.inner.store.sound().with_root(Root::from(format!("typo-{seed:x}")));
        let disk = Arc::new(SimDisk::new(self.inner.counts.clone()));
        let source = self.inner.coordinators.source();
        let joining = self.join_wrongly(self.new_host("x", seed), disk, (&source, &store), seed);
        self.during(&CancellationToken::new(), lasts, joining).await.unwrap_or(Ok(()))
    }

    /// A joined node is killed, and started once with the coordinator and the store of another cluster.
    async fn join_another_cluster(
        &self,
        n: usize,
        seed: u64,
        lasts: Duration,
    ) -> Result<(), String> {
        let Some((id, host, dead)) = self.joins(n).then(|| self.take_machine(n)).flatten() else {
            return Ok(());
        };
        let disk = Arc::new(self.inner.machines.lock()[n].disk.clone());
        let identity = || Identity::load(&*disk, &Path::new("/var/data").join(id.as_str())).ok()?;
        let (before, mut met) = (identity(), Ok(()));
        // The last node of a cluster that goes to sleep deletes its ticket first. From then on, it may join any cluster.
        let ticket = Ticket::open(disk.clone(), Path::new("/var"), Some(4700));
        let is_member = ticket.is_ok_and(|ticket| ticket.machine().is_some());
        if is_member
            && before.is_some()
            && let Some(neighbour) = self.start_neighbour(self.layout(seed), &dead, lasts).await
        {
            let wrong = (&neighbour.source, &neighbour.store);
            let joining = self.join_wrongly(host, disk.clone(), wrong, seed);
            met = self.during(&dead, lasts, joining).await.unwrap_or(Ok(()));
            if !dead.is_cancelled() && identity() != before {
                met = Err(format!("the folder of {id} was changed"));
            }
            met = met.and(neighbour.stop().await);
        }
        self.give_back(n, &dead);
        met
    }

    /// Asks for a place, and expects a refusal.
    async fn join_wrongly(
        &self,
        host: Host,
        disk: Arc<dyn Disk>,
        (source, store): (&ConfigSource, &Store),
        seed: u64,
    ) -> Result<(), String> {
        let Ok(ticket) = Ticket::open(disk, Path::new("/var"), Some(4700)) else { return Ok(()) };
        let mut member = Member::new(Arc::new(host.network), source, None);
        // A known machine would start without a coordinator, and its node would then refuse the store.
        match member.join(ticket, machine_at(&host.name, "elsewhere", seed), Some(store)).await {
            Err(JoinError::Foreign(_)) => self.inner.counts.add("join of another cluster refused"),
            Err(error) => self.say(|| format!("{} cannot join: {error}", host.name)),
            Ok(id) => return Err(format!("{} got the place {id}", host.name)),
        }
        Ok(())
    }

    /// `None` if faults keep it from starting in time.
    async fn start_neighbour(
        &self,
        layout: Layout,
        dead: &CancellationToken,
        lasts: Duration,
    ) -> Option<Neighbour> {
        let started = self.during(dead, lasts, Neighbour::start(layout, &self.inner.store)).await?;
        started
            .inspect_err(|why| self.say(|| format!("the second cluster cannot start: {why}")))
            .ok()
    }

    /// Runs `work` until the machine dies, `lasts` has passed, or all faults end.
    async fn during<T>(
        &self,
        dead: &CancellationToken,
        lasts: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let work = dead.run_until_cancelled(timeout(lasts, work));
        self.inner.over.run_until_cancelled(work).await??.ok()
    }

    fn layout(&self, seed: u64) -> Layout {
        Layout {
            root: format!("neighbour-{seed:x}"),
            partitions: self.inner.scenario.partitions,
            coordinator: self.new_host("xc", seed),
            node: (NodeId::new("x1"), self.new_host("xn", seed)),
            seed,
        }
    }

    fn new_host(&self, kind: &str, seed: u64) -> Host {
        let name = format!("{kind}{:x}", seed >> 32);
        Host { network: self.inner.network.as_host(&name, 1), name }
    }

    /// Kills a node, and keeps its supervisor from starting it. A crash of the machine cancels the token.
    fn take_machine(&self, n: usize) -> Option<(NodeId, Host, CancellationToken)> {
        if self.inner.machines.lock()[n].running.as_ref().is_none_or(|it| it.node.is_none()) {
            self.inner.counts.add("fault passed over: the node is down");
            return None;
        }
        self.crash(n, Crash::Kept, false);
        let (machine, dead) = (&mut self.inner.machines.lock()[n], CancellationToken::new());
        machine.life += 1;
        machine.running = Some(RunningProcess {
            node: None,
            member: None,
            stopping: dead.child_token(),
            client_ports: None,
            dead: dead.clone(),
        });
        let network = self.inner.network.as_host(&machine.id, machine.life);
        Some((machine.node.clone(), Host { name: machine.id.clone(), network }, dead))
    }

    /// Starts the node again, unless a crash of its machine does that.
    fn give_back(&self, n: usize, dead: &CancellationToken) {
        if !dead.is_cancelled() {
            self.crash(n, Crash::Kept, false);
            self.start(n);
        }
    }
}
