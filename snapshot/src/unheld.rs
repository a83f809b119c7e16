//! Reads the newest step of a partition without a checkpoint, so that nothing is written to the store.
//!
//! SlateDB reads without a checkpoint only by following the newest manifest. So it gets a store that shows one manifest.
//!
//! Invariant: such a reader shows exactly that manifest, or fails with [`SnapshotError::Gone`]. Nothing keeps its files.

use std::{fmt, ops::Range, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, future::ready, stream, stream::BoxStream};
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result, path::Path,
};
use slatedb::VersionedManifest;
use tako_types::{PartitionId, limits::STORE_DEADLINE};

use crate::{
    Checkpoint, PartitionReader, SnapshotError, Snapshots,
    damaged_manifests::{Newest, intact_manifest},
    snapshots::{Shared, bounded, opening},
    survey::table_names,
};

/// The id of a [`Checkpoint`] that does not exist in the store. No UUID that SlateDB draws has this value.
pub(crate) const UNHELD: u128 = u128::MAX;

impl Snapshots {
    /// Opens the newest step without writing to the store; `None` if no step was ever committed.
    pub(crate) async fn reader_unheld(
        &self,
        p: PartitionId,
    ) -> std::result::Result<Option<PartitionReader>, SnapshotError> {
        let Some(latest) = self.shared.latest_manifest(p).await? else { return Ok(None) };
        self.reader_at(p, Checkpoint { id: UNHELD, manifest: latest.id() }).await.map(Some)
    }

    /// The newest state, if a compaction has replaced tables of `shown` in it. Backups and starting nodes use the merged
    /// tables at once, but views only after the next step. Nothing keeps the files of the returned state.
    ///
    /// Cost: a LIST and two GET.
    ///
    /// # Errors
    /// [`SnapshotError`] if the store fails. A damaged or missing manifest gives `None`.
    pub async fn merged_since(
        &self,
        p: PartitionId,
        shown: Checkpoint,
    ) -> std::result::Result<Option<Checkpoint>, SnapshotError> {
        let Newest::Intact(Some(newest)) = self.shared.newest_manifest(p).await? else {
            return Ok(None);
        };
        let admin = self.shared.admin(p);
        let shown = bounded(STORE_DEADLINE, intact_manifest(&admin, shown.manifest)).await?;
        let is_merged = shown.is_some_and(|it| !table_names(&it).is_subset(&table_names(&newest)));
        Ok(is_merged.then(|| Checkpoint { id: UNHELD, manifest: newest.id() }))
    }
}

impl Shared {
    /// The newest manifest; `None` if no step was ever committed.
    pub(crate) async fn latest_manifest(
        &self,
        p: PartitionId,
    ) -> std::result::Result<Option<VersionedManifest>, SnapshotError> {
        let admin = self.admin(p);
        let read = async { Ok(admin.read_manifest(None).await?) };
        let latest = opening(self.db_path(p), STORE_DEADLINE, read).await?;
        Ok(latest.filter(|it| it.initialized() && it.all_sst_views().next().is_some()))
    }
}

/// A read-only store in which one database has a single manifest.
#[derive(Debug, Clone)]
pub(crate) struct OneManifest {
    inner: Arc<dyn ObjectStore>,
    folder: Path,
    shown: Path,
}

impl OneManifest {
    pub(crate) fn over(inner: Arc<dyn ObjectStore>, db: Path, id: u64) -> Arc<dyn ObjectStore> {
        let folder = db.join("manifest");
        let shown = folder.clone().join(format!("{id:020}.manifest"));
        Arc::new(Self { inner, folder, shown })
    }

    fn shows(&self, location: &Path) -> bool {
        *location == self.shown || !location.prefix_matches(&self.folder)
    }

    fn check(&self, location: &Path) -> Result<()> {
        match self.shows(location) {
            true => Ok(()),
            false => Err(Error::NotFound { path: location.to_string(), source: "hidden".into() }),
        }
    }
}

fn read_only() -> Error {
    Error::NotSupported { source: "a reader without a checkpoint writes nothing".into() }
}

impl fmt::Display for OneManifest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.inner, f)
    }
}

#[async_trait]
impl ObjectStore for OneManifest {
    async fn put_opts(&self, _: &Path, _: PutPayload, _: PutOptions) -> Result<PutResult> {
        Err(read_only())
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        Err(read_only())
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.check(location)?;
        self.inner.get_opts(location, options).await
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        self.check(location)?;
        self.inner.get_ranges(location, ranges).await
    }

    fn delete_stream(
        &self,
        _: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        stream::iter([Err(read_only())]).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let this = self.clone();
        self.inner.list(prefix).try_filter(move |it| ready(this.shows(&it.location))).boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let mut listed = self.inner.list_with_delimiter(prefix).await?;
        listed.objects.retain(|object| self.shows(&object.location));
        Ok(listed)
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        Err(read_only())
    }
}
