//! Finds out from the store alone which maintenance a partition needs. So the work that one process leaves is done by
//! the next, also without another write.
//!
//! A survey only reads. Not here: its times (the node's snapshotter), and the work (`maintain.rs`).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use slatedb::{Checkpoint, VersionedManifest};
use tako_types::{PartitionId, limits::STORE_DEADLINE};

use crate::{
    PartitionReader, SnapshotError, compact,
    settings::TABLE_AGE_MIN,
    snapshots::{Shared, bounded},
};

/// Time after which a survey looks again at tables that a backup or a clone keeps.
const KEPT_LOOK_EVERY: Duration = Duration::from_secs(86_400);

/// The names of tables and compactions begin with their time in so many digits, and sort by it.
const TIME_DIGITS: usize = 10;

/// Maintenance that a partition needs now.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Chores {
    /// A compaction, because lost values take much room or the tables are many.
    pub compact: bool,
    /// A step, because replicas still read tables that a compaction has replaced.
    pub show: bool,
    /// A garbage collection, because nothing needs some tables any more.
    pub collect: bool,
}

/// The result of [`PartitionReader::survey`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Survey {
    /// The work that is due.
    pub chores: Chores,
    /// The time at which further tables may be garbage, in microseconds since the Unix epoch.
    pub again_micros: Option<u64>,
}

/// The names of a state's tables.
pub(crate) fn table_names(manifest: &VersionedManifest) -> BTreeSet<String> {
    manifest.all_sst_views().map(|view| view.sst.id.value().to_string()).collect()
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

impl PartitionReader {
    /// The time of this state's newest table, in microseconds since the Unix epoch.
    #[must_use]
    pub fn written_micros(&self) -> u64 {
        self.table_micros
    }

    /// The time of this state's oldest table, in microseconds since the Unix epoch.
    #[must_use]
    pub fn oldest_micros(&self) -> Option<u64> {
        let manifest = self.db().ok()?.manifest();
        manifest.all_sst_views().map(|view| view.sst.id.value().timestamp_ms() * 1_000).min()
    }

    /// Finds the maintenance that is due. Call it for a replica's view; if a later step exists, it finds none.
    ///
    /// Limits/cost: up to 3 LIST; a GET for each checkpoint if some tables are replaced; a sample of up to 32 blocks.
    ///
    /// # Errors
    /// [`SnapshotError`] if the store fails.
    pub async fn survey(&self) -> Result<Survey, SnapshotError> {
        let (shared, p, db) = (&self.shared, self.partition, self.db()?);
        let (shown, mut survey) = (db.manifest(), Survey::default());
        let Some(latest) = shared.latest_manifest(p).await? else { return Ok(survey) };
        if latest.last_l0_seq() != shown.last_l0_seq() {
            return Ok(survey);
        }
        survey.chores.show = table_names(&latest) != table_names(&shown);
        survey.chores.compact = compact::has_many_tables(&latest)
            || (!survey.chores.show && compact::frees_room(shared, p, db, &shown).await);
        let now = shared.deleting_clock().now_micros();
        for free_from in shared.replaced_tables(p, &latest).await?.into_values() {
            if free_from <= now {
                survey.chores.collect = true;
            } else {
                let again = free_from.min(now.saturating_add(micros(KEPT_LOOK_EVERY)));
                survey.again_micros = Some(survey.again_micros.map_or(again, |it| it.min(again)));
            }
        }
        Ok(survey)
    }
}

impl Shared {
    /// The tables that compactions have replaced, each with the time from which it may be deleted.
    async fn replaced_tables(
        &self,
        p: PartitionId,
        latest: &VersionedManifest,
    ) -> Result<BTreeMap<String, u64>, SnapshotError> {
        if latest.compacted().is_empty() {
            return Ok(BTreeMap::new());
        }
        let admin = self.admin(p);
        let read = async { Ok(admin.read_compactions(None).await?) };
        let compactions = bounded(STORE_DEADLINE, read).await?;
        // SlateDB deletes only tables that are older than the compactions which it remembers.
        let Some(first) =
            compactions.and_then(|all| all.recent_compactions().map(|it| it.id()).min())
        else {
            return Ok(BTreeMap::new());
        };
        let old_from = (first.timestamp_ms() * 1_000).saturating_add(micros(TABLE_AGE_MIN));
        let (mut first, in_use) = (first.to_string(), table_names(latest));
        first.truncate(TIME_DIGITS);
        let listed = self.store.list_all(&self.db_path(p).join("compacted")).await?;
        let names = listed.iter().filter_map(|it| it.location.filename()?.strip_suffix(".sst"));
        let mut replaced: BTreeMap<_, _> = names
            .filter(|name| *name < first.as_str() && !in_use.contains(*name))
            .map(|name| (name.to_owned(), old_from))
            .collect();
        let now = self.deleting_clock().now_micros();
        let end_of = |checkpoint: &Checkpoint| {
            checkpoint
                .expire_time
                .map_or(u64::MAX, |at| at.timestamp_micros().max(0).unsigned_abs())
        };
        for checkpoint in latest.checkpoints() {
            let end = end_of(checkpoint);
            if end <= now || replaced.is_empty() {
                continue;
            }
            let Some(kept) = self.manifest_of(p, checkpoint).await? else { continue };
            for name in table_names(&kept) {
                replaced.entry(name).and_modify(|free_from| *free_from = end.max(*free_from));
            }
        }
        Ok(replaced)
    }

    /// The manifest that a checkpoint shows; `None` if it was collected.
    pub(crate) async fn manifest_of(
        &self,
        p: PartitionId,
        checkpoint: &Checkpoint,
    ) -> Result<Option<VersionedManifest>, SnapshotError> {
        let admin = self.admin(p);
        bounded(STORE_DEADLINE, async {
            Ok(admin.read_manifest(Some(checkpoint.manifest_id)).await?)
        })
        .await
    }
}
