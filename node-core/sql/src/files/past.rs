//! Copies a file into the points of the history that have their pages in it, before a promotion replaces it.
//!
//! Uploads, restores and deletions leave such points, because they must not wait for a copy. The first commit leaves
//! none, except in release 0.2.0.

use tako_flatbuf::{SegmentHead, SegmentPoint};

use super::BucketFiles;
use crate::{
    base::{SegmentError, SegmentId},
    stored::{Image, StoredHead, file_after, parts, points, runs},
    update::{Decision, Retry},
};

impl BucketFiles<'_> {
    /// Makes the past of the segment with this head independent of files.
    pub(super) async fn copy_past(
        self,
        id: &SegmentId,
        head: &SegmentHead,
    ) -> Result<(), SegmentError> {
        let may_need_file = head.file.as_ref().is_none_or(|file| !file.backs_no_point);
        let Some(past) = head.history.as_deref().filter(|_| may_need_file) else { return Ok(()) };
        for point in points::points_of_files(self.client, id, past).await? {
            if let Some(copy) = self.copy_point(id, point).await? {
                self.put_point(id, point, copy).await?;
            }
        }
        Ok(())
    }

    /// Writes a point like this one with pages of its own. `None` if it has them, or if its file is lost already.
    async fn copy_point(
        self,
        id: &SegmentId,
        point: SegmentPoint,
    ) -> Result<Option<u64>, SegmentError> {
        let Some(mut head) = parts::read_head(self.client, id, point.id).await? else {
            return Ok(None);
        };
        let Some(stored) = self.engine.resources.images.backing_file(self.client, id, &head) else {
            return Ok(None);
        };
        let _share = Image::share_for(self.client, &head).await?;
        let image = match stored.copy().await {
            Err(SegmentError::FileReplaced) => return Ok(None),
            copied => copied?.image,
        };
        let made = runs::write_runs(self.client, id, image, &self.engine.resources.sizes).await?;
        // No other head names these runs, so they are deleted with this point.
        head.dropped.extend(made.iter().map(|run| runs::dropped(run, run.micros)));
        (head.file, head.parts) = (file_after(&head), made);
        parts::write_point(self.client, id, &head).await.map(Some)
    }

    async fn put_point(
        self,
        id: &SegmentId,
        old: SegmentPoint,
        new: u64,
    ) -> Result<(), SegmentError> {
        let _turn = self.engine.writers.turn_for_head(self.client, id).await?;
        let decide = |stored: StoredHead| async move {
            let mut head = stored.unless_deleted().head;
            if points::replace_point(self.client, id, &mut head, old, new).await? {
                return Ok(Decision::Write(head, ()));
            }
            // It has expired, or an earlier try has replaced it.
            Ok(Decision::Keep(()))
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
