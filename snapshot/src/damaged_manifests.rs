//! Finds the damaged manifests of a partition. `store/manifests.rs` compares their checksums.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use slatedb::{VersionedManifest, admin::Admin};
use tako_types::{PartitionId, limits::STORE_DEADLINE};

use crate::{
    SnapshotError, Snapshots,
    backup::BackupName,
    snapshots::{Shared, opening},
};

/// The newest manifest of a partition.
pub(crate) enum Newest {
    /// `None` if the partition has no manifest.
    Intact(Option<Box<VersionedManifest>>),
    /// The number of the manifest.
    Damaged(u64),
}

/// The data that cannot be read without a manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NeededBy {
    /// It is the newest one, so no step can follow.
    Partition,
    /// The backup with this name.
    Backup(String),
    /// A period of the history.
    History,
}

impl Snapshots {
    /// The path of a manifest in the store.
    #[must_use]
    pub fn manifest_name(&self, p: PartitionId, number: u64) -> String {
        self.shared.manifest_path(p, number).to_string()
    }

    /// True if the newest manifest is damaged.
    ///
    /// Cost: a LIST and a GET.
    ///
    /// # Errors
    /// [`SnapshotError`] if the store fails.
    pub async fn is_newest_damaged(&self, p: PartitionId) -> Result<bool, SnapshotError> {
        Ok(matches!(self.shared.newest_manifest(p).await?, Newest::Damaged(_)))
    }

    /// The numbers of the damaged or missing manifests among those of backups and of the history. The newest manifest lists
    /// them, so if that is damaged, it is the only one.
    ///
    /// Cost: a LIST, and a GET for each manifest.
    ///
    /// # Errors
    /// [`SnapshotError`] if the store fails.
    pub async fn damaged_manifests(
        &self,
        p: PartitionId,
    ) -> Result<BTreeMap<u64, NeededBy>, SnapshotError> {
        let checkpoints = match self.shared.newest_manifest(p).await? {
            Newest::Damaged(number) => return Ok([(number, NeededBy::Partition)].into()),
            Newest::Intact(newest) => {
                newest.map(|it| it.checkpoints().to_vec()).unwrap_or_default()
            }
        };
        let (now, mut damaged) = (self.shared.wall.now_micros().cast_signed(), BTreeMap::new());
        for checkpoint in checkpoints {
            let has_expired = checkpoint.expire_time.is_some_and(|at| at.timestamp_micros() <= now);
            let needed_by = match checkpoint
                .name
                .as_deref()
                .filter(|_| !has_expired)
                .map(BackupName::in_checkpoint)
            {
                None => continue,
                Some(Some(backup)) => NeededBy::Backup(backup.to_owned()),
                Some(None) => NeededBy::History,
            };
            let is_lost = match self.shared.manifest_of(p, &checkpoint).await {
                Ok(Some(_)) => false,
                // The checkpoint may have been deleted meanwhile, and its manifest collected.
                Ok(None) => self.still_lists(p, checkpoint.id.as_u128()).await?,
                Err(SnapshotError::Corrupt(_)) => true,
                Err(error) => return Err(error),
            };
            if is_lost {
                damaged.insert(checkpoint.manifest_id, needed_by);
            }
        }
        Ok(damaged)
    }

    /// True if the newest manifest is intact, and lists the checkpoint with this id.
    pub(crate) async fn still_lists(
        &self,
        p: PartitionId,
        id: u128,
    ) -> Result<bool, SnapshotError> {
        let Newest::Intact(Some(newest)) = self.shared.newest_manifest(p).await? else {
            return Ok(false);
        };
        Ok(newest.checkpoints().iter().any(|it| it.id.as_u128() == id))
    }
}

impl Shared {
    pub(crate) fn newest_manifest(
        &self,
        p: PartitionId,
    ) -> BoxFuture<'_, Result<Newest, SnapshotError>> {
        opening(self.db_path(p), STORE_DEADLINE, async move {
            let admin = self.admin(p);
            let error = match admin.read_manifest(None).await.map_err(SnapshotError::from) {
                Err(error @ SnapshotError::Corrupt(_)) => error,
                read => return Ok(Newest::Intact(read?.map(Box::new))),
            };
            let number = self.manifest_numbers(p).await?.pop().ok_or(error)?;
            // It may have been put back meanwhile.
            Ok(match intact_manifest(&admin, number).await? {
                None => Newest::Damaged(number),
                intact => Newest::Intact(intact.map(Box::new)),
            })
        })
    }
}

/// Reads a manifest; `None` if it is missing or damaged.
pub(crate) async fn intact_manifest(
    admin: &Admin,
    number: u64,
) -> Result<Option<VersionedManifest>, SnapshotError> {
    match admin.read_manifest(Some(number)).await.map_err(SnapshotError::from) {
        Err(SnapshotError::Corrupt(_)) => Ok(None),
        read => read,
    }
}
