//! The log: objects that hold the writes of many partitions until their next steps.
//!
//! ```text
//! log/<writer>/flushes/<number>-<time>             a section for each partition with news
//! log/<writer>/steps/<partition>-<step>-<time>     with `history`: a step's records (`past.rs`)
//! ```
//! Invariant: a section counts only while the step that it names is the newest one, and only the process that wrote this
//! step writes such sections. So no section outlives a purge. docs/internals/log.md has all rules.

mod object;
pub(crate) mod past;
mod sweep;

use std::{collections::HashMap, ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
pub use object::{Flush, LogRow};
pub(crate) use object::{Head, Section};
use object_store::{Error, ObjectStore as _, ObjectStoreExt as _, PutPayload};
use parking_lot::Mutex;
use tako_types::{PartitionId, limits::STORE_DEADLINE};

use crate::{
    Meta, SnapshotError, Snapshots, StoreError,
    snapshots::{Shared, bounded},
};

/// The folder below the root.
pub(crate) const LOG: &str = "log";
const FLUSHES: &str = "flushes";
/// Bytes that are read in the hope that they hold the whole head.
const HEAD_GUESS: u64 = 8 << 10;
const HEADS_MAX: usize = 2_048;
/// Requests for one partition at the same time.
const AT_ONCE: usize = 16;

/// The heads that were read lately, by their paths. The steps of all partitions of a lost writer need the same ones.
#[derive(Default)]
pub(crate) struct Heads(Mutex<HashMap<String, Arc<Head>>>);

/// A section, and the path of its object below [`LOG`].
pub(crate) type Place = (String, Section);

/// The two numbers of a flush's name.
fn numbers_of(name: &str) -> Option<(u64, u64)> {
    let (number, micros) = name.split_once('-')?;
    Some((number.parse().ok()?, micros.parse().ok()?))
}

fn damaged(path: &str) -> SnapshotError {
    SnapshotError::Corrupt(format!("the object {LOG}/{path} is damaged, or of another cluster"))
}

impl Snapshots {
    /// Writes the object `number` of a writer. `micros` is a time after all its records were gathered.
    ///
    /// # Errors
    /// [`SnapshotError`]; the object may be there or not.
    pub async fn flush(
        &self,
        writer: &str,
        (number, micros): (u64, u64),
        flush: Flush,
    ) -> Result<(), SnapshotError> {
        let path = format!("{writer}/{FLUSHES}/{number:012}-{micros}");
        self.shared.put_to_log(&path, flush.encode(&path, &[]), STORE_DEADLINE).await
    }

    /// The records that lie on top of a step, oldest first. The text describes damage; the records then end before it.
    ///
    /// # Errors
    /// [`SnapshotError`] if the store fails.
    pub async fn logged(
        &self,
        p: PartitionId,
        meta: &Meta,
    ) -> Result<(Vec<LogRow>, Option<String>), SnapshotError> {
        let (places, damage) = self.shared.sections(p, meta, u64::MAX).await?;
        let reads =
            places.into_iter().map(|place| async move { self.shared.rows_at(&place).await });
        let (mut reads, mut all) = (stream::iter(reads).buffered(AT_ONCE), Vec::new());
        while let Some(rows) = reads.next().await {
            match rows {
                Err(SnapshotError::Corrupt(what)) => return Ok((all, Some(what))),
                rows => all.extend(rows?),
            }
        }
        Ok((all, damage))
    }
}

impl Shared {
    async fn put_to_log(
        &self,
        path: &str,
        pieces: Vec<Bytes>,
        deadline: Duration,
    ) -> Result<(), SnapshotError> {
        let (path, store) = (self.store.path(&format!("{LOG}/{path}")), self.store.object_store());
        bounded(deadline, async {
            let put = store.put(&path, pieces.into_iter().collect::<PutPayload>()).await;
            put.map(drop).map_err(|source| {
                StoreError::Io { doing: "put", path: path.to_string(), source }.into()
            })
        })
        .await
    }

    /// A part of an object, which may end earlier. [`SnapshotError::Gone`] if there is no such object.
    async fn get_from_log(&self, path: &str, range: Range<u64>) -> Result<Bytes, SnapshotError> {
        let (path, store) = (self.store.path(&format!("{LOG}/{path}")), self.store.object_store());
        let source = match bounded(self.options.step_deadline, async {
            Ok(store.get_range(&path, range.clone()).await)
        })
        .await?
        {
            Ok(bytes) => return Ok(bytes),
            Err(Error::NotFound { .. }) => return Err(SnapshotError::Gone),
            Err(source) => source,
        };
        // Stores have no error of its own for a range that begins after the end.
        match bounded(STORE_DEADLINE, async { Ok(store.head(&path).await) }).await? {
            Ok(meta) if meta.size <= range.start => Ok(Bytes::new()),
            _ => Err(StoreError::Io { doing: "get", path: path.to_string(), source }.into()),
        }
    }

    async fn head_at(&self, path: &str) -> Result<Arc<Head>, SnapshotError> {
        if let Some(head) = self.log_heads.0.lock().get(path) {
            return Ok(head.clone());
        }
        let mut start = self.get_from_log(path, 0..HEAD_GUESS).await?;
        if let Some(length) = Head::bytes(&start).filter(|length| start.len() < *length) {
            start = self.get_from_log(path, 0..length as u64).await?;
        }
        let head = Arc::new(Head::decode(&start, path).ok_or_else(|| damaged(path))?);
        let mut heads = self.log_heads.0.lock();
        if heads.values().map(|head| 1 + head.sections.len() / 32).sum::<usize>() >= HEADS_MAX {
            heads.clear();
        }
        heads.insert(path.to_owned(), head.clone());
        Ok(head)
    }

    pub(crate) async fn rows_at(
        &self,
        (path, section): &Place,
    ) -> Result<Vec<LogRow>, SnapshotError> {
        let bytes = match section.range.is_empty() {
            true => Bytes::new(),
            false => self.get_from_log(path, section.range.clone()).await?,
        };
        section.rows(bytes).ok_or_else(|| damaged(path))
    }

    /// The sections on top of a step that were gathered up to a time, in their order. The text describes damage; the sections
    /// then end before it.
    async fn sections(
        &self,
        p: PartitionId,
        meta: &Meta,
        upto_micros: u64,
    ) -> Result<(Vec<Place>, Option<String>), SnapshotError> {
        let Some(mark) = meta.open_log() else { return Ok(Default::default()) };
        let (folder, store) = (format!("{}/{FLUSHES}", mark.writer), self.store.object_store());
        let below = self.store.path(&format!("{LOG}/{folder}"));
        let first = below.clone().join(format!("{:012}", mark.objects.start));
        let listing = || store.list_with_offset(Some(&below), &first).try_collect::<Vec<_>>();
        let listed = self.store.bounded("list", &below, listing).await?;
        let names = listed.iter().filter_map(|object| object.location.filename());
        let mut names: Vec<_> = names
            .filter_map(|name| Some((numbers_of(name)?, format!("{folder}/{name}"))))
            .collect();
        names.retain(|((number, _), _)| mark.objects.contains(number));
        names.sort_unstable();
        let heads = names
            .into_iter()
            .map(|((_, micros), path)| async move { (self.head_at(&path).await, micros, path) });
        let (mut heads, mut places, mut unread) =
            (stream::iter(heads).buffered(AT_ONCE), Vec::new(), None);
        while let Some((head, micros, path)) = heads.next().await {
            let head = match head {
                // It may hold only other partitions. The next section tells.
                Err(SnapshotError::Corrupt(what)) => {
                    unread = unread.or((micros <= upto_micros).then_some(what));
                    continue;
                }
                Err(SnapshotError::Gone) => continue,
                head => head?,
            };
            let Some(section) =
                head.sections.iter().find(|it| (it.partition, it.base) == (p, meta.step))
            else {
                continue;
            };
            if section.number as usize != places.len() {
                return Ok((
                    places,
                    unread.or(Some(format!("an object before {LOG}/{path} is missing"))),
                ));
            } else if upto_micros < micros {
                return Ok((places, None));
            }
            places.push((path, section.clone()));
            unread = None;
        }
        Ok((places, unread))
    }
}
