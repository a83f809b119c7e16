//! SQL on segments: small SQLite databases, each with one record that all its commits change.
//!
//! That record is the segment's head. It holds the newest pages, and names records with the others
//! (`runs.rs`).
//!
//! ```text
//! any process ─► the replica that writes the segment ─► commit.rs: batches of scripts
//!                   ─► pool.rs ─► a process that runs SQLite ─► changed pages
//!                   ─► a conditional write of the record ─► answers
//! ```
//! A commit is a conditional write of the segment's head, under the version that its script began with. So the
//! condition alone decides which writer wins. No lock, lease or clock takes part. Applications' connections, whose
//! transactions stay open between requests, are in `stream.rs`. Files in an object store that are segments are in `files.rs`.
//!
//! Invariants:
//! - No answer leaves before a majority confirmed, after the request began, the version that it rests on.
//! - A script whose commit may have happened is not run again.
//! - After a failed commit, its session in the SQL process ends.
//! - SQLite runs in processes of its own, so a script that crashes or hangs harms nothing else.
//!
//! Calls: node-core (reads and conditional writes), tako-sqlite. Called by: the gateway, and by node-core for
//! requests of other processes ([`Segments::service`]).

mod activity;
mod call;
mod client;
mod collect;
mod commit;
mod error;
mod file;
mod files;
mod head;
mod id;
mod image;
mod many;
mod parts;
mod pool;
mod read;
mod request_size;
mod runs;
mod schemas;
mod stream;
mod upkeep;
mod vacuum;

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tako_flatbuf::{ChangeOutcome, Condition, Record, SegmentHead};
use tako_node_core::replication::QuorumClient;
use tako_sqlite::{page_bytes_of, skip_comments, split, split_file};
use tako_types::{Version, limits::SEGMENT_BYTES_MAX};
use tokio::{
    sync::{Semaphore, mpsc},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use self::{
    activity::Activity,
    call::Cursors,
    collect::{Named, head_change, is_usable},
    commit::{WAITERS_MAX, Waiter},
    files::{FileState, file_after, note_deletion},
    image::Image,
    pool::Pool,
    read::ReadJob,
    runs::dropped,
    stream::Streams,
};
pub use self::{
    client::{Query, SqlClient, Table},
    error::SegmentError,
    file::SqliteFile,
    files::{FileProblem, FilesOrder, FilesReport, ProblemKind, ScanCounts, ScanReport},
    id::SegmentId,
    many::{Failed, ManyQuery, Overview, Report, Selection, literal_prefix},
    pool::Launch,
    request_size::{SCRIPT_COPIES, json_values, request_bytes},
    runs::Sizes,
    stream::{
        Action, Baton, ErrorCode, Pipeline, PipelineResult, Step, StepCondition, StepResult,
        StreamError,
    },
};
pub use tako_sqlite::{
    Argument, Format, Script, ScriptError, SqlValue, Statement, StatementResult, Value,
    statements_of,
};

/// Times that a change begins again because another one was faster.
const TRIES: usize = 8;
/// Most commits that a node has under way in one partition, so that all nodes stay below `PROMISES_MAX`.
const COMMITS_MAX: usize = 96;

/// Takes the pieces of a result, or the error that ends it.
type RowSender = mpsc::Sender<Result<Bytes, SegmentError>>;

/// Settings of SQL on this node.
#[derive(Debug, Clone)]
pub struct SegmentOptions {
    /// How the processes start that run SQLite.
    pub launch: Launch,
    /// Most such processes.
    pub processes: usize,
    /// Sizes at which pages move between records.
    pub sizes: Sizes,
}

/// Runs requests on segments; see the module.
pub struct Segments {
    /// This process among the writers of a segment; a random number.
    me: u64,
    last_commit: AtomicU64,
    /// `None` in a process that opens no segments, such as a proxy.
    pool: Option<Arc<Pool>>,
    /// Reduces the rows of many segments, also in such a process.
    reducers: Arc<Pool>,
    /// Turns for commits. Partitions share them if there are more.
    commits: [Semaphore; 64],
    activity: Activity,
    /// Ends the scripts of other processes, by their tickets.
    tickets: Mutex<HashMap<u64, CancellationToken>>,
    sizes: Sizes,
    /// The tasks that write segments, each with its queue.
    writers: Mutex<HashMap<SegmentId, mpsc::Sender<Waiter>>>,
    /// Room for those who wait for open transactions.
    waiters: Arc<Semaphore>,
    streams: Streams,
    /// Scripts that wait to read a segment together.
    reads: Mutex<HashMap<SegmentId, Vec<ReadJob>>>,
    /// Rows that other processes have not fetched yet, by cursor.
    cursors: Cursors,
    /// The parts of the segment that a scrub has seen last.
    named: Mutex<Named>,
    files: FileState,
}

impl std::fmt::Debug for Segments {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Segments").field("runs_sql", &self.pool.is_some()).finish_non_exhaustive()
    }
}

/// The result of a request.
#[derive(Debug)]
pub struct Answer {
    /// The version of the segment on which it rests; `None` if there is no segment.
    pub version: Option<Version>,
    /// The rows, in the format that was asked for.
    pub rows: Rows,
}

/// The rows of a script.
#[derive(Debug)]
pub enum Rows {
    /// All of them.
    Whole(Bytes),
    /// The first ones, and the source of the others. It ends after the last row, or with an error.
    Begun(Bytes, mpsc::Receiver<Result<Bytes, SegmentError>>),
}

impl Rows {
    /// The next piece; `None` after the last one.
    ///
    /// # Errors
    /// The error that ended the result.
    pub async fn next(&mut self) -> Result<Option<Bytes>, SegmentError> {
        match self {
            Self::Whole(first) | Self::Begun(first, _) if !first.is_empty() => {
                Ok(Some(std::mem::take(first)))
            }
            Self::Whole(_) => Ok(None),
            Self::Begun(_, rest) => rest.recv().await.transpose(),
        }
    }

    /// All pieces as one.
    ///
    /// # Errors
    /// The error that ended the result.
    pub async fn whole(mut self) -> Result<Bytes, SegmentError> {
        if let Self::Whole(rows) = self {
            return Ok(rows);
        }
        let mut all = Vec::new();
        while let Some(piece) = self.next().await? {
            all.extend_from_slice(&piece);
        }
        Ok(all.into())
    }
}

impl Segments {
    /// Runs SQL here. With `None`, this process sends all SQL to nodes.
    #[must_use]
    pub fn new(options: Option<SegmentOptions>) -> Arc<Self> {
        let Some(SegmentOptions { launch, processes, sizes }) = options else {
            return Self::of_proxy(Launch::Thread);
        };
        let pool = Arc::new(Pool::new(launch, processes));
        Self::with(Some(pool.clone()), pool, sizes)
    }

    /// Sends scripts to nodes. Only those that reduce the rows of many segments run here.
    #[must_use]
    pub fn of_proxy(launch: Launch) -> Arc<Self> {
        Self::with(None, Arc::new(Pool::new(launch, 1)), Sizes::default())
    }

    fn with(pool: Option<Arc<Pool>>, reducers: Arc<Pool>, sizes: Sizes) -> Arc<Self> {
        Arc::new(Self {
            sizes,
            me: rand::random(),
            last_commit: AtomicU64::new(0),
            pool,
            reducers,
            commits: std::array::from_fn(|_| Semaphore::new(COMMITS_MAX)),
            activity: Activity::default(),
            tickets: Mutex::default(),
            writers: Mutex::default(),
            waiters: Arc::new(Semaphore::new(WAITERS_MAX)),
            streams: Streams::default(),
            reads: Mutex::default(),
            cursors: Cursors::default(),
            named: Mutex::default(),
            files: FileState::default(),
        })
    }

    /// Runs a script. One that only reads runs at any node; any other at the segment's writer.
    ///
    /// # Errors
    /// [`SegmentError`]. Only [`SegmentError::Unknown`] leaves open if the script was committed.
    pub fn run<'a>(
        self: &'a Arc<Self>,
        client: &'a Arc<QuorumClient>,
        id: &'a SegmentId,
        script: Script,
        may_write: bool,
    ) -> BoxFuture<'a, Result<Answer, SegmentError>> {
        Box::pin(async move {
            let begun = Instant::now();
            let now_seconds = i64::try_from(client.clock().now_micros() / 1_000_000).unwrap_or(0);
            let script = Script { now_seconds, ..script };
            let ran = self.run_somewhere(client, id, script, may_write).await;
            client.metrics().sql_latency.record(begun.elapsed(), ran.is_ok());
            ran
        })
    }

    async fn run_somewhere(
        self: &Arc<Self>,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
        mut script: Script,
        may_write: bool,
    ) -> Result<Answer, SegmentError> {
        let must_write = script.is_trial || script.is_first;
        if !may_write || (!must_write && seems_to_read(&script.sql)) {
            let reads_only = std::mem::replace(&mut script.is_read_only, true);
            let read = match &self.pool {
                Some(_) => self.read_here(client, id, script.clone()).await,
                None => self.forward(client, id, script.clone()).await,
            };
            match read {
                Err(SegmentError::Script(ScriptError::Writes)) if may_write && !reads_only => {
                    script.is_read_only = false;
                }
                read => return read,
            }
        }
        self.forward(client, id, script).await
    }

    /// Reads the whole database as an SQLite file.
    ///
    /// # Errors
    /// [`SegmentError`].
    pub fn download<'a>(
        &'a self,
        client: &'a Arc<QuorumClient>,
        id: &'a SegmentId,
    ) -> BoxFuture<'a, Result<(Version, SqliteFile), SegmentError>> {
        Box::pin(async move {
            let _share = Image::share_for(client, &load(client, id).await?.1).await?;
            for _ in 0..TRIES {
                let (version, _, image) = self.read_image(client, id).await?;
                match image.file().await {
                    Err(SegmentError::FileReplaced) => {}
                    file => return Ok((version, file?)),
                }
            }
            Err(SegmentError::FileReplaced)
        })
    }

    /// Replaces the whole database by an SQLite file. An empty file makes an empty database.
    ///
    /// # Errors
    /// [`SegmentError`].
    pub fn upload<'a>(
        self: &'a Arc<Self>,
        client: &'a Arc<QuorumClient>,
        id: &'a SegmentId,
        condition: Condition,
        file: SqliteFile,
    ) -> BoxFuture<'a, Result<Version, SegmentError>> {
        self.store_file(client, id, (condition, false), file)
    }

    fn store_file<'a>(
        self: &'a Arc<Self>,
        client: &'a Arc<QuorumClient>,
        id: &'a SegmentId,
        (condition, is_provisioned): (Condition, bool),
        file: SqliteFile,
    ) -> BoxFuture<'a, Result<Version, SegmentError>> {
        Box::pin(async move {
            self.check_warm(client, id)?;
            if SEGMENT_BYTES_MAX < file.bytes() {
                let text = format!("a segment has at most {SEGMENT_BYTES_MAX} bytes");
                return Err(ScriptError::TooLarge(text).into());
            }
            let mut head =
                SegmentHead { life: rand::random(), is_provisioned, ..SegmentHead::default() };
            if let Some(bytes) = file.in_memory().cloned() {
                head = off_the_runtime(move || {
                    let (page_bytes, pages) = split_file(&bytes).map_err(SegmentError::Invalid)?;
                    let count = u32::try_from(pages.len()).unwrap_or(u32::MAX);
                    let packed =
                        pages.into_iter().map(|(number, page)| Ok((number, head::pack(&page)?)));
                    head::apply(
                        &mut head,
                        page_bytes,
                        count,
                        packed.collect::<Result<_, SegmentError>>()?,
                    )?;
                    Ok::<_, SegmentError>(head)
                })
                .await??;
                if let Some(pool) = &self.pool {
                    pool.check(&Image::new(&head, head.pages.iter().cloned().collect())).await?;
                }
                runs::spill(client, id, &mut head, &self.sizes).await?;
            } else {
                let whole = file.clone();
                let start =
                    off_the_runtime(move || whole.read(0..whole.bytes().min(100))).await??;
                let size = page_bytes_of(&start, file.bytes()).map_err(SegmentError::Invalid)?;
                let image = Image::of_file(file, size);
                if let Some(pool) = &self.pool {
                    pool.check(&image).await?;
                }
                head.page_bytes = u32::try_from(size).unwrap_or_default();
                head.page_count = image.count;
                head.parts = vec![runs::write_run(client, id, image, &[], &self.sizes).await?];
            }
            let made = head.parts.clone();
            let replaced = async {
                if self.pool.is_none() {
                    self.check_at_a_node(client, id, &head).await?;
                }
                replace(client, id, &condition, Some((&mut head, &self.sizes))).await
            };
            match replaced.await {
                Ok((version, _)) => Ok(version),
                Err(error) => {
                    if !matches!(error, SegmentError::Unknown(_)) {
                        // Parts that stay after an error take only room.
                        for part in made {
                            let _ = parts::delete(client, id, part.id, part.is_index).await;
                        }
                    }
                    Err(error)
                }
            }
        })
    }

    /// Deletes a segment.
    ///
    /// # Errors
    /// [`SegmentError::NotFound`] if there is none.
    pub async fn delete(
        &self,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
    ) -> Result<Version, SegmentError> {
        let deleted = replace(client, id, &Condition::Present, None).await;
        let (version, old) = deleted.map_err(|error| match error {
            SegmentError::Exists => SegmentError::NotFound,
            error => error,
        })?;
        let parts = old.parts.iter().map(|part| dropped(part, 0));
        for part in parts.chain(old.dropped) {
            // Parts that stay after an error take only room.
            let _ = parts::delete(client, id, part.id, part.is_index).await;
        }
        Ok(version)
    }

    /// The head and the pages of a segment, at a version that a majority holds.
    async fn read_image(
        &self,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
    ) -> Result<(Version, SegmentHead, Image), SegmentError> {
        for _ in 0..TRIES {
            let (version, head) = load(client, id).await?;
            let version = version.ok_or(SegmentError::NotFound)?;
            if let Some(image) = Image::open(client, id, &head).await? {
                return Ok((version, head, image));
            }
        }
        Err(ScriptError::Damaged("some of its pages are missing".into()).into())
    }

    fn sql_pool(&self) -> Result<&Pool, SegmentError> {
        self.pool
            .as_deref()
            .ok_or_else(|| SegmentError::Unavailable("this process runs no SQL".into()))
    }

    /// A number that no commit of this process had before.
    fn next_commit(&self) -> u64 {
        self.last_commit.fetch_add(1, Ordering::Relaxed) + 1
    }
}

/// True if the first word of each statement reads. Such a script may write all the same, which SQLite notices.
fn seems_to_read(sql: &str) -> bool {
    let reads = |statement: &str| {
        let first = skip_comments(statement)
            .split(|c: char| !c.is_ascii_alphabetic())
            .next()
            .unwrap_or_default();
        ["select", "with", "values", "explain", "pragma"]
            .iter()
            .any(|it| first.eq_ignore_ascii_case(it))
    };
    reads(sql) && (!sql.contains(';') || split(sql).into_iter().all(reads))
}

fn deadline(client: &QuorumClient) -> Duration {
    client.replica_client().config.current().config.cluster.request_deadline
}

/// The head of a segment that a majority holds. Without a version there is no segment, and the head is empty.
async fn load(
    client: &QuorumClient,
    id: &SegmentId,
) -> Result<(Option<Version>, SegmentHead), SegmentError> {
    head_in(client, client.get_of_majority(&id.key(), deadline(client)).await?)
}

fn head_in(
    client: &QuorumClient,
    record: Option<Record>,
) -> Result<(Option<Version>, SegmentHead), SegmentError> {
    match record.filter(|record| record.is_live_at(client.clock().now_micros())) {
        None => Ok((None, SegmentHead { life: rand::random(), ..SegmentHead::default() })),
        Some(record) => {
            let head = SegmentHead::decode(&record.value()).map_err(|error| {
                ScriptError::Damaged(format!("its head cannot be read: {error}"))
            })?;
            Ok((Some(record.version()), head))
        }
    }
}

/// Puts a head in the place of the whole segment, if `condition` holds for it. `None` deletes the segment.
/// Returns the version of the change, and the head that was replaced.
async fn replace(
    client: &QuorumClient,
    id: &SegmentId,
    condition: &Condition,
    mut head: Option<(&mut SegmentHead, &Sizes)>,
) -> Result<(Version, SegmentHead), SegmentError> {
    for _ in 0..TRIES {
        let (version, old) = load(client, id).await?;
        if !condition.holds(version) {
            return Err(SegmentError::Exists);
        }
        let mut change = parts::change(&id.key(), unchanged(version), None, 0);
        if let Some((head, sizes)) = &mut head {
            let now = client.clock().now_micros();
            if !head.parts.iter().all(|part| is_usable(part, now, sizes)) {
                return Err(SegmentError::Unavailable("the upload took too long; retry".into()));
            }
            head.dropped = old.dropped.clone();
            head.dropped.extend(old.parts.iter().map(|part| dropped(part, now)));
            head.file = file_after(&old);
            change = head_change(id, (version, head), now, sizes);
        } else {
            note_deletion(client, id, &old).await?;
        }
        match client.change_from_here(&change, deadline(client)).await? {
            ChangeOutcome::Done { version, .. } => return Ok((version, old)),
            // Another change came between; judge again.
            ChangeOutcome::Fails { .. } => {}
            ChangeOutcome::Unknown { reason } => return Err(SegmentError::Unknown(reason)),
            ChangeOutcome::Cannot(misfit) => {
                return Err(SegmentError::Unavailable(format!("{misfit:?}")));
            }
        }
    }
    Err(lost_to_others())
}

/// The error after [`TRIES`] changes of a head have lost against others.
fn lost_to_others() -> SegmentError {
    SegmentError::Unavailable("other writes of this segment kept winning; retry".into())
}

/// The condition that a segment still has this version, or that there is still none.
fn unchanged(version: Option<Version>) -> Condition {
    version.map_or(Condition::Absent, |version| Condition::OneOf(vec![version]))
}

/// Runs work on so many bytes of pages. Little work runs at once, which also keeps a simulation repeatable.
async fn work_on_pages<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, SegmentError> {
    if bytes < 512 << 10 { Ok(work()) } else { off_the_runtime(work).await }
}

/// Runs work that takes long on a thread for blocking calls.
async fn off_the_runtime<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, SegmentError> {
    let ended = tokio::task::spawn_blocking(work).await;
    ended.map_err(|error| SegmentError::Unavailable(error.to_string()))
}
