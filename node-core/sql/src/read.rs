//! Layer 4: runs scripts that only read, on this node.
//!
//! ```text
//! scripts that wait for a segment ─► a free SQL process ─► one question to a majority: which version?
//!     ─► all short scripts in one batch ─► answers
//!     ─► each long one alone, which sends its rows as they come
//! ```
//! The question is asked after all scripts of the batch came. So each sees every commit that was answered before
//! it began.

mod long_scripts;

use std::{collections::HashMap, hash::Hash, sync::Arc};

use parking_lot::Mutex;
use tako_node_core::replication::QuorumClient;
use tako_sqlite::{Moment, Script, ScriptError};
use tako_telemetry::{Active, Context, Kind::Internal, child, resumed, within};
use tako_types::Version;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout_at},
};

use self::long_scripts::LongScripts;
use crate::{
    base::{Answer, Rows, SegmentError, SegmentId},
    pool::{Lane, Lease, TimeLimit},
    resources::Resources,
    stored::{
        Image, on_one_file,
        points::{load_at, without_lost_file},
    },
};

/// Most scripts of a batch.
const BATCH_MAX: usize = 64;

/// A segment as it is, or as it was at a moment. Scripts that read the same one share a batch.
#[derive(Clone, PartialEq, Eq, Hash)]
struct ReadSource {
    id: SegmentId,
    at: Option<Moment>,
}

/// A script that waits to read a segment.
struct ReadJob {
    script: Script,
    limit: TimeLimit,
    /// The span in which its sender waits, if that is traced.
    trace: Option<Context>,
    answer: oneshot::Sender<Result<Answer, SegmentError>>,
}

/// Runs the reads of this node.
pub(crate) struct Reads {
    resources: Arc<Resources>,
    /// Scripts that wait to read a segment together.
    waiting: Mutex<HashMap<ReadSource, Vec<ReadJob>>>,
    long: LongScripts,
}

impl Reads {
    pub(crate) fn new(resources: Arc<Resources>) -> Self {
        Self { resources, waiting: Mutex::default(), long: LongScripts::default() }
    }

    /// Runs a script that only reads.
    pub(crate) async fn read(
        self: &Arc<Self>,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
        script: Script,
    ) -> Result<Answer, SegmentError> {
        self.resources.activity.count(id);
        let is_past = script.at.is_some();
        let read = on_one_file(client, script, |script| self.read_once(client, id, script)).await;
        read.map_err(|error| without_lost_file(error, is_past))
    }

    async fn read_once(
        self: &Arc<Self>,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
        script: Script,
    ) -> Result<Answer, SegmentError> {
        let (answer, answered) = oneshot::channel();
        let limit = TimeLimit::of(&script);
        let token = script.token.clone();
        let source = ReadSource { id: id.clone(), at: script.at.clone() };
        let span = child(Internal, "sql read");
        let trace = span.as_ref().map(Active::context);
        let job = ReadJob { script, limit, trace, answer };
        let is_first = if self.long.take(id, &job.script) {
            tokio::spawn(self.clone().read_alone(client.clone(), id.clone(), job));
            false
        } else {
            let mut reads = self.waiting.lock();
            let waiting = reads.entry(source.clone()).or_default();
            waiting.push(job);
            waiting.len() == 1
        };
        if is_first {
            // A task of its own, because the client that came first may leave.
            tokio::spawn(self.clone().read_batch(client.clone(), source, token));
        }
        let answer =
            within(span, timeout_at(limit.ends, answered)).await.map_err(|_| limit.reached())?;
        let answer = answer.map_err(|_| SegmentError::Unavailable("the read ended".into()))?;
        answer.map_err(|error| limit.named_in(error))
    }

    /// Runs the scripts that wait for a segment, in the turns of `token`.
    async fn read_batch(
        self: Arc<Self>,
        client: Arc<QuorumClient>,
        source: ReadSource,
        token: Option<String>,
    ) {
        let id = &source.id;
        let Some(pool) = &self.resources.pool else { return };
        let (token, mut left, mut is_last) = (token.as_deref(), Vec::new(), false);
        loop {
            let lease = pool.lease(id, Lane::Short, token).await;
            let mut jobs: Vec<ReadJob> = std::mem::take(&mut left);
            jobs.retain(|job| !job.answer.is_closed());
            if jobs.is_empty() && !is_last {
                (jobs, is_last) = self.next_batch(&source);
            }
            // A span has one parent, so only the first traced script shows the calls that all share.
            let trace = jobs.iter().find_map(|job| job.trace);
            let opening = self.open_version(&client, &source, Lane::Short, token, lease);
            match resumed(trace, opening).await {
                Ok((lease, version)) => {
                    left = self.answer_batch(&client, id, lease, version, jobs).await;
                }
                Err(error) => {
                    for job in jobs {
                        let _ = job.answer.send(Err(error.clone()));
                    }
                }
            }
            if is_last && left.is_empty() {
                return;
            }
        }
    }

    /// Takes the scripts that wait for a segment. If it takes all, the next one begins another batch.
    fn next_batch(&self, source: &ReadSource) -> (Vec<ReadJob>, bool) {
        let mut reads = self.waiting.lock();
        let mut jobs = reads.remove(source).unwrap_or_default();
        let rest = jobs.split_off(jobs.len().min(BATCH_MAX));
        let is_last = rest.is_empty();
        if !is_last {
            reads.insert(source.clone(), rest);
        }
        drop(reads);
        jobs.retain(|job| !job.answer.is_closed());
        (jobs, is_last)
    }

    /// Opens the version that a majority has now, or the one of a moment, unless it is open.
    async fn open_version(
        &self,
        client: &Arc<QuorumClient>,
        source: &ReadSource,
        lane: Lane,
        token: Option<&str>,
        mut lease: Lease,
    ) -> Result<(Lease, Version), SegmentError> {
        let (pool, id, at) = (self.resources.sql_pool()?, &source.id, source.at.as_ref());
        let (version, head) = load_at(client, id, at).await?;
        if lease.reads_at(id, version) {
            return Ok((lease, version));
        }
        // Others may use the process while the pages are read.
        drop(lease);
        let _share = Image::share_for(client, &head).await?;
        let (version, image) = match self.resources.images.open(client, id, &head).await? {
            Some(image) => (version, image),
            None => self
                .resources
                .images
                .read(client, id, at)
                .await
                .map(|(version, _, image)| (version, image))?,
        };
        let image = pool.prepare(image).await?;
        lease = pool.lease(id, lane, token).await;
        if !lease.reads_at(id, version) {
            lease.open_view(id, version, image).await?;
        }
        Ok((lease, version))
    }

    /// Answers the first scripts. Returns those for which this turn was too short.
    async fn answer_batch(
        self: &Arc<Self>,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
        mut lease: Lease,
        version: Version,
        mut jobs: Vec<ReadJob>,
    ) -> Vec<ReadJob> {
        let scripts = jobs.iter().map(|job| job.limit.rest_of(&job.script)).collect();
        let queried = lease.query(id, version, scripts).await;
        drop(lease);
        match queried {
            Ok(queried) => {
                let left = jobs.split_off(queried.results.len().min(jobs.len()));
                for (job, result) in jobs.into_iter().zip(queried.results) {
                    match result {
                        Some(result) => {
                            let answer =
                                |rows| Answer { version: Some(version), rows: Rows::Whole(rows) };
                            let _ = job.answer.send(result.map(answer));
                        }
                        None => drop(tokio::spawn(self.clone().read_alone(
                            client.clone(),
                            id.clone(),
                            job,
                        ))),
                    }
                }
                left
            }
            Err(error) => {
                // One of them ended the process. Alone, only that one fails.
                let is_alone =
                    jobs.len() == 1 && !matches!(error, SegmentError::Script(ScriptError::Time(_)));
                for job in jobs {
                    if is_alone {
                        let _ = job.answer.send(Err(error.clone()));
                    } else {
                        tokio::spawn(self.clone().read_alone(client.clone(), id.clone(), job));
                    }
                }
                Vec::new()
            }
        }
    }

    /// Runs one script, and sends its rows as they come.
    async fn read_alone(
        self: Arc<Self>,
        client: Arc<QuorumClient>,
        id: SegmentId,
        ReadJob { script, limit, mut answer, .. }: ReadJob,
    ) {
        let Some(pool) = &self.resources.pool else { return };
        let open = async {
            let token = script.token.as_deref();
            let lease = pool.lease(&id, Lane::Long, token).await;
            let source = ReadSource { id: id.clone(), at: script.at.clone() };
            self.open_version(&client, &source, Lane::Long, token, lease).await
        };
        let opened = tokio::select! {
            biased;
            () = answer.closed() => return,
            opened = open => opened,
        };
        let script = limit.rest_of(&script);
        let (mut lease, version) = match opened {
            Ok((lease, version)) => (lease, Some(version)),
            Err(error) => return drop(answer.send(Err(error))),
        };
        let (sender, rows) = mpsc::channel(4);
        let gather = async move {
            tokio::select! {
                biased;
                () = answer.closed() => {}
                rows = Rows::begin(rows) => drop(answer.send(rows.map(|rows| Answer { version, rows }))),
            }
        };
        let (long, begun) = (&self.long, Instant::now());
        let read = async move {
            tokio::select! {
                biased;
                // The client has left, so the process ends.
                () = sender.closed() => {}
                read = lease.read(&id, version, &script, &sender) => {
                    drop(lease);
                    long.note(&id, &script, begun.elapsed());
                    if let Err(error) = read {
                        let _ = sender.send(Err(limit.named_in(error))).await;
                    }
                }
            }
        };
        tokio::join!(gather, read);
    }
}
