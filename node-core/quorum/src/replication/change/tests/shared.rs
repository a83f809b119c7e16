//! Conditional writes that wait for one key, and share rounds.

use tokio::task::JoinHandle;

use super::*;

/// The time of each round.
const ROUND: Duration = Duration::from_millis(10);

async fn slow(accepts: [&[Accept]; 3]) -> (Fakes, Vec<&'static Acceptor>) {
    let (world, replicas) = three(all(OLD), accepts).await;
    world.replicas.iter().for_each(|fake| fake.delay.set(ROUND).expect("set once"));
    (world, replicas)
}

/// Begins a write at the time `at`, in rounds.
fn begin(
    world: &Fakes,
    at: f64,
    change: Change,
    deadline: Duration,
) -> JoinHandle<Result<ChangeOutcome, RequestError>> {
    let serving = world.serving.clone();
    tokio::spawn(async move {
        sleep(ROUND.mul_f64(at)).await;
        serving.run_change(&change, &mut Rounds::default(), deadline).await
    })
}

fn append() -> Change {
    Change::new(Condition::Present, record(0)).edited(Edit::Append)
}

/// The number of appends in the record that the first replica holds.
fn appended(replicas: &[&Acceptor]) -> usize {
    let held = replicas[0].held.lock().expect("no panic");
    held.as_ref().expect("a record").value().len() / record(0).value().len() - 1
}

async fn outcome(write: JoinHandle<Result<ChangeOutcome, RequestError>>) -> ChangeOutcome {
    write.await.expect("no panic").expect("an outcome")
}

#[tokio::test(start_paused = true)]
async fn writes_that_wait_together_share_a_round_which_carries_the_next_promise() {
    let (world, replicas) = slow([&[], &[], &[]]).await;
    // One runs alone. Twenty wait for it, and ten for those.
    let times = [0.0].into_iter().chain([0.5; 20]).chain([3.5; 10]);
    let writes: Vec<_> = times.map(|at| begin(&world, at, append(), DEADLINE)).collect();
    let mut versions = std::collections::BTreeSet::new();
    for write in writes {
        let ChangeOutcome::Done { version, .. } = outcome(write).await else { panic!("not done") };
        versions.insert(version);
    }
    assert_eq!((versions.len(), appended(&replicas)), (31, 31));
    assert_eq!(versions.last().copied(), replicas[0].version());
    assert_eq!(replicas[0].offered.lock().expect("no panic").len(), 3);
    assert_eq!(*replicas[0].prepares.lock().expect("no panic"), 2);
}

#[tokio::test(start_paused = true)]
async fn a_condition_does_not_fail_for_the_record_of_an_earlier_round() {
    let (world, replicas) = slow([&[], &[], &[]]).await;
    let before = [0.0, 0.5].map(|at| begin(&world, at, append(), DEADLINE));
    sleep(ROUND.mul_f64(3.3)).await;
    // The replicas have the second write and the promise. Now a plain write above it is acknowledged.
    let plain = record(world.serving.clock().now_micros() + 1_000_000);
    for replica in &replicas {
        *replica.held.lock().expect("no panic") = Some(plain.clone());
    }
    let on_it = Change::new(Condition::OneOf(vec![plain.version()]), record(0));
    let done = outcome(begin(&world, 0.0, on_it, DEADLINE)).await;
    assert!(matches!(done, ChangeOutcome::Done { .. }), "{done:?}");
    drop(before);
}

#[tokio::test(start_paused = true)]
async fn a_refusal_that_rests_on_a_write_of_unknown_outcome_is_decided_again() {
    use Accept::{Lost, Refused, Usual};
    let (world, replicas) = slow([&[Usual, Lost], &[Usual, Refused], &[Usual, Refused]]).await;
    let first = begin(&world, 0.0, append(), DEADLINE);
    sleep(ROUND.mul_f64(1.3)).await;
    let base = replicas[0].version().expect("the first write");
    let on_it = || Change::new(Condition::OneOf(vec![base]), record(0));
    let [second, third] = [0.0, 0.2].map(|at| begin(&world, at, on_it(), DEADLINE));
    assert!(matches!(outcome(first).await, ChangeOutcome::Done { .. }));
    assert!(matches!(outcome(second).await, ChangeOutcome::Unknown { .. }));
    assert!(matches!(outcome(third).await, ChangeOutcome::Done { .. }));
}

#[tokio::test(start_paused = true)]
async fn a_write_that_gave_up_is_not_sent_and_a_caller_that_leaves_harms_no_other() {
    let (world, replicas) = slow([&[], &[], &[]]).await;
    let first = begin(&world, 0.0, append(), DEADLINE);
    // The shared round has its promises at 3, and is accepted at 4.
    let leaves = begin(&world, 0.2, append(), DEADLINE);
    let [early, late] = [2, 3].map(|rounds| begin(&world, 0.5, append(), rounds * ROUND));
    let patient = begin(&world, 0.7, append(), DEADLINE);
    sleep(ROUND.mul_f64(3.5)).await;
    leaves.abort();
    assert!(matches!(early.await.expect("no panic"), Err(RequestError::Busy(_))));
    assert!(matches!(outcome(late).await, ChangeOutcome::Unknown { .. }));
    for write in [first, patient] {
        assert!(matches!(outcome(write).await, ChangeOutcome::Done { .. }));
    }
    assert_eq!(appended(&replicas), 4, "all but the early one");
}
