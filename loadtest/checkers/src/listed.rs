//! Listings are complete. A listing has every value that was acknowledged before it began, if R + W > N or if
//! a snapshot at all replicas covered it. It has no key that was deleted by then, and no key that no client wrote.
//!
//! Keys that changed since then are ignored, because they may be listed or not. The reader of the answer
//! must check order and duplicates, because names here are not bytes.

use std::collections::{BTreeMap, BTreeSet};

use crate::{History, Kind, Op, Operation, Outcome, Verdict, Version, Violation};

/// A whole listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listing {
    /// Time before the first page was requested, in microseconds on the history's time line.
    pub asked_at: u64,
    /// Time at which the last page had arrived.
    pub answered_at: u64,
    /// Every write acknowledged before this time was covered at every replica before the listing began.
    pub covered_at: u64,
    /// Least number of replicas of each key that it asked.
    pub r: u32,
    /// Requested keys: those of the history that match the prefix.
    pub asked: BTreeSet<String>,
    /// Returned keys.
    pub keys: BTreeSet<String>,
}

/// Considered: keys that must be in a listing, or must not be.
pub fn listings_are_whole(history: &History, listings: &[Listing]) -> Verdict {
    let mut verdict = Verdict::default();
    let mut keys: BTreeMap<&str, Vec<(usize, &Operation)>> = BTreeMap::new();
    for (index, operation) in history.operations.iter().enumerate() {
        let is_write = !matches!(operation.op, Op::Get { .. } | Op::Store { .. });
        let is_none = matches!(operation.outcome, Outcome::Refused | Outcome::Mismatch { .. });
        if operation.malformed().is_none() && is_write && !is_none {
            keys.entry(&operation.key).or_default().push((index, operation));
        }
    }
    for listing in listings {
        for name in listing.asked.union(&listing.keys) {
            let (writes, is_listed) = (keys.get(name.as_str()), listing.keys.contains(name));
            let writes = writes.map_or(&[][..], Vec::as_slice);
            let Some(expected) = expected(writes, listing) else { continue };
            verdict.considered += 1;
            if expected.is_there != is_listed {
                verdict.add(|| {
                    let (kind, what) = match (is_listed, expected.by) {
                        (false, _) => (Kind::NotListed, "lacks the key, which had a value before"),
                        (true, Some(_)) => {
                            (Kind::Returned, "has the key, which was deleted before")
                        }
                        (true, None) => (Kind::Unwritten, "has the key, and nobody wrote it"),
                    };
                    let (from, to) = (listing.asked_at, listing.answered_at);
                    let text = format!("the listing of [{from}..{to}] {what}");
                    let involved: Vec<usize> = expected.by.into_iter().collect();
                    Violation::new(kind, name, text, history, &involved)
                });
            }
        }
    }
    verdict
}

/// Expected result of a listing for one key.
struct Expected {
    is_there: bool,
    /// Operation that decides it.
    by: Option<usize>,
}

/// Returns the expected result; `None` if the key may be listed or not.
fn expected(writes: &[(usize, &Operation)], listing: &Listing) -> Option<Expected> {
    let begun = || writes.iter().filter(|(_, it)| it.invoked_at <= listing.answered_at);
    if begun().next().is_none() {
        return Some(Expected { is_there: false, by: None });
    }
    let covered = begun().filter_map(|(index, it)| {
        let w = match it.op {
            Op::Put { w, .. } | Op::Delete { w, .. } => w,
            _ => it.n / 2 + 1,
        };
        let known_at = if it.n < w + listing.r { listing.asked_at } else { listing.covered_at };
        let is_before = it.returned_at.is_some_and(|at| at < known_at);
        Some((acknowledged(it).filter(|_| is_before)?, *index, *it))
    });
    let (version, index, last) = covered.max_by_key(|(version, ..)| *version)?;
    let is_there = leaves_a_value(last)?;
    let is_sure =
        begun().all(|(_, it)| highest(it) <= version || leaves_a_value(it) == Some(is_there));
    is_sure.then_some(Expected { is_there, by: Some(index) })
}

/// True if the operation leaves a value. `None` if the value expires, or if the effect is unknown.
fn leaves_a_value(operation: &Operation) -> Option<bool> {
    match operation.op {
        Op::Put { expires_at: None, .. } => Some(true),
        Op::Cas { new, expires_at: None, .. } => Some(new.is_some()),
        Op::Delete { .. } => Some(false),
        _ => None,
    }
}

fn acknowledged(operation: &Operation) -> Option<Version> {
    match operation.outcome {
        Outcome::Acked { version } | Outcome::Applied { version } => Some(version),
        _ => None,
    }
}

/// Highest version that the operation may have.
fn highest(operation: &Operation) -> Version {
    match (&operation.outcome, &operation.op) {
        (Outcome::Superseded { version }, _) => *version,
        (
            _,
            Op::Put { timestamp: Some(micros), .. } | Op::Delete { timestamp: Some(micros), .. },
        ) => Version::new(*micros, u64::MAX),
        _ => acknowledged(operation).unwrap_or(Version::MAX),
    }
}
