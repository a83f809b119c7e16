//! Saves the steps that a running node has seen, and notices if the store loses them.
//!
//! Each step checks its own partition. At rest, the node sends one GET in each interval. It asks in turn for the newest of
//! all its steps, which any older copy of the store lacks, and for the step of the next partition. Once a minute, it asks
//! for a folder of the log instead.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tako_snapshot::SnapshotError;
use tako_types::PartitionId;
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    Node, NodeError,
    older_store::{CURE, SUBJECT, named},
};
use crate::engine::{EngineError, Mismatch, View};

/// Interval at which new steps are saved in the identity, and mismatches are reported.
const SAVE_EVERY: Duration = Duration::from_secs(1);
/// Interval of requests to the store. They cost a node $0.10 a month at S3.
const ASK_EVERY: Duration = Duration::from_secs(10);
/// Seconds for which a lost folder of the log waits for steps. If they take longer, a later check finds it again.
const RENEW_LOOKS: usize = 300;
/// One of so many requests is for the log.
const LOG_EVERY: usize = 6;
/// Partitions that are checked in each interval if the store is a folder.
const FOLDER_PARTITIONS: usize = 64;
/// The subject of the damage if the store has no cluster id.
const NO_ID: &str = "the store's cluster id";

impl Node {
    /// Runs until the shutdown. Call it when the start has resolved all mismatches.
    pub(super) async fn watch_steps(self: Arc<Self>) {
        let all = futures::future::join3(self.save_steps(), self.ask_store(), self.report());
        self.background.run_until_cancelled(all).await;
    }

    async fn save_steps(&self) {
        let mut saved = self.identity.held().await.steps;
        loop {
            sleep(SAVE_EVERY).await;
            let steps = self.replica.engine().known_steps();
            // The watch of the disk reports a failure.
            if steps != saved && self.identity.change(|it| it.steps = steps.clone()).await.is_ok() {
                saved = steps;
            }
        }
    }

    async fn report(&self) {
        let engine = self.replica.engine();
        loop {
            engine.mismatch_found().await;
            let mut given_up = engine.mismatches();
            given_up.retain(|_, mismatch| *mismatch == Mismatch::GivenUp);
            if !given_up.is_empty() {
                let partitions = named(&given_up.into_keys().collect::<Vec<_>>());
                let reason =
                    format!("another node has accepted the loss of snapshots of {partitions}");
                return self.end_with(NodeError::Restart { reason });
            }
            if let Some(lacks) = self.describe_mismatches() {
                engine.findings().damage(SUBJECT, format!("{lacks}; they take no writes. {CURE}"));
            }
            sleep(SAVE_EVERY).await;
            if engine.mismatches().is_empty() {
                // Flushes may have gone to the other copy. The journals still have their writes.
                for p in self.replica.held() {
                    engine.doubt_log(p);
                }
                engine.findings().mended(SUBJECT);
            }
        }
    }

    async fn ask_store(&self) {
        let engine = self.replica.engine();
        // Replicas begin at different partitions.
        let first = xxh3_64(engine.node().as_str().as_bytes()) as usize >> 1;
        let mut compared = Vec::new();
        for round in first.. {
            sleep(ASK_EVERY).await;
            if let Err(error) = self.ask_once(round, &mut compared).await {
                // The watch of the store reports one that does not answer.
                tracing::debug!("the store was not compared with the known steps: {error}");
            }
        }
    }

    /// `compared` has the partitions with a mismatch after the last comparison of all.
    async fn ask_once(
        &self,
        round: usize,
        compared: &mut Vec<PartitionId>,
    ) -> Result<(), EngineError> {
        let engine = self.replica.engine();
        let mismatched = || engine.mismatches().into_keys().collect::<Vec<_>>();
        if let Some(p) = mismatched().first() {
            engine.compare_with_store(*p).await?;
        }
        let asked = self.ask_in_turn(round).await.and(self.look_for_tables().await);
        // One partition that is lost or back is a sign that others are too.
        if mismatched() != *compared {
            self.compare_all().await?;
            self.look_for_cluster_id().await;
            *compared = mismatched();
        }
        asked
    }

    async fn ask_in_turn(&self, round: usize) -> Result<(), EngineError> {
        let engine = self.replica.engine();
        let mut steps: Vec<_> = engine.known_steps().into_iter().collect();
        steps.retain(|(_, known)| 0 < known.manifest);
        if engine.snapshots().store().is_local() {
            // Requests to a folder cost nothing.
            self.look_for_cluster_id().await;
            let first = round % steps.len().max(1) * FOLDER_PARTITIONS;
            for (p, _) in steps
                .iter()
                .cycle()
                .skip(first % steps.len().max(1))
                .take(steps.len().min(FOLDER_PARTITIONS))
            {
                engine.check_store(*p).await?;
            }
            if let Some((p, _)) = steps.get(round % steps.len().max(1)) {
                engine.check_newest_manifest(*p).await;
            }
            return self.look_for_log(round).await;
        }
        let next = match round % LOG_EVERY {
            0 | 2 | 4 => {
                steps.iter().max_by_key(|(p, known)| (self.step_micros(*p), known.highest))
            }
            5 => return self.look_for_log(round / LOG_EVERY).await,
            odd => steps.get((round / LOG_EVERY * 2 + odd / 2) % (steps.len() + 1)),
        };
        match next {
            Some((p, _)) => engine.check_store(*p).await?,
            None => self.look_for_cluster_id().await,
        }
        Ok(())
    }

    /// Reports the partitions of which reads have missed a table, for as long as it is missing.
    async fn look_for_tables(&self) -> Result<(), EngineError> {
        let engine = self.replica.engine();
        for p in engine.suspects() {
            let subject = format!("tables of partition {p}");
            if engine.lacks_tables(p).await? {
                let cure = "Put it back from a replica of the bucket or an older version, or restore a backup";
                let text = format!(
                    "the object store lacks a table of partition {p}, so reads of its keys fail. {cure}"
                );
                engine.findings().damage(&subject, text);
            } else {
                engine.findings().mended(&subject);
            }
        }
        Ok(())
    }

    /// Checks one of this node's folders in the log. No sweep deletes a folder that a newest step names. If it is gone,
    /// steps store the flushed writes again, from the journals.
    async fn look_for_log(&self, turn: usize) -> Result<(), EngineError> {
        let (engine, held) = (self.replica.engine(), self.replica.held());
        let own_writer = |view: &View| {
            let writer = &view.meta.open_log()?.writer;
            (writer.rsplit_once('.')?.0 == engine.node().as_str()).then(|| writer.clone())
        };
        let open = held.iter().filter(|p| engine.may_flush(**p));
        let named: BTreeMap<_, _> =
            open.filter_map(|p| Some((own_writer(&*engine.view(*p)?)?, *p))).collect();
        let Some((writer, &p)) = named.iter().nth(turn % named.len().max(1)) else { return Ok(()) };
        let missing = engine.snapshots().missing_log_folder(writer).await;
        let Some(missing) =
            missing.map_err(|source| EngineError::Snapshot { partition: p, source })?
        else {
            return Ok(());
        };
        // An older copy of the store lacks it too, and no step must go there. And this node's view may be hours behind.
        self.compare_all().await?;
        if !engine.mismatches().is_empty()
            || own_writer(&*engine.newest_view(p).await?).as_ref() != Some(writer)
        {
            return Ok(());
        }
        let cause = "Check the bucket's lifecycle rules";
        if self.serving.replica_client().history().is_some() {
            engine.findings().loss(format!(
                "{missing}; the present values are safe, but their history is lost unless you put log/ back. {cause}"
            ));
            self.restart_history().await;
        } else {
            tracing::error!("{missing}; new snapshots store their writes again. {cause}");
        }
        self.renew_folder(writer)
            .await
            .map_err(|source| EngineError::Snapshot { partition: p, source })
    }

    /// Creates a lost folder again, as soon as steps have all that was flushed. Until then, readers must see the gap.
    async fn renew_folder(&self, writer: &str) -> Result<(), SnapshotError> {
        let engine = self.replica.engine();
        let mut waiting: Vec<_> =
            self.replica.held().into_iter().map(|p| (p, engine.step(p))).collect();
        waiting.iter().for_each(|(p, _)| engine.doubt_log(*p));
        for _ in 0..RENEW_LOOKS {
            // A flush takes only writes that all replicas have.
            waiting.retain(|(p, step)| {
                engine.step(*p) == *step && 0 < engine.partition_status(*p).uncovered
            });
            if waiting.is_empty() {
                return engine.snapshots().begin_log(writer).await;
            }
            sleep(SAVE_EVERY).await;
        }
        Ok(())
    }

    /// The time of the view's step, or else of its newest record.
    fn step_micros(&self, p: PartitionId) -> u64 {
        let Some(view) = self.replica.engine().view(p) else { return 0 };
        view.meta.log.as_ref().map_or(view.meta.highest.micros, |mark| mark.micros)
    }

    async fn look_for_cluster_id(&self) {
        let engine = self.replica.engine();
        let store = engine.snapshots().store();
        match store.cluster_id(None).await {
            Ok(Some(found)) if found == self.identity.cluster() => engine.findings().mended(NO_ID),
            Ok(_) => {
                let lacks = format!("the object store {} lacks this cluster's id", store.url());
                let cure =
                    "Put its objects back, or stop all nodes and start them with --accept-loss";
                engine
                    .findings()
                    .damage(NO_ID, format!("{lacks}, so it was emptied or replaced. {cure}"));
            }
            Err(_) => {}
        }
    }
}
