//! Decides when this node deletes old objects of the log, and in which folders.
//!
//! A sweep runs at the start, when an object gets old enough, and after a change of the nodes or of `history`. So it depends
//! neither on the age of this process nor on later writes. A node whose folders are empty sends nothing.

use std::{sync::Arc, time::Duration};

use tako_snapshot::{LogMark, Retention, SnapshotError};
use tako_types::{NodeId, PartitionId, config::Published};
use tokio::time::{Instant, sleep, sleep_until};

use super::Snapshotter;

/// Pause after a change of the configuration, in which a move ends. Also the first pause after a failure.
const SOON: Duration = Duration::from_secs(60);
/// Interval at which a node looks if it has heard the clocks of others.
const CLOCKS_EVERY: Duration = Duration::from_secs(1);

impl Snapshotter {
    /// The parts of the configuration that decide what this node may delete: the nodes, and `history`.
    fn sweep_rules(&self) -> (Vec<NodeId>, Option<Duration>) {
        let current = self.replica_client.config.current();
        (current.nodes().map(|node| node.id.clone()).collect(), self.replica_client.history())
    }

    /// Deletes old objects of the log, until it is dropped.
    pub(crate) async fn sweep(self: Arc<Self>) {
        let mut documents = self.replica_client.config.subscribe();
        let mut rules = self.sweep_rules();
        let (mut next, mut retry) = (Some(Instant::now()), SOON);
        let mut written_at: Option<Instant> = None;
        let mut history_since = Instant::now();
        loop {
            // The shortest time between two sweeps that find nothing new.
            let every = Retention::of(rules.1).every;
            let pause = tokio::select! {
                biased;
                () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {
                    next = None;
                    match self.sweep_once(history_since).await {
                        Ok(until_next) => {
                            retry = SOON;
                            // The sweep may have missed an object that was on its way.
                            let is_writing = written_at.is_some_and(|at| at.elapsed() < every);
                            until_next.or(is_writing.then_some(every)).map(|it| it.max(every))
                        }
                        Err(error) => {
                            tracing::warn!("old objects of the log were not deleted: {error}");
                            let pause = retry;
                            retry = (2 * retry).min(every);
                            Some(pause)
                        }
                    }
                }
                () = self.log.written.notified() => {
                    written_at = Some(Instant::now());
                    next.is_none().then_some(every)
                }
                changed = documents.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let before = std::mem::replace(&mut rules, self.sweep_rules());
                    if before.1 != rules.1 {
                        history_since = Instant::now();
                    }
                    (before != rules).then_some(SOON)
                }
            };
            next = next.into_iter().chain(pause.map(|pause| Instant::now() + pause)).min();
        }
    }

    /// Sweeps the folders of this node's processes, and its share of those of nodes that are gone. Returns the time until
    /// another object is old enough. `history` has had its length at least since `history_since`.
    async fn sweep_once(&self, history_since: Instant) -> Result<Option<Duration>, SnapshotError> {
        let now = loop {
            match self.replica_client.passed_micros(self.engine.clock().now_micros()) {
                0 => sleep(CLOCKS_EVERY).await,
                now => break now,
            }
        };
        let (current, me) = (self.replica_client.config.current(), self.engine.node());
        let (nodes, history) = self.sweep_rules();
        let step_interval = self.replica_client.step_interval().unwrap_or_default();
        let retention = Retention::of(history);
        // A history that was longer until lately has states whose checkpoints are an hour older.
        let is_settled = retention.every <= history_since.elapsed();
        let margin =
            if is_settled { retention } else { Retention::HOURLY }.log_margin(step_interval);
        let kept = history.unwrap_or_default() + margin;
        let before = now.saturating_sub(u64::try_from(kept.as_micros()).unwrap_or(u64::MAX));
        let is_heir = super::rendezvous(PartitionId(0), &nodes).first().copied() == Some(me);
        let mut sweep = self.snapshots.sweep_log(now, before);
        for writer in self.snapshots.log_writers().await? {
            let node = NodeId::new(writer.rsplit_once('.').map_or("", |(node, _)| node));
            if writer == self.log.writer {
                sweep.own(&writer, &self.used_marks()).await?;
            } else if node == *me || (is_heir && !nodes.contains(&node)) {
                sweep.ended(&writer, self.has_view_of(&writer, &current)).await?;
            }
        }
        let longest =
            if is_settled || retention == Retention::HOURLY { kept } else { retention.every };
        let until = |micros: u64| Duration::from_micros(micros.saturating_sub(before)).min(longest);
        // A second later, the object is surely old enough.
        Ok(sweep.oldest_micros().map(|micros| until(micros) + Duration::from_secs(1)))
    }

    /// True if flushes of this writer may follow the step of one of this node's views.
    fn has_view_of(&self, writer: &str, current: &Published) -> bool {
        let mut views = self.engine.held(current).into_iter().filter_map(|p| self.engine.view(p));
        views.any(|view| view.meta.open_log().is_some_and(|mark| mark.writer == writer))
    }

    /// The marks of this process's steps that are the newest ones, and have sections.
    fn used_marks(&self) -> Vec<LogMark> {
        let slots: Vec<_> = self.slots.lock().iter().map(|(p, slot)| (*p, slot.clone())).collect();
        let used = slots.into_iter().filter_map(|(p, slot)| {
            slot.chain
                .lock()
                .as_ref()
                .filter(|chain| self.engine.step(p) <= chain.base)?
                .used_mark()
        });
        used.collect()
    }
}
