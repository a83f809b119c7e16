//! Reads and checks a whole backup, and compares it with an earlier verification.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::{StreamExt, stream};
use tako_types::{ErrorKind, PartitionId, config::Published};

use super::{
    AT_ONCE, Backup, BackupError, Backups, Count, HeldStep, Observer, Progress,
    count::CheckedPages, create::DOCUMENT, document::VerifiedCounts, ranges::range_of,
};

/// The start of the name of the marker that a backup has while its last verification found damage.
pub(super) const DAMAGED: &str = "damaged";

/// The marker's name has the backup's time, because release 0.2.0 leaves it when it deletes the backup.
pub(super) fn damage_marker(backup: &Backup) -> String {
    format!("{DAMAGED}-{}", backup.created_micros)
}

/// Result of a verification.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Verified {
    /// The counts of each partition that could be read.
    pub partitions: BTreeMap<PartitionId, Count>,
    /// The number of records that the backup has from the log. They are in no count.
    pub logged: u64,
    /// The damage of each damaged partition.
    pub damage: BTreeMap<PartitionId, String>,
    /// True if the result was compared with that of an earlier verification.
    pub compared: bool,
    /// False if the document and the manifests were read unchecked.
    pub has_checksums: bool,
}

impl Verified {
    /// The sum of all partitions' counts.
    #[must_use]
    pub fn total(&self) -> Count {
        self.partitions.values().copied().sum()
    }
}

/// The counts of the partitions that could be read, and the damage of the others.
pub(super) struct CountedSteps {
    pub(super) counts: BTreeMap<PartitionId, Count>,
    pub(super) damage: BTreeMap<PartitionId, String>,
}

impl Backups {
    /// Reads and checks every record of a backup. The first counts without damage are kept in the store, and
    /// later ones are compared with them. The store also keeps whether this verification found damage.
    ///
    /// Limits/cost: reads the whole backup; memory is bounded.
    ///
    /// # Errors
    /// [`BackupError`] if the store fails, or the backup's document, counts or checksums cannot be read. Damage of its data is not
    /// an error, but part of the result.
    pub async fn verify(
        &self,
        backup: &Backup,
        observe: Observer<'_>,
    ) -> Result<Verified, BackupError> {
        let outcome = self.read_and_compare(backup, observe).await;
        let is_damaged = match &outcome {
            Ok(verified) => !verified.damage.is_empty(),
            Err(BackupError::Invalid(_)) => true,
            Err(_) => return outcome,
        };
        // The caller gets the result also if the store is read-only.
        if let Err(error) = self.set_damaged(backup, is_damaged).await {
            tracing::warn!(%error, "the result was not saved, so the list of backups does not show it");
        }
        outcome
    }

    async fn read_and_compare(
        &self,
        backup: &Backup,
        observe: Observer<'_>,
    ) -> Result<Verified, BackupError> {
        self.check_configuration(backup)?;
        let earlier = self.counts(backup).await?;
        let has_checksums = self.has_checksums(backup).await?;
        let mut readable = backup.partitions.clone();
        let damaged_files = self.damaged_files(backup, readable.clone()).await?;
        readable.retain(|p, _| !damaged_files.contains_key(p));
        let CountedSteps { counts: partitions, mut damage } =
            self.count(&readable, observe).await?;
        damage.extend(damaged_files);
        let mut verified =
            Verified { partitions, logged: 0, damage, compared: earlier.is_some(), has_checksums };
        verified.damage.extend(backup.logged.gaps.clone());
        for &partition in &backup.logged.partitions {
            let state = self.state_of(backup, partition).await?;
            verified.damage.extend(state.gap.clone().map(|gap| (partition, gap)));
            match self.count_logged(partition, &state).await {
                Ok(count) => verified.logged += count,
                Err(BackupError::Damaged { what, .. }) => {
                    verified.damage.insert(partition, what);
                }
                Err(error) => return Err(error),
            }
        }
        match earlier {
            Some(earlier) => verified.damage.extend(earlier.differences(&verified.partitions)),
            None if verified.damage.is_empty() => {
                let partitions = verified.partitions.clone();
                let counts = VerifiedCounts { created_micros: backup.created_micros, partitions };
                self.keep_counts(backup, &counts).await?;
            }
            None => {}
        }
        Ok(verified)
    }

    /// A restore needs the backup's configuration if the store has lost its own.
    fn check_configuration(&self, backup: &Backup) -> Result<(), BackupError> {
        let Some(Err(error)) = backup.configuration.as_deref().map(Published::decode) else {
            return Ok(());
        };
        let path = self.object(&backup.name, DOCUMENT);
        Err(BackupError::Invalid(format!("the configuration in {path} cannot be read: {error}")))
    }

    /// Fails if a restore has read other records than the backup's first verification.
    pub(super) async fn refuse_other_counts(
        &self,
        backup: &Backup,
        read: &BTreeMap<PartitionId, Count>,
    ) -> Result<(), BackupError> {
        let earlier = match self.counts(backup).await {
            Err(BackupError::Invalid(what)) => {
                tracing::warn!("{what}, so the restore is not compared with it");
                None
            }
            earlier => earlier?,
        };
        match earlier.and_then(|earlier| earlier.differences(read).pop_first()) {
            Some((partition, what)) => Err(BackupError::Damaged { partition, what }),
            None => Ok(()),
        }
    }

    async fn set_damaged(&self, backup: &Backup, is_damaged: bool) -> Result<(), BackupError> {
        let marker = self.object(&backup.name, &damage_marker(backup));
        if is_damaged {
            self.store().overwrite(&marker, Bytes::from_static(b"1")).await?;
        } else if self.store().read(&marker).await?.is_some() {
            self.store().delete(&marker).await?;
        }
        Ok(())
    }

    /// Counts of the given states, and the damage in them.
    pub(super) async fn count(
        &self,
        states: &BTreeMap<PartitionId, HeldStep>,
        observe: Observer<'_>,
    ) -> Result<CountedSteps, BackupError> {
        let (mut counts, mut damage) = (BTreeMap::new(), BTreeMap::new());
        let mut all = stream::iter(states)
            .map(async |(partition, held)| (*partition, self.count_one(*partition, held).await))
            .buffer_unordered(AT_ONCE);
        let mut done = 0;
        while let Some((partition, outcome)) = all.next().await {
            done += 1;
            observe(Progress { doing: "reading", done, of: states.len() });
            match outcome {
                Ok(count) => {
                    counts.insert(partition, count);
                }
                Err(BackupError::Damaged { what, .. }) => {
                    damage.insert(partition, what);
                }
                Err(error) if error.kind() == ErrorKind::Corrupt => {
                    damage.insert(partition, error.to_string());
                }
                Err(error) => return Err(error),
            }
        }
        Ok(CountedSteps { counts, damage })
    }

    async fn count_one(
        &self,
        partition: PartitionId,
        held: &HeldStep,
    ) -> Result<Count, BackupError> {
        let opening = self.snapshots.reader_at(partition, held.checkpoint).await;
        let reader = opening.map_err(BackupError::of(partition))?;
        let range = range_of(partition, self.partitions_log2());
        let counted = CheckedPages::all(&reader, partition, range, self.inspect).count_all().await;
        let step = reader.meta().step;
        reader.close().await;
        if step != held.step {
            let what = format!("its checkpoint shows snapshot {step}, not {}", held.step);
            return Err(BackupError::Damaged { partition, what });
        }
        counted
    }
}

impl VerifiedCounts {
    /// Describes each of these partitions whose count differs from the saved one.
    pub(super) fn differences(
        &self,
        counts: &BTreeMap<PartitionId, Count>,
    ) -> BTreeMap<PartitionId, String> {
        let mut damage = BTreeMap::new();
        for (partition, count) in counts {
            let before = self.partitions.get(partition).copied().unwrap_or_default();
            if before != *count {
                let what = format!(
                    "it holds {} records with the digest {:032x}; an earlier verification found {} \
                     with {:032x}, according to the backup's object `counts`",
                    count.records, count.digest, before.records, before.digest
                );
                damage.insert(*partition, what);
            }
        }
        damage
    }
}
