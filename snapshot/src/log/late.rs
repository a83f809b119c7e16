//! Notes of writes that reached the store late. Without them, the history of an outage looks like that of a quiet time.
//!
//! ```text
//! log/<writer>/late/<partition>/<since>-<time>     the flush or step of this time has writes that waited since then
//! log/<writer>/partial/<partition>-<time>          the step of this time has left writes out
//! ```
//! Invariant: a note is written before its flush or step. So one without a note has no write that waited for long,
//! and has left none out.

use std::time::Duration;

use tako_types::{PartitionId, limits::STORE_DEADLINE};

use super::{LOG, numbers_of};
use crate::{SnapshotError, Snapshots, snapshots::Shared};

/// The longest time that a write waits for the store while all is well, for this `snapshot.interval`.
#[must_use]
pub fn late_after(interval: Duration) -> Duration {
    interval.saturating_mul(2).saturating_add(Duration::from_secs(5))
}

/// A flush or step with late writes, or a step that leaves writes out.
#[derive(Debug, Clone, Copy)]
pub struct Late {
    /// The partition of the writes.
    pub partition: PartitionId,
    /// The store is known to have all writes before this time; 0 if nothing is known.
    pub since_micros: u64,
    /// The time of the flush or step.
    pub micros: u64,
}

fn folder(writer: &str, p: PartitionId) -> String {
    format!("{writer}/late/{}", p.0)
}

fn partial_path(writer: &str, p: PartitionId, micros: u64) -> String {
    format!("{writer}/partial/{}-{micros}", p.0)
}

fn writer_of(path: &str) -> &str {
    path.split('/').next().unwrap_or_default()
}

impl Snapshots {
    /// Writes the note for a flush or step that a writer is about to write.
    ///
    /// # Errors
    /// [`SnapshotError`] if the store fails.
    pub async fn note_late(&self, writer: &str, late: Late) -> Result<(), SnapshotError> {
        let Late { partition, since_micros, micros } = late;
        let path = format!("{}/{since_micros}-{micros}", folder(writer, partition));
        self.shared.put_to_log(&path, vec!["late\n".into()], STORE_DEADLINE).await
    }

    /// Writes the note for a step that a writer is about to write, and that leaves writes out.
    ///
    /// # Errors
    /// [`SnapshotError`] if the store fails.
    pub async fn note_partial(&self, writer: &str, late: Late) -> Result<(), SnapshotError> {
        let path = partial_path(writer, late.partition, late.micros);
        let since = late.since_micros.to_string();
        self.shared.put_to_log(&path, vec![since.into()], STORE_DEADLINE).await
    }
}

impl Shared {
    /// The time since which the writes waited that the object `path` of the time `micros` has left out. It is 0 if the
    /// writer did not know it, and `None` if no write was left out.
    pub(crate) async fn left_out_since(
        &self,
        p: PartitionId,
        path: &str,
        micros: u64,
    ) -> Result<Option<u64>, SnapshotError> {
        let path = self.log_path(&partial_path(writer_of(path), p, micros));
        let note = self.store.read(&path).await?;
        Ok(note.map(|note| String::from_utf8_lossy(&note).parse::<u64>().unwrap_or_default()))
    }

    /// The time since which the writes of the object `path`, which has the time `micros`, waited; `None` if they were not late.
    pub(crate) async fn late_since(
        &self,
        p: PartitionId,
        path: &str,
        micros: u64,
    ) -> Result<Option<u64>, SnapshotError> {
        let writer = writer_of(path);
        let names = self.store.names(&format!("{LOG}/{}", folder(writer, p))).await?;
        let notes = names.iter().filter_map(|name| numbers_of(name));
        Ok(notes.filter(|(_, time)| *time == micros).map(|(since, _)| since).min())
    }
}
