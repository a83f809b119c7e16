//! One pass over a partition's snapshot: reads every row from the store, checks, compares and
//! repairs it.
//!
//! Invariant: a pass is complete (`whole`) only if every row was read or reported as unreadable. If
//! the store does not answer, the pass waits and then continues. The rows of each page are compared
//! with the caches of all replicas, for the step from which they were read.

use std::time::Duration;

use bytes::Bytes;
use tako_flatbuf::{PartitionScrub, Record, Request, Response};
use tako_snapshot::{Checkpoint, NeededBy, ScannedPage, SnapshotError, Unreadable};
use tako_types::{PartitionId, StepNumber, StoredKey, Version, limits::CALL_DEADLINE};

use super::{
    Healer,
    judging::Part,
    overdue::{Noting, OVERDUE_SLOT},
    pages::{Pages, Stopped},
    schedule::ScrubPart,
    stored_segments::PartsRead,
};

/// A damaged row.
struct BadRow {
    key: Bytes,
    why: String,
    /// The version in the row, if it is readable.
    claimed: Option<Version>,
}

impl Healer {
    /// Reads the whole partition. In the background, the reading is spread over `slot`; otherwise
    /// it runs at full allowed speed.
    pub(super) async fn pass(&self, p: PartitionId, slot: Option<Duration>) {
        self.pass_after(p, slot, None).await;
    }

    /// [`Self::pass`] over the rows after the one at which an earlier pass ended.
    pub(super) async fn pass_after(
        &self,
        p: PartitionId,
        slot: Option<Duration>,
        after: Option<Bytes>,
    ) {
        let Some(view) = self.engine.view(p) else { return };
        let begun_micros = self.engine.clock().now_micros();
        let report = PartitionScrub {
            partition: p,
            running: true,
            begun_micros,
            ..PartitionScrub::default()
        };
        self.state.lock().partitions.insert(p, report);
        self.begin(ScrubPart::Partition(p));
        let is_from_start = after.is_none();
        let whole = match &view.reader {
            None => true,
            Some(reader) => {
                let (checkpoint, step) = (reader.checkpoint(), view.meta.step);
                drop(view);
                self.read_all(p, checkpoint, step, slot, after).await.is_ok()
            }
        };
        let ended_micros = self.engine.clock().now_micros();
        self.count(p, |report| {
            report.running = false;
            report.whole = whole;
            report.ended_micros = ended_micros;
        });
        let report = self.state.lock().partitions.get(&p).copied().unwrap_or_default();
        tracing::info!(
            partition = p.0,
            whole,
            records = report.records,
            bytes = report.bytes,
            bad = report.bad,
            healed = report.healed,
            unreadable = report.unreadable,
            stale = report.stale,
            "snapshot scrubbed"
        );
        self.report_unrepaired(&report, is_from_start).await;
    }

    /// Reports damaged and missing manifests, and the backups that were lost with them.
    async fn check_manifests(&self, p: PartitionId, step: StepNumber) -> Result<(), SnapshotError> {
        let snapshots = self.engine.snapshots();
        // Both lists are read before the first report, because the caller repeats this after an error.
        let unlisted = snapshots.unlisted_backups(p, step).await?;
        for (number, needed_by) in snapshots.damaged_manifests(p).await? {
            self.count(p, |report| report.unreadable += 1);
            let cure = match needed_by {
                NeededBy::Partition => {
                    self.engine.check_newest_manifest(p).await;
                    "follow the cure in the status".to_owned()
                }
                NeededBy::Backup(name) => format!("delete the backup {name}, which needs it"),
                NeededBy::History => "wait until its period of the history has expired".to_owned(),
            };
            let path = snapshots.manifest_name(p, number);
            self.find(format!(
                "partition {p}: the manifest {path} is damaged or missing; put an intact copy back, or {cure}"
            ));
        }
        for name in unlisted {
            self.count(p, |report| report.unreadable += 1);
            self.find(format!(
                "partition {p}: the store has lost the snapshot that the backup {name} needs; delete that backup, and \
                 make a new one"
            ));
        }
        Ok(())
    }

    pub(super) fn count(&self, p: PartitionId, change: impl FnOnce(&mut PartitionScrub)) {
        if let Some(report) = self.state.lock().partitions.get_mut(&p) {
            change(report);
        }
    }

    /// Reads the manifests, the rows of a step, and the tables that a compaction has merged from them.
    async fn read_all(
        &self,
        p: PartitionId,
        checkpoint: Checkpoint,
        step: StepNumber,
        slot: Option<Duration>,
        after: Option<Bytes>,
    ) -> Result<(), Stopped> {
        let snapshots = self.engine.snapshots();
        let mut pages = Pages::new(self, p, snapshots.scan(p, checkpoint), step, slot);
        if let Some(after) = after {
            pages.scan.skip_to(after);
        }
        let merged = loop {
            let step = pages.step;
            let checked = async {
                let merged = snapshots.merged_since(p, checkpoint).await?;
                self.check_manifests(p, step).await.map(|()| merged)
            };
            match checked.await {
                Ok(merged) => break merged,
                Err(error) => pages.prepare_retry(error).await?,
            }
        };
        let is_readable = self.read_rows(p, pages).await?;
        // Both states may have the damaged table, which would then be counted twice.
        if let Some(merged) = merged.filter(|_| is_readable) {
            // The rows have used up the turn.
            let slot = slot.and(Some(OVERDUE_SLOT));
            self.read_blocks(p, Pages::new(self, p, snapshots.scan(p, merged), step, slot)).await?;
        }
        self.note_scrub(p, None).await;
        Ok(())
    }

    /// Examines each row. Returns true if all blocks were readable.
    async fn read_rows(&self, p: PartitionId, mut pages: Pages<'_>) -> Result<bool, Stopped> {
        let (mut read, mut noting, mut is_readable) = (PartsRead::default(), Noting::new(), true);
        self.judging.begin_pass();
        loop {
            let page = pages.next().await?;
            let (more, bytes) = (page.more, page.bytes);
            is_readable &= page.unreadable.is_none();
            self.count(p, |report| report.total_bytes = pages.scan.total_bytes());
            self.examine(p, pages.step, page, &mut read).await;
            if !more {
                let torn = self.report_torn(p, &read).await;
                self.count(p, |report| report.bad += torn);
                return Ok(is_readable);
            }
            if noting.is_due() {
                self.note_scrub(p, pages.scan.position()).await;
            }
            pages.pause(bytes).await?;
        }
    }

    /// Checks only the blocks of a state whose rows were examined in other tables.
    async fn read_blocks(&self, p: PartitionId, mut pages: Pages<'_>) -> Result<(), Stopped> {
        loop {
            let ScannedPage { unreadable, more, bytes, .. } = pages.next().await?;
            if let Some(unreadable) = unreadable {
                self.report_unreadable(p, &unreadable);
            }
            if !more {
                return Ok(());
            }
            pages.pause(bytes).await?;
        }
    }

    fn report_unreadable(&self, p: PartitionId, unreadable: &Unreadable) {
        self.count(p, |report| report.unreadable += 1);
        let after = unreadable.after.as_deref().map_or_else(
            || "its beginning".to_owned(),
            |key| format!("key {:016x}", xxhash_rust::xxh3::xxh3_64(key)),
        );
        self.find(format!(
            "partition {p}: a block after {after} cannot be read ({}); without an intact copy of its object, only a \
             backup can restore it",
            unreadable.what
        ));
    }

    async fn examine(
        &self,
        p: PartitionId,
        step: StepNumber,
        page: ScannedPage,
        read: &mut PartsRead,
    ) {
        let mut held = Vec::with_capacity(page.rows.len());
        let mut bad = Vec::new();
        let row_count = page.rows.len() as u64;
        let mut parts = Vec::new();
        for (key, bytes) in page.rows {
            match self.check(p, &key, bytes) {
                Ok(record) => {
                    held.push((record.key().digest(), record.version()));
                    parts.extend(Part::of(&record));
                    read.add(&record);
                }
                Err(row) => bad.push(row),
            }
        }
        let bad_count = (bad.len() + page.bad_own_rows.len()) as u64;
        self.count(p, |report| {
            report.records += row_count;
            report.bytes += page.bytes;
            report.bad += bad_count;
        });
        for what in page.bad_own_rows {
            self.find(format!("partition {p}: {what}"));
        }
        if let Some(unreadable) = page.unreadable {
            self.report_unreadable(p, &unreadable);
        }
        for row in bad {
            self.on_bad_row(p, row).await;
        }
        self.judge_parts(parts).await;
        let stale = self.audit_everybody(p, step, held).await;
        if 0 < stale {
            self.count(p, |report| report.stale += stale);
            self.find(format!(
                "partition {p}: {stale} cached records were older than the snapshot"
            ));
        }
    }

    async fn judge_parts(&self, mut parts: Vec<Part>) {
        let Some(segments) = &self.segments else { return };
        self.judging
            .page(&mut parts, |part| {
                segments.on_part(&self.serving, &part.segment, part.number, part.made_micros)
            })
            .await;
    }

    /// Checks a row; returns the record if it is intact.
    fn check(&self, p: PartitionId, key: &Bytes, bytes: Bytes) -> Result<Record, BadRow> {
        let bad = |why: String, claimed| BadRow { key: key.clone(), why, claimed };
        match Record::decode(bytes.clone()) {
            Ok(record) if record.key().as_bytes() != key => {
                Err(bad("it belongs to another key".to_owned(), None))
            }
            Ok(record) if record.key().partition(self.engine.partitions_log2()) != p => {
                Err(bad("its key belongs to another partition".to_owned(), None))
            }
            Ok(record) => Ok(record),
            Err(error) => {
                let claimed = Record::decode_trusted(bytes).ok().map(|record| record.version());
                Err(bad(error.to_string(), claimed))
            }
        }
    }

    async fn on_bad_row(&self, p: PartitionId, row: BadRow) {
        let digest = xxhash_rust::xxh3::xxh3_64(&row.key);
        let named = format!("partition {p}: the record of key {digest:016x} is bad ({})", row.why);
        let Some(key) = StoredKey::from_bytes(row.key) else {
            return self.find(format!("{named}; the key has an invalid format"));
        };
        match self.mend(p, &key, row.claimed).await {
            Ok(()) => {
                self.count(p, |report| report.healed += 1);
                self.find(format!("{named}; healed by a replica's intact one"));
            }
            Err(why) => self.find(format!("{named}; not healed: {why}")),
        }
    }

    /// Makes every replica compare its cache with the rows read from the step; returns the number
    /// of stale records.
    async fn audit_everybody(
        &self,
        p: PartitionId,
        step: StepNumber,
        held: Vec<(u64, Version)>,
    ) -> u64 {
        if held.is_empty() {
            return 0;
        }
        let me = self.engine.node();
        let mut stale = 0;
        match self.engine.audit(p, step, &held).await {
            Ok(audited) => stale += audited.stale,
            Err(error) => tracing::debug!(partition = p.0, "no audit here: {error}"),
        }
        let current = self.replica_client().config.current();
        for node in current.placement(p).holders.iter().filter(|node| *node != me) {
            if self.replica_client().membership.read_rank(node) != 0 {
                continue;
            }
            let request = Request::Audit { partition: p, step, held: held.clone() };
            let answer = self.replica_client().call(node, CALL_DEADLINE, request).await;
            match answer.and_then(Response::audit) {
                Ok(answer) => stale += answer.stale,
                Err(error) => {
                    tracing::debug!(partition = p.0, %node, "no audit: {}", error.message);
                }
            }
        }
        stale
    }
}
