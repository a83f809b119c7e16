//! Reads a range of the file that backs a segment, on a node.
//!
//! If the store no longer has the version that is asked for, the read goes on in one with the same hash. If there is
//! none, it takes the new version at once, as a scan would, and fails with [`SegmentError::FileReplaced`].

use bytes::Bytes;
use tako_node_core::replication::QuorumClient;
use tako_snapshot::{CachedFiles, store::FileError};
use tako_sqlite::ScriptError;

use super::{
    open,
    take::{Judge, TakeRule, Verdict, note_loss},
};
use crate::{
    base::{SegmentError, SegmentId},
    stored::{FileRange, StoredHead, load},
    update::Heads,
};

/// One such read.
pub(crate) struct RangeRead<'a> {
    pub(crate) heads: &'a Heads,
    pub(crate) client: &'a QuorumClient,
    pub(crate) wanted: &'a FileRange,
}

impl RangeRead<'_> {
    pub(crate) async fn run(&self) -> Result<Bytes, SegmentError> {
        let files = open(self.client, &self.wanted.root)?;
        if let Some(bytes) = self.read_version(&files, &self.wanted.path, &self.wanted.tag).await? {
            return Ok(bytes);
        }
        match self.read_equal_version().await? {
            Some(bytes) => Ok(bytes),
            None => Err(self.follow(&files).await?),
        }
    }

    /// Reads this range of a version; `None` if the store does not have that.
    async fn read_version(
        &self,
        files: &CachedFiles,
        path: &str,
        tag: &str,
    ) -> Result<Option<Bytes>, SegmentError> {
        unless_changed(match self.wanted.is_cached {
            _ if tag.is_empty() => Err(FileError::Changed),
            true => files.read((path, tag), self.wanted.range.clone()).await,
            false => files.store().read_file((path, tag), self.wanted.range.clone()).await,
        })
    }

    /// Reads this range of the present version, if that has the same bytes.
    async fn read_equal_version(&self) -> Result<Option<Bytes>, SegmentError> {
        let Some(digest) = self.wanted.digest else { return Ok(None) };
        let StoredHead { head, .. } =
            load(self.client, &SegmentId::new(self.wanted.segment.as_bytes())?).await?;
        // A scan may have found it, also at another path.
        let found =
            head.file.filter(|it| (it.bytes, it.digest) == (self.wanted.bytes, self.wanted.digest));
        let (root, path) = found
            .as_ref()
            .map_or((&self.wanted.root, &self.wanted.path), |it| (&it.root, &it.path));
        let files = open(self.client, root)?;
        if let Some(found) =
            found.as_ref().filter(|it| (&it.path, &it.tag) != (&self.wanted.path, &self.wanted.tag))
            && let Some(bytes) = self.read_version(&files, path, &found.tag).await?
        {
            return Ok(Some(bytes));
        }
        if let Some(entry) = files.store().file_entry(path).await?
            && entry.bytes == self.wanted.bytes
            && unless_changed(files.digest(&entry).await)? == Some(digest)
        {
            return self.read_version(&files, path, &entry.tag).await;
        }
        Ok(None)
    }

    /// Takes the version that the store has now, and returns the error for the reader of this one.
    async fn follow(&self, files: &CachedFiles) -> Result<SegmentError, SegmentError> {
        let store = files.store();
        let id = SegmentId::new(self.wanted.segment.as_bytes())?;
        let StoredHead { version, head } = load(self.client, &id).await?;
        let is_named = head
            .backing_file()
            .is_some_and(|it| (&it.root, &it.path) == (&self.wanted.root, &self.wanted.path));
        if !is_named {
            return Ok(SegmentError::FileReplaced);
        }
        let why = match store.file_entry(&self.wanted.path).await? {
            None => "the file is gone; put it back, or delete the database".to_owned(),
            Some(entry) => {
                let judge = Judge {
                    files,
                    url: &self.wanted.root,
                    entry: &entry,
                    rule: TakeRule::default(),
                };
                match judge.take(self.heads, self.client, &id).await? {
                    Verdict::Refused(why) | Verdict::InUse(why) => why,
                    _ => return Ok(SegmentError::FileReplaced),
                }
            }
        };
        note_loss(self.client, &id, StoredHead { version, head }).await?;
        // A customer may get this error, and must not learn the operator's bucket and folders.
        tracing::warn!(
            segment = self.wanted.segment,
            "{}/{}: {why}",
            store.url(),
            self.wanted.path
        );
        let name = self.wanted.path.rsplit('/').next().unwrap_or_default();
        Ok(ScriptError::Damaged(format!("{name}: {}", why.replace(&self.wanted.path, name))).into())
    }
}

fn unless_changed<T>(result: Result<T, FileError>) -> Result<Option<T>, SegmentError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(FileError::Changed) => Ok(None),
        Err(FileError::Store(error)) => Err(error.into()),
    }
}
