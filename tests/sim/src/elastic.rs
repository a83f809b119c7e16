//! Scenarios in which the cluster changes its own layout: random ones, and named schedules. Pure.

use std::time::Duration;

use crate::{
    chance::Chance,
    disk::Crash,
    operator::Wish,
    plan::{Fault, Kind, Planned},
    scenario::{MOVING, Scenario},
};

/// Time of silence after which a node is replaced. Many random faults last longer.
pub const REPLACE_AFTER: Duration = Duration::from_secs(4);

/// The way in which a cluster changes by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Elastic {
    /// Machines 1 to 5 are configured, four of them in each deployment. Further ones join.
    Mixed,
    /// The same with `consistency: available`.
    Available,
    /// All machines join, and follow `autoscale`.
    Fleet,
}

impl Elastic {
    /// True if the machine with this index joins by itself.
    #[must_use]
    pub fn joins(self, index: usize) -> bool {
        self == Self::Fleet || 5 <= index
    }
}

/// The zone of the machine with this index. With seven machines, each deployment has two in each zone.
#[must_use]
pub fn zone(index: usize) -> &'static str {
    ["a", "b", "c", "a", "a", "b", "c"][index % 7]
}

/// Fixed faults, and what the cluster must do about them.
#[derive(Debug, Clone, Copy)]
pub struct Schedule {
    /// The faults with their seconds.
    pub(crate) faults: fn() -> Vec<(u64, Fault)>,
    /// Fewest and most nodes that automatic moves remove.
    pub removed: (usize, usize),
}

impl Schedule {
    /// True if a node runs on with a disk that takes no writes; see [`crate::bad_disk`].
    #[must_use]
    pub fn has_bad_disk(self) -> bool {
        let is_bad = |(_, fault): &(u64, Fault)| {
            matches!(fault, Fault::DiskStaysFull { .. } | Fault::DiskFails { .. })
        };
        (self.faults)().iter().any(is_bad)
    }

    /// The faults, each up to a second late, so that seeds meet different moments of a move.
    pub fn plan(self, chance: &mut Chance) -> Vec<Planned> {
        let late = |(at, fault)| Planned {
            at: seconds(at) + chance.time(Duration::ZERO, seconds(1)),
            fault,
        };
        (self.faults)().into_iter().map(late).collect()
    }
}

pub(crate) const MIXED: Scenario = Scenario {
    elastic: Some(Elastic::Mixed),
    nodes: 7,
    moves: Some(5),
    load: seconds(70),
    ..MOVING
};

/// The scenarios with random faults.
#[must_use]
pub fn scenarios() -> Vec<Scenario> {
    use Kind::*;
    vec![
        Scenario {
            name: "elastic",
            about: "nodes are replaced, return, join and leave, with everything at once",
            faults: &[
                Crash,
                Crash,
                Crash,
                PowerLoss,
                DiskLoss,
                DiskLoss,
                Damage,
                CrashAll,
                Proxy,
                Coordinators,
                Configure,
                Order,
                Order,
                Drain,
                Drain,
                Drain,
                Cut,
                Cut,
                Links,
                Clock,
                Store,
                DiskFull,
                SyncError,
                Snapshotters,
            ],
            ..MIXED
        },
        Scenario {
            name: "available",
            about: "requests go on without a majority, while nodes are replaced and return",
            elastic: Some(Elastic::Available),
            nodes: 4,
            faults: &[Crash, Crash, PowerLoss, Drain, Cut, Cut, Cut, Links, Store, Coordinators],
            ..MIXED
        },
        Scenario {
            name: "fleet",
            about: "all nodes join by themselves; the cluster follows its load, sleeps and wakes up",
            elastic: Some(Elastic::Fleet),
            nodes: 5,
            moves: None,
            faults: &[
                Demand,
                Demand,
                Demand,
                Sleep,
                Sleep,
                Drain,
                Crash,
                PowerLoss,
                Cut,
                Links,
                Store,
                Proxy,
                Coordinators,
            ],
            ..MIXED
        },
        Scenario {
            name: "neighbours",
            about: "another cluster takes addresses over, and nodes join the wrong one",
            faults: &[
                Stranger, Stranger, Stranger, Stranger, Crash, Proxy, Configure, Order, Drain,
            ],
            ..MIXED
        },
        Scenario {
            name: "sleeping-neighbours",
            about: "the same, while all nodes join by themselves, sleep and wake up",
            elastic: Some(Elastic::Fleet),
            nodes: 4,
            moves: None,
            faults: &[Stranger, Stranger, Stranger, Sleep, Demand, Proxy, Coordinators],
            ..MIXED
        },
    ]
}

/// The scenarios with fixed faults. They run only if they are named.
#[must_use]
pub fn schedules() -> Vec<Scenario> {
    let named = |name, about, nodes, removed, faults| Scenario {
        name,
        about,
        nodes,
        schedule: Some(Schedule { faults, removed }),
        ..MIXED
    };
    vec![
        named(
            "heal-during-move",
            "a node dies during a move by hand, and is replaced after it",
            5,
            (1, 1),
            || {
                let further = Fault::Order {
                    wish: Wish::Further,
                    settings: None,
                    half: None,
                    lasts: seconds(5),
                };
                vec![(1, further.clone()), (6, crash(1, Crash::Kept, 60)), (20, further)]
            },
        ),
        named(
            "flapping",
            "a node fails five times, and is taken back only once meanwhile",
            4,
            (1, 2),
            || (0..5).map(|turn| (14 * turn, crash(2, Crash::Kept, 9))).collect(),
        ),
        named(
            "two-coordinators",
            "two coordinators act as master while a node dies",
            4,
            (1, 1),
            || vec![(5, crash(0, Crash::Kept, 50)), (7, Fault::TakeOver)],
        ),
        named(
            "old-disk",
            "replaced nodes return after deletions were purged, one with an older disk",
            7,
            (2, 2),
            || vec![(2, crash(1, Crash::Kept, 55)), (20, crash(2, Crash::RolledBack, 45))],
        ),
        named(
            "full-disk",
            "a disk stays full; its node is replaced until it has room",
            4,
            (1, 1),
            || vec![(3, Fault::DiskStaysFull { node: 2, lasts: seconds(60) })],
        ),
        named("full-joined-disk", "the same for a node that has joined", 6, (1, 1), || {
            vec![(3, Fault::DiskStaysFull { node: 5, lasts: seconds(60) })]
        }),
        named(
            "failed-disk",
            "a disk fails; its node runs on, and is replaced until its restart",
            4,
            (1, 1),
            || vec![(3, Fault::DiskFails { node: 2 })],
        ),
        named("zone-loss", "both nodes of a zone are lost at once", 7, (2, 2), || {
            vec![(5, crash(1, Crash::Torn, 50)), (5, crash(5, Crash::Torn, 50))]
        }),
        named(
            "split",
            "the master is cut off, then half of the nodes; no node is replaced",
            4,
            (0, 0),
            || {
                // The bits stand for four nodes, the proxy and the coordinators.
                let cut =
                    |hosts| Fault::Cut { hosts, one_way: false, stall: false, lasts: seconds(18) };
                vec![(1, cut(0b10_0000)), (25, cut(0b10_0011)), (48, cut(0b10_0001))]
            },
        ),
    ]
}

fn crash(node: usize, disk: Crash, down: u64) -> Fault {
    Fault::Crash { node, disk, down: seconds(down), after_changes: 0, damage: false }
}

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}
