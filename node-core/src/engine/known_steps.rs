//! Compares the steps that this node has seen with those that the store has (docs/decisions/0040-store-that-went-back.md).
//!
//! The step that accepts a loss begins a [`timeline`], so its number tells every node that the steps and journal entries of
//! earlier timelines are given up.
//!
//! Invariants:
//! - A view is installed only if it continues the known step, on the same timeline.
//! - A partition with a [`Mismatch`] takes no writes, views or steps.
//! - No entry of an earlier timeline is copied into a later one.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
};

use parking_lot::Mutex;
use tako_flatbuf::RpcError;
use tako_journal::KnownStep;
use tako_snapshot::{ManifestMark, Meta, StoredStep, TIMELINE_STEPS, timeline};
use tako_types::{ErrorKind, Lsn, PartitionId, StepNumber};
use tokio::sync::Notify;

use super::{Engine, EngineError, View};

/// The way in which the store fails to continue a step that this node knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    /// The store's newest step is an earlier one, or follows an earlier one.
    #[error("the store's snapshot {found} lacks writes of snapshot {known}, which this node knows")]
    Lacks {
        /// The store's newest step; 0 for none.
        found: StepNumber,
        /// The step that this node knows.
        known: StepNumber,
    },
    /// The store's newest step lacks a table.
    #[error(
        "the store lacks tables of its newest snapshot, so only an earlier one is complete, or none"
    )]
    Torn,
    /// The store's newest manifest is damaged.
    #[error("its newest manifest in the store, number {manifest}, is damaged")]
    Damaged {
        /// Its number.
        manifest: u64,
    },
    /// The store has begun a later timeline.
    #[error("the loss of the snapshots that this node knows was accepted")]
    GivenUp,
}

#[derive(Debug, Default, Clone, Copy)]
struct State {
    known: Option<KnownStep>,
    mismatch: Option<Mismatch>,
    /// True while this node accepts the loss. The next step then begins a timeline.
    is_giving_up: bool,
    /// True if a table of the newest step may be missing.
    is_suspect: bool,
}

/// The known step of each partition, and how the store compares with it.
#[derive(Debug, Default)]
pub(super) struct KnownSteps {
    states: Mutex<BTreeMap<PartitionId, State>>,
    /// Spares writes the lock.
    has_mismatch: AtomicBool,
    changed: Notify,
}

impl KnownSteps {
    fn get(&self, p: PartitionId) -> State {
        self.states.lock().get(&p).copied().unwrap_or_default()
    }

    fn change<T>(&self, p: PartitionId, change: impl FnOnce(&mut State) -> T) -> T {
        let mut states = self.states.lock();
        let state = states.entry(p).or_default();
        let before = state.mismatch;
        let result = change(state);
        if state.mismatch != before {
            let has_mismatch = states.values().any(|state| state.mismatch.is_some());
            self.has_mismatch.store(has_mismatch, Ordering::Release);
            self.changed.notify_waiters();
        }
        result
    }

    pub(super) fn forget(&self, p: PartitionId) {
        self.change(p, |state| *state = State::default());
    }
}

/// Compares a step with one that was committed no later.
fn compare(known: &KnownStep, found: &KnownStep) -> Option<Mismatch> {
    if timeline(known.step) < timeline(found.step) {
        return Some(Mismatch::GivenUp);
    }
    // Other nodes may have taken new steps on top of an old one, so the number alone proves nothing.
    let continues = known.step <= found.step
        && known.covered <= found.covered
        && known.highest <= found.highest;
    (!continues).then_some(Mismatch::Lacks { found: found.step, known: known.step })
}

impl Engine {
    /// Sets the steps that earlier processes have seen. Call it before any view is opened.
    pub(crate) fn remember_steps(&self, steps: impl Iterator<Item = (PartitionId, KnownStep)>) {
        for (p, step) in steps {
            self.known_steps.change(p, |state| state.known = Some(step));
        }
    }

    /// Notes that the partition has had a step, of which nothing else is known.
    pub(crate) fn expect_step(&self, p: PartitionId) {
        let first = KnownStep {
            step: StepNumber(1),
            ..self.step_of(&Meta::default(), ManifestMark::default())
        };
        self.known_steps.change(p, |state| {
            state.known = state.known.filter(|known| 0 < known.step.0).or(Some(first));
        });
    }

    /// Notes that a read has missed a file of its view. [`Self::lacks_tables`] finds out if it is really gone.
    pub(super) fn suspect_tables(&self, p: PartitionId) {
        self.known_steps.change(p, |state| state.is_suspect = true);
    }

    /// The partitions of [`Self::suspect_tables`].
    pub(crate) fn suspects(&self) -> Vec<PartitionId> {
        self.known_steps
            .states
            .lock()
            .iter()
            .filter_map(|(p, state)| state.is_suspect.then_some(*p))
            .collect()
    }

    /// True if the store lacks a table of the partition's newest step. Otherwise the partition is no longer suspect.
    pub(crate) async fn lacks_tables(&self, p: PartitionId) -> Result<bool, EngineError> {
        let stored = self.snapshots.stored_step(p).await;
        let is_torn = stored.map_err(|source| EngineError::Snapshot { partition: p, source })?
            == StoredStep::Torn;
        self.known_steps.change(p, |state| state.is_suspect = is_torn);
        Ok(is_torn)
    }

    /// The newest step of each partition that this folder has seen.
    pub(crate) fn known_steps(&self) -> BTreeMap<PartitionId, KnownStep> {
        let states = self.known_steps.states.lock();
        states.iter().filter_map(|(p, state)| Some((*p, state.known?))).collect()
    }

    /// The partitions whose known steps the store does not continue.
    #[must_use]
    pub fn mismatches(&self) -> BTreeMap<PartitionId, Mismatch> {
        let states = self.known_steps.states.lock();
        states.iter().filter_map(|(p, state)| Some((*p, state.mismatch?))).collect()
    }

    /// Waits until a partition has a mismatch.
    pub(crate) async fn mismatch_found(&self) {
        loop {
            let changed = self.known_steps.changed.notified();
            if self.known_steps.has_mismatch.load(Ordering::Acquire) {
                return;
            }
            changed.await;
        }
    }

    /// Fails if the partition has a mismatch. Sends nothing.
    pub(crate) fn refuse_mismatch(&self, p: PartitionId) -> Result<(), EngineError> {
        let has_any = self.known_steps.has_mismatch.load(Ordering::Acquire);
        match has_any.then(|| self.known_steps.get(p).mismatch).flatten() {
            Some(mismatch) => Err(EngineError::Mismatch { partition: p, mismatch }),
            None => Ok(()),
        }
    }

    /// Checks that the store still has the known step. That usually takes one GET.
    pub(crate) async fn check_store(&self, p: PartitionId) -> Result<(), EngineError> {
        let State { known, is_giving_up, .. } = self.known_steps.get(p);
        if is_giving_up {
            return Ok(());
        }
        self.refuse_mismatch(p)?;
        let Some(known) = known.filter(|known| 0 < known.manifest) else { return Ok(()) };
        let mark = ManifestMark { number: known.manifest, sequence: known.sequence };
        let has_manifest = self.snapshots.has_manifest(p, mark).await;
        if !has_manifest.map_err(|source| EngineError::Snapshot { partition: p, source })? {
            self.compare_with_store(p).await?;
        }
        self.refuse_mismatch(p)
    }

    /// Sets a mismatch if the store's newest manifest is damaged. [`Self::check_store`] misses that if a backup or a
    /// compaction has written it after the known one.
    pub(crate) async fn check_newest_manifest(&self, p: PartitionId) {
        // The watch of the store reports one that does not answer.
        if self.snapshots.is_newest_damaged(p).await.unwrap_or(false) {
            let _ = self.compare_with_store(p).await;
        }
    }

    /// Reads the store's newest step, and sets or ends the partition's mismatch.
    pub(crate) async fn compare_with_store(&self, p: PartitionId) -> Result<(), EngineError> {
        // Taken before the store is read, because a step may come in between.
        let Some(known) = self.known_steps.get(p).known else { return Ok(()) };
        let stored = self.snapshots.stored_step(p).await;
        match stored.map_err(|source| EngineError::Snapshot { partition: p, source })? {
            StoredStep::Torn => self.set_mismatch(p, Some(Mismatch::Torn)),
            StoredStep::Damaged { manifest } => {
                self.set_mismatch(p, Some(Mismatch::Damaged { manifest }))
            }
            StoredStep::Whole { meta, manifest } => {
                let mismatch = compare(&known, &self.step_of(&meta, manifest));
                self.set_mismatch(p, mismatch);
                self.known_steps.change(p, |state| {
                    // The manifest of the known step may have been collected.
                    if mismatch.is_none() && state.known == Some(known) {
                        let ManifestMark { number: manifest, sequence } = manifest;
                        state.known = Some(KnownStep { manifest, sequence, ..known });
                    }
                });
            }
        }
        Ok(())
    }

    /// Opens the newest step by `open`, and fails unless it continues the known one.
    pub(super) async fn open_checked(
        &self,
        p: PartitionId,
        open: impl Future<Output = Result<View, EngineError>>,
    ) -> Result<View, EngineError> {
        // First, because opening a step may write to the store.
        self.check_store(p).await?;
        let State { known, is_giving_up, .. } = self.known_steps.get(p);
        let opened = open.await;
        if !is_giving_up && opened.as_ref().is_err_and(|it| it.kind() == ErrorKind::Corrupt) {
            Box::pin(self.look_for_damage(p)).await?;
        }
        let Some(known) = known.filter(|_| !is_giving_up) else { return opened };
        match &opened {
            Ok(view) => {
                if let Some(mismatch) = compare(&known, &self.step_of_view(view)) {
                    self.set_mismatch(p, Some(mismatch));
                }
            }
            Err(error) if error.kind() == ErrorKind::NotFound => self.compare_with_store(p).await?,
            Err(_) => {}
        }
        self.refuse_mismatch(p).and(opened)
    }

    /// Makes a mismatch of a damaged manifest. A new folder knows no step, so it asks the store's note if there was one.
    async fn look_for_damage(&self, p: PartitionId) -> Result<(), EngineError> {
        let stepped = self.snapshots.store().stepped().await;
        if stepped.is_ok_and(|stepped| stepped.contains(&p)) {
            self.expect_step(p);
        }
        self.compare_with_store(p).await
    }

    /// Makes the view's step the known one; false if the view must not be installed.
    pub(super) fn admit_view(&self, p: PartitionId, view: &View) -> bool {
        let found = self.step_of_view(view);
        let admitted = self.known_steps.change(p, |state| {
            // Announcements may come late.
            if state.known.is_some_and(|known| found.step < known.step) {
                return Err(None);
            }
            let mismatch = state.known.and_then(|known| compare(&known, &found));
            if mismatch.is_some() || state.mismatch.is_some() {
                return Err(mismatch);
            }
            state.known = Some(found);
            Ok(())
        });
        if let Err(Some(mismatch)) = admitted {
            self.set_mismatch(p, Some(mismatch));
        }
        admitted.is_ok()
    }

    fn set_mismatch(&self, p: PartitionId, mismatch: Option<Mismatch>) {
        if mismatch == Some(Mismatch::GivenUp) {
            self.set_recovered(p, false);
        }
        self.known_steps.change(p, |state| {
            if state.known.is_some() && state.mismatch != Some(Mismatch::GivenUp) {
                state.mismatch = mismatch;
            }
        });
    }

    fn step_of_view(&self, view: &View) -> KnownStep {
        self.step_of(&view.meta, view.reader.as_ref().map(|it| it.manifest()).unwrap_or_default())
    }

    fn step_of(&self, meta: &Meta, mark: ManifestMark) -> KnownStep {
        let covered = meta.coverage.get(self.node()).copied().unwrap_or_default();
        let ManifestMark { number: manifest, sequence } = mark;
        KnownStep { step: meta.step, manifest, sequence, covered, highest: meta.highest }
    }

    /// Lets the partition's next step begin a timeline, on top of what the store has; or ends that.
    pub(crate) fn set_giving_up(&self, p: PartitionId, is_giving_up: bool) {
        self.known_steps.change(p, |state| state.is_giving_up = is_giving_up);
    }

    /// The number of the next step, if that begins a timeline.
    pub(crate) fn next_timeline(&self, p: PartitionId) -> Option<StepNumber> {
        let State { known, is_giving_up, .. } = self.known_steps.get(p);
        let known = known.filter(|_| is_giving_up)?;
        Some(StepNumber((timeline(known.step) + 1).saturating_mul(TIMELINE_STEPS)))
    }

    /// Refuses a tail that may have entries which were given up. `step` is the view of its replica.
    pub(crate) fn check_tail(
        &self,
        p: PartitionId,
        step: StepNumber,
        entries: usize,
    ) -> Result<(), RpcError> {
        let is_earlier = 0 < entries && timeline(step) < timeline(self.step(p));
        if is_earlier || self.next_timeline(p).is_some() {
            let text = "it may still hold writes whose loss was accepted";
            return Err(RpcError::new(ErrorKind::Conflict, text));
        }
        Ok(())
    }

    /// Drops the view of a partition that was given up, its cached records, and its entries up to `upto`.
    pub(crate) fn drop_given_up(&self, p: PartitionId, upto: Lsn) {
        let mut inner = self.partition(p).lock();
        let gone = inner.index.trim(upto);
        inner.view = None;
        inner.installs += 1;
        inner.era += 1;
        drop(inner);
        self.let_go(gone);
        self.known_steps.forget(p);
    }
}

#[cfg(test)]
mod tests {
    use tako_types::{Incarnation, Version};

    use super::*;

    fn step(number: u64, covered: u64, highest: u64) -> KnownStep {
        KnownStep {
            step: StepNumber(number),
            manifest: 1,
            sequence: 1,
            covered: (Incarnation(1), Lsn(covered)),
            highest: Version { micros: highest, origin: 0 },
        }
    }

    #[test]
    fn a_later_number_alone_does_not_continue_a_step() {
        let known = step(9, 50, 700);
        assert_eq!(compare(&known, &known), None);
        assert_eq!(compare(&known, &step(12, 50, 800)), None);
        for found in [step(8, 50, 700), step(12, 49, 800), step(9, 50, 699)] {
            let lacks = Mismatch::Lacks { found: found.step, known: known.step };
            assert_eq!(compare(&known, &found), Some(lacks));
        }
        assert_eq!(compare(&known, &step(TIMELINE_STEPS, 0, 0)), Some(Mismatch::GivenUp));
    }
}
