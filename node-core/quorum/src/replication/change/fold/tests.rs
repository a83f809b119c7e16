use tako_flatbuf::{Condition, Edit, Misfit, RecordHead};
use tako_types::Kind;

use super::*;
use crate::replication::tests::record;

const BALLOT: Version = Version { micros: 2_000, origin: 500 };

fn with(kind: Kind, value: &[u8]) -> Record {
    let like = record(1_000);
    Record::encode(&like.key(), RecordHead { kind, ..*like.head() }, None, value)
}

fn edit(edit: Edit, value: &[u8]) -> Change {
    Change::new(Condition::Present, with(Kind::Value, value)).edited(edit)
}

fn fold(there: &[u8], ballot: Version, changes: &[Change]) -> Folded {
    let held = MajorityRecord { record: Some(with(Kind::Value, there)), is_settled: true };
    let round = Round { held: &held, ballot, now_micros: 0, value_bytes_max: 1 << 20 };
    round.fold(&changes.iter().collect::<Vec<_>>())
}

fn versions(folded: &Folded) -> Vec<Version> {
    let version = |outcome: &ChangeOutcome| match outcome {
        ChangeOutcome::Done { version, .. } => Some(*version),
        _ => None,
    };
    folded.outcomes.iter().flatten().filter_map(version).collect()
}

#[test]
fn each_write_sees_those_before_it_and_only_the_last_has_the_stored_version() {
    let base = record(1_000).version();
    let changes = [
        edit(Edit::Add(1), b""),
        Change::new(Condition::OneOf(vec![base]), with(Kind::Value, b"late")),
        edit(Edit::Add(10), b""),
        Change::new(Condition::Present, with(Kind::Tombstone, b"")),
        edit(Edit::Add(1), b""),
        Change::new(Condition::Absent, with(Kind::Value, b"new")),
        edit(Edit::Add(1), b""),
        Change::new(Condition::Absent, with(Kind::Value, b"never")),
    ];
    let folded = fold(b"5", BALLOT, &changes);
    let (record, versions) = (folded.record.as_ref().expect("a record"), versions(&folded));
    assert_eq!(
        (&record.value()[..], record.version(), record.root()),
        (&b"new"[..], BALLOT, Some(base))
    );
    assert!(versions.len() == 4 && versions.is_sorted_by(|a, b| a < b), "{versions:?}");
    assert!(base < versions[0] && versions[3] == BALLOT);
    let told = |at: usize| match &folded.outcomes[at] {
        Some(ChangeOutcome::Done { record: Some(record), .. }) => record.value(),
        other => panic!("{other:?}"),
    };
    assert_eq!((told(0), told(2)), ("6".into(), "16".into()));
    let fails = |version| Some(ChangeOutcome::Fails { version });
    assert_eq!(folded.outcomes[1], fails(Some(versions[0])));
    assert_eq!(folded.outcomes[4], fails(None));
    assert_eq!(folded.outcomes[6], Some(ChangeOutcome::Cannot(Misfit::NoNumber)));
    assert_eq!(folded.outcomes[7], fails(Some(BALLOT)));
}

#[test]
fn writes_that_do_not_fit_into_the_round_wait_for_the_next() {
    let appends = vec![edit(Edit::Append, b"x"); 4];
    let folded = fold(&vec![b'a'; ROUND_BYTES_MAX / 2], BALLOT, &appends);
    assert_eq!(
        folded.outcomes.iter().map(Option::is_some).collect::<Vec<_>>(),
        [true, true, false, false]
    );
    assert_eq!(
        folded.record.map(|it| (it.version(), it.value().len())),
        Some((BALLOT, ROUND_BYTES_MAX / 2 + 2))
    );
    // The base is 1000-1, so there are only two versions for these writes.
    let close = Version { micros: 1_000, origin: 3 };
    assert_eq!(versions(&fold(b"a", close, &appends)), [Version { origin: 2, ..close }, close]);
    let lowest = Version { origin: 0, ..BALLOT };
    assert_eq!(versions(&fold(b"a", lowest, &appends)), [lowest]);
}
