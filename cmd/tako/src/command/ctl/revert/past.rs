//! Reads the selected values of one partition at a point in time: a step's listing, and the log on top of it.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use futures::TryStreamExt as _;
use tako_flatbuf::{Record, merge};
use tako_snapshot::{
    ListRange, PartitionReader,
    backup::{BackupError, Backups, PastState},
};
use tako_types::{ErrorKind, NAMESPACE_VALUES, PartitionId, RecordStat, StoredKey};

use super::Selection;
use crate::failure::Failure;

const PAGE: usize = 4_096;

/// The keys of a partition's past, each once and in no order.
pub(super) struct PastValues<'a> {
    selection: &'a Selection,
    reader: Option<PartitionReader>,
    /// The rest of the step's listing; `None` after its end.
    range: Option<ListRange>,
    page: VecDeque<(Bytes, RecordStat)>,
    /// The records of the log whose keys were not returned yet.
    logged: BTreeMap<Bytes, Record>,
    /// The record of the key that was returned last, if it is one of the log.
    last: Option<Record>,
}

fn damaged(error: impl ToString) -> Failure {
    Failure::new(ErrorKind::Corrupt, format!("a record of the past: {}", error.to_string()))
}

impl<'a> PastValues<'a> {
    pub(super) async fn open(
        backups: &Backups,
        p: PartitionId,
        state: &PastState,
        selection: &'a Selection,
    ) -> Result<Self, Failure> {
        let (mut logged, mut batches) = (BTreeMap::new(), backups.rows_of(p, state));
        while let Some(rows) = batches.try_next().await? {
            for row in rows {
                let record = Record::decode(row.record).map_err(damaged)?;
                let key = record.key().key();
                if key.namespace() == NAMESPACE_VALUES && selection.has(key.bytes()) {
                    let (key, record) = (Bytes::copy_from_slice(key.bytes()), record.detached());
                    let merged = logged.remove(&key).into_iter().fold(record, merge);
                    logged.insert(key, merged);
                }
            }
        }
        let range = Some(ListRange {
            namespace: NAMESPACE_VALUES,
            prefix: selection.prefix.clone(),
            after: None,
        });
        Ok(Self {
            selection,
            reader: backups.reader_of(p, state).await?,
            range,
            page: VecDeque::new(),
            logged,
            last: None,
        })
    }

    /// The next key, with its newest record of that time. This may be a tombstone.
    pub(super) async fn next(&mut self) -> Result<Option<(Bytes, RecordStat)>, Failure> {
        while self.page.is_empty()
            && let Some((reader, range)) = self.reader.as_ref().zip(self.range.take())
        {
            let limit = if self.selection.is_one { 1 } else { PAGE };
            let page = reader.list(&range, limit).await.map_err(BackupError::from)?;
            let after = page
                .rows
                .last()
                .filter(|_| page.more && !self.selection.is_one)
                .map(|it| it.0.clone());
            self.range = after.is_some().then_some(ListRange { after, ..range });
            self.page = page.rows.into_iter().filter(|(key, _)| self.selection.has(key)).collect();
        }
        let (key, stored, logged) = match self.page.pop_front() {
            Some((key, stat)) => (key.clone(), stat, self.logged.remove(&key)),
            None => match self.logged.pop_first() {
                Some((key, record)) => (key, RecordStat::default(), Some(record)),
                None => return Ok(None),
            },
        };
        self.last = logged.filter(|record| stored <= record.stat());
        Ok(Some((key, self.last.as_ref().map_or(stored, Record::stat))))
    }

    /// The record of the key that [`Self::next`] has just returned.
    pub(super) async fn record(&mut self, key: &[u8]) -> Result<Record, Failure> {
        if let Some(record) = self.last.take() {
            return Ok(record);
        }
        let key = StoredKey::new(NAMESPACE_VALUES, key).map_err(damaged)?;
        let stored = match &self.reader {
            Some(reader) => reader.get(key.as_bytes()).await.map_err(BackupError::from)?,
            None => None,
        };
        Record::decode(stored.ok_or_else(|| damaged("it is listed, but missing"))?).map_err(damaged)
    }
}
