//! Faults, and the plan of a run. The plan depends on the arguments alone and is made before anything
//! starts.

use std::{fmt, time::Duration};

use clap::ValueEnum;
use fastrand::Rng;

use crate::chance::Chance as _;

/// Kinds of faults, as in `--faults`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Kind {
    /// Kill one process or all of them with kill -9, then restart
    Kill,
    /// Stop a process with SIGSTOP, then continue it or kill it
    Stop,
    /// Cut nodes off from each other or from the proxy, in one direction or both
    Cut,
    /// Fill the disk of a node
    Disk,
    /// Make the object store hang or refuse connections
    Store,
    /// Kill a node, delete its files and restart it
    Empty,
    /// Stop a process with SIGTERM, then restart it
    Drain,
}

/// One fault. Numbers identify processes: first the nodes, then the proxy, then the coordinator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants say what their fields are")]
pub enum Fault {
    /// Kills a process with SIGKILL and restarts it after `down`.
    Kill { at: usize, down: Duration },
    /// Kills all processes with SIGKILL and restarts them after `down`.
    KillAll { down: Duration },
    /// Stops a process with SIGSTOP for `time`, then continues or kills it.
    Stop { at: usize, time: Duration, then_kill: bool },
    /// Drops traffic from one process to another, or in both directions.
    Cut { from: usize, to: usize, both: bool, time: Duration },
    /// Drops all traffic from and to one node.
    Alone { at: usize, time: Duration },
    /// Fills the disk of a node.
    Disk { at: usize, time: Duration },
    /// Makes the store unreachable.
    Store { hangs: bool, time: Duration },
    /// Kills a node with SIGKILL, deletes its files and restarts it after `down`.
    Empty { at: usize, down: Duration },
    /// Stops a process with SIGTERM and restarts it `down` after its end.
    Drain { at: usize, down: Duration },
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// A fault and its time since the start of the load.
#[derive(Debug, Clone, Copy)]
pub struct Planned {
    /// Time of the fault.
    pub at: Duration,
    /// The fault.
    pub fault: Fault,
}

/// Makes the plan for a seed: faults of these kinds on `nodes` nodes, during `load`.
#[must_use]
pub fn plan(seed: u64, kinds: &[Kind], nodes: usize, load: Duration) -> Vec<Planned> {
    let mut chance = Rng::with_seed(seed);
    let seconds = Duration::from_secs;
    let mut at = seconds(1);
    let mut plan = Vec::new();
    while at < load {
        let Some(kind) = chance.choice(kinds) else { break };
        let node = chance.usize(..nodes);
        // Now and then the fault affects the proxy or the coordinator.
        let any = if chance.yes(0.15) { nodes + chance.usize(..2) } else { node };
        let other = (node + 1 + chance.usize(..nodes)) % (nodes + 1);
        let fault = match kind {
            Kind::Kill if chance.yes(0.12) => {
                Fault::KillAll { down: chance.time(Duration::ZERO, seconds(2)) }
            }
            Kind::Kill => Fault::Kill { at: any, down: chance.time(Duration::ZERO, seconds(4)) },
            Kind::Stop => Fault::Stop {
                at: any,
                time: chance.time(seconds(1), seconds(15)),
                then_kill: chance.yes(0.25),
            },
            Kind::Cut if chance.yes(0.3) => {
                Fault::Alone { at: node, time: chance.time(seconds(1), seconds(12)) }
            }
            Kind::Cut => {
                let (from, to) = if chance.yes(0.5) { (node, other) } else { (other, node) };
                let (both, time) = (chance.yes(0.4), chance.time(seconds(1), seconds(12)));
                Fault::Cut { from, to, both, time }
            }
            Kind::Disk => Fault::Disk { at: node, time: chance.time(seconds(2), seconds(10)) },
            Kind::Store => {
                Fault::Store { hangs: chance.yes(0.5), time: chance.time(seconds(1), seconds(15)) }
            }
            Kind::Empty => Fault::Empty { at: node, down: chance.time(Duration::ZERO, seconds(2)) },
            Kind::Drain => Fault::Drain { at: any, down: chance.time(Duration::ZERO, seconds(2)) },
        };
        plan.push(Planned { at, fault });
        at += chance.time(Duration::from_millis(500), seconds(5));
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_always_gives_the_same_plan_and_another_seed_another() {
        let minute = Duration::from_secs(60);
        let of = |seed| {
            let plan = plan(seed, Kind::value_variants(), 3, minute);
            plan.iter().map(|planned| planned.fault.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(of(1), of(1));
        assert_ne!(of(1), of(2));
    }

    #[test]
    fn a_plan_has_only_faults_of_its_kinds_and_no_node_is_cut_from_itself() {
        for seed in 0..200 {
            for planned in plan(seed, &[Kind::Cut], 3, Duration::from_secs(60)) {
                match planned.fault {
                    Fault::Cut { from, to, .. } => assert!(from != to && from < 4 && to < 4),
                    Fault::Alone { at, .. } => assert!(at < 3),
                    other => panic!("{other}"),
                }
            }
        }
    }
}
