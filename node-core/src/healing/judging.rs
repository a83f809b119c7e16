//! Passes the parts of segments that a scrub reads to the code that deletes unused ones.
//!
//! Invariant: failed judgements delay a pass only for a limited time. Each can take a request's deadline, such as while
//! the replicas of a head are down, or one has a version from a wrong clock. A later pass judges what is left out.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use parking_lot::Mutex;
use tako_flatbuf::Record;
use tako_types::{Kind, NAMESPACE_PARTS, StoredKey};
use tokio::time::Instant;

/// Segments whose parts are judged at the same time.
const JUDGED_AT_ONCE: usize = 8;
/// Failures that take less time hold nothing up, and so are not counted.
const SLOW: Duration = Duration::from_secs(1);
/// Time after a failure in which passes leave that segment out.
const PASSED_OVER: Duration = Duration::from_secs(600);
/// Time that the failures of one pass may take together.
const FAILING_MAX: Duration = Duration::from_secs(60);

/// A part of a segment.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Part {
    pub(super) segment: Vec<u8>,
    pub(super) number: u64,
    pub(super) made_micros: u64,
}

impl Part {
    /// The part in a record, if it has one.
    pub(super) fn of(record: &Record) -> Option<Self> {
        let key = record.key();
        let key = key.key();
        let is_part = key.namespace() == NAMESPACE_PARTS && record.kind() == Kind::Value;
        let (segment, number) = StoredKey::split_part(key.bytes()).filter(|_| is_part)?;
        Some(Self { segment: segment.to_vec(), number, made_micros: record.version().micros })
    }
}

/// The failures of a node's judgements.
#[derive(Debug, Default)]
pub(super) struct Judging(Mutex<Failures>);

#[derive(Debug, Default)]
struct Failures {
    /// Time that they took in this pass.
    took: Duration,
    /// The segments that are passed over, each until its time.
    passed_over: BTreeMap<Vec<u8>, Instant>,
}

impl Judging {
    pub(super) fn begin_pass(&self) {
        let mut failures = self.0.lock();
        failures.took = Duration::ZERO;
        failures.passed_over.retain(|_, until| Instant::now() < *until);
    }

    /// Has the parts of a page judged: those of one segment in turn, because each may write its head. `judge` returns
    /// false if it fails.
    pub(super) async fn page<'a>(
        &self,
        parts: &'a mut [Part],
        judge: impl Fn(&'a Part) -> BoxFuture<'a, bool>,
    ) {
        parts.sort_unstable();
        let (judge, mut running) = (&judge, FuturesUnordered::new());
        for of_one in parts.chunk_by(|one, other| one.segment == other.segment).collect::<Vec<_>>()
        {
            if running.len() == JUDGED_AT_ONCE {
                running.next().await;
            }
            running.push(async move {
                for part in of_one {
                    let began = Instant::now();
                    if self.is_worth_trying(&part.segment) && !judge(part).await {
                        self.on_failure(&part.segment, began.elapsed());
                    }
                }
            });
        }
        while running.next().await.is_some() {}
    }

    fn is_worth_trying(&self, segment: &[u8]) -> bool {
        let failures = self.0.lock();
        failures.took < FAILING_MAX && !failures.passed_over.contains_key(segment)
    }

    fn on_failure(&self, segment: &[u8], took: Duration) {
        if took < SLOW {
            return;
        }
        tracing::warn!(
            segment = %String::from_utf8_lossy(segment),
            "a database does not answer; a later scrub deletes its unused pages"
        );
        let mut failures = self.0.lock();
        failures.took += took;
        failures.passed_over.insert(segment.to_vec(), Instant::now() + PASSED_OVER);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use tokio::time::sleep;

    use super::*;

    const DEADLINE: Duration = Duration::from_secs(10);

    /// Number of judgements that a pass begins. It reads three pages, each with 100 parts.
    async fn pass(judging: &Judging, segments: u8, each_takes: Duration, succeeds: bool) -> u64 {
        let count = AtomicU64::new(0);
        judging.begin_pass();
        for _ in 0..3 {
            let part =
                |n: u8| Part { segment: vec![n % segments], number: n.into(), made_micros: 0 };
            let mut parts: Vec<_> = (0..100).map(part).collect();
            let judge = |_| -> BoxFuture<'_, bool> {
                count.fetch_add(1, Ordering::Relaxed);
                Box::pin(async move {
                    sleep(each_takes).await;
                    succeeds
                })
            };
            judging.page(&mut parts, judge).await;
        }
        count.into_inner()
    }

    #[tokio::test(start_paused = true)]
    async fn a_segment_that_does_not_answer_is_passed_over_for_a_while() {
        let judging = Judging::default();
        assert_eq!(pass(&judging, 1, DEADLINE, false).await, 1);
        assert_eq!(pass(&judging, 2, Duration::ZERO, true).await, 150, "only the other one");
        sleep(PASSED_OVER).await;
        assert_eq!(pass(&judging, 2, Duration::ZERO, true).await, 300);
    }

    #[tokio::test(start_paused = true)]
    async fn many_segments_that_do_not_answer_end_the_judgements_of_one_pass() {
        let judging = Judging::default();
        let failed = pass(&judging, 100, DEADLINE, false).await;
        assert!((6..2 * JUDGED_AT_ONCE as u64).contains(&failed), "{failed}");
        assert_eq!(pass(&judging, 100, Duration::ZERO, true).await, 3 * (100 - failed));
    }

    #[tokio::test(start_paused = true)]
    async fn quick_failures_and_slow_successes_leave_no_part_out() {
        let judging = Judging::default();
        assert_eq!(pass(&judging, 5, SLOW / 2, false).await, 300);
        assert_eq!(pass(&judging, 5, FAILING_MAX, true).await, 300);
    }
}
