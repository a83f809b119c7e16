//! Checks that a step is written on top of the newest one, also if the store has lost that.

use tako_snapshot::{PartitionWriter, SnapshotError, timeline};
use tako_types::PartitionId;

use super::{Snapshotter, StepError, gather::Gathered};

impl Snapshotter {
    /// Refuses a writer whose step is older than the view of a replica, or of another timeline. Usually another writer has
    /// fenced it. But a store that went back fences nobody, and the step would cover entries that it lacks.
    ///
    /// If this node accepts a loss, the writer's next step begins a timeline instead.
    pub(super) fn check_base(
        &self,
        p: PartitionId,
        writer: &mut PartitionWriter,
        gathered: &Gathered,
    ) -> Result<(), StepError> {
        let (base, own) = (writer.meta().step, self.engine.step(p));
        let seen = gathered.pulled.values().map(|pulled| pulled.step).fold(own, Ord::max);
        match self.engine.next_timeline(p) {
            Some(first) if base < first => writer.skip_to(first),
            None if seen <= base && self.is_on_own_timeline(p, writer) => {}
            _ => return Err(SnapshotError::Fenced.into()),
        }
        Ok(())
    }

    /// Takes a writer that will be closed. It leaves a store that went back as it is.
    pub(super) fn take_writer(
        &self,
        p: PartitionId,
        held: &mut Option<PartitionWriter>,
    ) -> Option<PartitionWriter> {
        if self.engine.refuse_mismatch(p).is_err() {
            held.iter().for_each(PartitionWriter::abandon);
        }
        held.take()
    }

    fn is_on_own_timeline(&self, p: PartitionId, writer: &PartitionWriter) -> bool {
        self.engine.view(p).is_none_or(|it| timeline(it.meta.step) == timeline(writer.meta().step))
    }
}
