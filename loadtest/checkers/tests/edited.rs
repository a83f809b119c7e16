//! Hand-written edits, siblings and listings: correct histories pass, and each violation is named. Random
//! edits of a sequential store pass as well.

mod support;

use std::collections::BTreeSet;

use rand::{Rng, RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use support::*;
use tako_checkers::{
    Edit, Kind, Listing, Op, Operation, Options, Outcome, Seen, Verdict, check_all, linearizable,
    listings_are_whole, numbered, siblings_are_kept,
};

/// Value with these digits.
fn n(digits: &str) -> u64 {
    numbered(digits).expect("digits")
}

fn edit(from: u64, to: u64, edit: Edit, told: Option<&str>) -> Operation {
    let version = v(from);
    let outcome = told
        .map_or(Outcome::Applied { version }, |told| Outcome::Edited { value: n(told), version });
    operation(from, Some(to), Op::Edit { edit, w: 2 }, outcome)
}

fn linear(operations: impl IntoIterator<Item = Operation>) -> Verdict {
    linearizable(&history(operations), &Options::default())
}

#[track_caller]
fn fails(verdict: &Verdict, kind: Kind, operations: &[usize]) {
    let [violation] = verdict.violations.as_slice() else { panic!("not one: {verdict}") };
    assert_eq!((violation.kind, violation.operations.as_slice()), (kind, operations), "{verdict}");
}

#[test]
fn an_increment_that_counted_twice_or_not_at_all_is_found() {
    let two = |last: &str| {
        let first = cas(0, 10, None, Some(n("5")), 1);
        let add = Edit::Add(1);
        [
            first,
            edit(20, 30, add, Some("6")),
            edit(40, 50, add, Some(last)),
            found(60, 70, n("7"), 9),
        ]
    };
    assert!(linear(two("7")).is_clean());
    fails(&linear(two("6")), Kind::NotLinearizable, &[0, 1, 2]);
    fails(&linear(two("8")), Kind::NotLinearizable, &[0, 1, 2]);
    // An edit with an unknown outcome counts once or never.
    let unknown = |last: &str| {
        let add = operation(20, None, Op::Edit { edit: Edit::Add(1), w: 2 }, Outcome::Unknown);
        linear([cas(0, 10, None, Some(n("5")), 1), add, found(40, 50, n(last), 9)]).is_clean()
    };
    assert_eq!((unknown("5"), unknown("6"), unknown("7")), (true, true, false));
}

#[test]
fn joined_digits_are_all_there_in_an_order_that_can_be() {
    let (one, two) = (Edit::Append(1), Edit::Append(2));
    let both = |text: &str| {
        let made = [edit(20, 40, one, None), edit(30, 50, two, None)];
        let all = [cas(0, 10, None, Some(n("0")), 1)].into_iter().chain(made);
        linear(all.chain([found(60, 70, n(text), 9)])).is_clean()
    };
    assert!(both("012") && both("021"));
    assert!(!both("01") && !both("0121") && !both("102"));
    // An append to a missing value has no effect.
    let missing = Outcome::Mismatch { seen: Seen::Absent };
    let missing = operation(20, Some(30), Op::Edit { edit: one, w: 2 }, missing);
    assert!(linear([missing.clone()]).is_clean());
    fails(&linear([cas(0, 10, None, Some(n("0")), 1), missing]), Kind::NotLinearizable, &[0, 1]);
}

/// Answers of a store that makes random edits one after the other.
fn edited_at_random(random: &mut StdRng) -> Vec<Operation> {
    let mut there = None;
    let mut all = Vec::new();
    for step in 0..40u64 {
        let at = (step + 1) * 100;
        let (from, to) =
            (at - random.random_range(0..250).min(at), at + random.random_range(0..250));
        let way = *[
            Edit::Append(random.random_range(0..10)),
            Edit::Prepend(random.random_range(0..10)),
            Edit::Add(random.random_range(0..20)),
            Edit::Subtract(random.random_range(0..20)),
            Edit::Touch,
        ]
        .choose(random)
        .expect("five");
        let (op, outcome, returned) = match (random.random_range(0..10), there) {
            (0..3, _) => {
                let outcome = match there {
                    Some(value) => Outcome::Found { value, version: v(at) },
                    None => Outcome::Absent { version: None },
                };
                (Op::Get { r: 2 }, outcome, Some(to))
            }
            (3, _) | (_, None) => {
                let new = (random.random_range(0..4) != 0).then(|| n(&format!("{step}")));
                let op = Op::Cas { expected: there, new, w: 2, expires_at: None };
                there = new;
                (op, Outcome::Applied { version: v(at) }, Some(to))
            }
            (chance, Some(value)) => {
                let Some(made) = way.of(value) else { continue };
                let op = Op::Edit { edit: way, w: 2 };
                if chance == 4 {
                    // The client gets no answer; the edit was made, or not.
                    there = Some(if random.random_bool(0.5) { made } else { value });
                    (op, Outcome::Unknown, None)
                } else {
                    there = Some(made);
                    (op, Outcome::Edited { value: made, version: v(at) }, Some(to))
                }
            }
        };
        all.push(operation(from, returned, op, outcome));
    }
    all
}

#[test]
fn what_a_store_tells_that_edits_one_after_the_other_is_never_blamed() {
    let mut found = 0;
    for seed in 0..300 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut all = edited_at_random(&mut random);
        let report = check_all(&history(all.clone()), &[], None, &Options::default());
        assert!(report.is_clean(), "seed {seed}: {report}");
        // Replaces one reported value by another.
        let told = |it: &&mut Operation| matches!(it.outcome, Outcome::Edited { .. });
        let edits: Vec<_> = all.iter_mut().filter(told).collect();
        let count = edits.len().max(1);
        let Some(wrong) = edits.into_iter().nth(random.next_u64() as usize % count) else {
            continue;
        };
        let version = v(wrong.invoked_at);
        wrong.outcome = Outcome::Edited { value: n("987654321"), version };
        found += usize::from(!linear(all).is_clean());
    }
    assert!(found > 290, "{found}");
}

fn store(from: u64, to: Option<u64>, value: u64, seen: &[u64]) -> Operation {
    let op = Op::Store { value: Some(value), seen: seen.to_vec(), w: 2 };
    let outcome = to.map_or(Outcome::Unknown, |_| Outcome::Applied { version: v(from) });
    operation(from, to, op, outcome)
}

fn shows(from: u64, to: u64, values: &[u64]) -> Operation {
    let outcome = Outcome::Siblings { values: values.to_vec() };
    operation(from, Some(to), Op::Get { r: 2 }, outcome)
}

#[test]
fn a_sibling_goes_when_somebody_who_had_seen_it_wrote_and_stays_away() {
    let kept = |rest: &[Operation]| {
        let both = [store(0, Some(10), 1, &[]), store(5, Some(15), 2, &[])];
        let verdict = siblings_are_kept(&history(both.into_iter().chain(rest.iter().cloned())));
        assert!(verdict.considered > 0);
        verdict
    };
    assert!(kept(&[shows(20, 30, &[2, 1])]).is_clean());
    fails(&kept(&[shows(20, 30, &[2])]), Kind::Lost, &[0, 2]);
    fails(&kept(&[shows(20, 30, &[1, 2, 3])]), Kind::Unwritten, &[2]);
    fails(&kept(&[shows(20, 30, &[1, 2, 2])]), Kind::Returned, &[2]);
    let seen = store(20, Some(30), 3, &[1]);
    assert!(kept(&[seen.clone(), shows(40, 50, &[2, 3])]).is_clean());
    fails(&kept(&[seen.clone(), shows(40, 50, &[1, 2, 3])]), Kind::Returned, &[2, 3]);
    // While the replacement runs, or if its outcome is unknown, both results are correct.
    for values in [&[1, 2][..], &[2, 3]] {
        assert!(kept(&[seen.clone(), shows(25, 50, values)]).is_clean());
        assert!(kept(&[store(20, None, 3, &[1]), shows(40, 50, values)]).is_clean());
    }
}

#[test]
fn a_listing_has_what_was_covered_before_and_nothing_that_was_deleted() {
    let list = |keys: &[&str]| Listing {
        asked_at: 100,
        answered_at: 120,
        covered_at: 90,
        r: 1,
        asked: BTreeSet::from(["k".to_owned(), "never".to_owned()]),
        keys: keys.iter().map(|key| (*key).to_owned()).collect(),
    };
    let judged = |operations: &[Operation], keys: &[&str]| {
        listings_are_whole(&history(operations.iter().cloned()), &[list(keys)])
    };
    let there = [delete(0, 10, 1), put(20, 30, 7, 2)];
    assert!(judged(&there, &["k"]).is_clean());
    assert_eq!(judged(&there, &["k"]).considered, 2);
    fails(&judged(&there, &[]), Kind::NotListed, &[1]);
    fails(&judged(&there, &["k", "never"]), Kind::Unwritten, &[]);
    let gone = [put(0, 10, 7, 1), delete(20, 30, 2)];
    assert!(judged(&gone, &[]).is_clean());
    fails(&judged(&gone, &["k"]), Kind::Returned, &[1]);
    // A key that is not covered yet, or that changes during the listing, may be listed or not.
    let changes = [put(0, 10, 7, 1), delete(95, 99, 2)];
    let unknown = [
        put(20, 30, 7, 2),
        operation(40, None, Op::Delete { w: 2, timestamp: None }, Outcome::Unknown),
    ];
    for operations in [&changes[..], &unknown] {
        assert!(judged(operations, &[]).is_clean() && judged(operations, &["k"]).is_clean());
    }
}
