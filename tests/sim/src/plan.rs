//! Faults of a run and their times, drawn from the seed before the run begins.
//!
//! Pure: no I/O. A plan is data, so a failing run can be shrunk: leaving one fault out does not
//! change the others. The world (`world.rs`) decides during the run if a fault that loses state may
//! happen. It skips faults that would lose more state than the replicas can tolerate.

use std::{fmt, time::Duration};

use crate::{
    chance::Chance,
    disk::Crash,
    operator::Wish,
    scenario::Scenario,
    settings::{Bad, Settings},
};

/// One fault with its parameters.
#[derive(Debug, Clone, PartialEq)]
pub enum Fault {
    /// A node's process ends, and restarts with the disk state that `disk` names.
    Crash {
        /// Index of the node.
        node: usize,
        /// State of the disk at the restart.
        disk: Crash,
        /// Time until the restart.
        down: Duration,
        /// Number of disk changes after which the process ends, in the middle of disk work. 0 ends
        /// it at once.
        after_changes: u64,
        /// True if a bit of its journal flips while the process is down.
        damage: bool,
    },
    /// All nodes end at once, and restart one after the other.
    CrashAll {
        /// State of the disks at the restart: everything that was written, or only what was synced.
        disk: Crash,
        /// Time until the first node restarts.
        down: Duration,
    },
    /// A proxy ends and restarts.
    CrashProxy {
        /// Index of the proxy.
        proxy: usize,
        /// Time until the restart.
        down: Duration,
    },
    /// One or all coordinators end and restart.
    CrashCoordinators {
        /// Index of the coordinator; `None` means all.
        which: Option<usize>,
        /// State of the disk at the restart. The configuration file is always there.
        disk: Crash,
        /// Time until the restart.
        down: Duration,
        /// Number of disk changes after which the process ends, in the middle of disk work. 0 ends
        /// it at once.
        after_changes: u64,
    },
    /// The operator replaces the configuration file while everything runs.
    Configure {
        /// The new file.
        file: NewFile,
        /// If set, only a part of the file is there at first.
        half: Option<HalfWritten>,
        /// Time after which a bad file is replaced by the last good one.
        lasts: Duration,
    },
    /// The operator writes an order about a migration.
    Order {
        /// The operator's intention. The order that follows from it depends on the published configuration.
        wish: Wish,
        /// New settings in the same file, if any.
        settings: Option<Settings>,
        /// If set, only a part of the file is there at first.
        half: Option<HalfWritten>,
        /// Time after which the operator checks that the order can still be taken.
        lasts: Duration,
    },
    /// A node drains, ends and restarts.
    Drain {
        /// Index of the node.
        node: usize,
        /// Time until the restart.
        down: Duration,
    },
    /// All nodes stop in good order, and one starts again.
    Sleep {
        /// Index of the node that starts again.
        node: usize,
        /// Time until then.
        down: Duration,
    },
    /// The load changes, so that it needs this many nodes.
    Demand(usize),
    /// The operator makes the second coordinator the master, while the first one runs.
    TakeOver,
    /// The cluster moves four times, and loses its master in another phase of each move.
    MastersInMoves(Loss),
    /// The master and a node are killed together.
    MasterAndNode,
    /// The cluster meets another one.
    Stranger {
        /// The way in which they meet.
        how: Stranger,
        /// Index of the node, or of the coordinator.
        node: usize,
        /// Longest duration of the meeting.
        lasts: Duration,
    },
    /// A network partition: no frames pass between two groups of hosts.
    Cut {
        /// Hosts of the first group, one bit per host.
        hosts: u64,
        /// True if only the direction from the first group to the second is cut.
        one_way: bool,
        /// True if frames wait until the partition ends. Otherwise they vanish.
        stall: bool,
        /// Duration of the fault.
        lasts: Duration,
    },
    /// Links lose, duplicate, delay and reorder frames.
    Links {
        /// Share of frames that are lost.
        lose: f64,
        /// Share of frames that arrive twice.
        duplicate: f64,
        /// Share of frames at which the connection is reset instead.
        reset: f64,
        /// Longest latency of a frame.
        latency: Duration,
        /// Duration of the fault.
        lasts: Duration,
    },
    /// A node's clock shows a wrong time.
    Clock {
        /// Index of the node.
        node: usize,
        /// Offset of the clock in microseconds.
        by_micros: i64,
        /// Duration of the fault. Then the clock jumps back.
        lasts: Duration,
    },
    /// The store does not answer one node, or any process.
    StoreOutage {
        /// Index of the node; `None` means all processes.
        node: Option<usize>,
        /// Duration of the fault.
        lasts: Duration,
    },
    /// Every call to the store may fail, before or after its effect.
    StoreErrors {
        /// Probability that a call fails.
        rate: f64,
        /// Duration of the fault.
        lasts: Duration,
    },
    /// Calls to the store take up to `latency`.
    StoreSlow {
        /// Longest time of a call.
        latency: Duration,
        /// Duration of the fault.
        lasts: Duration,
    },
    /// A node's disk is full.
    DiskFull {
        /// Index of the node.
        node: usize,
        /// Duration of the fault.
        lasts: Duration,
    },
    /// A node's disk is full, also after the node has removed files.
    DiskStaysFull {
        /// Index of the node.
        node: usize,
        /// Duration of the fault.
        lasts: Duration,
    },
    /// A node's disk fails every sync, and nobody restarts the node.
    DiskFails {
        /// Index of the node.
        node: usize,
    },
    /// A node's disk fails a sync.
    SyncError {
        /// Index of the node.
        node: usize,
    },
    /// All nodes try to commit a snapshot step of each of their partitions at once.
    Snapshotters,
    /// A bit flips in a complete journal file of a running node, as soon as there is one.
    Rot {
        /// Index of the node.
        node: usize,
    },
    /// An operator makes a backup. This is no fault, but the attempt may be cut short.
    Backup(WantedBackup),
}

/// A way to lose the master.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// Its process ends.
    Killed,
    /// Its process stands still, and later goes on.
    Frozen,
    /// It reaches only the store, and believes that it is still the master.
    CutOff,
}

/// A way to meet another cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stranger {
    /// Its node has the name and the address of a dead one.
    AtNode,
    /// Its coordinator has the address of a dead one.
    AtCoordinator,
    /// A new machine joins with a mistyped store.
    WrongStore,
    /// A joined node is started with its coordinator and store.
    WrongCoordinator,
}

/// A backup that an operator makes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WantedBackup {
    /// Number in the backup's name.
    pub number: usize,
    /// Time after which the first attempt is cut short, in the middle of any work.
    pub dies_after: Option<Duration>,
    /// Number of retries after failed attempts, under the same name.
    pub again: usize,
    /// Time between the end of the backup and its deletion; `None` keeps the backup.
    pub delete_after: Option<Duration>,
}

impl WantedBackup {
    fn draw(number: usize, chance: &mut Chance) -> Self {
        let seconds = Duration::from_secs;
        Self {
            number,
            dies_after: chance.yes(0.4).then(|| chance.time(Duration::ZERO, seconds(6))),
            again: chance.below(3),
            delete_after: chance.yes(0.2).then(|| chance.time(Duration::ZERO, seconds(20))),
        }
    }
}

/// A new configuration file.
#[derive(Debug, Clone, PartialEq)]
pub enum NewFile {
    /// A valid file. Coordinators must take it.
    Good(Settings),
    /// An invalid file. Coordinators must refuse it and change nothing.
    Bad(Bad),
}

/// A configuration file that is written only in part.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct HalfWritten {
    /// Share of the file that is there, below 1.
    pub share: f64,
    /// Duration of this state. It is shorter than the time between two looks of a coordinator.
    pub lasts: Duration,
}

impl HalfWritten {
    fn draw(chance: &mut Chance) -> Self {
        Self {
            share: 1.0 - chance.time(Duration::ZERO, Duration::from_secs(1)).as_secs_f64(),
            lasts: chance.time(Duration::from_millis(50), Duration::from_millis(900)),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

/// A fault and its time.
#[derive(Debug, Clone, PartialEq)]
pub struct Planned {
    /// Time since the load began.
    pub at: Duration,
    /// The fault.
    pub fault: Fault,
}

/// Highest number of backups that operators make by hand in a run.
const BACKUPS_MAX: usize = 3;
/// Highest number of journal files that rot in a run.
const ROTS_MAX: usize = 2;

/// Draws the faults and the manual backups of a run, in the order of their times.
#[must_use]
pub fn plan(scenario: &Scenario, chance: &Chance) -> Vec<Planned> {
    let mut planned = faults(scenario, chance.part("plan"));
    if scenario.backups {
        let mut chance = chance.part("backups by hand");
        let count = 1 + chance.below(BACKUPS_MAX);
        planned.extend((1..=count).map(|number| {
            let at = within(scenario, &mut chance);
            Planned { at, fault: Fault::Backup(WantedBackup::draw(number, &mut chance)) }
        }));
    }
    // Journals rot only in scenarios that damage disks, so a calm scenario stays calm.
    if scenario.healing.is_some() && scenario.faults.contains(&Kind::Damage) {
        let mut chance = chance.part("rot of journals");
        planned.extend((0..chance.below(ROTS_MAX + 1)).map(|_| {
            let at = within(scenario, &mut chance);
            Planned { at, fault: Fault::Rot { node: chance.below(scenario.nodes) } }
        }));
    }
    planned.sort_by_key(|planned| planned.at);
    planned
}

/// A random time during the load.
fn within(scenario: &Scenario, chance: &mut Chance) -> Duration {
    scenario.load * u32::try_from(chance.below(1_000)).unwrap_or(0) / 1_000
}

fn faults(scenario: &Scenario, mut chance: Chance) -> Vec<Planned> {
    if let Some(schedule) = scenario.schedule {
        return schedule.plan(&mut chance);
    }
    let mut planned = Vec::new();
    let mut at = Duration::ZERO;
    if scenario.faults.is_empty() {
        return planned;
    }
    loop {
        let (least, most) = scenario.fault_every;
        at += chance.time(least, most);
        if scenario.load <= at {
            return planned;
        }
        let kind = *chance.pick(scenario.faults);
        planned.push(Planned { at, fault: draw(kind, scenario, &mut chance) });
    }
}

/// Kinds of faults that a scenario chooses from. A kind that is listed twice is twice as likely.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A process ends, and its disk is kept.
    Crash,
    /// A machine stops, and may lose unsynced writes.
    PowerLoss,
    /// A disk is lost, or replaced by an older state.
    DiskLoss,
    /// A bit flips in a journal.
    Damage,
    /// All nodes end at once.
    CrashAll,
    /// A proxy ends.
    Proxy,
    /// One or all coordinators end.
    Coordinators,
    /// The operator replaces the configuration file.
    Configure,
    /// The operator begins, finishes or gives up a migration.
    Order,
    /// A node drains and restarts.
    Drain,
    /// All nodes stop in good order.
    Sleep,
    /// The load changes.
    Demand,
    /// The cluster meets another one.
    Stranger,
    /// A network partition.
    Cut,
    /// Links lose, duplicate, delay and reorder frames.
    Links,
    /// A clock shows a wrong time.
    Clock,
    /// The store is away, slow or fails.
    Store,
    /// A disk is full.
    DiskFull,
    /// A sync fails.
    SyncError,
    /// Several nodes write snapshot steps at once.
    Snapshotters,
}

fn draw(kind: Kind, scenario: &Scenario, chance: &mut Chance) -> Fault {
    let seconds = Duration::from_secs;
    let node = chance.below(scenario.nodes);
    let down = chance.time(Duration::from_millis(50), seconds(20));
    let lasts = chance.time(Duration::from_millis(200), seconds(25));
    let after_changes = if chance.yes(0.5) { 1 + chance.below(12) as u64 } else { 0 };
    let crash = |disk, damage| Fault::Crash { node, disk, down, after_changes, damage };
    match kind {
        Kind::Crash => crash(Crash::Kept, false),
        Kind::PowerLoss => crash(Crash::Torn, false),
        Kind::DiskLoss if chance.yes(0.5) => crash(Crash::Empty, false),
        Kind::DiskLoss => crash(Crash::RolledBack, false),
        Kind::Damage => crash(Crash::Kept, true),
        Kind::CrashAll => {
            let disk = if chance.yes(0.5) { Crash::Kept } else { Crash::Torn };
            Fault::CrashAll { disk, down }
        }
        Kind::Proxy => Fault::CrashProxy { proxy: chance.below(scenario.proxies), down },
        Kind::Coordinators => {
            let every = [Crash::Kept, Crash::Torn, Crash::Empty, Crash::RolledBack];
            Fault::CrashCoordinators {
                which: chance.yes(0.5).then(|| chance.below(scenario.coordinators)),
                disk: *chance.pick(&every),
                down,
                after_changes,
            }
        }
        Kind::Configure => Fault::Configure {
            file: match chance.yes(0.3) {
                true => NewFile::Bad(Bad::draw(chance)),
                false => NewFile::Good(Settings::draw(scenario, chance)),
            },
            half: chance.yes(0.5).then(|| HalfWritten::draw(chance)),
            lasts,
        },
        Kind::Order => Fault::Order {
            wish: Wish::draw(chance),
            settings: chance.yes(0.3).then(|| Settings::draw(scenario, chance)),
            half: chance.yes(0.3).then(|| HalfWritten::draw(chance)),
            lasts,
        },
        Kind::Drain => Fault::Drain { node, down },
        Kind::Sleep => Fault::Sleep { node, down },
        Kind::Demand => Fault::Demand(node + 1),
        Kind::Stranger => {
            use Stranger::*;
            let how = *chance.pick(&[AtNode, AtNode, AtCoordinator, WrongStore, WrongCoordinator]);
            Fault::Stranger { how, node, lasts: lasts.max(seconds(5)) }
        }
        Kind::Cut => Fault::Cut {
            hosts: chance.number(),
            one_way: chance.yes(0.3),
            stall: chance.yes(0.5),
            lasts,
        },
        Kind::Links => Fault::Links {
            lose: *chance.pick(&[0.0, 0.001, 0.02, 0.1]),
            duplicate: *chance.pick(&[0.0, 0.02, 0.2]),
            reset: *chance.pick(&[0.0, 0.001, 0.01]),
            latency: chance.time(Duration::from_millis(5), seconds(1)),
            lasts,
        },
        Kind::Clock => {
            // Nodes tolerate the smaller offsets. With the largest ones a node refuses writes,
            // which is tested too.
            let most = *chance.pick(&[20_000i64, 2_000_000, 25_000_000, 3_600_000_000]);
            let by = i64::try_from(chance.below(2 * most as usize)).unwrap_or(0) - most;
            Fault::Clock { node, by_micros: by, lasts }
        }
        Kind::Store => match chance.below(4) {
            0 => Fault::StoreOutage { node: None, lasts },
            1 => Fault::StoreOutage { node: Some(node), lasts },
            2 => Fault::StoreErrors { rate: *chance.pick(&[0.01, 0.1, 0.4]), lasts },
            _ => Fault::StoreSlow { latency: chance.time(seconds(1), seconds(15)), lasts },
        },
        Kind::DiskFull => Fault::DiskFull { node, lasts },
        Kind::SyncError => Fault::SyncError { node },
        Kind::Snapshotters => Fault::Snapshotters,
    }
}
