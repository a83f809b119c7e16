//! Writes segments back to the folder of files, by order or at the interval `promote_every`.
//!
//! ```text
//! is the file there known? ─► note the new file's hash in the head ─► replace the file ─► judge it as a scan would
//! ```
//! Invariants:
//! - The hash comes first. So no scan takes the file for news, wherever a promotion stops.
//! - A promotion replaces no file that its segment has not seen, and none that its history needs.

use std::collections::HashSet;

use tako_flatbuf::{PromotedFile, SegmentFile, SegmentHead};
use tako_node_core::replication::QuorumClient;
use tako_snapshot::{Store, store::FileError};
use tako_types::{Version, config::Files};

use super::{
    BucketFiles, Root, export, id_of, next_settings, segments_in,
    take::{TakeRule, Verdict},
    writer_of,
};
use crate::{
    base::{SegmentError, SegmentId, off_the_runtime},
    stored::{Deletion, Image, StoredHead, content_of, digest_of_local, load},
    update::{Decision, Retry},
};

/// Promotions of unknown outcome that a head remembers.
const PROMOTED_MAX: usize = 4;

impl BucketFiles<'_> {
    /// Promotes the changed segments that this node writes, whenever the clock passes a multiple of the interval.
    pub(super) async fn promote_when_due(self) {
        let (mut clean, mut last_micros) = (HashSet::new(), self.client.clock().now_micros());
        loop {
            let Some(every) = next_settings(self.client).await.promote_every else { continue };
            let (every, now) = (every.as_micros() as u64, self.client.clock().now_micros());
            if std::mem::replace(&mut last_micros, now) / every == now / every {
                continue;
            }
            if let Err(error) = self.promote_changed(&mut clean).await {
                tracing::warn!("not all changed databases were promoted: {error}");
            }
        }
    }

    /// Returns the last error, after it has tried all. `clean` has the heads that need not be read again.
    async fn promote_changed(
        self,
        clean: &mut HashSet<(u64, Version)>,
    ) -> Result<(), SegmentError> {
        let (replicas, before, mut result) =
            (self.client.replica_client(), std::mem::take(clean), Ok(()));
        for partition in replicas.config.current().partitions_of(&replicas.me) {
            let listed = segments_in(self.client, partition).await;
            for (id, version) in listed.map_err(|error| result = Err(error)).unwrap_or_default() {
                if writer_of(self.client, &id).is_none_or(|node| node != replicas.me) {
                    continue;
                }
                let name = version.map(|version| (id.key().digest(), version));
                let promoted = async {
                    if name.is_none_or(|name| !before.contains(&name))
                        && has_news(&load(self.client, &id).await?.head)
                    {
                        self.promote(&id).await?;
                    }
                    Ok(())
                };
                match promoted.await {
                    Ok(()) => clean.extend(name),
                    Err(SegmentError::NotFound) => {}
                    Err(error) => {
                        result = Err(SegmentError::In(id.as_str().to_owned(), error.into()))
                    }
                }
            }
        }
        result
    }

    /// Writes a segment to its file, unless that has all of it. Returns the version and the file's URL.
    pub(super) async fn promote(self, id: &SegmentId) -> Result<(Version, String), SegmentError> {
        let _no_purge = self.state.locks.lock(id).await;
        let root = Root::of(self.client)?;
        let StoredHead { version, head } = load(self.client, id).await?;
        version.ok_or(SegmentError::NotFound)?;
        let path = path_of(self.client, &root, id, &head).await?;
        let url = format!("{}/{path}", root.store().url());
        let old = self.known_file(&root, id, &path, &url).await?;
        let StoredHead { version, head } = load(self.client, id).await?;
        if let Some(version) =
            version.filter(|_| old.is_some() && head.file.is_some() && !has_news(&head))
        {
            return Ok((version, url));
        }
        if old.is_some() {
            Box::pin(self.copy_past(id, &head)).await?;
        }
        let share = Image::share_for(self.client, &head).await?;
        let (version, head, image) =
            self.engine.resources.images.read(self.client, id, None).await?;
        let file = image.file().await?;
        let (bytes, whole) = (file.bytes(), file.clone());
        let digest = off_the_runtime(move || digest_of_local(&whole)).await??;
        let promoted = PromotedFile { digest, bytes, content: content_of(&head) };
        self.note_promotion(id, &root, &path, old.as_deref(), promoted).await?;
        let written = root
            .store()
            .replace_file((&path, old.as_deref()), bytes, move |range| file.read(range))
            .await;
        drop(share);
        if let Err(FileError::Store(error)) = written {
            return Err(error.into());
        }
        self.known_file(&root, id, &path, &url).await?;
        written.map(|()| (version, url)).map_err(|_| SegmentError::FileReplaced)
    }

    /// Judges the file at a path, and returns its version. Fails if it has data that the segment has not seen.
    async fn known_file(
        self,
        root: &Root,
        id: &SegmentId,
        path: &str,
        url: &str,
    ) -> Result<Option<String>, SegmentError> {
        let Some(entry) = root.store().file_entry(path).await? else { return Ok(None) };
        match self.take(root, id, &entry, TakeRule::default()).await? {
            Verdict::Known | Verdict::Taken { .. } | Verdict::Deleted => Ok(Some(entry.tag)),
            Verdict::Changed => Err(SegmentError::FileReplaced),
            _ => Err(SegmentError::Conflict(format!(
                "{url} was written by another program, so it is not replaced; tako ctl files says what to do"
            ))),
        }
    }

    async fn note_promotion(
        self,
        id: &SegmentId,
        root: &Root,
        path: &str,
        old: Option<&str>,
        promoted: PromotedFile,
    ) -> Result<(), SegmentError> {
        let _turn = self.engine.writers.turn_for_head(self.client, id).await?;
        let decide = |stored: StoredHead| async move {
            let StoredHead { version, mut head } = stored.unless_deleted();
            version.ok_or(SegmentError::NotFound)?;
            // The file of a deleted segment of this name must stay known while it is there.
            let tag = old.unwrap_or_default().to_owned();
            let file = head
                .file
                .get_or_insert_with(|| SegmentFile { tag, ..SegmentFile::default() }.into());
            if file.holds_pages && file.content != promoted.content {
                return Err(SegmentError::FileReplaced);
            }
            if !file.holds_pages {
                (file.root, file.path) = (root.url().to_owned(), path.to_owned());
            }
            file.promoted.retain(|other| other.digest != promoted.digest);
            file.promoted.insert(0, promoted);
            file.promoted.truncate(PROMOTED_MAX);
            Ok(Decision::Write(head, ()))
        };
        self.engine
            .resources
            .heads
            .update(self.client, id, Retry::IfUnknown)
            .run(decide)
            .await
            .map(drop)
    }
}

/// True if a segment has writes that its file lacks.
fn has_news(head: &SegmentHead) -> bool {
    head.file.as_ref().map_or(0 < head.page_count, |file| file.content != content_of(head))
}

/// The path of a segment's file: the one that it has or had, otherwise Trough's.
async fn path_of(
    client: &QuorumClient,
    root: &Root,
    id: &SegmentId,
    head: &SegmentHead,
) -> Result<String, SegmentError> {
    let known = match &head.file {
        Some(file) => Some(file.clone()),
        None => Deletion::load(client, id).await?.and_then(|deletion| deletion.file),
    };
    let endings = &root.settings.endings;
    let (folder, mut name) = export::place(id, &root.store().url());
    if let Some(first) = endings.first()
        && !endings.iter().any(|ending| ending == Files::ENDING_DEFAULT)
    {
        name.replace_range(name.len() - Files::ENDING_DEFAULT.len().., first);
    }
    let path = known.map_or_else(|| Store::file_path(&folder, &name), |file| file.path);
    match id_of(&path, endings) {
        Ok(named) if named == *id => Ok(path),
        Ok(_) => Err(SegmentError::Invalid(
            "the id is too long for the name of a file in this store, or ends like one of files.endings".into(),
        )),
        Err(error) => Err(SegmentError::Invalid(format!("{path}: {error}"))),
    }
}
