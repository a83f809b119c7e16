//! Finds the step that the store itself has of a partition, past every cache, to notice a store that went back.
//!
//! Invariant: only [`Snapshots::step_back`] writes. A lagging copy of a bucket may still catch up, and a manifest of ours
//! would then hide the true one.

use std::collections::HashMap;

use futures::future::BoxFuture;
use object_store::{ObjectStoreExt as _, path::Path};
use slatedb::{DbReader, DbReaderMode, PathResolver, VersionedManifest};
use tako_types::{PartitionId, limits::STORE_DEADLINE};

use crate::{
    Meta, SnapshotError, Snapshots, Store, StoreError,
    clock::StoreClock,
    damaged_manifests::{Newest, intact_manifest},
    rows::META_KEY,
    settings,
    snapshots::{Shared, bounded, opening},
};

/// Identifies a manifest; zeros stand for none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ManifestMark {
    /// Its number.
    pub number: u64,
    /// SlateDB's sequence number of its last row, which grows with each step.
    pub sequence: u64,
}

impl ManifestMark {
    pub(crate) fn of(manifest: &VersionedManifest) -> Self {
        Self { number: manifest.id(), sequence: manifest.last_l0_seq() }
    }
}

/// The newest state of a partition in the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoredStep {
    /// The store has all tables of the step.
    Whole {
        /// Its step is 0 if the store has none.
        meta: Meta,
        /// The newest manifest.
        manifest: ManifestMark,
    },
    /// The newest manifest names a table that the store lacks.
    Torn,
    /// The newest manifest is damaged.
    Damaged {
        /// Its number.
        manifest: u64,
    },
}

impl Snapshots {
    /// True if the store has this manifest, with at least these rows. The number alone would not do, because a backup of an
    /// older copy uses it again. Old manifests are collected, so `false` proves nothing.
    ///
    /// Cost: one GET.
    ///
    /// # Errors
    /// [`SnapshotError`].
    pub async fn has_manifest(
        &self,
        p: PartitionId,
        mark: ManifestMark,
    ) -> Result<bool, SnapshotError> {
        let admin = self.shared.admin(p);
        let found = bounded(STORE_DEADLINE, intact_manifest(&admin, mark.number));
        Ok(found.await?.is_some_and(|found| mark.sequence <= found.last_l0_seq()))
    }

    /// Reads the newest step.
    ///
    /// Cost: two LIST, some GET, and a HEAD for each table.
    ///
    /// # Errors
    /// [`SnapshotError`].
    pub fn stored_step(&self, p: PartitionId) -> BoxFuture<'_, Result<StoredStep, SnapshotError>> {
        let shared = &self.shared;
        opening(shared.db_path(p), shared.options.step_deadline, async move {
            let admin = shared.admin(p);
            let mut newest = match shared.newest_manifest(p).await? {
                Newest::Intact(manifest) => manifest.map(|it| *it),
                Newest::Damaged(manifest) => return Ok(StoredStep::Damaged { manifest }),
            };
            while let Some(manifest) = newest.filter(has_step) {
                if shared.missing_table(p, &manifest, &mut HashMap::new()).await?.is_none() {
                    let meta = shared.newest_meta(p).await?;
                    return Ok(StoredStep::Whole { meta, manifest: ManifestMark::of(&manifest) });
                }
                // The tables of a manifest that is no longer the newest may have been collected.
                newest = admin.read_manifest(None).await?;
                if newest.as_ref().is_some_and(|it| it.id() == manifest.id()) {
                    return Ok(StoredStep::Torn);
                }
            }
            Ok(StoredStep::Whole { meta: Meta::default(), manifest: ManifestMark::default() })
        })
    }

    /// Takes a partition back to the last intact manifest whose tables the store has, by repeating it under the next
    /// number. If there is none, the partition becomes empty. Deletes no table.
    ///
    /// # Errors
    /// [`SnapshotError`]; call it again.
    pub fn step_back(&self, p: PartitionId) -> BoxFuture<'_, Result<(), SnapshotError>> {
        let (shared, store) = (&self.shared, self.store());
        opening(shared.db_path(p), shared.options.maintain_deadline, async move {
            let (objects, numbers) = (store.object_store(), shared.manifest_numbers(p).await?);
            let Some(&newest) = numbers.last() else { return Ok(()) };
            let (admin, mut tables) = (shared.admin(p), HashMap::new());
            for &number in numbers.iter().rev() {
                let Some(manifest) = intact_manifest(&admin, number).await? else { continue };
                if shared.missing_table(p, &manifest, &mut tables).await?.is_some() {
                    continue;
                }
                if number < newest {
                    let bytes = store.read(&shared.manifest_path(p, number)).await?;
                    let next = shared.manifest_path(p, newest + 1);
                    store.create(&next, bytes.ok_or(SnapshotError::Gone)?).await?;
                }
                return Ok(());
            }
            for path in numbers.into_iter().map(|number| shared.manifest_path(p, number)) {
                store.bounded("delete", &path, || objects.delete(&path)).await?;
            }
            Ok(())
        })
    }
}

impl Shared {
    pub(crate) fn manifest_path(&self, p: PartitionId, number: u64) -> Path {
        self.db_path(p).join("manifest").join(format!("{number:020}.manifest"))
    }

    /// The numbers of a partition's manifests, oldest first.
    pub(crate) async fn manifest_numbers(&self, p: PartitionId) -> Result<Vec<u64>, StoreError> {
        let listed = self.store.list_all(&self.db_path(p).join("manifest")).await?;
        let mut numbers: Vec<u64> = listed
            .iter()
            .filter_map(|it| it.location.filename()?.strip_suffix(".manifest")?.parse().ok())
            .collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// The first table of a manifest that the store lacks. `asked` has the answers of earlier calls.
    pub(crate) async fn missing_table(
        &self,
        p: PartitionId,
        manifest: &VersionedManifest,
        asked: &mut HashMap<Path, bool>,
    ) -> Result<Option<Path>, SnapshotError> {
        let paths = PathResolver::new(self.db_path(p), manifest);
        let tables: Vec<_> =
            manifest.all_sst_views().map(|view| paths.sst_path(&view.sst.id)).collect();
        for path in tables {
            let is_there = match asked.get(&path) {
                Some(is_there) => *is_there,
                None => exists(&self.store, &path).await?,
            };
            asked.insert(path.clone(), is_there);
            if !is_there {
                return Ok(Some(path));
            }
        }
        Ok(None)
    }

    /// Reads the meta row without a checkpoint, because making one is a write.
    async fn newest_meta(&self, p: PartitionId) -> Result<Meta, SnapshotError> {
        let builder = DbReader::builder(self.db_path(p), self.store.object_store())
            .with_reader_mode(DbReaderMode::FollowLatest)
            .with_options(settings::reader())
            .with_merge_operator(self.merge.clone())
            .with_system_clock(StoreClock::new(self.wall.clone()))
            .with_db_cache_disabled();
        // A task of its own closes the reader, also if the caller stops waiting.
        let reading = opening(self.db_path(p), self.options.step_deadline, async {
            let reader = Box::pin(builder.build()).await?;
            let row = reader.get(META_KEY).await;
            reader.close().await?;
            Ok(row?)
        });
        let row = self.tasks.spawn(reading).await.map_err(|_| SnapshotError::Closed)??;
        row.map_or(Ok(Meta::default()), |row| Meta::decode(row).map_err(SnapshotError::Corrupt))
    }
}

fn has_step(manifest: &VersionedManifest) -> bool {
    manifest.initialized() && manifest.all_sst_views().next().is_some()
}

async fn exists(store: &Store, path: &Path) -> Result<bool, StoreError> {
    let objects = store.object_store();
    let look = || async {
        match objects.head(path).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    };
    store.bounded("look for", path, look).await
}
