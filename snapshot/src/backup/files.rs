//! Checks that the files of a backup's snapshots exist, and that their manifests and its document are unchanged.
//!
//! Manifests of 0.2.0 have no checksum, so a changed bit can hide tables or crash their reader. A backup therefore keeps
//! checksums of its own, which are compared before a manifest is decoded. Backups of earlier releases have none.

use std::collections::{BTreeMap, HashMap};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use object_store::path::Path;
use serde::{Deserialize, Serialize};
use tako_types::{PartitionId, limits::STORE_DEADLINE};
use xxhash_rust::xxh3::xxh3_128;

use super::{
    AT_ONCE, Backup, BackupError, Backups, HeldStep, Logged,
    create::{DOCUMENT, FOLDER},
    document::{FORMAT, Hex, check_format, read, text},
};
use crate::{SnapshotError, snapshots::bounded};

/// The start of the name of the object with the checksums.
pub(super) const CHECKSUMS: &str = "checksums";

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Checksums {
    format: u32,
    /// See [`checksum_of`].
    document: Hex,
    /// By partition.
    manifests: BTreeMap<u16, Hex>,
}

impl Backups {
    /// The name has the backup's time, because release 0.2.0 leaves the object when it deletes the backup.
    pub(super) fn checksums_path(&self, backup: &Backup) -> Path {
        self.object(&backup.name, &format!("{CHECKSUMS}-{}", backup.created_micros))
    }

    /// Checks that the files of a new backup exist, and stores the checksums of its manifests.
    pub(super) async fn keep_checksums(&self, backup: &Backup) -> Result<(), BackupError> {
        let check = |(p, held): (PartitionId, HeldStep)| async move {
            let checksum = self.check_files(p, held, None).await.map_err(BackupError::of(p))?;
            Ok::<_, BackupError>((p.0, checksum))
        };
        let all = stream::iter(backup.partitions.clone()).map(check).buffer_unordered(AT_ONCE);
        let manifests = all.try_collect().await?;
        let checksums = Checksums { format: FORMAT, document: checksum_of(backup), manifests };
        Ok(self.store().overwrite(&self.checksums_path(backup), text(&checksums)).await?)
    }

    /// The first missing or changed file of each of these partitions of a backup.
    pub(super) async fn damaged_files(
        &self,
        backup: &Backup,
        partitions: BTreeMap<PartitionId, HeldStep>,
    ) -> Result<BTreeMap<PartitionId, String>, BackupError> {
        let saved = &self.saved_checksums(backup).await?.unwrap_or_default();
        let check = |(p, held): (PartitionId, HeldStep)| async move {
            match self.check_files(p, held, saved.get(&p.0).copied()).await {
                Ok(_) => Ok(None),
                Err(SnapshotError::Corrupt(what)) => Ok(Some((p, what))),
                Err(error) => Err(BackupError::of(p)(error)),
            }
        };
        let all = stream::iter(partitions).map(check).buffer_unordered(AT_ONCE);
        Ok(all.try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
    }

    /// Fails if [`Self::damaged_files`] finds any.
    pub(super) async fn refuse_damaged_files(
        &self,
        backup: &Backup,
        partitions: BTreeMap<PartitionId, HeldStep>,
    ) -> Result<(), BackupError> {
        match self.damaged_files(backup, partitions).await?.pop_first() {
            Some((partition, what)) => Err(BackupError::Damaged { partition, what }),
            None => Ok(()),
        }
    }

    /// False if the backup is of an earlier release, or has lost its checksums.
    ///
    /// # Errors
    /// [`BackupError`] of the store; [`BackupError::Invalid`] if they are unreadable, or the document has changed.
    pub async fn has_checksums(&self, backup: &Backup) -> Result<bool, BackupError> {
        Ok(self.saved_checksums(backup).await?.is_some())
    }

    /// The checksums of the manifests, if the backup has any. Fails if its document has changed.
    async fn saved_checksums(
        &self,
        backup: &Backup,
    ) -> Result<Option<BTreeMap<u16, Hex>>, BackupError> {
        let path = match self.read_checksums(backup).await? {
            Some(saved) if saved.document == checksum_of(backup) => {
                return Ok(Some(saved.manifests));
            }
            Some(_) => Some(self.checksums_path(backup)),
            None => self.checksums_of_another_time(backup).await?,
        };
        let Some(path) = path else { return Ok(None) };
        let document = self.object(&backup.name, DOCUMENT);
        Err(BackupError::Invalid(format!(
            "{document} does not have the checksum in {path}, so one of them is damaged; use another backup"
        )))
    }

    /// Finds the checksums of a document whose time has changed. Those of a deleted backup of this name do not match.
    async fn checksums_of_another_time(
        &self,
        backup: &Backup,
    ) -> Result<Option<Path>, BackupError> {
        let start = format!("{CHECKSUMS}-");
        for object in self.store().names(&format!("{FOLDER}/{}", backup.name)).await? {
            let Some(Ok(created_micros)) = object.strip_prefix(&start).map(str::parse) else {
                continue;
            };
            let then = Backup { created_micros, ..backup.clone() };
            if self.read_checksums(&then).await?.is_some_and(|it| it.document == checksum_of(&then))
            {
                return Ok(Some(self.checksums_path(&then)));
            }
        }
        Ok(None)
    }

    async fn read_checksums(&self, backup: &Backup) -> Result<Option<Checksums>, BackupError> {
        let path = self.checksums_path(backup);
        let Some(bytes) = self.store().read(&path).await? else { return Ok(None) };
        read(&bytes)
            .and_then(|saved: Checksums| check_format(saved.format).map(|()| Some(saved)))
            .map_err(|what| BackupError::Invalid(format!("{path} is damaged: {what}")))
    }

    /// Checks the files of one step, and returns the checksum of its manifest.
    async fn check_files(
        &self,
        p: PartitionId,
        held: HeldStep,
        saved: Option<Hex>,
    ) -> Result<Hex, SnapshotError> {
        let (shared, number) = (&self.snapshots.shared, held.checkpoint.manifest);
        let (path, admin) = (shared.manifest_path(p, number), shared.admin(p));
        let checksum =
            Hex(xxh3_128(&self.store().read(&path).await?.ok_or_else(|| missing(&path))?));
        if saved.is_some_and(|saved| saved != checksum) {
            let what = format!("{path} does not have the checksum that was saved with the backup");
            return Err(SnapshotError::Corrupt(what));
        }
        let decoding = async { Ok(admin.read_manifest(Some(number)).await?) };
        let manifest = bounded(STORE_DEADLINE, decoding).await?.ok_or_else(|| missing(&path))?;
        match shared.missing_table(p, &manifest, &mut HashMap::new()).await? {
            Some(table) => Err(missing(&table)),
            None => Ok(checksum),
        }
    }
}

/// The checksum of a document. It leaves out the configuration and the log, which have their own checks, and which a
/// restore can do without.
fn checksum_of(backup: &Backup) -> Hex {
    let covered = Backup { configuration: None, logged: Logged::default(), ..backup.clone() };
    Hex(xxh3_128(&covered.encode()))
}

fn missing(path: &Path) -> SnapshotError {
    SnapshotError::Corrupt(format!("{path} is missing"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A change of these golden bytes is a change of the format.
    #[test]
    fn the_checksums_have_this_text() {
        let golden = concat!(
            r#"{"format":1,"document":"00000000000000000000000000000def","#,
            r#""manifests":{"3":"00000000000000000000000000000abc"}}"#
        );
        let checksums: Checksums = read(golden.as_bytes()).expect("read");
        assert_eq!(checksums.manifests, BTreeMap::from([(3, Hex(0xabc))]));
        assert_eq!(text(&checksums), golden);
    }
}
