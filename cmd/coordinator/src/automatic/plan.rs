//! Decides if an automatic move may begin, and if a running one must be given up. Pure.
//!
//! Invariants:
//! - Failed nodes are removed only if enough others serve and take writes, as for `tako ctl safe-to-stop`.
//! - A move begins only if the nodes that answer are enough to end it.
//! - No new node delays a replacement that is possible without it for more than a few seconds.
//! - No request depends on a new node before it serves, and most other nodes hear it.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tako_flatbuf::NodeState;
use tako_types::{
    NodeId,
    config::{Config, Migration, Phase, Published, ReplicaSet},
};

use super::{
    layout::{self, Changes},
    roster::Roster,
};
use crate::{
    Standings,
    safe::{names, verdict},
};

/// Longest time for new nodes to start.
const JOIN_MAX: Duration = Duration::from_secs(45);
/// Time after which a move no longer waits for new nodes that give no sign of life.
const ABSENT_MAX: Duration = Duration::from_secs(5);

/// The first configuration of a move with all `changes` or, failing that, with fewer.
///
/// # Errors
/// The reason why no move is possible, for operators.
pub(crate) fn plan(
    in_force: &Published,
    standings: &Standings,
    changes: &Changes,
) -> Result<Published, String> {
    let none = BTreeSet::new;
    let staying = Changes { leaving: none(), ..changes.clone() };
    let growing = Changes { silent: none(), ..staying.clone() };
    let mut reason = None;
    for changes in [changes, &staying, &growing] {
        let Some(config) = layout::begin(in_force, changes) else { continue };
        match checked(in_force, standings, &config, &changes.silent) {
            Ok(begun) => return Ok(begun),
            Err(why) => reason = reason.or(Some(why)),
        }
    }
    Err(reason.unwrap_or_else(|| {
        format!(
            "no other node can take the place of {}",
            names(changes.silent.union(&changes.leaving))
        )
    }))
}

fn checked(
    in_force: &Published,
    standings: &Standings,
    config: &Config,
    silent: &BTreeSet<NodeId>,
) -> Result<Published, String> {
    let config = config.checked().map_err(|error| error.to_string())?;
    // One node without the store must not prevent healing. If all lack it, the move only waits.
    let mut own = standings.clone();
    own.values_mut().for_each(|it| it.store_fault = None);
    if let Some(why) = verdict(in_force, &own, silent).against.first() {
        return Err(format!("it is not safe to replace {}: {why}", names(silent)));
    }
    let other = config.target.clone().unwrap_or_default();
    let migration = Migration { phase: Phase::Join, other: other.clone(), barrier: Vec::new() };
    let number = in_force.epoch.number.saturating_add(1);
    let begun =
        tako_ring::publish_migration(Arc::new(config), number, Some(migration), Some(in_force))
            .map_err(|error| error.to_string())?;
    let serves = |id: &&NodeId| {
        in_force.node(id).is_none()
            || standings
                .get(*id)
                .is_some_and(|it| it.state == NodeState::Serving && it.disk_fault.is_none())
    };
    for p in begun.partitions() {
        let old = &in_force.placement(p).read;
        let Some(new) = begun.set_in(&other, p).filter(|new| !new.is_like(old)) else { continue };
        let of_old = old.quorum.covering().max(old.quorum.n - old.quorum.r + 1);
        for (set, needed) in [(old, of_old), (&new, new.quorum.w.max(new.quorum.r))] {
            if set.nodes.iter().filter(serves).count() < needed {
                return Err(format!(
                    "a move of partition {p} needs {needed} serving nodes of {}{}",
                    names(&set.nodes),
                    cure(in_force, standings, &set.nodes)
                ));
            }
        }
    }
    Ok(begun)
}

/// The advice for a replica set that lacks joined nodes; otherwise empty.
fn cure(in_force: &Published, standings: &Standings, set: &[NodeId]) -> String {
    let is_lost = |id: &&NodeId| in_force.token_of(id).is_some() && !standings.contains_key(*id);
    match names(set.iter().filter(is_lost)) {
        lost if lost.is_empty() => lost,
        lost => format!(
            "; start {lost} again, or if its disk is lost, a new node with --join and --accept-loss, which \
             may lose recent writes"
        ),
    }
}

/// The way in which a running automatic move continues.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Course {
    /// By the usual rules.
    Finish,
    /// Not before these new nodes are ready.
    Wait(Vec<NodeId>),
    /// Back to the old layout, because of these nodes.
    Abort(Vec<NodeId>),
    /// The same for new nodes that run, with the reason that each of them is told.
    Reject(Vec<(NodeId, String)>),
}

/// Judges the running move, whose phase has `lasted` so long.
pub(crate) fn course(in_force: &Published, roster: &Roster, lasted: Duration) -> Course {
    let (Some(migration), Some(target)) =
        (&in_force.migration, in_force.config.target_deployment())
    else {
        return Course::Finish;
    };
    let (active, sighting) = (in_force.config.active_deployment(), &roster.sighting);
    let is_absent = |id: &NodeId| {
        ABSENT_MAX <= lasted && sighting.is_unreachable(id) && !roster.is_reporting(id)
    };
    let lacks =
        |set: &ReplicaSet| set.nodes.iter().filter(|id| !is_absent(id)).count() < set.quorum.w;
    let lacking =
        |name: &str| in_force.partitions().filter_map(|p| in_force.set_in(name, p)).find(lacks);
    let absent = |set: ReplicaSet| set.nodes.into_iter().filter(is_absent).collect();
    match (migration.phase, lacking(&active.name), lacking(&target.name)) {
        (Phase::Join, Some(set), _) | (Phase::Join | Phase::WriteBoth, None, Some(set)) => {
            Course::Abort(absent(set))
        }
        (Phase::Join, None, None) => {
            let new =
                target.nodes().map(|node| node.id.clone()).filter(|id| active.node(id).is_none());
            let unready: Vec<NodeId> = new.filter(|id| !sighting.is_ready(id)).collect();
            let absent: Vec<NodeId> = unready.iter().filter(|id| is_absent(id)).cloned().collect();
            match () {
                () if !absent.is_empty() => Course::Abort(absent),
                () if unready.is_empty() => Course::Finish,
                () => match rejected(in_force, roster, &unready, lasted) {
                    rejected if rejected.is_empty() => Course::Wait(unready),
                    rejected => Course::Reject(rejected),
                },
            }
        }
        _ => Course::Finish,
    }
}

/// Those of the new nodes that are not ready for which the move waits no longer, with the reason.
fn rejected(
    in_force: &Published,
    roster: &Roster,
    unready: &[NodeId],
    lasted: Duration,
) -> Vec<(NodeId, String)> {
    if lasted < ABSENT_MAX {
        return Vec::new();
    }
    let failed = Changes { silent: roster.failed(in_force), ..Changes::default() };
    // A new node is worth the wait if no other one can take the place of a failed one.
    let delays_healing = !failed.silent.is_empty() && layout::begin(in_force, &failed).is_some();
    let reason = |id: &NodeId| {
        let is_unheard = roster.sighting.was_never_heard(id);
        let is_hopeless = is_unheard && roster.has_listened(id, ABSENT_MAX);
        if !is_hopeless && !delays_healing && lasted < JOIN_MAX {
            return None;
        }
        let address = in_force.node(id)?.rpc_address();
        let why = match () {
            () if is_unheard => format!(
                "{id} was not reached at {address}; check its --advertise and --rpc-port, and the firewalls"
            ),
            () if delays_healing => {
                format!("{id} was not ready when {} had to be replaced", names(&failed.silent))
            }
            () => format!("{id} was not ready within {JOIN_MAX:?}; see its log"),
        };
        Some((id.clone(), why))
    };
    unready.iter().filter_map(reason).collect()
}
