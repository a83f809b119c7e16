//! Keeps merged ranges of a state's listing rows in memory, so that a short listing searches no table.
//!
//! Invariants: a state never changes, so no chunk can be stale. The chunks of all states take only the room that
//! filters and indexes leave of their share.

use std::{
    collections::BTreeMap,
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::RwLock;
use tako_types::RecordStat;

use crate::{
    ListRange, PartitionReader, SnapshotError,
    rows::{LISTING, LISTING_PREFIX_BYTES},
};

/// Least number of rows that are read from the tables at once: about one block.
const CHUNK_ROWS_MIN: usize = 64;
/// Memory of a chunk besides its rows.
const CHUNK_BYTES: usize = 256;

/// All listing rows from some row on, up to `next`.
#[derive(Debug)]
struct Chunk {
    /// The clients' keys, one after the other.
    keys: Box<[u8]>,
    /// The end of each key in `keys`, and its record.
    rows: Box<[(u32, RecordStat)]>,
    /// The first row that may be missing; `None` at the end of the namespace.
    next: Option<Bytes>,
    /// The memory that the chunks of all states take.
    all_bytes: Arc<AtomicUsize>,
}

impl Chunk {
    fn new(rows: &[(Bytes, RecordStat)], next: Option<Bytes>, all_bytes: Arc<AtomicUsize>) -> Self {
        let mut keys = Vec::new();
        let rows = rows.iter().map(|(row, stat)| {
            keys.extend_from_slice(row.get(LISTING_PREFIX_BYTES..).unwrap_or_default());
            // A page has at most 8 MiB.
            (keys.len() as u32, *stat)
        });
        let rows = rows.collect();
        let chunk = Self { keys: keys.into(), rows, next, all_bytes };
        chunk.all_bytes.fetch_add(chunk.bytes(), Ordering::Relaxed);
        chunk
    }

    fn bytes(&self) -> usize {
        let bounds = 2 * self.next.as_ref().map_or(0, Bytes::len);
        CHUNK_BYTES + bounds + self.keys.len() + size_of_val(&*self.rows)
    }

    fn key(&self, at: usize) -> &[u8] {
        let start = at.checked_sub(1).map_or(0, |before| self.rows[before].0);
        &self.keys[start as usize..self.rows[at].0 as usize]
    }

    /// The position of the first key that is not below `key`.
    fn find(&self, key: &[u8]) -> usize {
        let (mut low, mut high) = (0, self.rows.len());
        while low < high {
            let middle = low.midpoint(high);
            if self.key(middle) < key { low = middle + 1 } else { high = middle }
        }
        low
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        self.all_bytes.fetch_sub(self.bytes(), Ordering::Relaxed);
    }
}

/// The chunks of one state, by their first row.
#[derive(Debug, Default)]
pub(crate) struct Chunks(RwLock<BTreeMap<Bytes, Arc<Chunk>>>);

impl Chunks {
    fn holding(&self, row: &[u8]) -> Option<Arc<Chunk>> {
        let all = self.0.read();
        let up_to_it = (Bound::Unbounded, Bound::Included(row));
        let (first, chunk) = all.range::<[u8], _>(up_to_it).next_back()?;
        let is_same_namespace =
            first.get(..LISTING_PREFIX_BYTES) == row.get(..LISTING_PREFIX_BYTES);
        (is_same_namespace && chunk.next.as_ref().is_none_or(|next| row < &next[..]))
            .then(|| chunk.clone())
    }

    /// The start of the first chunk of the same namespace after `row`.
    fn after(&self, row: &Bytes) -> Option<Bytes> {
        let all = self.0.read();
        let (first, _) = all.range::<Bytes, _>((Bound::Excluded(row), Bound::Unbounded)).next()?;
        (first.get(..LISTING_PREFIX_BYTES) == row.get(..LISTING_PREFIX_BYTES))
            .then(|| first.clone())
    }

    /// Keeps a chunk if it fits. The chunks before it make room, because a long listing has passed them.
    fn keep(&self, first: Bytes, chunk: &Arc<Chunk>, bytes_max: usize) {
        let mut all = self.0.write();
        while bytes_max < chunk.all_bytes.load(Ordering::Relaxed) {
            let other = all.range::<Bytes, _>(..&first).next_back().or(all.last_key_value());
            let Some(other) = other.map(|(other, _)| other.clone()) else { return };
            all.remove(&other);
        }
        all.insert(first, chunk.clone());
    }
}

/// The first keys of a range in a state, in order. Includes tombstones and expired records.
#[derive(Debug, Default)]
pub struct Listed {
    /// Each chunk with the position of its first key in the range.
    chunks: Vec<(Arc<Chunk>, usize)>,
    count: usize,
    /// True if the range has no further key.
    is_whole: bool,
}

impl Listed {
    /// The keys with their records' data. `range` must be the one that was asked for.
    pub fn rows<'a>(
        &'a self,
        range: &'a ListRange,
    ) -> impl Iterator<Item = (&'a [u8], &'a RecordStat)> {
        let all = self.chunks.iter().flat_map(|(chunk, from)| {
            (*from..chunk.rows.len()).map(|at| (chunk.key(at), &chunk.rows[at].1))
        });
        all.take_while(|(key, _)| key.starts_with(&range.prefix))
    }

    /// The last key, if the range may have more after it.
    #[must_use]
    pub fn upto(&self) -> Option<&[u8]> {
        let (chunk, _) = self.chunks.iter().rfind(|(chunk, from)| *from < chunk.rows.len())?;
        (!self.is_whole).then(|| chunk.key(chunk.rows.len() - 1))
    }

    /// Adds the rows of a chunk from `row` on. Returns the next row, unless there are enough.
    fn add(
        &mut self,
        chunk: Arc<Chunk>,
        row: &[u8],
        (range, wanted): (&ListRange, usize),
    ) -> Option<Bytes> {
        let from = chunk.find(&row[LISTING_PREFIX_BYTES..]);
        self.count += chunk.rows.len() - from;
        let is_within = |next: &Bytes| next[LISTING_PREFIX_BYTES..].starts_with(&range.prefix);
        self.is_whole = !chunk.next.as_ref().is_some_and(is_within);
        let next = if self.is_whole || wanted <= self.count { None } else { chunk.next.clone() };
        self.chunks.push((chunk, from));
        next
    }
}

impl PartitionReader {
    /// [`Self::listed`], if memory has the rows. `first` is the [`ListRange::first_row`].
    #[must_use]
    pub fn listed_at_once(&self, range: &ListRange, first: &[u8], wanted: usize) -> Option<Listed> {
        let mut listed = Listed::default();
        let mut next = listed.add(self.chunks.holding(first)?, first, (range, wanted));
        while let Some(row) = next {
            next = listed.add(self.chunks.holding(&row)?, &row, (range, wanted));
        }
        Some(listed)
    }

    /// At least `wanted` keys of a range, or all that it has.
    ///
    /// # Errors
    /// As [`Self::list`].
    pub async fn listed(&self, range: &ListRange, wanted: usize) -> Result<Listed, SnapshotError> {
        let (mut listed, mut next) = (Listed::default(), Some(range.first_row()));
        while let Some(row) = next {
            let chunk = match self.chunks.holding(&row) {
                Some(chunk) => chunk,
                None => self.load_chunk(&row, range.namespace, wanted).await?,
            };
            next = listed.add(chunk, &row, (range, wanted));
        }
        Ok(listed)
    }

    async fn load_chunk(
        &self,
        first: &Bytes,
        namespace: u8,
        wanted: usize,
    ) -> Result<Arc<Chunk>, SnapshotError> {
        let known = self.chunks.after(first);
        let end = known.clone().unwrap_or_else(|| match namespace.checked_add(1) {
            Some(next) => vec![LISTING, next].into(),
            None => vec![LISTING + 1].into(),
        });
        let bounds = (Bound::Included(first.clone()), Bound::Excluded(end));
        let (rows, more) = self.listing_rows(bounds, wanted.max(CHUNK_ROWS_MIN)).await?;
        let next = match rows.last().filter(|_| more) {
            Some((last, _)) => Some([last, &[0][..]].concat().into()),
            None => known,
        };
        let chunk = Arc::new(Chunk::new(&rows, next, self.shared.chunk_bytes.clone()));
        let room = self.shared.options.listing_bytes.saturating_sub(self.shared.metadata_bytes());
        self.chunks.keep(first.clone(), &chunk, room);
        Ok(chunk)
    }
}
