//! Merges the results of many segments into one answer, directly or through `reduce`.
//!
//! Invariant: the answer has all rows of a segment or none. If one fails after its first rows, the request fails.

use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tako_sqlite::{
    Format, ItemKind, Output, Script, ScriptError, ValueRef, items, put_item, with_segment,
};
use tokio::{
    sync::mpsc,
    time::{Instant, timeout_at},
};

use super::{Failed, ManyQuery, Report, SegmentResult};
use crate::{
    base::{RowSender, Rows, SegmentError, SegmentId},
    pool::{Lane, Lease, Pool},
    stored::Image,
};

/// Most failures that a report names.
const NAMED_MAX: usize = 1_000;
/// Bytes of rows that go to the table `results` at once.
const LOAD_BYTES: usize = 256 << 10;
/// Interval at which [`Format::Stream`] reports progress.
const PROGRESS: Duration = Duration::from_millis(250);

/// The answer of one request, while it is written.
pub(super) struct Merger<'a> {
    query: &'a ManyQuery,
    sender: &'a RowSender,
    output: Output,
    reducer: Option<Reducer>,
    /// The columns of the first segment that answered.
    columns: Option<Vec<String>>,
    report: Report,
    first_failure: Option<SegmentError>,
}

/// A process with the table `results`.
struct Reducer {
    lease: Lease,
    id: SegmentId,
    /// Rows that are not in the table yet.
    waiting: Vec<u8>,
    is_done: bool,
}

impl Drop for Reducer {
    fn drop(&mut self) {
        if !self.is_done {
            // This frees the table's temporary file.
            self.lease.end();
        }
    }
}

impl Reducer {
    async fn load(&mut self, columns: Option<Vec<String>>) -> Result<(), SegmentError> {
        let rows = std::mem::take(&mut self.waiting).into();
        self.lease.load(&self.id, columns.unwrap_or_default(), rows).await
    }
}

impl<'a> Merger<'a> {
    /// Waits for a free process, if the query reduces.
    pub(super) async fn begin(
        pool: &Pool,
        query: &'a ManyQuery,
        sender: &'a RowSender,
    ) -> Result<Self, SegmentError> {
        let mut reducer = None;
        if query.reduce.is_some() {
            let id = SegmentId::apart()?;
            let mut lease = pool.lease(&id, Lane::Reduce, query.script.token.as_deref()).await;
            lease.open_to_write(&id, None, Image::default()).await?;
            reducer = Some(Reducer { lease, id, waiting: Vec::new(), is_done: false });
        }
        let (output, report) = (Output::new(query.script.format), Report::default());
        Ok(Self { query, sender, output, reducer, columns: None, report, first_failure: None })
    }

    /// Writes the whole answer.
    pub(super) async fn merge(
        mut self,
        mut gathered: mpsc::Receiver<Vec<SegmentResult>>,
    ) -> Result<(), SegmentError> {
        let mut due = Instant::now() + PROGRESS;
        while let Some(results) = timeout_at(due, gathered.recv()).await.unwrap_or(Some(Vec::new()))
        {
            for (id, result) in results {
                match result {
                    Ok(rows) => self.add(id.unwrap_or_default(), rows).await?,
                    Err(error) => self.fail(id, error)?,
                }
            }
            if due <= Instant::now() {
                due = Instant::now() + PROGRESS;
                if self.query.script.format == Format::Stream {
                    self.output
                        .line(&json!({ "progress": self.report.segments + self.report.failures }));
                    self.flush().await;
                }
            }
        }
        if self.report.segments == 0 {
            let nothing = self.reducer.as_ref().map(|_| SegmentError::NoMatch);
            self.first_failure.take().or(nothing).map_or(Ok(()), Err)?;
        }
        if let Some(reducer) = self.reducer.take() {
            self.reduce(reducer).await?;
        }
        self.output.end_with(&serde_json::to_string(&self.report).unwrap_or_default());
        self.flush().await;
        Ok(())
    }

    fn fail(&mut self, segment: Option<String>, error: SegmentError) -> Result<(), SegmentError> {
        self.report.failures += 1;
        if self.report.failed.len() < NAMED_MAX {
            self.report.failed.push(Failed { segment: segment.clone(), error: error.to_string() });
        }
        let error = match segment {
            Some(id) => SegmentError::In(id, error.into()),
            None => error,
        };
        // CSV has no place for the report.
        if self.query.is_strict || matches!(self.query.script.format, Format::Csv | Format::Sheet) {
            return Err(error);
        }
        self.first_failure.get_or_insert(error);
        Ok(())
    }

    /// Adds all rows of a segment.
    async fn add(&mut self, id: String, mut rows: Rows) -> Result<(), SegmentError> {
        let (Rows::Whole(first) | Rows::Begun(first, _)) = &rows;
        let names = items(first).next().transpose()?.filter(|it| it.kind == ItemKind::Columns);
        if let Err(error) = self.begin_segment(&id, names.map(|it| it.texts()).unwrap_or_default())
        {
            return self.fail(Some(id), error.into());
        }
        let has_column = self.query.script.format != Format::Stream;
        while let Some(piece) =
            rows.next().await.map_err(|error| SegmentError::In(id.clone(), error.into()))?
        {
            let Some(reducer) = &mut self.reducer else {
                self.write_rows(has_column.then_some(&id), &piece).await?;
                continue;
            };
            put_item(&mut reducer.waiting, ItemKind::Segment, [id.as_str().into()]);
            reducer.waiting.extend_from_slice(&piece);
            if LOAD_BYTES <= reducer.waiting.len() {
                reducer.load(self.columns.clone()).await?;
            }
        }
        self.report.segments += 1;
        Ok(())
    }

    /// Writes the names of the columns. Refuses a segment with other ones, if the answer is one table.
    fn begin_segment(&mut self, id: &str, names: Vec<String>) -> Result<(), ScriptError> {
        let format = self.reducer.is_none().then_some(self.query.script.format);
        match &self.columns {
            _ if format == Some(Format::Stream) => {
                self.output.line(&json!({ "segment": id, "columns": names }))
            }
            Some(columns) if *columns == names => {}
            Some(columns) if format != Some(Format::Lines) => {
                return Err(ScriptError::Sql(format!(
                    "it has the columns {names:?}, but other databases have {columns:?}; name the columns in sql"
                )));
            }
            _ => {
                if format.is_some() {
                    self.output.columns(with_segment(&names).iter().map(String::as_str));
                }
                self.columns = Some(names);
            }
        }
        Ok(())
    }

    /// Writes the rows of a piece, with `segment` as their first value.
    async fn write_rows(
        &mut self,
        segment: Option<&str>,
        piece: &Bytes,
    ) -> Result<(), SegmentError> {
        for item in items(piece) {
            let item = item?;
            if item.kind == ItemKind::Row {
                self.output.row(segment.map(ValueRef::from).into_iter().chain(item.values));
            }
            if self.output.is_full() {
                self.flush().await;
            }
        }
        Ok(())
    }

    /// Runs `reduce`, and writes its rows.
    async fn reduce(&mut self, mut reducer: Reducer) -> Result<(), SegmentError> {
        reducer.load(self.columns.take()).await?;
        let Script { params, time_millis, .. } = self.query.script.clone();
        let script = Script {
            sql: self.query.reduce.clone().unwrap_or_default(),
            // Named parameters serve both scripts. Numbered ones belong to the first.
            params: Some(params).filter(|params| params.is_object()).unwrap_or_default(),
            format: Format::Items,
            time_millis,
            ..Script::default()
        };
        let (sender, mut pieces) = mpsc::channel(1);
        let run = async move {
            let ran = reducer.lease.read(&reducer.id, None, &script, &sender).await;
            reducer.lease.close(&reducer.id).await;
            reducer.is_done = true;
            drop(reducer);
            ran.map_err(|error| match error {
                SegmentError::Script(ScriptError::Sql(text)) => {
                    ScriptError::Sql(format!("reduce: {text}")).into()
                }
                error => error,
            })
        };
        let write = async {
            while let Some(piece) = pieces.recv().await.transpose()? {
                let first = items(&piece).next().transpose()?;
                if let Some(names) = first.filter(|it| it.kind == ItemKind::Columns) {
                    self.output.columns(names.texts().iter().map(String::as_str));
                }
                self.write_rows(None, &piece).await?;
            }
            Ok(())
        };
        tokio::try_join!(run, write).map(drop)
    }

    async fn flush(&mut self) {
        // If the client has left, the request ends anyway.
        let _ = self.sender.send(Ok(self.output.take().into())).await;
    }
}
