//! Estimates how many records a partition's snapshot holds.
//!
//! Each table stores the number of rows in each of its blocks, so a count reads almost no records. It costs
//! three GETs per table, only once, because tables never change.
//!
//! The estimate can be too high. A key that was overwritten or deleted counts in each table that names it,
//! until a compaction merges them. Tables that a clone has from another root are not read, but assumed to be
//! like the others.

use std::collections::{HashMap, HashSet};

use futures::future::BoxFuture;
use slatedb::{BlockStats, SstIndex, SstReader, manifest::SsTableView};
use tako_types::{PartitionId, limits::STORE_DEADLINE};

use crate::{
    PartitionReader, SnapshotError,
    merge_memory::Source,
    rows::RECORDS,
    snapshots::{Shared, bounded},
};

/// Number of rows in a table.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TableCount {
    /// Rows of records, without deletions.
    pub(crate) records: u64,
    /// All rows.
    pub(crate) rows: u64,
    pub(crate) source: Source,
}

/// Counts by table.
pub(crate) type Counted = HashMap<(PartitionId, u128), TableCount>;

impl Shared {
    /// Counts the rows of a table, or returns the earlier count.
    pub(crate) async fn count_table(
        &self,
        p: PartitionId,
        tables: &SstReader,
        view: &SsTableView,
    ) -> Result<TableCount, SnapshotError> {
        let id = u128::from(view.sst.id.value());
        if let Some(known) = self.counted.lock().get(&(p, id)) {
            return Ok(*known);
        }
        let table = tables.open_with_handle(view.sst.clone())?;
        let count = bounded(STORE_DEADLINE, count(self, &table)).await?;
        self.counted.lock().insert((p, id), count);
        Ok(count)
    }
}

impl PartitionReader {
    /// Approximate size of the state's tables in bytes.
    #[must_use]
    pub fn table_bytes(&self) -> u64 {
        self.table_bytes
    }

    /// Approximate number of records in the state; see the module.
    ///
    /// # Errors
    /// [`SnapshotError::Gone`] if the files were garbage-collected; others if the store does not answer.
    pub fn count_records(&self) -> BoxFuture<'_, Result<u64, SnapshotError>> {
        Box::pin(async move {
            let (shared, p) = (&self.shared, self.partition);
            let manifest = self.db()?.manifest();
            let tables = SstReader::new(shared.db_path(p), shared.object_store(), None, None);
            let (mut records, mut bytes) = (0, 0);
            let mut named = HashSet::new();
            for view in manifest.all_sst_views() {
                let id = u128::from(view.sst.id.value());
                named.insert(id);
                let count = match shared.count_table(p, &tables, view).await {
                    Ok(count) => count,
                    Err(SnapshotError::Gone) => continue,
                    Err(error) => return Err(error),
                };
                records += count.records;
                bytes += view.estimate_size();
            }
            shared.counted.lock().retain(|(of, id), _| *of != p || named.contains(id));
            if bytes == 0 {
                return if self.table_bytes == 0 { Ok(0) } else { Err(SnapshotError::Gone) };
            }
            Ok((records as f64 * self.table_bytes as f64 / bytes as f64).round() as u64)
        })
    }
}

/// Number of blocks that may hold records. They come before all others.
pub(crate) fn record_blocks(index: &SstIndex) -> usize {
    index.partition_point(|first| first < [RECORDS + 1].as_slice())
}

async fn count(shared: &Shared, table: &slatedb::SstFile) -> Result<TableCount, SnapshotError> {
    let (index, Some(stats)) = (table.index().await?, table.stats().await?) else {
        return Ok(TableCount::default());
    };
    let rows = stats.num_rows();
    let info = table.info();
    let stored = if 0 < info.filter_len { info.filter_offset } else { info.index_offset };
    let begin = |block| index.get(block).map_or(stored, |(begin, _)| begin);
    let length = |block| begin(block + 1).saturating_sub(begin(block));
    let bytes = stats.raw_key_size + stats.raw_val_size;
    let longest = (0..index.iter().count()).map(length).max().unwrap_or(0);
    // Only the table's sizes are stored, so all blocks are taken to compress alike.
    let longest_block = (longest as f64 * bytes as f64 / stored.max(1) as f64) as u64;
    let source = Source { bytes, longest_block, expansion: (bytes / stored.max(1)).max(1) };
    let blocks = record_blocks(&index);
    // The last of these blocks may also hold other rows, so its records are counted one by one.
    let Some(last) = blocks.checked_sub(1) else {
        return Ok(TableCount { records: 0, rows, source });
    };
    let kept = |block: &BlockStats| u64::from(block.num_puts) + u64::from(block.num_merges);
    let whole: u64 = stats.block_stats.iter().take(last).map(kept).sum();
    let _share = shared.share_for_block(length(last) * source.expansion).await;
    let rest = table.read_block(last).await?;
    let rest = rest.iter().filter(|row| row.key.first() == Some(&RECORDS)).count();
    Ok(TableCount { records: whole + rest as u64, rows, source })
}

#[cfg(test)]
mod tests {
    use crate::tests::{P, World, row, step};

    #[tokio::test]
    async fn records_are_counted_without_being_read_and_once_per_table() {
        for world in World::all() {
            let node = world.node().await;
            let mut writer = node.writer(P).await.expect("a writer");
            let long = "x".repeat(1_000);
            let rows = |from: usize, count: usize, micros| {
                (from..from + count).map(|i| row(&format!("k{i}"), micros, &long, true)).collect()
            };
            let done = writer.step(step(rows(0, 500, 5), 1)).await.expect("a step");
            let reader = node.reader_at(P, done.checkpoint).await.expect("a reader");
            assert_eq!(reader.count_records().await.expect("a count"), 500);
            assert!(500_000 < reader.table_bytes(), "{}", reader.table_bytes());
            let before = world.store.counts().gets;
            assert_eq!(reader.count_records().await.expect("a count"), 500);
            assert_eq!(world.store.counts().gets, before, "tables do not change");

            let done = writer.step(step(rows(500, 20, 6), 2)).await.expect("a step");
            let reader = node.reader_at(P, done.checkpoint).await.expect("a reader");
            assert_eq!(reader.count_records().await.expect("a count"), 520);
            node.close().await;
        }
    }
}
