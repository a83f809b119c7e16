//! Runs scripts that only read, on this node.
//!
//! ```text
//! scripts that wait for a segment ─► a free SQL process ─► one question to a majority: which version?
//!     ─► all short scripts in one batch ─► answers
//!     ─► each long one alone, which sends its rows as they come
//! ```
//! The question is asked after all scripts of the batch came. So each sees every commit that was answered before
//! it began.

use std::sync::Arc;

use bytes::Bytes;
use tako_node_core::replication::QuorumClient;
use tako_sqlite::{Moment, Script, ScriptError};
use tako_types::Version;
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout_at,
};

use crate::{
    Answer, Rows, SegmentError, SegmentId, Segments,
    files::on_one_file,
    history::{load_at, without_lost_file},
    image::Image,
    pool::{Lane, Lease, Pool, TimeLimit},
};

/// Rows of a long script that are gathered before its answer begins. Errors in them become an HTTP status.
const GATHERED_BYTES: usize = 256 << 10;
/// Most scripts of a batch.
const BATCH_MAX: usize = 64;

/// A segment as it is, or as it was at a moment. Scripts that read the same one share a batch.
pub(crate) type Source = (SegmentId, Option<Moment>);

/// A script that waits to read a segment.
pub(crate) struct ReadJob {
    script: Script,
    limit: TimeLimit,
    answer: oneshot::Sender<Result<Answer, SegmentError>>,
}

impl Segments {
    /// Runs a script that only reads.
    pub(crate) async fn read_here(
        self: &Arc<Self>,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
        script: Script,
    ) -> Result<Answer, SegmentError> {
        self.activity.count(id);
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
        let (token, source) = (script.token.clone(), (id.clone(), script.at.clone()));
        let is_first = {
            let mut reads = self.reads.lock();
            let waiting = reads.entry(source.clone()).or_default();
            waiting.push(ReadJob { script, limit, answer });
            waiting.len() == 1
        };
        if is_first {
            // A task of its own, because the client that came first may leave.
            tokio::spawn(self.clone().read_batch(client.clone(), source, token));
        }
        let answer = timeout_at(limit.ends, answered).await.map_err(|_| limit.reached())?;
        let answer = answer.map_err(|_| SegmentError::Unavailable("the read ended".into()))?;
        answer.map_err(|error| limit.named_in(error))
    }

    /// Runs the scripts that wait for a segment, in the turns of `token`.
    async fn read_batch(
        self: Arc<Self>,
        client: Arc<QuorumClient>,
        source: Source,
        token: Option<String>,
    ) {
        let (id, at) = (&source.0, source.1.as_ref());
        let Some(pool) = &self.pool else { return };
        let (token, mut left, mut is_last) = (token.as_deref(), Vec::new(), false);
        loop {
            let lease = pool.lease(id, Lane::Short, token).await;
            let mut jobs: Vec<ReadJob> = std::mem::take(&mut left);
            jobs.retain(|job| !job.answer.is_closed());
            if jobs.is_empty() && !is_last {
                (jobs, is_last) = self.next_batch(&source);
            }
            match self.open_version((pool, Lane::Short, token), &client, (id, at), lease).await {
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
    fn next_batch(&self, source: &Source) -> (Vec<ReadJob>, bool) {
        let mut reads = self.reads.lock();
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
        (pool, lane, token): (&Pool, Lane, Option<&str>),
        client: &Arc<QuorumClient>,
        (id, at): (&SegmentId, Option<&Moment>),
        mut lease: Lease,
    ) -> Result<(Lease, Version), SegmentError> {
        let (version, head) = load_at(client, id, at).await?;
        if lease.reads_at(id, version) {
            return Ok((lease, version));
        }
        // Others may use the process while the pages are read.
        drop(lease);
        let _share = Image::share_for(client, &head).await?;
        let (version, image) = match Image::open(client, id, &head).await? {
            Some(image) => (version, image),
            None => {
                self.read_image(client, id, at).await.map(|(version, _, image)| (version, image))?
            }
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
        ReadJob { script, limit, mut answer }: ReadJob,
    ) {
        let Some(pool) = &self.pool else { return };
        let open = async {
            let token = script.token.as_deref();
            let lease = pool.lease(&id, Lane::Long, token).await;
            self.open_version((pool, Lane::Long, token), &client, (&id, script.at.as_ref()), lease)
                .await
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
                rows = begin(rows) => drop(answer.send(rows.map(|rows| Answer { version, rows }))),
            }
        };
        let read = async move {
            tokio::select! {
                biased;
                // The client has left, so the process ends.
                () = sender.closed() => {}
                read = lease.read(&id, version, &script, &sender) => {
                    drop(lease);
                    if let Err(error) = read {
                        let _ = sender.send(Err(limit.named_in(error))).await;
                    }
                }
            }
        };
        tokio::join!(gather, read);
    }
}

/// Gathers the first rows. An error among them fails the request.
pub(crate) async fn begin(
    mut rows: mpsc::Receiver<Result<Bytes, SegmentError>>,
) -> Result<Rows, SegmentError> {
    let mut gathered = Vec::new();
    while gathered.len() < GATHERED_BYTES {
        match rows.recv().await.transpose()? {
            Some(piece) => gathered.extend_from_slice(&piece),
            None => return Ok(Rows::Whole(gathered.into())),
        }
    }
    Ok(Rows::Begun(gathered.into(), rows))
}
