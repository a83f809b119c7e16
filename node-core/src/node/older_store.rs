//! Handles a store that lacks steps which the node's folder knows, at the node's start.
//!
//! ```text
//! mismatch ─► refuse to start
//!          └► --accept-loss: wait until no node serves the lost steps ─► a step begins a timeline ─┐
//! the store has a later timeline ◄─────────────────────────────────────────────────────────────────┘
//!          └► drop the partition's entries ─► refill it
//! ```
//! Invariant: the partition goes back to what the store has. Journal entries that follow the lost steps are dropped too,
//! because they may depend on them, as the head of a database does on its parts.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    time::Duration,
};

use futures::{StreamExt as _, stream};
use tako_flatbuf::NodeState;
use tako_snapshot::timeline;
use tako_types::{PartitionId, StepNumber};
use tokio::time::{Instant, sleep, sleep_until};

use super::{Node, NodeError, startup::FoundAtStart};
use crate::{
    engine::{EngineError, Mismatch},
    membership::{Gossiper, PeerStatus},
    snapshotter::{StepError, rendezvous},
};

/// The subject of the damage.
pub(super) const SUBJECT: &str = "snapshots that the store lacks";
/// The two ways out.
pub(super) const CURE: &str = "Put the lost objects back from the newest copy of the store. If there is none, stop all \
     nodes and start them with --accept-loss, first those that have their disks. That may give up all writes to \
     these partitions since their last intact snapshot";
/// Partitions that are compared or given up at the same time.
const AT_ONCE: usize = 8;
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// Time that a node leaves to each replica before it, because their steps would fence each other.
const TURN: Duration = Duration::from_millis(500);
/// Time that a new folder leaves to the other replicas once they all run; see [`Node::await_other_folders`].
const NEW_FOLDER_TURN: Duration = Duration::from_secs(15);
/// Partitions that a message names.
const NAMED_MAX: usize = 8;

impl Node {
    /// Ends all mismatches, or returns the reason why the node must not start.
    pub(super) async fn resolve_mismatches(
        &self,
        found: &mut FoundAtStart,
        accept_loss: bool,
    ) -> Result<(), NodeError> {
        let engine = self.replica.engine();
        retried(|| self.compare_all()).await;
        if let Some(lacks) = self.describe_mismatches() {
            if !accept_loss {
                return Err(NodeError::OlderStore { lacks });
            }
            tracing::warn!("{lacks}; this node accepts the loss");
            self.await_stop_of_others(&lacks).await;
            self.await_other_folders(&lacks).await;
            let (begun, mut all) =
                (Instant::now(), Vec::from_iter(engine.mismatches().into_keys()));
            all.sort_by_cached_key(|p| self.turn(*p));
            let give_up = |p| async move {
                sleep_until(begun + self.turn(p)).await;
                self.give_up(p).await;
            };
            stream::iter(all).for_each_concurrent(AT_ONCE, give_up).await;
        }
        let given_up: Vec<_> = engine
            .mismatches()
            .into_iter()
            .filter_map(|(p, mismatch)| (mismatch == Mismatch::GivenUp).then_some(p))
            .collect();
        if !given_up.is_empty() {
            self.drop_entries(&given_up).await;
            found.lost.get_or_insert_with(|| "a loss in the object store was accepted".to_owned());
        }
        Ok(())
    }

    /// Makes a mismatch of each of these partitions that looks empty, but has had a step. A new folder knows no steps, so only
    /// the store's note tells. Call it after their views are open. Returns true if there is a mismatch.
    pub(super) async fn find_emptied(&self, partitions: &[PartitionId]) -> bool {
        let engine = self.replica.engine();
        let mut empty = partitions.to_vec();
        empty.retain(|p| engine.step(*p).0 == 0);
        if !empty.is_empty() {
            let stepped = retried(|| engine.snapshots().store().stepped()).await;
            for p in empty.into_iter().filter(|p| stepped.contains(p)) {
                engine.expect_step(p);
                // Its first step may have come since the view was opened.
                retried(|| engine.compare_with_store(p)).await;
            }
        }
        !engine.mismatches().is_empty()
    }

    /// Compares every known step with the store.
    pub(super) async fn compare_all(&self) -> Result<(), EngineError> {
        let engine = self.replica.engine();
        let all = stream::iter(engine.known_steps().into_keys());
        let compared = all.map(|p| engine.compare_with_store(p)).buffer_unordered(AT_ONCE);
        compared.collect::<Vec<_>>().await.into_iter().collect()
    }

    /// Names the partitions of which the store lacks something; `None` if there is none.
    pub(super) fn describe_mismatches(&self) -> Option<String> {
        let engine = self.replica.engine();
        let mut all = engine.mismatches();
        all.retain(|_, mismatch| *mismatch != Mismatch::GivenUp);
        let (first, mismatch) = all.first_key_value()?;
        let snapshots = engine.snapshots();
        let (url, partitions) =
            (snapshots.store().url(), named(&all.keys().copied().collect::<Vec<_>>()));
        Some(match mismatch {
            Mismatch::Damaged { manifest } => format!(
                "the object store {url} has lost objects of {partitions} (the manifest {} is damaged)",
                snapshots.manifest_name(*first, *manifest)
            ),
            _ => format!(
                "the object store {url} is an older copy, or has lost objects, of {partitions} (in partition {first}, {mismatch})"
            ),
        })
    }

    /// Waits until no other node serves steps that the store lacks. Its answers would bring lost values back. And it
    /// may have the right store, while this node was given a wrong one.
    async fn await_stop_of_others(&self, lacks: &str) {
        let (engine, client) = (self.replica.engine(), self.serving.replica_client());
        Gossiper::new(self.serving.clone()).round().await;
        loop {
            let (known, mismatches) = (engine.known_steps(), engine.mismatches());
            let serves_lost = |peer: &PeerStatus| {
                let has_lost = |(p, mismatch): (&PartitionId, &Mismatch)| {
                    let found = match mismatch {
                        Mismatch::Lacks { found, .. } => *found,
                        Mismatch::Torn | Mismatch::Damaged { .. } => StepNumber(0),
                        Mismatch::GivenUp => return false,
                    };
                    peer.partitions.get(p).zip(known.get(p)).is_some_and(|(theirs, own)| {
                        found < theirs.step && timeline(theirs.step) <= timeline(own.step)
                    })
                };
                matches!(peer.state, NodeState::Serving | NodeState::Draining)
                    && peer.is_live()
                    && mismatches.iter().any(has_lost)
            };
            let current = self.config.current();
            let serving: Vec<_> = current
                .nodes()
                .filter(|node| client.membership.with(&node.id, serves_lost) == Some(true))
                .map(|node| node.id.as_str())
                .collect();
            if serving.is_empty() {
                return engine.findings().mended(SUBJECT);
            }
            let (me, others) = (engine.node(), serving.join(", "));
            let text = format!("{lacks}. {me} accepts the loss as soon as you stop {others}");
            engine.findings().damage(SUBJECT, text);
            sleep(AGAIN_AFTER).await;
            for (p, mismatch) in mismatches {
                // The others may serve because they have skipped it.
                if matches!(mismatch, Mismatch::Damaged { .. }) {
                    retried(|| engine.compare_with_store(p)).await;
                }
            }
        }
    }

    /// Lets a new folder wait until all other replicas have had their turn with the damaged manifests. Only an old folder
    /// can tell that such a manifest added no step, and so keep the writes that this node would give up.
    async fn await_other_folders(&self, lacks: &str) {
        if self.left_to_others().is_empty() {
            return;
        }
        let (engine, client) = (self.replica.engine(), self.serving.replica_client());
        let (me, mut all_run_since) = (engine.node(), Instant::now());
        while all_run_since.elapsed() < NEW_FOLDER_TURN {
            sleep(AGAIN_AFTER).await;
            for p in self.left_to_others() {
                retried(|| engine.compare_with_store(p)).await;
            }
            let current = self.config.current();
            let absent: BTreeSet<_> = self
                .left_to_others()
                .into_iter()
                .flat_map(|p| &current.placement(p).holders)
                .filter(|id| {
                    *id != me && client.membership.with(id, PeerStatus::is_live) != Some(true)
                })
                .map(|id| id.as_str())
                .collect();
            if !absent.is_empty() {
                all_run_since = Instant::now();
                let others = Vec::from_iter(absent).join(", ");
                let text = format!(
                    "{lacks}. {me} has an empty disk, and would give up writes that other nodes may keep. So it waits \
                     until you start {others} with --accept-loss, on an empty disk where the old one is lost"
                );
                engine.findings().damage(SUBJECT, text);
            }
        }
        engine.findings().mended(SUBJECT);
    }

    /// The partitions with a damaged manifest, of which this folder has seen no step.
    fn left_to_others(&self) -> Vec<PartitionId> {
        let mut all = self.replica.engine().mismatches();
        all.retain(|p, it| matches!(it, Mismatch::Damaged { .. }) && !self.has_seen_step(*p));
        all.into_keys().collect()
    }

    /// Returns when the store has begun a later timeline of the partition, or has its steps again.
    async fn give_up(&self, p: PartitionId) {
        while let Err(error) = self.begin_timeline(p).await {
            tracing::warn!(partition = p.0, "cannot accept the loss yet: {error}");
            sleep(AGAIN_AFTER + self.turn(p)).await;
        }
    }

    /// The time that this node leaves to the replicas before it.
    fn turn(&self, p: PartitionId) -> Duration {
        let (current, me) = (self.config.current(), self.replica.engine().node());
        let before =
            rendezvous(p, &current.placement(p).holders).into_iter().take_while(|it| *it != me);
        TURN * u32::try_from(before.count()).unwrap_or(u32::MAX)
    }

    async fn begin_timeline(&self, p: PartitionId) -> Result<(), StepError> {
        let engine = self.replica.engine();
        engine.compare_with_store(p).await?;
        match engine.mismatches().get(&p) {
            None | Some(Mismatch::GivenUp) => return Ok(()),
            Some(Mismatch::Torn) => engine.snapshots().step_back(p).await?,
            Some(Mismatch::Damaged { manifest }) => {
                if self.skip_manifest(p, *manifest).await? {
                    return Ok(());
                }
            }
            Some(Mismatch::Lacks { .. }) => {}
        }
        self.snapshotter.forget(p).await;
        engine.set_giving_up(p, true);
        let stepped = self.snapshotter.step_here(p).await;
        engine.set_giving_up(p, false);
        stepped.map(drop)
    }

    /// Goes back to the manifest before a damaged one. Returns true if that needs no new timeline: a manifest of a backup or
    /// a compaction adds no step, so the journals still continue the one before it.
    async fn skip_manifest(&self, p: PartitionId, manifest: u64) -> Result<bool, StepError> {
        let engine = self.replica.engine();
        engine.snapshots().step_back(p).await?;
        engine.findings().loss(format!(
            "--accept-loss gave up the damaged manifest {}; verify the newest backup, which may have needed it",
            engine.snapshots().manifest_name(p, manifest)
        ));
        // A new folder cannot tell what the manifest has added.
        if !self.has_seen_step(p) {
            return Ok(false);
        }
        engine.compare_with_store(p).await?;
        Ok(matches!(engine.mismatches().get(&p), None | Some(Mismatch::GivenUp)))
    }

    /// False for a new folder, which at most expects a step.
    fn has_seen_step(&self, p: PartitionId) -> bool {
        self.replica.engine().known_steps().get(&p).is_some_and(|known| 0 < known.manifest)
    }

    /// Drops the entries of partitions that were given up, for all later starts too, and marks them for a refill. If this
    /// node was cut off, some of them may be writes of the new timeline.
    async fn drop_entries(&self, given_up: &[PartitionId]) {
        let engine = self.replica.engine();
        let kept = match self.folder.keep_journal(engine.journal(), "given-up") {
            Ok(kept) => format!("this node's journal is kept at {kept}"),
            Err(error) => format!("this node's journal could not be kept: {error}"),
        };
        let (upto, current) = (engine.applied_lsn(), self.config.current());
        let marks: BTreeMap<_, _> = given_up.iter().map(|p| (*p, upto)).collect();
        self.keep(|identity| {
            if std::mem::take(&mut identity.recovered) {
                identity.refilled = current.partitions().collect();
            }
            identity.refilled.retain(|p| !marks.contains_key(p));
            identity.steps.retain(|p, _| !marks.contains_key(p));
            identity.left.extend(marks.clone());
        })
        .await;
        given_up.iter().for_each(|p| engine.drop_given_up(*p, upto));
        engine.findings().loss(format!(
            "the object store had lost snapshots of {}, and --accept-loss gave up all writes to them that it lacked; \
             verify the backups, which may have needed them; {kept}",
            named(given_up)
        ));
    }
}

/// Repeats a comparison until the store answers.
async fn retried<T, E: Display, F: Future<Output = Result<T, E>>>(compare: impl Fn() -> F) -> T {
    loop {
        match compare().await {
            Ok(found) => return found,
            Err(error) => {
                tracing::warn!("cannot compare the store with this folder, trying again: {error}")
            }
        }
        sleep(AGAIN_AFTER).await;
    }
}

/// Names partitions in a message.
pub(super) fn named(partitions: &[PartitionId]) -> String {
    let first: Vec<_> = partitions.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    match partitions.len() {
        1 => format!("partition {}", first.concat()),
        ..=NAMED_MAX => format!("partitions {}", first.join(", ")),
        count => format!("partitions {} and {} more", first.join(", "), count - NAMED_MAX),
    }
}
