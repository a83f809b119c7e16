//! Shows the damage that a pass could not repair in the status, until it is gone.
//!
//! The scrub after the cure may run on another replica. Its note in the store then makes this node check again.

use tako_flatbuf::PartitionScrub;
use tako_snapshot::ScrubNote;
use tako_types::PartitionId;

use super::Healer;

fn subject(p: PartitionId) -> String {
    format!("records of partition {p}")
}

impl Healer {
    /// Reports the damage that a pass has left. A pass over all rows that leaves none ends the report.
    pub(super) async fn report_unrepaired(&self, report: &PartitionScrub, is_from_start: bool) {
        let (p, me) = (report.partition, self.engine.node());
        // Databases without their pages have reports of their own.
        let torn = self.state.lock().torn.iter().filter(|lack| lack.p == p).count() as u64;
        let left = report.bad.saturating_sub(report.healed + torn) + report.unreadable;
        if 0 < left {
            let places = if left == 1 { "place" } else { "places" };
            let text = format!(
                "the scrub could not repair partition {p} in {left} {places}, which `tako ctl log {me}` names. Unless it \
                 gives another cure, put lost objects back, write damaged keys again, or restore a backup. \
                 This report ends with the next clean scrub"
            );
            self.engine.findings().damage(&subject(p), text);
            self.state.lock().unrepaired.insert(p);
            self.note_damage(p).await;
        } else if report.whole && is_from_start {
            self.end_unrepaired(p);
        }
    }

    /// Checks the damaged partitions again that another node has found clean. Returns true if some damage remains.
    pub(super) async fn review_unrepaired(&self) -> bool {
        let unrepaired = self.state.lock().unrepaired.clone();
        for p in unrepaired {
            let own_micros = self.state.lock().partitions.get(&p).map_or(0, |it| it.ended_micros);
            let note = self.engine.snapshots().scrub_note(p).await;
            if !matches!(note, Ok(Some(ScrubNote { micros, after: None })) if own_micros < micros) {
                continue;
            }
            // The other pass may have begun behind the damage. But a node can read only its own partitions.
            if self.engine.view(p).is_some() {
                self.pass(p, None).await;
            } else {
                self.end_unrepaired(p);
            }
        }
        !self.state.lock().unrepaired.is_empty()
    }

    fn end_unrepaired(&self, p: PartitionId) {
        self.engine.findings().mended(&subject(p));
        self.state.lock().unrepaired.remove(&p);
    }
}
