//! Estimates how much of a snapshot is lost: records that a newer table overwrites or deletes.
//!
//! It reads a few blocks at equal distances, and looks their keys up in the filters of the newer tables. So
//! each byte has the same chance to be in the sample, and a few large values count as much as many small ones.

use std::ops::Range;

use slatedb::{DbCacheManagerOps, FilterQuery, RowEntry};

use super::{Guide, Table, Tables, within};
use crate::{SnapshotError, census::record_blocks, rows::RECORDS, snapshots::Shared};

/// Number of blocks in a sample.
const SAMPLED_BLOCKS: u64 = 32;
/// One block in this many is read first.
const FIRST_OF: u64 = 4;
/// The other blocks are not read if the first ones show a smaller share. One wholly lost block exceeds it.
const NEGLIGIBLE_SHARE: f64 = 0.1;

impl Tables {
    /// The share of the records' bytes that a merge of all tables would drop, from 0 to 1.
    ///
    /// Limits/cost: loads all filters and indexes, and reads up to 32 blocks; 8 if hardly anything is lost. Local
    /// copies need no request.
    ///
    /// # Errors
    /// [`SnapshotError`] if a table cannot be read, or its filter finds no room in memory.
    pub(crate) async fn lost_share(
        &self,
        shared: &Shared,
        db: &(dyn DbCacheManagerOps + Sync),
    ) -> Result<f64, SnapshotError> {
        // The records of all tables, as if they were one file: depth, table and place in that file.
        let mut places: Vec<(usize, &Table, &Guide, Range<u64>)> = Vec::new();
        let mut bytes = 0;
        for (depth, level) in self.levels.iter().enumerate() {
            for table in level {
                let guide = table.guide(shared, db).await?;
                let begin = bytes;
                bytes += table.block_begin(guide, record_blocks(&guide.index));
                places.push((depth, table, guide, begin..bytes));
            }
        }
        let mut lost = 0.0;
        let (first, others): (Vec<_>, Vec<_>) =
            (0..SAMPLED_BLOCKS).partition(|sample| sample % FIRST_OF == FIRST_OF / 2);
        for (done, sample) in first.iter().chain(&others).enumerate() {
            if done == first.len() && lost / (done as f64) < NEGLIGIBLE_SHARE {
                return Ok(lost / done as f64);
            }
            let at = bytes * (2 * sample + 1) / (2 * SAMPLED_BLOCKS);
            // Records of the newest level are never lost.
            let place = places.iter().find(|(depth, .., range)| 0 < *depth && range.contains(&at));
            if let Some((depth, table, guide, range)) = place {
                let begun = guide.index.iter().take_while(|(begin, _)| range.start + begin <= at);
                let (rows, _share) =
                    table.read_block(shared, guide, begun.count().saturating_sub(1)).await?;
                lost += self.lost_share_of(*depth, &rows);
            }
        }
        Ok(lost / SAMPLED_BLOCKS as f64)
    }

    /// The share of these rows' bytes whose keys are also in one of the `depth` newest levels.
    fn lost_share_of(&self, depth: usize, rows: &[RowEntry]) -> f64 {
        let (mut lost, mut all) = (0, 0);
        for row in rows.iter().filter(|row| row.key.first() == Some(&RECORDS)) {
            let query = FilterQuery::point(row.key.clone());
            let mut newer = self.levels[..depth].iter().flat_map(|level| within(level, &row.key));
            let bytes = row.key.len() + row.value.len();
            all += bytes;
            if newer.any(|table| table.guide.get().is_some_and(|guide| guide.may_hold(&query))) {
                lost += bytes;
            }
        }
        lost as f64 / all.max(1) as f64
    }
}
