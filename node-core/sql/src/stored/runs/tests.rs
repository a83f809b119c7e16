//! Tests of spills, merges and folds on a real node, against the plain content of the database.

use std::{collections::BTreeSet, sync::Arc};

use tako_sqlite::Packed;

use super::*;
use crate::{
    base::deadline,
    stored::{Images, SqliteFile, apply, pack},
    testing::{NoCalls, shop, start_node},
};

const PAGE_BYTES: usize = 512;

/// A segment with leaves of 4 pages and shards of 32.
struct Model {
    client: Arc<QuorumClient>,
    sizes: Sizes,
    head: SegmentHead,
    pages: Vec<Vec<u8>>,
    random: fastrand::Rng,
}

impl Model {
    fn new(client: &Arc<QuorumClient>) -> Self {
        let sizes = Sizes {
            head_bytes: 100,
            part_bytes: 3_000,
            leaf_bytes: 4 * PAGE_BYTES,
            shard_bytes: 32 * PAGE_BYTES,
            runs: 2,
            ..Sizes::default()
        };
        let (head, pages) = Default::default();
        Self { client: client.clone(), sizes, head, pages, random: fastrand::Rng::with_seed(7) }
    }

    /// Writes whole pages, which may be the next new ones, and patches others.
    async fn commit(&mut self, whole: impl IntoIterator<Item = usize>, patched: &[usize]) {
        let mut changes = Packed::new();
        for at in BTreeSet::from_iter(patched) {
            let (offset, byte) = (self.random.u8(1..), self.random.u8(..));
            self.pages[*at][usize::from(offset)..][..100].fill(byte);
            let patch = [&[b'P', 0, 0, 0, 0, 0, offset, 0, 100][..], &[byte; 100]].concat();
            changes.insert(*at as u32 + 1, patch.into());
        }
        for at in whole {
            self.pages.resize(self.pages.len().max(at + 1), vec![0; PAGE_BYTES]);
            // Its first byte stays 0, so it is no inner page.
            self.random.fill(&mut self.pages[at][1..]);
            changes.insert(at as u32 + 1, pack(&self.pages[at]).expect("packed"));
        }
        apply(&mut self.head, PAGE_BYTES, self.pages.len() as u32, changes).expect("applied");
        spill(&self.client, &shop(), &mut self.head, &self.sizes).await.expect("stored");
    }

    async fn merge(&self) -> Option<(Merge, Merged)> {
        let merge = Merge::of(&self.head, &self.sizes, Load::Light, None)?;
        let made = merge.run(&self.client, &shop(), &self.sizes).await.expect("merged");
        Some((merge, made))
    }

    async fn image(&self) -> Image {
        let opened = Images::new(Arc::new(NoCalls)).open(&self.client, &shop(), &self.head).await;
        opened.expect("read").expect("all parts")
    }

    async fn named_parts(&self) -> BTreeSet<u64> {
        let mut all = BTreeSet::from_iter(self.head.parts.iter().map(|run| run.id));
        for run in self.head.parts.iter().filter(|run| run.is_index) {
            let index = parts::read_index(&self.client, &shop(), run.id).await.expect("read");
            for (leaf, _) in index.expect("an index").parts {
                assert!(all.insert(leaf), "two runs name one leaf");
            }
        }
        all
    }

    /// Reads all pages as a download does, and as a restore from a backup does in every release.
    async fn check(&self) {
        let value_of = async |key| {
            let record = self.client.get_of_majority(&key, deadline(&self.client)).await?;
            Ok::<_, SegmentError>(Some(record.map_or_else(|| self.head.encode(), |it| it.value())))
        };
        for file in
            [self.image().await.file().await, SqliteFile::of_records(&shop(), value_of).await]
        {
            assert!(file.expect("a file").in_memory().expect("short")[..] == self.pages.concat());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn merges_and_folds_beside_commits_keep_all_pages_and_drop_exactly_the_unused_parts() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = start_node(folder.path(), Arc::default()).await;
    let (mut model, mut ever_named, mut folds) = (Model::new(&node.serving), BTreeSet::new(), 0);
    model.commit(0..40, &[]).await;
    for round in 0..80 {
        let (merged, before, old_pages) =
            (model.merge().await, model.image().await, model.pages.clone());
        let (count, most) = (model.pages.len(), [2, 2, 2, 2, 2, 12, 50][round % 7]);
        let mut some = |most| Vec::from_iter((0..most).map(|_| model.random.usize(..count)));
        let (whole, patched) = (some(most / 4), some(most));
        model.commit(whole.into_iter().chain(count..count + most / 5), &patched).await;
        ever_named.extend(model.named_parts().await);
        if let Some((merge, made)) = merged {
            assert!(merge.apply(&mut model.head, &made, 0));
            folds += usize::from(merge.is_fold);
            ever_named.extend(made.written);
        }
        delete(&model.client, &shop(), std::mem::take(&mut model.head.dropped)).await;
        if let Some(outdated) = before.difference(&model.image().await) {
            let mut changed = (0..count).filter(|at| old_pages[*at] != model.pages[*at]);
            assert!(changed.all(|at| outdated.contains(&(at as u32 + 1))));
        }
        if round % 30 == 29 {
            // Release 0.2.0 has written the head.
            model.head.parts.iter_mut().for_each(|run| run.shard = None);
        }
        model.check().await;
    }
    assert!(3 < folds, "{folds}");
    for part in ever_named.difference(&model.named_parts().await) {
        assert_eq!(parts::read_head(&model.client, &shop(), *part).await, Ok(None));
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fold_writes_only_changed_pages_and_a_read_opens_only_the_shards_that_it_needs() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = start_node(folder.path(), Arc::default()).await;
    let mut model = Model::new(&node.serving);
    for first in (0..320).step_by(32) {
        model.commit(first..first + 32, &[]).await;
    }
    let (merge, made) = model.merge().await.expect("a fold");
    assert_eq!((made.runs.len(), made.written.len()), (10, 10), "only indexes");
    assert!(merge.apply(&mut model.head, &made, 0));

    for _ in 0..17 {
        model.commit([100, 110], &[120]).await;
    }
    let (merge, made) = model.merge().await.expect("a fold");
    assert_eq!((made.runs.len(), made.written.len()), (10, 2), "one leaf and its index");
    assert!(merge.apply(&mut model.head, &made, 0));
    model.check().await;

    let image = model.image().await;
    assert_eq!(image.packed(&[200]).await.expect("read").len(), 1);
    let runs = &image.stack().expect("runs").runs;
    assert_eq!(Vec::from_iter((0..10).filter(|at| runs[*at].in_memory().is_some())), [0, 6]);
    node.stop().await;
}
