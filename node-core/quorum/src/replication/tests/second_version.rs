//! Plain writes whose second version meets a newer record too. A conditional write may have missed them.

use super::{
    changed::{OLD, change, show},
    *,
};

/// Replicas that refuse each plain write without naming a conditional one, although they hold its record.
/// `root_of` makes that record's root from the version that was last refused.
async fn under_a_change(count: usize, root_of: fn(Version) -> Version) -> (Fakes, Version) {
    let fakes = fakes(count).await;
    let ballot = Version { micros: fakes.serving.clock().now_micros() + 30_000_000, origin: 9 };
    let refused = Arc::new(Mutex::new(Version::ZERO));
    for replica in &fakes.replicas {
        let refused = refused.clone();
        replica.answers(move |request| {
            let mut refused = refused.lock().expect("no panic");
            if let Request::Put { record, .. } = request {
                *refused = record.version().max(*refused);
                return overtakes(request);
            }
            show(request, change(ballot, root_of(*refused))).map(Ok)
        });
    }
    (fakes, ballot)
}

#[tokio::test(start_paused = true)]
async fn a_second_version_is_not_lost_below_a_change_that_missed_it() {
    for count in [1, 3] {
        let (fakes, ballot) = under_a_change(count, |_| OLD).await;
        let written = fakes.serving.put(&write(), LONG).await.expect("all are there");
        assert!(written.won && ballot < written.version, "{count} replicas: {written:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_second_version_is_done_if_a_change_saw_it_or_a_later_write() {
    let roots: [fn(Version) -> Version; 2] =
        [|own| own, |own| Version { micros: own.micros + 1, ..own }];
    for root_of in roots {
        let (fakes, _) = under_a_change(3, root_of).await;
        let written = fakes.serving.put(&write(), LONG).await.expect("all are there");
        assert!(!written.won, "it would undo the change");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_write_to_a_majority_must_read_the_record_that_overtook_it() {
    let fakes = fakes(3).await;
    for replica in &fakes.replicas {
        replica.answers(|request| match request {
            Request::Put { .. } => overtakes(request),
            _ => Some(Err(RpcError::unavailable("the connection broke"))),
        });
    }
    let error = fakes.serving.put(&write(), LONG).await.expect_err("its outcome is unknown");
    assert!(matches!(error, RequestError::TooFewAcks { .. }), "{error}");
    let to_one = Write { w: Some(1), ..write() };
    assert!(!fakes.serving.put(&to_one, LONG).await.expect("it reads nothing").won);
}
