//! One pass over a partition's snapshot: reads every row from the store, checks, compares and
//! repairs it.
//!
//! Invariant: a pass is complete (`whole`) only if every row was read or reported as unreadable. If
//! the store does not answer, the pass waits and then continues. The rows of each page are compared
//! with the caches of all replicas, for the step from which they were read.

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, stream::FuturesUnordered};
use tako_flatbuf::{PartitionScrub, Record, Request, Response};
use tako_snapshot::{NeededBy, PartitionScan, ScannedPage, SnapshotError};
use tako_types::{
    Kind, NAMESPACE_PARTS, PartitionId, StepNumber, StoredKey, Version,
    limits::{CALL_DEADLINE, HEALING_PAGE_BYTES, TAIL_ENTRIES_MAX},
};
use tokio::time::{Instant, sleep};

use super::{
    Healer, overdue::Noting, read_rate::ReadRate, schedule::ScrubPart, stored_segments::PartsRead,
};

/// Wait if the store does not answer; it doubles up to the maximum.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
const AGAIN_AFTER_MAX: Duration = Duration::from_secs(60);
/// Times that the snapshot of one page may be deleted during the read, before its files are
/// reported missing.
const GONE_MAX: u32 = 3;
/// Segments whose parts are judged at the same time.
const JUDGED_AT_ONCE: usize = 8;

/// A damaged row.
struct BadRow {
    key: Bytes,
    why: String,
    /// The version in the row, if it is readable.
    claimed: Option<Version>,
}

/// The segment, the number and the time of a part, if the record is one.
fn part_of(record: &Record) -> Option<(Vec<u8>, u64, u64)> {
    let key = record.key();
    let key = key.key();
    let is_part = key.namespace() == NAMESPACE_PARTS && record.kind() == Kind::Value;
    let (segment, part) = StoredKey::split_part(key.bytes()).filter(|_| is_part)?;
    Some((segment.to_vec(), part, record.version().micros))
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
                let mut scan = self.engine.snapshots().scan(p, reader.checkpoint());
                if let Some(after) = after {
                    scan.skip_to(after);
                }
                let step = view.meta.step;
                drop(view);
                self.read_all(p, scan, step, slot).await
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

    fn count(&self, p: PartitionId, change: impl FnOnce(&mut PartitionScrub)) {
        if let Some(report) = self.state.lock().partitions.get_mut(&p) {
            change(report);
        }
    }

    /// Returns `false` if the pass was stopped early.
    async fn read_all(
        &self,
        p: PartitionId,
        mut scan: PartitionScan,
        mut step: StepNumber,
        slot: Option<Duration>,
    ) -> bool {
        let mut again_after = AGAIN_AFTER;
        let (mut gone, mut read) = (0, PartsRead::default());
        let (mut noting, mut has_checked_manifests) = (Noting::new(), false);
        loop {
            let began = Instant::now();
            let next = async {
                if !has_checked_manifests {
                    self.check_manifests(p, step).await?;
                    has_checked_manifests = true;
                }
                scan.page(TAIL_ENTRIES_MAX, HEALING_PAGE_BYTES).await
            };
            match next.await {
                Ok(page) => {
                    (gone, again_after) = (0, AGAIN_AFTER);
                    let (more, bytes) = (page.more, page.bytes);
                    let total_bytes = scan.total_bytes();
                    self.count(p, |report| report.total_bytes = total_bytes);
                    self.examine(p, step, page, &mut read).await;
                    if !more || noting.is_due() {
                        self.note_scrub(p, scan.position().filter(|_| more)).await;
                    }
                    if !more {
                        let torn = self.report_torn(p, &read).await;
                        self.count(p, |report| report.bad += torn);
                        return true;
                    }
                    let hurry = slot.is_none() || self.has_orders();
                    let read_rate = match slot {
                        Some(slot) if !hurry => ReadRate::background(total_bytes, slot),
                        _ => ReadRate::by_hand(),
                    };
                    sleep(read_rate.pause(bytes, began.elapsed())).await;
                }
                Err(SnapshotError::Gone) if gone < GONE_MAX => {
                    gone += 1;
                    match self.engine.snapshots().reader_latest(p).await {
                        Ok(Some(newest)) => {
                            step = newest.meta().step;
                            scan.move_to(newest.checkpoint());
                        }
                        Ok(None) | Err(_) => sleep(again_after).await,
                    }
                }
                Err(SnapshotError::Gone) => {
                    self.count(p, |report| report.unreadable += 1);
                    self.find(format!(
                        "partition {p}: files of its newest snapshot are missing in the store; put them \
                         back, or restore a backup that passes `verify`"
                    ));
                    return false;
                }
                Err(error @ SnapshotError::Memory { .. }) => {
                    self.find(format!("partition {p} was not scrubbed: {error}"));
                    return false;
                }
                Err(error) => {
                    tracing::warn!(partition = p.0, "scrub waits for the store: {error}");
                    sleep(again_after).await;
                    again_after = (again_after * 2).min(AGAIN_AFTER_MAX);
                }
            }
            let current = self.replica_client().config.current();
            let held = current.placement(p).holders.contains(self.engine.node());
            let wanted = slot.is_none() || current.config.active_deployment().background_healing;
            if !held || !wanted {
                return false;
            }
        }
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
                    parts.extend(part_of(&record));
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
            report.unreadable += u64::from(page.unreadable.is_some());
        });
        for what in page.bad_own_rows {
            self.find(format!("partition {p}: {what}"));
        }
        if let Some(unreadable) = page.unreadable {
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

    /// Has the parts of a page judged: those of one segment in turn, because each may write its head.
    async fn judge_parts(&self, mut parts: Vec<(Vec<u8>, u64, u64)>) {
        let Some(segments) = &self.segments else { return };
        parts.sort_unstable();
        let mut judging = FuturesUnordered::new();
        for of_one in parts.chunk_by(|one, other| one.0 == other.0).collect::<Vec<_>>() {
            if judging.len() == JUDGED_AT_ONCE {
                judging.next().await;
            }
            judging.push(async move {
                for (segment, part, made_micros) in of_one {
                    segments.on_part(&self.serving, segment, *part, *made_micros).await;
                }
            });
        }
        while judging.next().await.is_some() {}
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
