//! Transactions on one database are linearizable.
//!
//! Each writing transaction appends its own number to a list, and learns its place there. A reading one returns
//! the whole list. So the longest list is the order of all commits, and no search is needed.

use std::collections::{HashMap, HashSet};

use crate::{History, Kind, Verdict, Violation};

/// One transaction, as its client saw it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transaction {
    /// Time of the request.
    pub invoked_at: u64,
    /// Time of the answer, or at which the client gave up.
    pub returned_at: u64,
    /// The answer.
    pub outcome: TransactionOutcome,
}

/// The answer to a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransactionOutcome {
    /// It appended this number, and the list had this length afterwards.
    Appended(u64, usize),
    /// It may append this number, at any later time.
    Unknown(u64),
    /// It did not append this number.
    Refused(u64),
    /// It read this list.
    Read(Vec<u64>),
}

/// Considered: answered transactions. The last one must be a read that began after all others.
pub fn transactions_are_linearizable(database: &str, all: &[Transaction]) -> Verdict {
    let mut verdict = Verdict::default();
    let mut blame = |kind, text: String| {
        verdict.add(|| Violation::new(kind, database, text, &History::default(), &[]))
    };
    let (mut order, mut sent_at, mut lengths) = (&[][..], HashMap::new(), Vec::new());
    for transaction in all {
        match &transaction.outcome {
            TransactionOutcome::Read(list) if order.len() < list.len() => order = list,
            TransactionOutcome::Appended(number, _) | TransactionOutcome::Unknown(number) => {
                sent_at.insert(*number, transaction.invoked_at);
            }
            _ => {}
        }
    }
    for transaction in all {
        let (length, is_in_order) = match &transaction.outcome {
            TransactionOutcome::Read(list) => (list.len(), order.starts_with(list)),
            TransactionOutcome::Appended(number, length) => {
                (*length, order.get(length.wrapping_sub(1)) == Some(number))
            }
            _ => continue,
        };
        if !is_in_order {
            blame(Kind::Lost, format!("{transaction:?} contradicts the list {order:?}"));
        }
        lengths.push((transaction.returned_at, length));
    }
    lengths.sort_unstable();
    for at in 1..lengths.len() {
        lengths[at].1 = lengths[at].1.max(lengths[at - 1].1);
    }
    // The length of the list that some client knew before a time.
    let known = |at| lengths[..lengths.partition_point(|it| it.0 < at)].last().map_or(0, |it| it.1);
    let mut seen = HashSet::new();
    for (place, number) in order.iter().enumerate() {
        match sent_at.get(number) {
            _ if !seen.insert(number) => {
                blame(Kind::NotLinearizable, format!("{number} was appended twice"))
            }
            None => blame(
                Kind::Unwritten,
                format!("{number} was refused or never sent, but is in the list"),
            ),
            Some(at) if place < known(*at) => {
                blame(Kind::NotLinearizable, format!("{number} precedes an earlier commit"))
            }
            Some(_) => {}
        }
    }
    for read in all {
        if matches!(&read.outcome, TransactionOutcome::Read(list) if list.len() < known(read.invoked_at))
        {
            blame(
                Kind::StaleRead,
                format!("{read:?} lacks some of {} earlier commits", known(read.invoked_at)),
            );
        }
    }
    Verdict { considered: lengths.len(), ..verdict }
}

#[cfg(test)]
mod tests {
    use super::{TransactionOutcome::*, *};

    #[test]
    fn each_kind_of_wrong_history_is_found() {
        for (outcomes, expected) in [
            (vec![Unknown(7), Unknown(9), Appended(8, 1), Read(vec![8]), Read(vec![8, 7])], None),
            (vec![Appended(7, 1), Appended(8, 1), Read(vec![8])], Some(Kind::Lost)),
            (vec![Unknown(7), Unknown(8), Read(vec![7]), Read(vec![8])], Some(Kind::Lost)),
            (vec![Appended(7, 2), Read(vec![7, 7])], Some(Kind::NotLinearizable)),
            (vec![Appended(7, 2), Appended(8, 1), Read(vec![8, 7])], Some(Kind::NotLinearizable)),
            (vec![Refused(7), Read(vec![7])], Some(Kind::Unwritten)),
            (vec![Unknown(7), Read(vec![7]), Read(vec![])], Some(Kind::StaleRead)),
        ] {
            let in_turn =
                |(n, outcome)| Transaction { invoked_at: 2 * n, returned_at: 2 * n + 1, outcome };
            let all: Vec<_> = (0_u64..).zip(outcomes).map(in_turn).collect();
            let verdict = transactions_are_linearizable("d", &all);
            assert_eq!(verdict.violations.first().map(|it| it.kind), expected, "{all:?}");
        }
    }
}
