//! Finds the backups whose checkpoints a partition no longer lists, because the store has lost manifests.
//!
//! Garbage collection keeps only the files of listed checkpoints. So such a backup is lost, even while it can be read.

use tako_types::{PartitionId, StepNumber};

use super::{Backup, BackupName, DOCUMENT, FOLDER, create::documents};
use crate::{SnapshotError, Snapshots, damaged_manifests::Newest, timeline};

impl Snapshots {
    /// The backups that need a checkpoint which the partition does not list. `step` is its current step.
    ///
    /// Cost: two LISTs and a GET. After an accepted loss, also a GET for each backup.
    ///
    /// # Errors
    /// [`SnapshotError`] if the store fails.
    pub async fn unlisted_backups(
        &self,
        p: PartitionId,
        step: StepNumber,
    ) -> Result<Vec<BackupName>, SnapshotError> {
        let (names, mut unlisted) = (documents(&self.store().names(FOLDER).await?), Vec::new());
        if names.is_empty() {
            return Ok(unlisted);
        }
        let Newest::Intact(Some(newest)) = self.shared.newest_manifest(p).await? else {
            return Ok(unlisted);
        };
        let listed = newest.checkpoints();
        for name in names {
            // After a loss, a checkpoint of this name may belong to an earlier backup.
            if timeline(step) == 0 && listed.iter().any(|it| it.name == Some(name.checkpoint())) {
                continue;
            }
            let Some(id) = self.checkpoint_needed(p, &name).await? else { continue };
            if listed.iter().any(|it| it.id.as_u128() == id) {
                continue;
            }
            // The backup may have been made again or deleted meanwhile. Its document comes last, and goes first.
            if !self.still_lists(p, id).await?
                && self.checkpoint_needed(p, &name).await? == Some(id)
            {
                unlisted.push(name);
            }
        }
        Ok(unlisted)
    }

    /// The id of the partition's checkpoint in a backup's document. A damaged document has none; the list of backups
    /// reports it.
    async fn checkpoint_needed(
        &self,
        p: PartitionId,
        name: &BackupName,
    ) -> Result<Option<u128>, SnapshotError> {
        let path = self.store().path(&format!("{FOLDER}/{name}/{DOCUMENT}"));
        let backup = self.store().read(&path).await?.and_then(|bytes| Backup::decode(&bytes).ok());
        let backup = backup.filter(|it| it.partitions_log2 == self.shared.options.partitions_log2);
        Ok(backup.and_then(|it| it.partitions.get(&p).map(|held| held.checkpoint.id)))
    }
}
