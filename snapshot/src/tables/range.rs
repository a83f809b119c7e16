//! Finds the first rows of a range in a snapshot's tables, by a merge that reads each block only when it gets there.
//!
//! Invariant: the rows equal those of SlateDB's own scan. That one first builds iterators over all tables,
//! which takes many times as long as reading the few rows of a short listing.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, binary_heap::PeekMut},
    ops::Bound,
    sync::Arc,
};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use slatedb::{DbReader, RowEntry, ValueDeletable};

use super::{LOADS_MAX, Table, Tables, add_older, block::BlockRows};
use crate::{SnapshotError, reader::PAGE_BYTES_MAX, snapshots::Shared};

/// Start and end of a range of rows.
type Rows = (Bound<Bytes>, Bound<Bytes>);

/// The rest of one block.
enum Block {
    /// From the local copy.
    Local(BlockRows),
    /// From the block cache.
    Decoded(std::vec::IntoIter<RowEntry>),
}

/// Reads the rows of one level in a range.
struct Cursor<'a> {
    shared: &'a Shared,
    db: &'a DbReader,
    start: Bound<&'a [u8]>,
    end: Bound<&'a [u8]>,
    /// The present table and those after it.
    tables: &'a [Arc<Table>],
    /// The next block of the present table; `None` before its first one.
    next_block: Option<usize>,
    block: Block,
    /// The value of the row whose key was returned last.
    value: Option<ValueDeletable>,
}

impl Tables {
    /// Merged rows in order, at most `limit`. The flag is true if there may be more rows after the last one.
    ///
    /// # Errors
    /// [`SnapshotError`]; SlateDB may still be able to read the rows.
    pub(crate) async fn rows(
        &self,
        shared: &Shared,
        db: &DbReader,
        range: Rows,
        limit: usize,
    ) -> Result<(Vec<(Bytes, Bytes)>, bool), SnapshotError> {
        let mut cursors: Vec<_> =
            self.levels.iter().map(|level| Cursor::new(shared, db, level, &range)).collect();
        // The first blocks are read at once, because the store may be far away.
        let mut firsts = Vec::new();
        for cursor in &mut cursors {
            firsts.push(cursor.next_key());
        }
        let firsts: Vec<_> = stream::iter(firsts).buffered(LOADS_MAX).try_collect().await?;
        // The next key of each level. Of equal keys, that of the newest level comes first.
        let mut next: BinaryHeap<_> = firsts
            .into_iter()
            .zip(0..)
            .filter_map(|(key, depth)| Some(Reverse((key?, depth))))
            .collect();
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while rows.len() < limit && bytes < PAGE_BYTES_MAX {
            let Some(Reverse((key, _))) = next.peek().cloned() else { break };
            let (mut merged, mut is_whole) = (None, false);
            while let Some(mut first) = next.peek_mut().filter(|first| first.0.0 == key) {
                let depth: usize = first.0.1;
                let value = cursors[depth].value.take();
                is_whole = is_whole || add_older(&shared.merge, &key, &mut merged, value)?;
                match cursors[depth].next_key().await? {
                    Some(key) => *first = Reverse((key, depth)),
                    None => drop(PeekMut::pop(first)),
                }
            }
            if let Some(value) = merged {
                bytes += key.len();
                rows.push((key, value));
            }
        }
        Ok((rows, !next.is_empty()))
    }
}

impl<'a> Cursor<'a> {
    fn new(shared: &'a Shared, db: &'a DbReader, level: &'a [Arc<Table>], range: &'a Rows) -> Self {
        let [start, end] = [&range.0, &range.1].map(|bound| bound.as_ref().map(|key| &key[..]));
        let is_passed =
            |table: &Arc<Table>| table.last().is_some_and(|last| is_before(last, start));
        let tables = &level[level.partition_point(is_passed)..];
        let block = Block::Decoded(Vec::new().into_iter());
        Self { shared, db, start, end, tables, next_block: None, block, value: None }
    }

    /// Moves to the next row in the range, and returns its key.
    async fn next_key(&mut self) -> Result<Option<Bytes>, SnapshotError> {
        loop {
            if let Some((key, value)) = self.block.next_from(self.start)? {
                self.value = Some(value);
                return Ok(Some(key).filter(|key| !is_behind(key, self.end)));
            }
            let Some(block) = self.read_block().await? else { return Ok(None) };
            self.block = block;
        }
    }

    /// The next block that may have rows in the range.
    async fn read_block(&mut self) -> Result<Option<Block>, SnapshotError> {
        while let [table, later @ ..] = self.tables
            && !is_behind(table.first(), self.end)
        {
            let guide = table.guide(self.shared, self.db).await?;
            // The previous block may end with rows of the key with which this block begins.
            let at = self.next_block.take().unwrap_or_else(|| {
                guide.index.partition_point(|first| is_before(first, self.start)).saturating_sub(1)
            });
            match guide.index.get(at) {
                None => self.tables = later,
                Some((_, first)) if is_behind(first, self.end) => break,
                Some(_) => {
                    self.next_block = Some(at + 1);
                    let codec = table.file.info().compression_codec;
                    let stored = table.block_at_once(self.shared, guide, at);
                    return Ok(Some(match stored.and_then(|it| BlockRows::new(&it, codec)) {
                        Some(rows) => Block::Local(rows),
                        None => {
                            Block::Decoded(Box::pin(table.file.read_block(at)).await?.into_iter())
                        }
                    }));
                }
            }
        }
        Ok(None)
    }
}

impl Block {
    fn next_from(
        &mut self,
        start: Bound<&[u8]>,
    ) -> Result<Option<(Bytes, ValueDeletable)>, SnapshotError> {
        match self {
            Self::Local(rows) => rows.next_after(|key| is_before(key, start)),
            Self::Decoded(rows) => {
                Ok(rows.find(|row| !is_before(&row.key, start)).map(|row| (row.key, row.value)))
            }
        }
    }
}

fn is_before(key: &[u8], start: Bound<&[u8]>) -> bool {
    match start {
        Bound::Included(start) => key < start,
        Bound::Excluded(start) => key <= start,
        Bound::Unbounded => false,
    }
}

fn is_behind(key: &[u8], end: Bound<&[u8]>) -> bool {
    match end {
        Bound::Included(end) => end < key,
        Bound::Excluded(end) => end <= key,
        Bound::Unbounded => false,
    }
}
