//! `VACUUM`: replaces a segment by a compact copy of itself.
//!
//! ```text
//! take the turn ─► SQLite writes the copy, as a reader ─► upload it, if the segment still has that content
//! ```
//! A commit could not do this for a large database, because it would change every page.

use std::{io::Write as _, sync::Arc};

use tako_flatbuf::{Cause, Condition};
use tako_node_core::replication::QuorumClient;
use tako_sqlite::{Program, Script, ScriptError, Statement};

use super::{
    Engine,
    replace::{Changed, HeadChange, or_delete},
};
use crate::{
    base::{Answer, Rows, SegmentError, SegmentId, off_the_runtime},
    stored::{Image, SqliteFile, points::measure_for},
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
        if turn.head.page_count == 0 {
            return Ok(Answer { version: None, rows });
        }
        let Script { time_millis, token, mut bounds, .. } = script;
        measure_for(client, id, turn.head.history.as_deref(), &mut bounds).await?;
        if let Some(refusal) = bounds.history_refusal() {
            return Err(ScriptError::TooLarge(refusal).into());
        }
        let copy =
            Script { is_copy: true, is_read_only: true, time_millis, token, ..Script::default() };
        let mut copy = self.reads.read(client, id, copy).await?;
        let mut file = off_the_runtime(tempfile::tempfile).await??;
        while let Some(piece) = copy.rows.next().await? {
            file = off_the_runtime(move || file.write_all(&piece).map(|()| file)).await??;
        }
        let same = Condition::OneOf(copy.version.into_iter().collect());
        let file = SqliteFile::from_disk(file).await?;
        let head = self.write_file(client, id, file).await?;
        let change = HeadChange::Replace(Expected::of(same), Cause::Vacuum as u8);
        let hashed = self.with_file_hash(client, id, &change, Some(&head)).await;
        let replaced = self.change_here(client, id, change, hashed.as_ref().or(Some(&head))).await;
        match or_delete(client, id, &head, replaced).await {
            Ok(Changed { version, .. }) => Ok(Answer { version: Some(version), rows }),
            Err(SegmentError::Exists) => Err(SegmentError::Unavailable(
                "another node has written the segment meanwhile; retry".into(),
            )),
            Err(error) => Err(error),
        }
    }
}
