//! Writes whose key moves while something newer comes, and which of them may get another version.
//!
//! The rule is in `write.rs`: a write whose version may have been seen gets no other.

use super::{reads::shows, *};

/// Above every version that a clock of today issues.
const NEWER: Version = Version { micros: u64::MAX / 2, origin: 1 };

fn write_both() -> Published {
    document(2, Some(Phase::WriteBoth), OLD, NEW)
}

/// A replica that takes its first write. Then a client reads that and writes something newer.
fn taken_and_overtaken() -> impl Fn(&Request) -> Option<Result<Response, RpcError>> {
    let taken = Mutex::new(false);
    move |_| match std::mem::replace(&mut *taken.lock().expect("no test panics holding it"), true) {
        false => accepted(),
        true => superseded(NEWER),
    }
}

fn was_sent_above_it(scene: &Scene) -> bool {
    let mut puts = OLD.iter().chain(NEW).flat_map(|n| scene.node(*n).puts());
    puts.any(|(_, version)| NEWER < version)
}

#[tokio::test(start_paused = true)]
async fn a_write_that_may_have_been_seen_before_its_key_moved_is_not_sent_above_what_followed() {
    let scene = Scene::new(document(1, None, OLD, NEW)).await;
    scene.node(1).answers(taken_and_overtaken());
    scene.node(2).knows([write_both()]);
    for n in [2, 3] {
        scene.node(n).answers(|_| superseded(NEWER));
    }
    // It might have taken the write too.
    scene.node(3).delay.set(CALL_DEADLINE * 2).expect("told once");
    scene.take(NEW);
    let error = scene.put(None).await.expect_err("it would come back from below the newer one");
    assert!(matches!(error, RequestError::TooFewAcks { got: 1, need: 2, .. }), "{error}");
    scene.serving.finish().await;
    assert!(!was_sent_above_it(&scene));
}

#[tokio::test(start_paused = true)]
async fn a_write_that_no_replica_took_before_its_key_moved_goes_above_what_is_newer() {
    let scene = Scene::new(document(1, None, OLD, NEW)).await;
    for n in OLD {
        scene.node(*n).knows([write_both()]);
        scene.node(*n).answers(holds(NEWER));
    }
    scene.take(NEW);
    let written = scene.put(None).await.expect("nobody saw it before");
    assert!(written.won && NEWER < written.version, "{written:?}");
}

#[tokio::test(start_paused = true)]
async fn a_write_that_enough_voters_took_before_its_key_moved_settles_for_what_followed() {
    let scene = Scene::new(document(1, None, OLD, NEW)).await;
    for n in [1, 2] {
        scene.node(n).answers(taken_and_overtaken());
    }
    scene.node(3).knows([write_both()]);
    scene.node(3).answers(|_| superseded(NEWER));
    scene.take(NEW);
    // The client asked for three, so two are not enough. But every write that was complete before is older.
    let written = scene.put(Some(3)).await.expect("all six hold it or something newer");
    assert_eq!(written, Written { version: NEWER, won: false });
    assert!(!was_sent_above_it(&scene));
}

#[tokio::test(start_paused = true)]
async fn a_write_whose_key_moved_waits_but_a_moment_for_a_replica_that_does_not_answer() {
    let scene = Scene::new(document(1, None, OLD, NEW)).await;
    scene.take(&[1, 2]);
    scene.take(NEW);
    scene.node(1).delay.set(Duration::from_millis(10)).expect("told once");
    scene.node(2).knows([write_both()]);
    scene.node(3).answers(|_| None);
    let began = Instant::now();
    scene.put(None).await.expect("two of three each");
    assert!(began.elapsed() < Duration::from_millis(200), "took {:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_write_in_doubt_settles_for_a_later_write_only_of_its_own_process() {
    for is_own in [true, false] {
        let scene = Scene::new(document(1, None, OLD, NEW)).await;
        let later = Arc::new(std::sync::OnceLock::new());
        for n in OLD.iter().chain(NEW) {
            let (later, takes_first) = (later.clone(), AtomicBool::new(*n == 1));
            scene.node(*n).answers(move |request| {
                if let Request::Put { record, .. } = request {
                    let later = later.get_or_init(|| {
                        let mut head = *record.head();
                        head.version.micros += 1;
                        if !is_own {
                            head.version.origin ^= 1;
                        }
                        Record::encode(&key(), head, None, b"later")
                    });
                    if record.version() < later.version()
                        && !takes_first.swap(false, Ordering::AcqRel)
                    {
                        return superseded(later.version());
                    }
                }
                shows(request, later.get().cloned(), false)
            });
        }
        scene.node(2).knows([write_both()]);
        scene.node(3).delay.set(CALL_DEADLINE * 2).expect("told once");
        let written = scene.put(None).await.ok();
        let version = later.get().expect("the write was sent").version();
        assert_eq!(written, is_own.then_some(Written { version, won: false }));
    }
}
