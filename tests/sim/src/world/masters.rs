//! Schedules in which the master is lost under load. No operator helps, and the old master later returns.
//!
//! A standby must finish the master's work in time. The usual checkers judge the clients' answers.

use std::time::Duration;

use tako_types::config::{Phase, Published};
use tokio::time::{Instant, sleep};

use super::World;
use crate::{
    disk::Crash,
    elastic::{MIXED, Schedule},
    network::CutKind,
    operator::Wish,
    plan::{Fault, Loss},
    scenario::{MOVING, Scenario},
};

const WITHIN: Duration = Duration::from_secs(60);
/// Short enough to meet every phase of a move.
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// Time after which the operator checks an order. The story has given the next one by then.
const NEVER: Duration = Duration::from_secs(3_600);

/// The scenarios. They run only if they are named.
pub(crate) fn scenarios() -> [Scenario; 4] {
    let in_moves = |name, about, faults| Scenario {
        name,
        about,
        coordinators: 3,
        failover: true,
        load: Duration::from_secs(150),
        schedule: Some(Schedule { faults, removed: (0, 0) }),
        ..MOVING
    };
    [
        in_moves("killed-masters", "masters are killed in each phase of a move", || {
            vec![(1, Fault::MastersInMoves(Loss::Killed))]
        }),
        in_moves("frozen-masters", "masters freeze in each phase of a move", || {
            vec![(1, Fault::MastersInMoves(Loss::Frozen))]
        }),
        in_moves("cut-off-masters", "masters are cut off in each phase of a move", || {
            vec![(1, Fault::MastersInMoves(Loss::CutOff))]
        }),
        Scenario {
            name: "master-and-node",
            about: "the master and a node are killed together, and both are replaced",
            nodes: 4,
            failover: true,
            schedule: Some(Schedule {
                faults: || vec![(5, Fault::MasterAndNode)],
                removed: (1, 1),
            }),
            ..MIXED
        },
    ]
}

fn phase_of(published: &Published) -> Option<Phase> {
    published.migration.as_ref().map(|migration| migration.phase)
}

impl World {
    /// Runs a story beside the load. It must end well before the load does.
    pub(super) fn demand_of_masters(
        &self,
        story: impl Future<Output = Result<(), String>> + Send + 'static,
    ) {
        let (epochs, over) = (self.coordinators().epochs().clone(), self.inner.over.clone());
        self.inner.tasks.spawn(async move {
            match over.run_until_cancelled(story).await {
                Some(Ok(())) => {}
                Some(Err(wrong)) => epochs.complain(wrong),
                None => epochs.complain("the load ended before all masters were lost".to_owned()),
            }
        });
    }

    pub(super) async fn lose_masters_in_moves(self, loss: Loss) -> Result<(), String> {
        let go_further = || self.coordinators().order(Wish::Further, None, None, NEVER);
        let until_phase = async |phase: Option<Phase>| {
            self.until(&format!("phase {phase:?}"), |it| phase_of(it) == phase).await
        };
        for phase in [Phase::Join, Phase::WriteBoth, Phase::ReadNew, Phase::Leave] {
            let before = self.published().config.active.clone();
            go_further();
            until_phase(Some(Phase::Join)).await?;
            let mut lost = (phase == Phase::Join).then(|| self.lose_master(loss));
            until_phase(Some(Phase::WriteBoth)).await?;
            let held = self.published().succession.ordered.clone();
            go_further();
            if lost.is_none() {
                let is_due =
                    |it: &Published| phase_of(it) == Some(phase) && it.succession.ordered != held;
                self.until(&format!("the order to finish, in {phase:?}"), is_due).await?;
                lost = Some(self.lose_master(loss));
            }
            until_phase(None).await?;
            if self.published().config.active == before {
                return Err(format!("the move was given up, after a loss in {phase:?}"));
            }
            self.bring_back(lost.unwrap_or_default()).await?;
        }
        Ok(())
    }

    pub(super) async fn lose_master_and_node(self) -> Result<(), String> {
        let lost = self.lose_master(Loss::Killed);
        self.crash(1, Crash::Kept, false);
        let is_healed = |it: &Published| {
            it.migration.is_none() && it.config.active_deployment().away().next().is_some()
        };
        self.until("the node is replaced", is_healed).await?;
        self.bring_back(lost).await
    }

    async fn until(&self, what: &str, holds: impl Fn(&Published) -> bool) -> Result<(), String> {
        let began = Instant::now();
        while !holds(&self.published()) {
            if WITHIN < began.elapsed() {
                return Err(format!("not within {WITHIN:?}: {what}"));
            }
            sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// The index of the master in force.
    fn master(&self) -> usize {
        let (published, hosts) = (self.published(), self.coordinators().hosts());
        hosts.iter().position(|id| published.config.master() == Some(id)).unwrap_or(0)
    }

    /// Returns the index of the lost master.
    fn lose_master(&self, loss: Loss) -> usize {
        let (n, coordinators) = (self.master(), self.coordinators());
        let id = &coordinators.hosts()[n];
        self.say(|| format!("the master {id} is lost: {loss:?}"));
        self.counts().add("master lost");
        match loss {
            Loss::Killed => coordinators.crash(n, Crash::Torn),
            Loss::Frozen => coordinators.set_frozen(n, true),
            Loss::CutOff => {
                for other in self.hosts().iter().filter(|other| *other != id) {
                    self.inner.network.cut_both(id, other, CutKind::Vanish);
                }
            }
        }
        n
    }

    /// Lets a lost master return. It must follow, and change nothing.
    async fn bring_back(&self, lost: usize) -> Result<(), String> {
        let coordinators = self.coordinators();
        self.until("another master", |_| self.master() != lost).await?;
        // The files of all coordinators have the last order after this time.
        sleep(Duration::from_secs(5)).await;
        let number = self.published().epoch.number;
        self.inner.network.heal_all();
        coordinators.set_frozen(lost, false);
        coordinators.start(lost);
        self.until("the old master follows", |_| coordinators.number_at(lost) == Some(number))
            .await?;
        sleep(Duration::from_secs(2)).await;
        match self.published().epoch.number {
            now if now == number => Ok(()),
            now => Err(format!("configuration {now} followed the return of the old master")),
        }
    }
}
