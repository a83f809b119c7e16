//! Warnings about settings that are allowed but unwise. `tako check` shows them, and the
//! coordinator logs them.
//!
//! Pure. Invalid settings are handled in `validate.rs`, and zones of single partitions in
//! `tako-ring`.

use std::collections::BTreeSet;

use super::{Config, Consistency, Deployment, Durability, Quorum};

impl Config {
    /// Warnings for the operator about this configuration; empty if there are none.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let mut out = Vec::new();
        if let Some(target) = &self.target {
            out.push(format!(
                "target_deployment: writes go to `{target}` as well, until it becomes the \
                 active_deployment or is no longer the target"
            ));
        }
        match self.cluster.durability {
            Durability::Fsync => {}
            Durability::Os => out.push(
                "durability: os: acknowledged writes may be lost when machines lose power".into(),
            ),
            Durability::None => {
                out.push("durability: none: acknowledged writes may be lost with a process".into());
            }
        }
        let interval = self.cluster.snapshot.interval;
        if self.cluster.step_interval.is_some_and(|time| !time.is_zero() && time <= interval) {
            out.push("step_interval: it is not above snapshot.interval, so the log is off".into());
        }
        for (name, window) in
            [("history", self.cluster.history), ("segment_history", self.cluster.segment_history)]
        {
            if let Some(seconds) = window.map(|it| it.as_secs()).filter(|it| (1..=100).contains(it))
            {
                out.push(format!(
                    "{name}: it keeps only {seconds} seconds; write {seconds}d for days"
                ));
            }
        }
        match &self.cluster.store {
            None => out.push(
                "store: there is none; each process must be given one on its command line".into(),
            ),
            Some(store) if store.url.starts_with("memory:") => {
                out.push("store.url: a store in memory is gone when its process ends".into());
            }
            Some(store) if store.secret_access_key.is_some() => out.push(
                "store.secret_access_key: whoever can read GET /configuration can read it; leave \
                 it out and set AWS_SECRET_ACCESS_KEY for each process instead"
                    .into(),
            ),
            Some(_) => {}
        }
        for deployment in std::iter::once(self.active_deployment()).chain(self.target_deployment())
        {
            let path = format!("deployments.{}", deployment.name);
            replication(deployment, &path, &mut out);
            zones(deployment, &path, &mut out);
        }
        let active = self.active_deployment();
        if self.cluster.auto_replace.is_some()
            && matches!(active.consistency, Consistency::One | Consistency::All)
        {
            out.push(
                "auto_replace: it replaces nodes only with consistency: quorum or available".into(),
            );
        }
        let sleeps = self.cluster.autoscale.as_ref().is_some_and(|rule| rule.sleep_after.is_some());
        if sleeps && active.automatic.copies.is_none() {
            out.push("autoscale.sleep_after: only a layout with `buckets: join` sleeps".into());
        }
        out
    }
}

/// The smallest and the largest number of replicas that a partition can have.
fn replicas(deployment: &Deployment) -> (usize, usize) {
    if let Some(copies) = deployment.automatic.copies {
        return (copies, copies);
    }
    let mut sizes: Vec<usize> = deployment.buckets.iter().map(|b| b.nodes.len()).collect();
    sizes.sort_unstable();
    let k = deployment.buckets_per_key;
    (sizes.iter().take(k).sum(), sizes.iter().rev().take(k).sum())
}

fn replication(deployment: &Deployment, path: &str, out: &mut Vec<String>) {
    let (least, most) = replicas(deployment);
    if least == 1 {
        out.push(format!(
            "{path}: some keys are on a single node: no redundancy beyond the object store, and \
             no service without that node"
        ));
    }
    match deployment.consistency {
        Consistency::Quorum if least <= 2 && 2 <= most => out.push(format!(
            "{path}: with 2 replicas at quorum there are no writes while a node is down (W = 2)"
        )),
        Consistency::All if 2 <= most => out.push(format!(
            "{path}.consistency: all: there are no writes while any replica is down"
        )),
        Consistency::One if 2 <= most => out.push(format!(
            "{path}.consistency: one: a read may miss the last write, and a write that one node \
             acknowledged may be lost with that node; conditional writes are not safe"
        )),
        Consistency::Available if 2 <= most => out.push(format!(
            "{path}.consistency: available: without a majority, a read may miss the last writes, and \
             a write may be lost with the one node that acknowledged it"
        )),
        _ => {}
    }
}

fn zones(deployment: &Deployment, path: &str, out: &mut Vec<String>) {
    let zones: BTreeSet<&str> = deployment.nodes().filter_map(|n| n.zone.as_deref()).collect();
    if zones.is_empty() {
        return;
    }
    let without: Vec<_> =
        deployment.nodes().filter(|n| n.zone.is_none()).map(|n| n.id.as_str()).collect();
    if !without.is_empty() {
        out.push(format!("{path}: no zone is given for {}", without.join(", ")));
    }
    let (least, _) = replicas(deployment);
    let w = Quorum::of(Consistency::Quorum, least).w;
    if 1 < least && w <= least.div_ceil(zones.len()) {
        out.push(format!(
            "{path}: {} zone(s) are too few for the replicas: losing one may stop writes",
            zones.len()
        ));
    }
    for bucket in &deployment.buckets {
        for zone in &zones {
            let here = bucket.nodes.iter().filter(|n| n.zone.as_deref() == Some(*zone)).count();
            if 1 < here && w <= here {
                out.push(format!(
                    "{path}.buckets.{}: {here} of its nodes are in the zone `{zone}`; with that \
                     zone down its keys take no writes",
                    bucket.name
                ));
            }
        }
    }
}
