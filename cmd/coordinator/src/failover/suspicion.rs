//! Decides if the master is gone, from a standby's rounds of questions.
//!
//! Invariant: the master counts as gone only while more than half of the nodes say so to this standby. So a standby
//! that is cut off, or a single broken link, replaces nobody. A sleeping cluster has no nodes to ask.

use std::time::Duration;

use tokio::time::Instant;

/// After a longer pause between two rounds, this process may have been suspended. It then knows nothing.
const PAUSE_MAX: Duration = Duration::from_secs(8);
/// Time after which a master that lacks only the store is replaced. After an outage for all, the master may report
/// its error for one more interval of its requests.
const WITHOUT_STORE_MIN: Duration = Duration::from_secs(120);

/// The answers of one round.
#[derive(Debug, Default)]
pub(crate) struct Round {
    pub(crate) master_answers: bool,
    /// True if the master reports an error of the store, and this coordinator has none.
    pub(crate) only_master_lacks_store: bool,
    /// Number of nodes in the active deployment; 0 while the cluster sleeps.
    pub(crate) nodes: usize,
    /// For each of them that answered: if it reaches the master, as far as it tells.
    pub(crate) witnesses: Vec<Option<bool>>,
}

impl Round {
    fn missing_master(&self) -> usize {
        self.witnesses.iter().filter(|reaches| !reaches.unwrap_or(self.master_answers)).count()
    }

    fn is_master_absent(&self) -> bool {
        match self.nodes {
            0 => !self.master_answers,
            nodes => nodes < 2 * self.missing_master(),
        }
    }
}

/// The result of the rounds so far.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The master works, or has not been absent for long.
    Stays,
    /// This standby does not reach the master, but lacks witnesses; the text says so.
    Unproven(String),
    /// This standby should take over, for this reason.
    Gone(String),
}

/// The knowledge about one master.
#[derive(Debug, Default)]
pub(crate) struct Suspicion {
    last_round: Option<Instant>,
    silent_since: Option<Instant>,
    absent_since: Option<Instant>,
    without_store_since: Option<Instant>,
}

impl Suspicion {
    /// True while the nodes miss the master.
    pub(crate) fn is_raised(&self) -> bool {
        self.absent_since.is_some()
    }

    /// Records a round. The master is gone if it was absent in all rounds for the time `after`.
    pub(crate) fn judge(&mut self, round: &Round, after: Duration) -> Verdict {
        let now = Instant::now();
        if self.last_round.is_some_and(|at| PAUSE_MAX < now - at) {
            *self = Self::default();
        }
        self.last_round = Some(now);
        let lasts = |since: &mut Option<Instant>, holds: bool, least: Duration| {
            *since = holds.then(|| since.unwrap_or(now));
            since.is_some_and(|since| least <= now - since)
        };
        let is_silent = lasts(&mut self.silent_since, !round.master_answers, after);
        let is_absent = lasts(&mut self.absent_since, round.is_master_absent(), after);
        let lacks_store = lasts(
            &mut self.without_store_since,
            round.only_master_lacks_store,
            after.max(WITHOUT_STORE_MIN),
        );
        let (missing, nodes) = (round.missing_master(), round.nodes);
        if is_absent && nodes == 0 {
            Verdict::Gone("it does not answer".to_owned())
        } else if is_absent {
            Verdict::Gone(format!("{missing} of {nodes} nodes do not reach it"))
        } else if lacks_store {
            Verdict::Gone("it cannot use the object store".to_owned())
        } else if is_silent && !self.is_raised() {
            Verdict::Unproven(format!(
                "only {missing} of {nodes} nodes confirm that the master is gone; if it is, use --take-over"
            ))
        } else {
            Verdict::Stays
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const AFTER: Duration = Duration::from_secs(15);
    const REACHES: Option<bool> = Some(true);
    const MISSES: Option<bool> = Some(false);

    fn round(master_answers: bool, nodes: usize, witnesses: &[Option<bool>]) -> Round {
        Round { master_answers, nodes, witnesses: witnesses.to_vec(), ..Round::default() }
    }

    /// Repeats a round each second, and returns the second in which the master is gone.
    async fn gone_after(suspicion: &mut Suspicion, round: &Round, rounds: u64) -> Option<u64> {
        for second in 0..rounds {
            if matches!(suspicion.judge(round, AFTER), Verdict::Gone(_)) {
                return Some(second);
            }
            advance(Duration::from_secs(1)).await;
        }
        None
    }

    #[tokio::test(start_paused = true)]
    async fn the_master_is_gone_only_if_most_nodes_miss_it() {
        let without_store = Round { only_master_lacks_store: true, ..round(true, 3, &[]) };
        let cases = [
            ("it died with a node", round(false, 3, &[MISSES; 2]), Some(15)),
            ("only the standby reaches it", round(true, 3, &[MISSES; 3]), Some(15)),
            ("nodes of an earlier release", round(false, 3, &[None; 2]), Some(15)),
            ("the cluster sleeps", round(false, 0, &[]), Some(15)),
            ("it lacks the store", without_store, Some(120)),
            ("one link is broken", round(false, 3, &[REACHES; 3]), None),
            ("the standby's zone is cut off", round(false, 3, &[MISSES]), None),
            ("two halves", round(false, 4, &[MISSES; 2]), None),
            ("all is well with earlier nodes", round(true, 3, &[None; 3]), None),
        ];
        for (what, round, expected) in cases {
            assert_eq!(
                gone_after(&mut Suspicion::default(), &round, 200).await,
                expected,
                "{what}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_or_a_pause_of_the_standby_starts_the_time_again() {
        let (mut suspicion, absent) = (Suspicion::default(), round(false, 3, &[MISSES; 3]));
        assert_eq!(gone_after(&mut suspicion, &absent, 14).await, None);
        suspicion.judge(&round(true, 3, &[REACHES; 3]), AFTER);
        assert_eq!(gone_after(&mut suspicion, &absent, 14).await, None);
        advance(Duration::from_secs(60)).await;
        assert_eq!(gone_after(&mut suspicion, &absent, 20).await, Some(15));
    }
}
