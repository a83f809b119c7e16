//! Catches up on scrubs whose turns passed while no replica ran, or that ended with their process.
//!
//! Each pass notes in the store how far it got. A node reads these notes once, soon after its start. So a cluster that
//! sleeps, or whose processes live only minutes, is scrubbed too.

use std::time::Duration;

use bytes::Bytes;
use tako_snapshot::ScrubNote;
use tako_types::PartitionId;
use tokio::time::Instant;

use super::Healer;

/// Time after the start before a node reads the notes. The other replicas have started by then.
pub(super) const AFTER_START: Duration = Duration::from_secs(5);
/// Interval at which a pass notes its position. The first note comes sooner, and the pauses double.
const NOTE_EVERY_MAX: Duration = Duration::from_secs(600);
const FIRST_NOTE_AFTER: Duration = Duration::from_secs(10);
/// An overdue pass gets this time instead of a turn's, so it reads as fast as a pass in the background may.
pub(super) const OVERDUE_SLOT: Duration = Duration::from_secs(1);

/// The note of a pass that has left damage. The next process scrubs again, and so reports it again.
const DAMAGED: ScrubNote = ScrubNote { micros: 0, after: None };

/// The time of a pass's next note.
pub(super) struct Noting {
    at: Instant,
    pause: Duration,
}

impl Noting {
    pub(super) fn new() -> Self {
        Self { at: Instant::now() + FIRST_NOTE_AFTER, pause: FIRST_NOTE_AFTER }
    }

    pub(super) fn is_due(&mut self) -> bool {
        let is_due = self.at <= Instant::now();
        if is_due {
            self.pause = (2 * self.pause).min(NOTE_EVERY_MAX);
            self.at = Instant::now() + self.pause;
        }
        is_due
    }
}

impl Healer {
    /// Continues an unfinished pass over a partition, or makes one if the last is more than `interval` ago, or has left
    /// damage.
    pub(super) async fn catch_up(&self, p: PartitionId, interval: Duration) {
        let view = self.engine.view(p);
        let Some(oldest_micros) = view.and_then(|view| view.reader.as_ref()?.oldest_micros())
        else {
            return;
        };
        let now = self.engine.clock().now_micros();
        let is_overdue = |micros: u64| interval < Duration::from_micros(now.saturating_sub(micros));
        match self.engine.snapshots().scrub_note(p).await {
            Ok(Some(note)) if note == DAMAGED => self.pass(p, Some(OVERDUE_SLOT)).await,
            // All its tables were written within the interval.
            _ if !is_overdue(oldest_micros) => {}
            Ok(Some(ScrubNote { micros, after: None })) if !is_overdue(micros) => {}
            Ok(note) => self.pass_after(p, Some(OVERDUE_SLOT), note.and_then(|it| it.after)).await,
            Err(error) => tracing::warn!(partition = p.0, "the last scrub is unknown: {error}"),
        }
    }

    /// Notes that a pass has read the rows up to `after`, or all of them.
    pub(super) async fn note_scrub(&self, p: PartitionId, after: Option<Bytes>) {
        self.keep_note(p, ScrubNote { micros: self.engine.clock().now_micros(), after }).await;
    }

    pub(super) async fn note_damage(&self, p: PartitionId) {
        self.keep_note(p, DAMAGED).await;
    }

    async fn keep_note(&self, p: PartitionId, note: ScrubNote) {
        if let Err(error) = self.engine.snapshots().keep_scrub_note(p, &note).await {
            tracing::warn!(partition = p.0, "the progress of a scrub was not stored: {error}");
        }
    }
}
