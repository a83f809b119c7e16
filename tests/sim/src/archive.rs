//! Backups of the simulated cluster. Operators make them while everything else goes on.
//!
//! ```text
//! plan ─► make: document ─► steps forced ─► Backups::create ─► the answer and its time
//!                 └ the operator's process ends, tries again, deletes ┘      │
//! coordinators, by the rule in the file ─────────────────────────────► store ─► judged (judge.rs)
//! ```
//! This module calls the same functions as `tako ctl backup`. Each operator is a host of its own.
//! It meets the faults of the store, but no network partitions. Invariant: only one process at a
//! time works on a backup name, as the contract of backups demands.

mod judge;
mod restored;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tako_checkers::History;
use tako_coordinator::{Nodes, RECORDS, step_all};
use tako_snapshot::{
    Store,
    backup::{About, Backup, BackupError, BackupName, Backups},
};
use tako_types::{Clock, PartitionId, StepNumber, config::Published};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    chance::Chance, clock::EPOCH_MICROS, coordinators::Surroundings, load::KeyUse,
    plan::WantedBackup, scenario::Scenario,
};

/// Pause of an operator before the next try.
const AGAIN_AFTER: Duration = Duration::from_secs(3);
/// No try may take this long, because every call to nodes and store has a deadline.
const TRY_MAX: Duration = Duration::from_secs(600);

/// Last known state of a backup that an operator made or tried to make.
#[derive(Debug, Clone)]
struct KnownBackup {
    name: String,
    outcome: BackupOutcome,
}

#[derive(Debug, Clone)]
enum BackupOutcome {
    /// The backup exists.
    Made(Made),
    /// The backup may exist or not.
    Unknown,
    /// The backup was deleted.
    Deleted,
}

/// A backup that was made.
#[derive(Debug, Clone)]
struct Made {
    /// Time before the nodes were asked for steps, in microseconds since the world began.
    asked_at: u64,
    /// Time when the backup was complete.
    returned_at: u64,
    /// Partitions without a new step. The backup may lack their latest writes.
    not_stepped: Vec<PartitionId>,
}

#[derive(Default)]
struct BackupState {
    running: usize,
    told: Vec<KnownBackup>,
    wrong: Vec<String>,
}

struct ArchiveInner {
    around: Surroundings,
    began: Instant,
    state: Mutex<BackupState>,
}

/// The backups of one cluster. Clones share them.
#[derive(Clone)]
pub struct Archive(Arc<ArchiveInner>);

/// Facts from which the backups are judged at the end of a run.
pub struct Evidence<'a> {
    /// The scenario of the run.
    pub scenario: &'a Scenario,
    /// Requests of the clients, with their outcomes.
    pub history: &'a History,
    /// Keys that the clients asked for.
    pub keys: &'a [KeyUse],
    /// The record that was made to rot in the store, if there is one.
    pub rotten: Option<Rotten>,
    /// Largest possible error of a clock.
    pub clock_slack_micros: u64,
}

/// A record that was rotten in the store for a while. Backups from that time contain it too.
pub struct Rotten {
    /// Partition of the record.
    pub p: PartitionId,
    /// Step that brought the rotten record to the store.
    pub since: StepNumber,
    /// Latest time at which it was healed, in microseconds since the world began.
    pub healed_by: u64,
}

impl Rotten {
    /// True if this record explains all the damage in a backup.
    fn explains(&self, backup: &Backup, damage: &BTreeMap<PartitionId, String>) -> bool {
        let made_at = backup.created_micros.saturating_sub(EPOCH_MICROS);
        let held = backup.partitions.get(&self.p);
        damage.keys().eq([&self.p])
            && held.is_some_and(|held| self.since <= held.step)
            && made_at < self.healed_by
    }
}

impl Archive {
    /// Creates an archive without backups, in a world that began at `began`.
    #[must_use]
    pub fn new(around: Surroundings, began: Instant) -> Self {
        Self(Arc::new(ArchiveInner { around, began, state: Mutex::default() }))
    }

    fn micros(&self) -> u64 {
        u64::try_from(self.0.began.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    fn clock(&self) -> Arc<dyn Clock> {
        self.0.around.store.clock()
    }

    /// Lets an operator begin a backup.
    pub fn make(&self, wanted: WantedBackup) {
        self.0.around.counts.add("backup begun");
        self.0.state.lock().running += 1;
        let archive = self.clone();
        self.0.around.tasks.spawn(async move {
            archive.carry_out(wanted).await;
            archive.0.state.lock().running -= 1;
        });
    }

    /// Waits until no operator works on a backup any more.
    ///
    /// # Errors
    /// An operator works longer than all deadlines together allow.
    pub async fn ended(&self) -> Result<(), String> {
        let until = Instant::now() + 4 * TRY_MAX;
        while 0 < self.0.state.lock().running {
            if until < Instant::now() {
                return Err("an operator does not finish a backup".to_owned());
            }
            sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    }

    async fn carry_out(&self, wanted: WantedBackup) {
        let name = format!("by-hand-{}", wanted.number);
        let mut outcome = BackupOutcome::Unknown;
        for life in 1..=1 + wanted.again as u64 {
            let dies = wanted.dies_after.filter(|_| life == 1).unwrap_or(TRY_MAX);
            let asked_at = self.micros();
            let trying = timeout(dies, self.create(&name, wanted.number, life));
            match trying.await {
                Ok(Ok(made)) => {
                    self.count("backup made");
                    let (returned_at, not_stepped) = (self.micros(), made.not_stepped);
                    if !not_stepped.is_empty() {
                        self.count("backup without all steps");
                    }
                    outcome = BackupOutcome::Made(Made { asked_at, returned_at, not_stepped });
                }
                Ok(Err(why)) => {
                    self.count("backup failed");
                    self.0.around.lines.say(|| format!("no backup {name}, try {life}: {why}"));
                }
                Err(_) if dies == TRY_MAX => {
                    let wrong = format!("a try of backup {name} lasts longer than {TRY_MAX:?}");
                    self.0.state.lock().wrong.push(wrong);
                }
                Err(_) => self.count("backup cut short"),
            }
            // The process of the operator ends, with all its unfinished work.
            self.end(wanted.number, life);
            if matches!(outcome, BackupOutcome::Made(_)) {
                break;
            }
            sleep(AGAIN_AFTER).await;
        }
        if let (BackupOutcome::Made(_), Some(after)) = (&outcome, wanted.delete_after) {
            sleep(after).await;
            let life = 100;
            outcome = match timeout(TRY_MAX, self.delete(&name, wanted.number, life)).await {
                Ok(Ok(_)) => {
                    self.count("backup deleted");
                    BackupOutcome::Deleted
                }
                _ => BackupOutcome::Unknown,
            };
            self.end(wanted.number, life);
        }
        self.0.around.lines.say(|| format!("backup {name}: {outcome:?}"));
        self.0.state.lock().told.push(KnownBackup { name, outcome });
    }

    fn count(&self, what: &'static str) {
        self.0.around.counts.add(what);
    }

    fn end(&self, number: usize, life: u64) {
        let host = host(number);
        self.0.around.network.crash(&host);
        self.0.around.store.crash(&host, life);
    }

    /// Makes a backup as `tako ctl backup create` does.
    async fn create(&self, name: &str, number: usize, life: u64) -> Result<Backup, String> {
        let (store, host) = (self.0.around.store.view(&host(number), life), host(number));
        let network = self.0.around.network.as_host(&host, life);
        let document = newest(&store).await?;
        // The cluster's id keeps a node of another cluster from answering for one of this.
        let cluster = store.cluster_id(None).await.map_err(|error| error.to_string())?;
        let document = document.ok_or("nothing is published")?.of_cluster(cluster.map(Into::into));
        let opened = self.open(store, document.partitions_log2());
        let backups = opened.await.map_err(|error| error.to_string())?;
        let not_stepped = step_all(&Nodes::new(Arc::new(network), &host), &document).await;
        let about = About { configuration: Some(document.encode().into()), not_stepped };
        let made = match BackupName::new(name) {
            Ok(name) => backups.create(&name, about, &|_| {}).await,
            Err(error) => Err(error),
        };
        backups.close().await;
        made.map_err(|error| error.to_string())
    }

    async fn delete(&self, name: &str, number: usize, life: u64) -> Result<bool, String> {
        let store = self.0.around.store.view(&host(number), life);
        let document = newest(&store).await?.ok_or("nothing is published")?;
        let delete = async {
            let backups = self.open(store, document.partitions_log2()).await?;
            let deleted = backups.delete(&BackupName::new(name)?).await;
            backups.close().await;
            deleted
        };
        delete.await.map_err(|error: BackupError| error.to_string())
    }

    async fn open(&self, store: Store, partitions_log2: u32) -> Result<Backups, BackupError> {
        Backups::open(store, partitions_log2, self.clock(), RECORDS).await
    }

    /// Checks all backups, restores one, and compares it with the clients' history. Nothing else
    /// may run any more, because garbage is collected as if hours had passed.
    ///
    /// # Errors
    /// The store or the backups could not be read at all.
    pub async fn judge(
        &self,
        evidence: &Evidence<'_>,
        chance: &Chance,
    ) -> Result<(Vec<(&'static str, usize)>, Vec<String>), String> {
        judge::judge(self, evidence, chance).await
    }
}

/// Host name of an operator.
fn host(number: usize) -> String {
    format!("o{number}")
}

/// The newest configuration in the store.
async fn newest(store: &Store) -> Result<Option<Published>, String> {
    let latest = store.latest_config().await.map_err(|error| error.to_string())?;
    let decoded = latest.map(|(_, bytes)| Published::decode(&bytes));
    decoded.transpose().map_err(|error| format!("a published document: {error}"))
}
