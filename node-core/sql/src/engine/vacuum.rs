//! `VACUUM`: replaces a segment by a compact copy of itself.
//!
//! ```text
//! take the turn ─► SQLite writes the copy, as a reader ─► upload it, if the segment still has that content
//! ```
//! A commit could not do this for a large database, because it would change every page.

use std::sync::Arc;

use tako_flatbuf::{Cause, SegmentHead};
use tako_node_core::replication::QuorumClient;
use tako_sqlite::{Program, Script, Statement};

use super::{
    Engine,
    replace::{Changed, HeadChange, or_delete, save},
};
use crate::{
    base::{Answer, Rows, SegmentError, SegmentId, TRIES},
    stored::{ContentId, Image, StoredHead, load, points::measure_for},
    update::Expected,
};

/// A statement without rows or effect.
const NOTHING: &str = "PRAGMA synchronous = OFF";

impl Engine {
    /// Runs a script that is only `VACUUM`, as the writer of the segment.
    pub(super) async fn vacuum(
        &self,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
        script: Script,
    ) -> Result<Answer, SegmentError> {
        // The rows of the answer, in the client's format. They come first, so that nothing fails after the upload.
        let statements = vec![Statement { sql: NOTHING.into(), ..Statement::default() }];
        let program =
            script.program.clone().map(|program| Program { statements, ..*program }.into());
        let nothing = Script { sql: NOTHING.into(), program, is_read_only: true, ..script.clone() };
        let rows =
            Rows::Whole(self.resources.sql_pool()?.run_apart(&Image::default(), &nothing).await?);
        let turn = self.writers.turn_for_head(client, id).await?;
        match turn.content {
            ContentId::Missing if script.bounds.must_exist => return Err(SegmentError::NotCreated),
            // For drivers, a missing segment is an empty database.
            ContentId::Missing if script.program.is_none() => return Err(SegmentError::NotFound),
            _ => {}
        }
        if turn.head.page_count == 0 {
            return Ok(Answer { version: None, rows });
        }
        let mut bounds = script.bounds;
        measure_for(client, id, turn.head.history.as_deref(), &mut bounds).await?;
        let copy = Script { is_copy: true, is_read_only: true, program: None, bounds, ..script };
        let copy = self.reads.read(client, id, copy).await?;
        if matches!(&copy.rows, Rows::Whole(file) if file.is_empty()) {
            // The request repeats an earlier one, by its key.
            return Ok(Answer { version: copy.version, rows });
        }
        let file = save(copy.rows).await?;
        let head = self.write_file(client, id, file).await?;
        let replaced = self.replace_content(client, id, turn.content, &head).await;
        let Changed { version, .. } = or_delete(client, id, &head, replaced).await?;
        Ok(Answer { version: Some(version), rows })
    }

    /// Stores the compact copy, if the segment still has this content. Its version may be another one by now, because
    /// marks, scrubs and the expiry of history do not wait for the turn.
    async fn replace_content(
        &self,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
        content: ContentId,
        copy: &SegmentHead,
    ) -> Result<Changed, SegmentError> {
        for _ in 0..TRIES {
            let StoredHead { version, head } = load(client, id).await?;
            if ContentId::of(version, &head) != content {
                break;
            }
            let change = HeadChange::Replace(
                Expected::OneOf(version.into_iter().collect()),
                Cause::Vacuum as u8,
            );
            let hashed = self.with_file_hash(client, id, &change, Some(copy)).await;
            match self.change_here(client, id, change, hashed.as_ref().or(Some(copy))).await {
                Err(SegmentError::Exists) => {}
                replaced => return replaced,
            }
        }
        let text =
            "the database was replaced, deleted, or written by another node meanwhile; retry";
        Err(SegmentError::Unavailable(text.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        stored::runs::Sizes,
        testing::{engine, shop, start_node},
    };

    #[tokio::test(flavor = "multi_thread")]
    async fn the_copy_replaces_a_new_version_of_the_same_content_but_no_commit() {
        let folder = tempfile::tempdir().expect("a folder");
        let node = start_node(folder.path(), Arc::default()).await;
        let (client, id, engine) = (&node.serving, &shop(), engine(Sizes::default()));
        let head_after = async |sql: &str| {
            let script = Script { sql: sql.into(), time_millis: 30_000, ..Script::default() };
            assert!(engine.commit(client, id, script).await.is_ok());
            load(client, id).await.expect("read").head
        };
        let (old, new) =
            (head_after("CREATE TABLE a (x)").await, head_after("CREATE TABLE b (x)").await);
        engine.change_here(client, id, HeadChange::Mark("m".into()), None).await.expect("marked");
        assert!(engine.replace_content(client, id, ContentId::in_head(&old), &old).await.is_err());
        assert!(engine.replace_content(client, id, ContentId::in_head(&new), &new).await.is_ok());
    }
}
