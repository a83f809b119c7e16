//! Scans the folder of files, when its time has come or an operator asks.
//!
//! ```text
//! list ─► as in the last scan? ─► judge each other file (take.rs) ─► names at two paths ─► files that are gone
//! ```
//! The scanner remembers hashes of the last scan's files. So a scan without news sends only its LISTs. After a restart,
//! it reads each head once, but no file that a head names.

use std::{
    collections::{HashMap, HashSet},
    hash::{DefaultHasher, Hash, Hasher as _},
};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use tako_node_core::replication::QuorumClient;
use tako_snapshot::store::{FileEntry, Listed};
use tako_types::{PartitionId, config::Files};
use tokio::{sync::Notify, time::Instant};

use super::{
    BucketFiles, Root, id_of, next_settings,
    report::{FilesOrder, FilesReport, ProblemKind, ScanCounts, ScanReport, Skipped},
    scanning_node, segments_in,
    take::{TakeRule, Verdict, note_loss},
};
use crate::{
    base::{SegmentError, SegmentId, files_settings},
    stored::{StoredHead, load},
};

/// Files that are judged at once.
const AT_ONCE: usize = 64;
/// A scan ends early if so many files in a row fail. Then the store or the cluster is away.
const FAILURES_MAX: usize = 4 * AT_ONCE;

/// The state that orders and the scanning task share.
#[derive(Debug, Default)]
pub(super) struct Scanner {
    state: Mutex<ScanState>,
    asked: Notify,
}

#[derive(Debug, Default)]
struct ScanState {
    is_asked: bool,
    /// True if the next scan must judge all files, because an operator has taken one.
    forgets: bool,
    running: Option<ScanCounts>,
    last: Option<ScanReport>,
}

/// What a scan leaves for the next one.
#[derive(Default)]
struct ScanMemory {
    /// The settings that it ran with; `None` if it did not reach its end.
    settings: Option<Files>,
    /// Hashes of the versions that need no work.
    known: HashSet<u64>,
    /// The outcomes of other versions, as far as reading the file again would give the same.
    outcomes: HashMap<u64, Verdict>,
    /// Hashes of all paths, and of the ids of all files that a segment may point to.
    paths: HashSet<u64>,
    ids: HashSet<u64>,
    /// Segments whose files are gone.
    missing: Vec<SegmentId>,
}

fn hash(value: &(impl Hash + ?Sized)) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl BucketFiles<'_> {
    pub(super) async fn scan_when_due(self) {
        let Scanner { state, asked } = &self.state.scanner;
        let (mut memory, mut began) = (ScanMemory::default(), None::<Instant>);
        loop {
            let settings = tokio::select! {
                biased;
                () = asked.notified() => files_settings(self.client),
                settings = next_settings(self.client) => Some(settings),
            };
            let is_mine = scanning_node(self.client)
                .is_some_and(|it| self.client.replica_client().is_local(&it));
            if !is_mine {
                // Another node may take files meanwhile.
                (memory, began) = (ScanMemory::default(), None);
            }
            let every = settings.and_then(|settings| settings.scan).filter(|_| is_mine);
            let is_due = every.is_some_and(|every| began.is_none_or(|at| every <= at.elapsed()));
            {
                let mut state = state.lock();
                if !std::mem::take(&mut state.is_asked) && !is_due {
                    continue;
                }
                state.running = Some(ScanCounts::default());
                if std::mem::take(&mut state.forgets) {
                    memory = ScanMemory::default();
                }
            }
            began = Some(Instant::now());
            let report = self.scan(&mut memory).await;
            let mut state = state.lock();
            log(&report, state.last.as_ref());
            (state.running, state.last) = (None, Some(report));
        }
    }

    /// Carries out an operator's order, at the node that scans.
    pub(crate) async fn carry_out(self, order: FilesOrder) -> Result<FilesReport, SegmentError> {
        let Scanner { state, asked } = &self.state.scanner;
        match order {
            FilesOrder::Report => {}
            FilesOrder::Scan => {
                state.lock().is_asked = true;
                asked.notify_one();
            }
            FilesOrder::Take(path) => {
                self.take_by_order(&path).await?;
                let mut state = state.lock();
                state.forgets = true;
                if let Some(ScanReport { problems, counts, .. }) = &mut state.last {
                    counts.problems -= problems.extract_if(.., |it| it.path == path).count() as u64;
                }
            }
        }
        let state = state.lock();
        Ok(FilesReport {
            url: files_settings(self.client).map(|settings| settings.store.url).unwrap_or_default(),
            node: self.client.replica_client().me.to_string(),
            running: state.running.or(state.is_asked.then(ScanCounts::default)),
            last: state.last.clone(),
        })
    }

    async fn take_by_order(self, path: &str) -> Result<(), SegmentError> {
        let refused = |why: String| SegmentError::Invalid(format!("{path}: {why}"));
        let root = Root::of(self.client)?;
        let id = id_of(path, &root.settings.endings).map_err(|error| refused(error.to_string()))?;
        let entry = match root.store().file_entry(path).await {
            Err(error) if !error.kind().retry() => {
                return Err(SegmentError::Invalid(error.to_string()));
            }
            found => found?
                .ok_or_else(|| refused(format!("there is no such file below {}", root.url())))?,
        };
        let rule = TakeRule { is_forced: true, ..TakeRule::default() };
        match self.take(&root, &id, &entry, rule).await? {
            Verdict::Refused(why) | Verdict::InUse(why) => Err(refused(why)),
            Verdict::Changed => Err(SegmentError::FileReplaced),
            _ => Ok(()),
        }
    }

    async fn scan(self, memory: &mut ScanMemory) -> ScanReport {
        let (began, mut report) = (Instant::now(), ScanReport::default());
        let scanned = async {
            let root = Root::of(self.client)?;
            let mut before = std::mem::take(memory);
            if before.settings.as_ref().is_some_and(|settings| *settings != root.settings) {
                before = ScanMemory::default();
            }
            let mut scan =
                Scan { files: self, root: &root, before: &before, memory, report: &mut report };
            scan.run().await
        };
        report.error = scanned.await.err().map(|error| error.to_string());
        report.problems.sort_by(|a, b| a.path.cmp(&b.path));
        ScanReport {
            ended_micros: self.client.clock().now_micros(),
            seconds: began.elapsed().as_secs_f64(),
            ..report
        }
    }
}

/// Logs a scan that has found anything new.
fn log(ScanReport { counts, error, .. }: &ScanReport, last: Option<&ScanReport>) {
    let ScanCounts { files, new, replaced, problems, skipped } = *counts;
    if 0 < skipped && last.is_none_or(|last| last.counts.skipped == 0) {
        tracing::info!(skipped, "some files have none of files.endings; tako ctl files names them");
    }
    if let Some(error) = error {
        tracing::warn!("the scan of files ended early: {error}");
    } else if last.map_or(0, |last| last.counts.problems) < problems {
        tracing::warn!(
            files,
            new,
            replaced,
            problems,
            "some files have problems; tako ctl files names them"
        );
    } else if 0 < new + replaced {
        tracing::info!(files, new, replaced, "files became databases");
    }
}

/// A scan under way.
struct Scan<'a> {
    files: BucketFiles<'a>,
    root: &'a Root,
    before: &'a ScanMemory,
    memory: &'a mut ScanMemory,
    report: &'a mut ScanReport,
}

/// A file, and the result of judging it.
struct Judged {
    id: SegmentId,
    entry: FileEntry,
    result: Result<Verdict, SegmentError>,
}

/// An item of the listing.
enum ScanItem {
    Judged(Judged),
    /// A path that cannot be used, and the reason.
    Refused(String, String),
    /// A path with none of the endings.
    Skipped(String),
}

impl Scan<'_> {
    async fn run(&mut self) -> Result<(), SegmentError> {
        let Self { files, root, before, .. } = *self;
        let judge = |listed| async move {
            Ok::<_, SegmentError>(match listed {
                Listed::Skipped(path) => ScanItem::Skipped(path),
                Listed::Unusable(path, why) => ScanItem::Refused(path, why),
                Listed::File(entry) => match id_of(&entry.path, &root.settings.endings) {
                    Ok(id) => ScanItem::Judged(judge(files, root, before, id, entry, false).await),
                    Err(error) => {
                        ScanItem::Refused(entry.path, format!("its name cannot be an id: {error}"))
                    }
                },
            })
        };
        let listed = root.store().list_files(root.settings.endings.clone());
        let listed = listed.map_err(SegmentError::from);
        let mut judged = listed.map_ok(judge).try_buffer_unordered(AT_ONCE).boxed();
        let (mut elsewhere, mut failures) = (Vec::new(), 0);
        let mut skipped = Skipped::default();
        while let Some(found) = judged.try_next().await? {
            let ScanCounts { files, skipped: others, .. } = &mut self.report.counts;
            *(if matches!(found, ScanItem::Skipped(_)) { others } else { files }) += 1;
            if let ScanItem::Judged(Judged { entry, result, .. }) = &found {
                self.memory.paths.insert(hash(&entry.path));
                failures = if result.is_err() { failures + 1 } else { 0 };
            }
            match found {
                ScanItem::Skipped(path) => skipped.add(&path),
                ScanItem::Refused(path, why) => self.report.add(&path, ProblemKind::Refused, why),
                ScanItem::Judged(Judged { result: Err(error), .. }) if failures == FAILURES_MAX => {
                    return Err(error);
                }
                ScanItem::Judged(Judged { id, entry, result: Ok(Verdict::Elsewhere(other)) }) => {
                    elsewhere.push((id, entry, other))
                }
                ScanItem::Judged(judged) => self.note(judged),
            }
            self.files.state.scanner.state.lock().running = Some(self.report.counts);
        }
        self.report.skipped = skipped.most_frequent();
        self.judge_again(elsewhere).await;
        self.find_missing().await?;
        self.memory.settings = Some(root.settings.clone());
        Ok(())
    }

    /// Judges files whose segments have other paths. Only the whole listing tells if those are still there.
    async fn judge_again(&mut self, mut elsewhere: Vec<(SegmentId, FileEntry, String)>) {
        let Self { files, root, before, .. } = *self;
        // Of several files that could succeed one, the first does.
        let mut successors = HashMap::new();
        let mut moved = Vec::new();
        elsewhere.sort_by(|a, b| a.1.path.cmp(&b.1.path));
        for (id, entry, other) in elsewhere {
            let is_there = self.memory.paths.contains(&hash(&other));
            match successors.get(&id).cloned().or(is_there.then_some(other)) {
                Some(other) => {
                    self.note(Judged { id, entry, result: Ok(Verdict::Elsewhere(other)) })
                }
                None => {
                    successors.insert(id.clone(), entry.path.clone());
                    moved.push(judge(files, root, before, id, entry, true));
                }
            }
        }
        let mut judged = stream::iter(moved).buffer_unordered(AT_ONCE);
        while let Some(judged) = judged.next().await {
            self.note(judged);
        }
    }

    fn note(&mut self, Judged { id, entry, result }: Judged) {
        let (version, name) = (hash(&entry), id.as_str());
        if !matches!(result, Ok(Verdict::Refused(_) | Verdict::InUse(_))) {
            self.memory.ids.insert(hash(name));
        }
        let take = format!("`tako ctl files take {}`", entry.path);
        let outcome = match result {
            Ok(outcome) => outcome,
            Err(error) => {
                return self.report.add(&entry.path, ProblemKind::Failed, error.to_string());
            }
        };
        if let Verdict::Refused(_) | Verdict::Conflict = outcome {
            self.memory.outcomes.insert(version, outcome.clone());
        }
        let (kind, detail) = match outcome {
            Verdict::Changed | Verdict::NeedsTurn => return,
            Verdict::Known => return self.memory.known.extend([version]),
            Verdict::Taken { is_new, is_in_wal_mode } => {
                let counts = &mut self.report.counts;
                *(if is_new { &mut counts.new } else { &mut counts.replaced }) += 1;
                self.memory.known.insert(version);
                if !is_in_wal_mode {
                    return;
                }
                let text = "it is served, but it is in WAL mode: commits that were only in its -wal file are missing";
                (ProblemKind::Wal, text.to_owned())
            }
            Verdict::Refused(why) | Verdict::InUse(why) => (ProblemKind::Refused, why),
            Verdict::Elsewhere(other) => (
                ProblemKind::Duplicate,
                format!("the database {name} has the file {other}; rename or delete one of them"),
            ),
            Verdict::Conflict => (
                ProblemKind::Conflict,
                format!(
                    "the database {name} has writes that this file lacks; {take} drops them, deleting the file keeps them"
                ),
            ),
            Verdict::Deleted => (
                ProblemKind::Deleted,
                format!(
                    "the database {name} was deleted, and this file is not known to have a newer content; {take} brings it back"
                ),
            ),
        };
        self.report.add(&entry.path, kind, detail);
    }

    /// Finds the segments that point to a file which is gone or no longer usable.
    async fn find_missing(&mut self) -> Result<(), SegmentError> {
        let (client, before) = (self.files.client, self.before);
        if before.settings.is_some() && before.ids.is_subset(&self.memory.ids) {
            return self.check_files_of(before.missing.clone()).await;
        }
        for partition in 0..client.replica_client().config.current().config.partitions {
            let partition = PartitionId(u16::try_from(partition).unwrap_or(u16::MAX));
            let ids = segments_in(client, partition).await?.into_iter().map(|(id, _)| id);
            self.check_files_of(ids.collect()).await?;
        }
        Ok(())
    }

    async fn check_files_of(&mut self, mut ids: Vec<SegmentId>) -> Result<(), SegmentError> {
        let (client, root) = (self.files.client, self.root);
        ids.retain(|id| !self.memory.ids.contains(&hash(id.as_str())));
        let checks: Vec<_> = ids.into_iter().map(|id| check_file(client, root, id)).collect();
        let mut checked = stream::iter(checks).buffer_unordered(AT_ONCE);
        while let Some(found) = checked.try_next().await? {
            let Some((id, path)) = found else { continue };
            // A file that is there was reported as refused.
            if !self.memory.paths.contains(&hash(&path)) {
                let text = format!(
                    "the database {} has no other data; put the file back, or delete the database",
                    id.as_str()
                );
                self.report.add(&path, ProblemKind::Missing, text);
            }
            self.memory.missing.push(id);
        }
        Ok(())
    }
}

async fn judge(
    files: BucketFiles<'_>,
    root: &Root,
    before: &ScanMemory,
    id: SegmentId,
    entry: FileEntry,
    has_moved: bool,
) -> Judged {
    let version = hash(&entry);
    let result = match before.outcomes.get(&version) {
        _ if before.known.contains(&version) => Ok(Verdict::Known),
        Some(refused @ Verdict::Refused(_)) => Ok(refused.clone()),
        earlier => {
            let rule =
                TakeRule { has_moved, was_conflict: earlier.is_some(), ..TakeRule::default() };
            Box::pin(files.take(root, &id, &entry, rule)).await
        }
    };
    Judged { id, entry, result }
}

/// Returns a segment with the path of its file, if the store lacks the version that has its pages.
async fn check_file(
    client: &QuorumClient,
    root: &Root,
    id: SegmentId,
) -> Result<Option<(SegmentId, String)>, SegmentError> {
    let StoredHead { version, head } = load(client, &id).await?;
    let Some(file) = head.backing_file().filter(|file| file.root == root.url()).cloned() else {
        return Ok(None);
    };
    if !file.tag.is_empty() {
        // It may have come since the listing.
        if root.store().file_entry(&file.path).await?.is_some_and(|entry| entry.tag == file.tag) {
            return Ok(None);
        }
        note_loss(client, &id, StoredHead { version, head }).await?;
    }
    Ok(Some((id, file.path)))
}
