//! Bit rot in the store and in journals, and the findings of background healing.
//!
//! Invariants: healing reports only damage that was made here, because nothing else in the
//! simulation damages stored data. If some replica has an intact copy of a rotten record, healing
//! repairs the record within a few rounds, also in the store. A journal file that rots while its
//! node runs is one more way to lose state: the node is at risk until the file is gone. Not here:
//! journals damaged between two processes (`disk.rs`), which the next start must detect.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use tako_flatbuf::{Record, Request, StepAnnouncement};
use tako_node_core::node::Node;
use tako_snapshot::{SnapshotError, StepInput, StepRow};
use tako_types::{PartitionId, RecordStat, StepNumber, StoredKey, Version};
use tokio::time::{Instant, sleep};

use super::World;
use crate::{
    chance::Chance,
    load::{KeyUse, stored},
};

/// Part of the finding that reports a healed record, as `node-core/src/healing/pass.rs` writes it.
const HEALED: &str = "healed by a replica's intact one";
/// Part of every finding about a journal.
const JOURNAL: &str = "journal";
/// Longest wait until a node has a complete journal file.
const COMPLETE_MAX: Duration = Duration::from_secs(20);
/// Times that the step with a rotten record is tried again.
const TRIES: u32 = 20;
/// Number of healing rounds within which a record must be healed.
const ROUNDS_MAX: u32 = 3;
/// Extra time for the healing, because nodes open views and partitions change their turns meanwhile.
const MORE: Duration = Duration::from_secs(60);

/// The damage that the healers must find, and their findings so far.
#[derive(Debug, Default)]
pub(super) struct Healing {
    /// Findings, each once, with the node that reported them.
    findings: BTreeSet<(String, String)>,
    /// Key of the rotten record, as findings name it.
    rotten: Option<String>,
    /// Partition of the rotten record, and the step that brought it to the store.
    rotten_at: Option<(PartitionId, StepNumber)>,
    /// Nodes that had a rotten journal file.
    rotten_journals: BTreeSet<String>,
    /// Highest number of records that one report of a node counted, by node.
    records: BTreeMap<String, u64>,
}

impl Healing {
    /// Adds the report of a node's healer.
    pub(super) fn note(&mut self, id: &str, node: &Node) {
        let report = node.healer.report();
        let records: u64 = report.partitions.iter().map(|row| row.records).sum();
        let most = self.records.entry(id.to_owned()).or_default();
        *most = records.max(*most);
        self.findings
            .extend(node.healer.all_findings().into_iter().map(|text| (id.to_owned(), text)));
    }

    fn is_healed(&self) -> bool {
        self.findings.iter().any(|(_, text)| self.is_of_rotten(text) && text.contains(HEALED))
    }

    fn is_of_rotten(&self, text: &str) -> bool {
        self.rotten.as_ref().is_some_and(|named| text.contains(named.as_str()))
    }
}

impl World {
    /// Adds the reports of all running healers.
    fn hear(&self) {
        let nodes = self.nodes();
        let mut healing = self.inner.healing.lock();
        for (id, node) in nodes {
            healing.note(&id, &node);
        }
    }

    /// Number of records that healing read, and its findings about data that nobody damaged.
    #[must_use]
    pub fn healed(&self) -> (usize, Vec<String>) {
        self.hear();
        let healing = self.inner.healing.lock();
        let strange = healing.findings.iter().filter(|(id, text)| {
            let is_of_journal = healing.rotten_journals.contains(id) && text.contains(JOURNAL);
            !is_of_journal && !healing.is_of_rotten(text)
        });
        let wrong = strange.map(|(id, text)| format!("{id} found by healing: {text}")).collect();
        let records: u64 = healing.records.values().sum();
        (usize::try_from(records).unwrap_or(usize::MAX), wrong)
    }

    /// Makes one record rot in the store while replicas have intact copies, and waits until it is
    /// healed. Does nothing in runs without frequent healing. The cluster must be quiet.
    ///
    /// # Errors
    /// The record could not be made to rot, or was not healed in time.
    pub async fn rot_and_heal(&self, keys: &[KeyUse], chance: &Chance) -> Result<(), String> {
        let Some(interval) = self.inner.scenario.healing else { return Ok(()) };
        let mut chance = chance.part("rot");
        let Some((p, key, record)) = self.some_record(keys, &mut chance).await else {
            self.inner.counts.add("nothing there to rot");
            return Ok(());
        };
        self.inner.healing.lock().rotten = Some(format!("{:016x}", key.digest()));
        let step = self.commit_rotten(p, &key, &record, &mut chance).await?;
        self.inner.healing.lock().rotten_at = Some((p, step));
        self.inner.counts.add("record rotted in the store");
        let within = interval * ROUNDS_MAX + MORE;
        let until = Instant::now() + within;
        loop {
            self.hear();
            if self.inner.healing.lock().is_healed() {
                self.inner.counts.add("record healed");
                return Ok(());
            }
            if until < Instant::now() {
                let found: Vec<_> = self.inner.healing.lock().findings.iter().cloned().collect();
                return Err(format!(
                    "a record of partition {p} that rotted in the store was not healed within \
                     {within:?}; found: {found:?}"
                ));
            }
            sleep(Duration::from_millis(500)).await;
        }
    }

    /// Partition of the rotten record, and the step that brought it to the store, if there is one.
    #[must_use]
    pub fn rotten_at(&self) -> Option<(PartitionId, StepNumber)> {
        self.inner.healing.lock().rotten_at
    }

    /// Waits until node `n` has a complete journal file, and flips a bit in it. Does nothing if too many
    /// replicas are at risk.
    pub(super) fn rot_journal(&self, n: usize) {
        let world = self.clone();
        self.inner.tasks.spawn(async move {
            let until = Instant::now() + COMPLETE_MAX;
            while Instant::now() < until && !world.inner.over.is_cancelled() {
                if !world.may_lose_state(n) {
                    return world.inner.counts.add("fault passed over: too many replicas at risk");
                }
                let rotten = {
                    let mut machines = world.inner.machines.lock();
                    let machine = &mut machines[n];
                    let runs = machine.running.as_ref().is_some_and(|it| it.node.is_some());
                    let disk = machine.disk.clone();
                    let sound = runs && !machine.failing && !disk.is_dead();
                    let rotten = sound.then(|| disk.rot(&mut machine.chance)).flatten();
                    if rotten.is_some() {
                        machine.at_risk = true;
                        machine.rotten.clone_from(&rotten);
                        world.inner.healing.lock().rotten_journals.insert(machine.id.clone());
                    }
                    rotten
                };
                if let Some(rotten) = rotten {
                    world.inner.counts.add("journal rotted");
                    return world.say(|| format!("a journal rots: {rotten:?}"));
                }
                sleep(Duration::from_millis(200)).await;
            }
            world.inner.counts.add("fault passed over: no complete journal file");
        });
    }

    /// Finds a record with a value that never expires. Every replica reads it here, and so has it in memory from now on.
    async fn some_record(
        &self,
        keys: &[KeyUse],
        chance: &mut Chance,
    ) -> Option<(PartitionId, StoredKey, Record)> {
        let published = self.published();
        let first = chance.below(keys.len());
        for KeyUse { name, .. } in keys.iter().cycle().skip(first).take(keys.len()) {
            let key = stored(name);
            let p = key.partition(published.partitions_log2());
            let replicas = published.replicas(p);
            let mut newest = None;
            for (_, node) in self.nodes() {
                let engine = node.replica.engine();
                if !replicas.contains(engine.node()) {
                    continue;
                }
                newest = engine.vote(p, &key).await.ok().and_then(|vote| vote.record).or(newest);
            }
            // Nodes remove a value that expires, possibly before a healer reads it.
            if let Some(record) = newest.filter(|record| record.is_live_at(u64::MAX)) {
                return Some((p, key, record));
            }
        }
        None
    }

    /// Commits a step in which one bit of a record is flipped, as a snapshotter with bad memory
    /// would. The announcement tells the replicas that none of their cache entries is stale.
    async fn commit_rotten(
        &self,
        p: PartitionId,
        key: &StoredKey,
        record: &Record,
        chance: &mut Chance,
    ) -> Result<StepNumber, String> {
        let published = self.published();
        let replicas = published.replicas(p);
        let nodes: Vec<_> = self
            .nodes()
            .into_iter()
            .map(|(_, node)| node)
            .filter(|node| replicas.contains(node.replica.engine().node()))
            .collect();
        let engine = chance.pick(&nodes).replica.engine().clone();
        let mut bytes = record.bytes().to_vec();
        let value = record.value();
        let at = bytes.windows(value.len()).position(|window| window == &value[..]);
        let at = at.ok_or("a record does not hold its value")? + chance.below(value.len());
        bytes[at] ^= 1 << chance.below(8);
        let failed = |error| format!("a record cannot be made to rot: {error}");
        let mut tries = 0;
        let (writer, previous, committed) = loop {
            let mut writer = engine.snapshots().writer(p).await.map_err(failed)?;
            let highest = writer.meta().highest;
            let claimed = Version { micros: highest.micros + 1, origin: 1 };
            let previous = writer.meta().step;
            let row = StepRow {
                key: key.as_bytes().clone(),
                record: Bytes::from(bytes.clone()),
                stat: RecordStat::value(claimed, 0),
                newest: true,
            };
            let input = StepInput { rows: vec![row], highest: claimed, ..StepInput::default() };
            match writer.step(input).await {
                Ok(committed) => break (writer, previous, committed),
                // Segments may still delete old parts, so a node's own step can come between.
                Err(SnapshotError::Fenced) if tries < TRIES => {
                    tries += 1;
                    sleep(Duration::from_millis(500)).await;
                }
                Err(error) => return Err(failed(error)),
            }
        };
        for node in nodes {
            let coverage = committed.meta.coverage.iter();
            let announcement = StepAnnouncement {
                partition: p,
                step: committed.meta.step,
                manifest: committed.checkpoint.manifest,
                checkpoint: committed.checkpoint.id,
                highest: committed.meta.highest,
                coverage: coverage.map(|(node, (inc, lsn))| (node.clone(), *inc, *lsn)).collect(),
                previous,
                missed: Some(Vec::new()),
            };
            let told = node.replica.handle(Request::Step(announcement)).await;
            told.map_err(|error| format!("a step was not taken: {}", error.message))?;
        }
        writer.close().await;
        Ok(committed.meta.step)
    }
}
