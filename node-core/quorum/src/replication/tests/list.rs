//! The replicas that a listing asks, and what it makes of their answers.

use tako_flatbuf::{Listing, MergedListing};
use tako_types::{NAMESPACE_SEGMENTS, NAMESPACE_VALUES, RecordStat};

use super::*;
use crate::replication::List;

/// Keys with the times of their versions. A negative time stands for a tombstone.
type Rows = &'static [(&'static str, i64)];

fn entries(rows: Rows) -> Vec<(Bytes, RecordStat)> {
    let stat = |time: i64| {
        let version = Version { micros: time.unsigned_abs(), origin: 1 };
        RecordStat { is_tombstone: time < 0, ..RecordStat::value(version, 1) }
    };
    rows.iter().map(|(key, time)| (Bytes::from(*key), stat(*time))).collect()
}

/// Makes a replica answer with pages of two keys. It sees this step, and has `whole` in snapshot and tail together.
fn holds(fake: &Fake, step: u64, whole: Rows, tail: Rows) {
    fake.answers(move |request| {
        let Request::ListMany { partitions, query } = request else { return None };
        let mut entries = entries(if partitions.whole.is_empty() { tail } else { whole });
        entries.retain(|(key, _)| Some(key) > query.after.as_ref());
        let upto = (2 < entries.len()).then(|| entries[1].0.clone());
        entries.truncate(2);
        let steps = partitions.all().map(|_| Some(StepNumber(step))).collect();
        Some(Ok(Response::ListMany(MergedListing { entries, upto, steps })))
    });
}

async fn keys(serving: &QuorumClient) -> Vec<Bytes> {
    let list = List { namespace: NAMESPACE_VALUES, prefix: Bytes::new(), after: None };
    let listed = serving.list(list).next(serving, 9, LONG).await.expect("a quorum answers");
    listed.into_iter().map(|(key, _)| key).collect()
}

/// Checks the keys of listings over replicas that `prepare` scripts, whichever of them is asked first.
async fn check(prepare: impl Fn(usize, &Fake), expected: &[&str]) -> usize {
    let document = one_bucket(16, 3);
    let ids = document.replicas(PartitionId(0)).to_vec();
    let (serving, fakes, _stop) = serving_over(document, &ids).await;
    fakes.values().enumerate().for_each(|(n, fake)| prepare(n, fake));
    for _ in 0..3 {
        assert_eq!(keys(&serving).await, expected);
    }
    fakes.values().map(|fake| fake.asked("other")).sum()
}

#[tokio::test(start_paused = true)]
async fn a_page_costs_one_call_to_each_of_r_nodes() {
    assert_eq!(check(|_, fake| holds(fake, 1, &[("a", 1)], &[]), &["a"]).await, 3 * 2);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_missed_writes_and_deletions_does_not_decide_a_listing() {
    const MISSED: Rows = &[("a", 2), ("b", -2), ("c", 2), ("e", 2)];
    let prepare = |n, fake: &Fake| match n {
        0 => holds(fake, 1, &[("b", 1), ("d", 1)], &[("b", 1)]),
        _ => holds(fake, 1, &[("a", 2), ("b", -2), ("c", 2), ("d", 1), ("e", 2)], MISSED),
    };
    check(prepare, &["a", "c", "d", "e"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_tail_of_a_later_step_does_not_count_without_its_snapshot() {
    let prepare = |n, fake: &Fake| match n {
        0 => holds(fake, 1, &[("b", 1)], &[("b", 1)]),
        _ => holds(fake, 2, &[("a", 2), ("b", -2)], &[]),
    };
    check(prepare, &["a"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_silent_node_is_passed_over() {
    let prepare = |n, fake: &Fake| match n {
        0 => fake.answers(|_| None),
        _ => holds(fake, 1, &[("a", 1)], &[]),
    };
    check(prepare, &["a"]).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_of_an_earlier_release_are_asked_for_each_partition() {
    let prepare = |_, fake: &Fake| {
        fake.answers(|request| {
            let is_its_own = matches!(request, Request::List { partition: PartitionId(9), .. });
            let entries = entries(if is_its_own { &[("a", 1)] } else { &[] });
            Some(Ok(Response::List(Listing {
                entries,
                upto: None,
                step: StepNumber(0),
                voting: true,
            })))
        });
    };
    check(prepare, &["a"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_long_run_of_deleted_keys_is_skipped_but_no_value_of_any_node() {
    let prepare = |node, fake: &Fake| {
        let keys: Vec<_> = (0..50_000).map(|n| Bytes::from(format!("k{n:05}"))).collect();
        fake.answers(move |request| {
            let Request::ListMany { partitions, query } = request else { return None };
            let row = |n: usize| {
                // The first node has missed the deletion of one key, and the writing of another.
                let rows: Rows = match (n, node == 0) {
                    (20_000, true) => &[("", 1)],
                    (40_000, false) => &[("", 3)],
                    _ => &[("", -2)],
                };
                (keys[n].clone(), entries(rows)[0].1)
            };
            let first = keys.partition_point(|key| Some(key) <= query.after.as_ref());
            let mut rest = (first..keys.len()).map(row);
            let entries: Vec<_> = match partitions.skip_at_micros {
                Some(now) => rest.find(|(_, stat)| stat.is_live_at(now)).into_iter().collect(),
                None => rest.take(query.limit as usize).collect(),
            };
            let upto = entries.last().map(|(key, _)| key.clone());
            let steps = partitions.all().map(|_| Some(StepNumber(1))).collect();
            Some(Ok(Response::ListMany(MergedListing { entries, upto, steps })))
        });
    };
    let calls = check(prepare, &["k40000"]).await;
    assert!(calls < 3 * 2 * 20, "{calls} calls; the pages of all keys would take 300");
}

#[tokio::test(start_paused = true)]
async fn the_search_for_deleted_segments_outlasts_the_deadline_while_it_makes_progress() {
    const LIVE: Rows = &[("a", 1), ("b", 1), ("c", 1), ("d", 1), ("e", 1), ("f", 1), ("g", 1)];
    const ROUND: Duration = Duration::from_millis(100);
    let document = one_bucket(16, 3);
    let ids = document.replicas(PartitionId(0)).to_vec();
    let (serving, fakes, _stop) = serving_over(document, &ids).await;
    for fake in fakes.values() {
        holds(fake, 1, LIVE, &[]);
        fake.delay.set(ROUND).expect("set once");
    }
    let list = List { namespace: NAMESPACE_SEGMENTS, prefix: Bytes::new(), after: None };
    let listed = serving.list(list).of_deleted_segments().next(&serving, 9, 3 * ROUND).await;
    assert_eq!(listed.expect("each round is in time"), []);
}
