//! Decides which nodes one page of a listing asks for which partitions, and when their answers suffice. Pure.
//!
//! A partition needs R votes, and a snapshot among them. A tail counts only together with a snapshot of the same step or
//! a later one, because it has dropped the entries of its own step.

use std::collections::BTreeMap;

use smallvec::SmallVec;
use tako_flatbuf::ListedPartitions;
use tako_types::{NodeId, StepNumber, config::Published};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Call {
    NotSent,
    Waiting,
    /// It failed, or takes so long that others are asked.
    Lost,
    Voted(StepNumber),
}

#[derive(Debug)]
struct Replica {
    /// Its place in the order of nodes.
    node: usize,
    whole: Call,
    tail: Call,
}

#[derive(Debug)]
struct Partition {
    /// Best first.
    replicas: SmallVec<[Replica; 3]>,
    need: usize,
    may_lower: bool,
    barrier: StepNumber,
}

impl Partition {
    /// The newest step whose snapshot was listed.
    fn step(&self) -> Option<StepNumber> {
        let step = |replica: &Replica| match replica.whole {
            Call::Voted(step) => Some(step),
            _ => None,
        };
        self.replicas.iter().filter_map(step).max()
    }

    fn votes(&self) -> usize {
        let newest = self.step();
        let counts = |call| matches!(call, Call::Voted(step) if Some(step) <= newest);
        self.replicas.iter().filter(|it| counts(it.whole) || counts(it.tail)).count()
    }

    /// Marks the calls that are needed now, and names each: its node, and true for a whole listing.
    fn ask(&mut self, mut send: impl FnMut(usize, bool)) {
        let newest = self.step();
        let mut has_whole =
            newest.is_some() || self.replicas.iter().any(|it| it.whole == Call::Waiting);
        let mut hopes = 0;
        for replica in &mut self.replicas {
            let is_ahead =
                matches!(replica.tail, Call::Voted(step) if newest.is_some_and(|it| it < step));
            match (replica.whole, replica.tail) {
                (Call::Voted(_) | Call::Waiting, _) => {}
                (Call::NotSent, tail) if tail != Call::Lost && (is_ahead || !has_whole) => {
                    (replica.whole, has_whole) = (Call::Waiting, true);
                    send(replica.node, true);
                }
                (Call::NotSent, Call::NotSent) if hopes < self.need => {
                    replica.tail = Call::Waiting;
                    send(replica.node, false);
                }
                (_, Call::Voted(_) | Call::Waiting) if !is_ahead => {}
                _ => continue,
            }
            hopes += 1;
        }
    }
}

/// The votes of all partitions for one page.
#[derive(Debug)]
pub(super) struct Votes(Vec<Partition>);

impl Votes {
    /// `nodes` are all nodes, best first. `r` is the client's own R.
    pub(super) fn new(document: &Published, nodes: &[&NodeId], r: Option<usize>) -> Self {
        let partitions = document.partitions().map(|p| {
            let (placement, quorum) = (document.placement(p), document.placement(p).read.quorum);
            let places =
                placement.read.nodes.iter().filter_map(|id| nodes.iter().position(|it| *it == id));
            let mut replicas: SmallVec<[Replica; 3]> = places
                .map(|node| Replica { node, whole: Call::NotSent, tail: Call::NotSent })
                .collect();
            replicas.sort_unstable_by_key(|replica| replica.node);
            Partition {
                replicas,
                need: r.map_or(quorum.r, |r| r.min(quorum.n)),
                may_lower: quorum.may_lower && r.is_none(),
                barrier: placement.barrier,
            }
        });
        Self(partitions.collect())
    }

    pub(super) fn partitions(&self) -> usize {
        self.0.len()
    }

    /// Checks that each partition has its votes. The error has those of the first other one, and the number that it needs.
    /// With `at_last`, one vote is enough under `consistency: available`.
    pub(super) fn suffice(&self, at_last: bool) -> Result<(), (usize, usize)> {
        let need = |it: &Partition| if at_last && it.may_lower { 1 } else { it.need };
        let mut counts = self.0.iter().map(|it| (it.votes(), need(it)));
        counts.find(|(got, need)| got < need).map_or(Ok(()), Err)
    }

    /// The calls to send now, by the node's place.
    pub(super) fn next_calls(&mut self) -> BTreeMap<usize, ListedPartitions> {
        let mut calls = BTreeMap::<usize, ListedPartitions>::new();
        for (p, partition) in (0..).zip(&mut self.0).filter(|(_, it)| it.votes() < it.need) {
            partition.ask(|node, is_whole| {
                let call = calls.entry(node).or_default();
                let list = if is_whole { &mut call.whole } else { &mut call.tails };
                list.push(tako_types::PartitionId(p));
            });
        }
        calls
    }

    /// Counts a node's answer; a failed call has no steps.
    pub(super) fn add(
        &mut self,
        node: usize,
        asked: &ListedPartitions,
        steps: &[Option<StepNumber>],
    ) {
        for (at, p) in asked.all().enumerate() {
            let partition = &mut self.0[usize::from(p.0)];
            let step = steps.get(at).copied().flatten().filter(|step| partition.barrier <= *step);
            if let Some(replica) = partition.replicas.iter_mut().find(|it| it.node == node) {
                let call =
                    if at < asked.whole.len() { &mut replica.whole } else { &mut replica.tail };
                *call = step.map_or(Call::Lost, Call::Voted);
            }
        }
    }

    /// Lets other replicas be asked in place of all that have not answered yet. Their answers still count.
    pub(super) fn give_up_waiting(&mut self) {
        let replicas = self.0.iter_mut().flat_map(|partition| &mut partition.replicas);
        let calls = replicas.flat_map(|replica| [&mut replica.whole, &mut replica.tail]);
        calls.filter(|call| **call == Call::Waiting).for_each(|call| *call = Call::Lost);
    }
}
