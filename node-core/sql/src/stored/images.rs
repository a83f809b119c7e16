//! Opens the pages of segments, whether they are in parts or in a file of an object store.

use std::sync::Arc;

use futures::future::BoxFuture;
use tako_flatbuf::SegmentHead;
use tako_node_core::replication::QuorumClient;
use tako_sqlite::{Moment, ScriptError};
use tako_types::Version;

use super::{
    backing_file::{BackingFile, FileReader},
    image::Image,
    open_run::SharedRuns,
    sqlite_file::SqliteFile,
};
use crate::{
    base::{SegmentError, SegmentId, TRIES},
    stored::points::{load_at, without_lost_file},
};

/// Opens [`Image`]s.
pub(crate) struct Images {
    files: Arc<dyn FileReader>,
    runs: SharedRuns,
}

impl Images {
    pub(crate) fn new(files: Arc<dyn FileReader>) -> Self {
        Self { files, runs: SharedRuns::default() }
    }

    /// The file that has the pages of a head; `None` for an ordinary segment.
    pub(crate) fn backing_file(
        &self,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
        head: &SegmentHead,
    ) -> Option<BackingFile> {
        BackingFile::of(&self.files, client, id, head)
    }

    /// The pages of a head. Returns `None` if a part is gone, because a newer head dropped it. Then the head must be
    /// read again.
    pub(crate) async fn open(
        &self,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
        head: &SegmentHead,
    ) -> Result<Option<Image>, SegmentError> {
        match self.backing_file(client, id, head) {
            Some(file) => Image::of_backing_file(head, file).map(Some),
            None => Image::of_parts(client, id, head, &self.runs).await,
        }
    }

    /// Reads the whole database as an SQLite file: as it is, or as it was at a moment.
    pub(crate) fn download<'a>(
        &'a self,
        client: &'a Arc<QuorumClient>,
        id: &'a SegmentId,
        at: Option<&'a Moment>,
    ) -> BoxFuture<'a, Result<(Version, SqliteFile), SegmentError>> {
        Box::pin(async move {
            let _share = Image::share_for(client, &load_at(client, id, at).await?.1).await?;
            for _ in 0..TRIES {
                let (version, _, image) = self.read(client, id, at).await?;
                match image.file().await {
                    Err(SegmentError::FileReplaced) => {}
                    file => return Ok((version, file?)),
                }
            }
            Err(without_lost_file(SegmentError::FileReplaced, at.is_some()))
        })
    }

    /// The head and the pages of a segment, at a version that a majority holds, or at a moment of its past.
    pub(crate) async fn read(
        &self,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
        at: Option<&Moment>,
    ) -> Result<(Version, SegmentHead, Image), SegmentError> {
        for _ in 0..TRIES {
            let (version, head) = load_at(client, id, at).await?;
            if let Some(image) = self.open(client, id, &head).await? {
                return Ok((version, head, image));
            }
        }
        Err(ScriptError::Damaged("some of its pages are missing".into()).into())
    }
}
