//! Chooses the runs to merge, and puts the result into a head.
//!
//! Small runs are merged with each other until they are *full*. Full runs wait until a fold pays (`fold.rs`). Every
//! reader holds the short runs in memory, so a fold is due at a fixed size, and slows the writer down if it is late.

use std::sync::Arc;

use tako_flatbuf::{DroppedPart, SegmentHead, SegmentPart};
use tako_node_core::replication::QuorumClient;

use super::{Sizes, fold::fold, head_bytes, stored_bytes, write::RunWriter};
use crate::{
    base::{SegmentError, SegmentId},
    stored::{
        image::Image,
        open_run::SharedRuns,
        parts,
        replicas::allow_shared_leaves,
        stack::{Stack, replaced},
    },
};

/// A fold is due above so many times `part_bytes` in short runs, and four times that in all runs.
const WAITING_PARTS_MAX: u64 = 8;
/// It is also due above so many times `runs` in number.
const WAITING_RUNS_FACTOR: usize = 8;
/// Most leaves in one list of dropped parts.
const LISTED_MAX: usize = 4_096;

/// How busy the writer of a segment is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Load {
    #[default]
    Light,
    /// Scripts share commits, and each commit makes a run.
    Crowded,
}

/// Runs that are merged.
#[derive(Debug, Clone)]
pub(crate) struct Merge {
    /// The runs, from the newest to the oldest.
    replaced: Vec<SegmentPart>,
    /// True if these are all runs, and become shards. Otherwise they are small ones.
    pub(crate) is_fold: bool,
    page_bytes: u32,
    page_count: u32,
}

/// The result of a merge.
#[derive(Debug, Clone, Default)]
pub(crate) struct Merged {
    /// The runs that take the place of the old ones. Unchanged shards are among both.
    pub(crate) runs: Vec<SegmentPart>,
    /// Numbers of all new parts.
    pub(crate) written: Vec<u64>,
    /// The time at which the first of them was made.
    pub(crate) micros: u64,
    /// Lists of the leaves that the head drops.
    lists: Vec<u64>,
    /// Bytes of the leaves that it does not.
    kept_bytes: u64,
}

impl Merge {
    /// Chooses the runs to merge, if there are too many. They are newer than those that `busy` is merging.
    pub(crate) fn of(
        head: &SegmentHead,
        sizes: &Sizes,
        load: Load,
        busy: Option<&Self>,
    ) -> Option<Self> {
        let is_fold = busy.is_none() && exceeds_bounds(head, sizes, 1);
        let taken = busy.and_then(|busy| busy.replaced.first()).map(|part| part.id);
        let small =
            head.parts.iter().take_while(|run| is_small(run, sizes) && Some(run.id) != taken);
        let count = if is_fold {
            head.parts.len()
        } else {
            merged(&head.parts[..small.count()], sizes.runs, load)
        };
        let (page_bytes, page_count) = (head.page_bytes, head.page_count);
        (0 < count).then(|| Self {
            replaced: head.parts[..count].to_vec(),
            is_fold,
            page_bytes,
            page_count,
        })
    }

    /// Writes the new runs. The head stays as it is.
    pub(crate) async fn run(
        &self,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
        sizes: &Sizes,
    ) -> Result<Merged, SegmentError> {
        let head = SegmentHead {
            page_bytes: self.page_bytes,
            page_count: self.page_count,
            parts: self.replaced.clone(),
            ..SegmentHead::default()
        };
        let stack =
            Stack::open(client, id, &head, &SharedRuns::default()).await?.ok_or_else(replaced)?;
        let (mut writer, mut merged) = (RunWriter::new(client, id, sizes), Merged::default());
        let runs = Box::pin(async {
            if !self.is_fold {
                return writer.image(Image::new(&head, stack.flattened())).await;
            }
            let image = Image::of_stack(&head, stack);
            let may_share = allow_shared_leaves(client, id).await;
            let folded =
                fold(&mut writer, &image, image.stack().ok_or_else(replaced)?, may_share).await?;
            for leaves in folded.unused.chunks(LISTED_MAX) {
                let list = parts::write_list(client, id, leaves).await?;
                writer.written.push(list);
                merged.lists.push(list);
            }
            merged.kept_bytes = folded.kept_bytes;
            Ok(folded.shards)
        })
        .await;
        let runs = writer.or_delete(runs).await?;
        Ok(Merged { runs, written: writer.written, micros: writer.micros, ..merged })
    }

    /// Puts the new runs in the place of those that they replace. Returns `false` if the head no longer has them.
    pub(crate) fn apply(&self, head: &mut SegmentHead, made: &Merged, micros: u64) -> bool {
        let ids = |parts: &[SegmentPart]| parts.iter().map(|part| part.id).collect::<Vec<_>>();
        let wanted = ids(&self.replaced);
        let found = head.parts.windows(wanted.len()).position(|parts| ids(parts) == wanted);
        let Some(start) = found else { return false };
        head.parts.splice(start..start + wanted.len(), made.runs.iter().copied());
        let gone = self.replaced.iter().filter(|run| !made.runs.contains(run));
        // An index goes without its leaves; see `fold.rs`.
        head.dropped.extend(gone.clone().map(|run| DroppedPart {
            id: run.id,
            micros,
            is_index: false,
        }));
        head.dropped.extend(made.lists.iter().map(|id| DroppedPart {
            id: *id,
            micros,
            is_index: true,
        }));
        if let Some(history) = &mut head.history {
            history.dropped_bytes += stored_bytes(gone).saturating_sub(made.kept_bytes);
        }
        true
    }
}

fn is_small(run: &SegmentPart, sizes: &Sizes) -> bool {
    !run.is_index && (run.bytes as usize) < sizes.part_bytes / 4
}

/// True if the runs that wait for a fold exceed so many times their bounds. A small database has lower ones.
fn exceeds_bounds(head: &SegmentHead, sizes: &Sizes, times: u8) -> bool {
    let waiting =
        head.parts.iter().skip_while(|run| is_small(run, sizes)).filter(|run| run.shard.is_none());
    let part_bytes = sizes.part_bytes as u64;
    let bytes_max =
        u64::from(times) * (head.bytes() / 4).clamp(part_bytes, WAITING_PARTS_MAX * part_bytes);
    bytes_max < stored_bytes(waiting.clone().filter(|run| !run.is_index))
        || 4 * bytes_max < stored_bytes(waiting.clone())
        || usize::from(times) * WAITING_RUNS_FACTOR * sizes.runs < waiting.count()
}

/// About the bytes of the last commit, if folds have fallen far behind.
pub(crate) fn overdue_bytes(head: &SegmentHead, sizes: &Sizes) -> Option<u64> {
    let spilled = head.parts.iter().take(if head.pages.is_empty() { 2 } else { 0 });
    exceeds_bounds(head, sizes, 2).then(|| head_bytes(head) as u64 + stored_bytes(spilled))
}

/// Number of runs, from the newest on, that become one; 0 for none.
///
/// Runs are merged while the next one is at most twice as long as all before it. So a page is
/// written again only as often as its run doubles.
///
/// A crowded segment keeps more runs, and the next one must be at most half as long. So its pages are written less
/// often, and a reader needs more parts until the load ends.
fn merged(runs: &[SegmentPart], runs_max: usize, load: Load) -> usize {
    const CROWDED_FACTOR: usize = 4;
    let factor = if load == Load::Crowded { CROWDED_FACTOR } else { 1 };
    if runs.len() <= factor * runs_max {
        return 0;
    }
    let mut bytes = u64::from(runs[0].bytes);
    for (at, run) in runs.iter().enumerate().skip(1) {
        // At least two runs become one, so their number always falls.
        if 1 < at && 2 * bytes < factor as u64 * u64::from(run.bytes) {
            return at;
        }
        bytes += u64::from(run.bytes);
    }
    runs.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runs(bytes: &[u32]) -> Vec<SegmentPart> {
        let run = |(id, bytes): (u64, &u32)| SegmentPart {
            id,
            bytes: *bytes,
            micros: 0,
            is_index: false,
            shard: None,
        };
        (0..).zip(bytes).map(run).collect()
    }

    #[test]
    fn runs_of_like_size_are_merged_and_a_long_one_stays() {
        assert_eq!(merged(&runs(&[1, 1, 1]), 3, Load::Light), 0);
        assert_eq!(merged(&runs(&[1, 1, 1, 100]), 3, Load::Light), 3);
        assert_eq!(merged(&runs(&[1, 50, 100, 1000]), 3, Load::Light), 3);
        assert_eq!(merged(&runs(&[1, 1, 2, 4]), 3, Load::Light), 4);
    }

    #[test]
    fn a_crowded_segment_has_few_runs_and_writes_each_page_a_few_times() {
        const COMMITS: u32 = 100_000;
        let (mut all, mut written) = (Vec::new(), 0);
        for _ in 0..COMMITS {
            all.insert(0, 1);
            let count = merged(&runs(&all), 8, Load::Crowded);
            if 0 < count {
                let bytes: u32 = all.drain(..count).sum();
                all.insert(0, bytes);
                written += bytes;
            }
            assert!(all.len() <= 32);
        }
        assert!(written < 5 * COMMITS, "{written}");
    }

    #[test]
    fn a_merged_run_takes_the_place_of_the_old_ones_also_behind_newer_ones() {
        let sizes = Sizes { runs: 2, ..Sizes::default() };
        let mut head = SegmentHead { parts: runs(&[1, 1, 1, 100]), ..SegmentHead::default() };
        let merge = Merge::of(&head, &sizes, Load::Light, None).expect("too many runs");
        let [new, made] = [7, 8].map(|id| SegmentPart { id, ..head.parts[0] });
        let made = Merged { runs: vec![made], ..Merged::default() };
        head.parts.insert(0, new);
        assert!(merge.apply(&mut head, &made, 5));
        assert_eq!(head.parts.iter().map(|part| part.id).collect::<Vec<_>>(), [7, 8, 3]);
        assert_eq!(head.dropped.iter().map(|part| part.id).collect::<Vec<_>>(), [0, 1, 2]);
        assert!(!merge.apply(&mut head, &made, 5), "they are gone");
    }
}
