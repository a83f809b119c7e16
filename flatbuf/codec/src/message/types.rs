//! The messages between nodes as plain types. No codec, no I/O.

use bytes::Bytes;
use tako_types::{
    ClusterId, Epoch, Incarnation, Lsn, NodeId, PartitionId, RecordStat, StepNumber, StoredKey,
    Version,
};

use super::{ChangedKeys, ChangesQuery, Flushed, ListedPartitions, MergedListing};
use crate::Record;

/// The fields that every request carries in addition to its body.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CallHead {
    /// Unique among the calls in flight on one connection. The answer repeats it.
    pub id: u64,
    /// Epoch number of the caller's configuration; 0 if the caller has none yet.
    pub epoch: u64,
    /// Milliseconds that the caller will wait; 0 selects the server's own limit.
    pub deadline_ms: u32,
    /// W3C `traceparent`, if the call is traced.
    pub trace_parent: Option<String>,
}

/// A request from one node to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Introduces the caller; the first frame on a connection.
    Hello {
        /// The cluster that the caller belongs to, if it knows.
        cluster: Option<ClusterId>,
        /// The caller.
        node: NodeId,
        /// The caller's [`crate::PROTOCOL`].
        protocol: u32,
    },
    /// Stores a record on the replica.
    Put {
        /// Partition of the key.
        partition: PartitionId,
        /// The record.
        record: Record,
        /// True for a repair, such as the write-back of a read. Only a recent promise blocks it
        /// (`REPAIR_WAIT`).
        repair: bool,
        /// The replica rejects the record after this time of its own clock, in microseconds since
        /// the Unix epoch. The limit is needed because a frame may stay in a suspended machine's
        /// buffers for days. 0 means no limit.
        until_micros: u64,
        /// Digest of the incarnations that the caller knows of the partition's nodes. A replica
        /// that knows the same ones leaves them out of its answer. With 0 the replica always lists
        /// them.
        known: u64,
    },
    /// First round of a conditional write. The replica promises to accept nothing below the ballot,
    /// and returns the record that it holds.
    Prepare {
        /// Partition of the key.
        partition: PartitionId,
        /// The key.
        key: StoredKey,
        /// The ballot: a version that no write has used before.
        ballot: Version,
    },
    /// Second round of a conditional write: stores this record in place of the one that the prepare
    /// quorum returned.
    Accept {
        /// Partition of the key.
        partition: PartitionId,
        /// Highest version that the prepare quorum returned; [`Version::ZERO`] if it returned no
        /// record.
        base: Version,
        /// The record; its version is the ballot.
        record: Record,
        /// A ballot to promise afterwards, which saves the next write its first round. The first release
        /// ignores it.
        next: Option<Version>,
    },
    /// A conditional write: changes a key if a condition holds for its present value.
    Change {
        /// Partition of the key.
        partition: PartitionId,
        /// The condition.
        condition: Condition,
        /// Rule that makes the new record from the present value and `record`.
        edit: Edit,
        /// The new value, or the operand of `edit`. Its version is ignored.
        record: Record,
    },
    /// Asks for the replica's full vote, for which it reads the snapshot if needed.
    Get {
        /// Partition of the key.
        partition: PartitionId,
        /// The key.
        key: StoredKey,
    },
    /// Asks for versions and checksums, without values.
    Stat {
        /// Partition of all the keys.
        partition: PartitionId,
        /// At most `TAIL_ENTRIES_MAX`.
        keys: Vec<StoredKey>,
        /// True for the full vote; false for the index in memory only.
        merged: bool,
    },
    /// Asks for the journal entries of a partition above an LSN.
    Tail {
        /// The partition.
        partition: PartitionId,
        /// The first LSN wanted is the one after this.
        after: Lsn,
        /// Incarnation that `after` belongs to. If it is not the callee's, the answer starts at the
        /// first entry.
        incarnation: Incarnation,
        /// The node that asks.
        puller: NodeId,
        /// The incarnation of that node.
        puller_incarnation: Incarnation,
        /// True for a flush, which has the normal priority.
        urgent: bool,
    },
    /// Tells a replica which of its entries the log has. It answers with [`Response::Health`].
    Flushed {
        /// The replica's data folder.
        incarnation: Incarnation,
        /// The partitions.
        all: Vec<Flushed>,
    },
    /// Asks for the newest records of these keys that no step covers yet.
    Fetch {
        /// Partition of all the keys.
        partition: PartitionId,
        /// At most `TAIL_ENTRIES_MAX`.
        keys: Vec<StoredKey>,
    },
    /// The caller's state and the partitions that it holds.
    Gossip(GossipState),
    /// Announces a committed step.
    Step(StepAnnouncement),
    /// Asks the snapshotter to commit a step of this partition now.
    ForceStep {
        /// The partition.
        partition: PartitionId,
    },
    /// Asks for the configuration, if its epoch number is above this one.
    Configuration {
        /// Epoch number of the caller's configuration.
        above: u64,
    },
    /// Asks for the node's state.
    Health,
    /// Asks for the node's migration status, one page of partitions at a time.
    Standing {
        /// First partition of the page.
        from: PartitionId,
    },
    /// Starts a scrub, or only asks for its progress.
    Scrub(ScrubOrder),
    /// Compares the replica's caches with records that a scrub read from a step.
    Audit {
        /// Partition of all the keys.
        partition: PartitionId,
        /// The step.
        step: StepNumber,
        /// Digests of keys, each with the version that the step holds; at most
        /// `TAIL_ENTRIES_MAX`.
        held: Vec<(u64, Version)>,
    },
    /// Lists keys of a partition.
    List {
        /// The partition.
        partition: PartitionId,
        /// Selects the keys.
        query: ListingQuery,
    },
    /// Lists keys of several partitions in one page. A node of the releases 0.1.0 answers with [`Response::List`].
    ListMany {
        /// The partitions, at least one.
        partitions: Box<ListedPartitions>,
        /// Selects the keys.
        query: ListingQuery,
    },
    /// Asks for the keys that changed.
    Changes(ChangesQuery),
    /// Runs a request on a segment, a small SQLite database, at the replica that writes it.
    Segment {
        /// Partition of the segment.
        partition: PartitionId,
        /// The request as JSON, which `tako-segments` reads.
        call: Bytes,
        /// Its body.
        body: Bytes,
    },
    /// Asks for a sample of the keys that the replica reads most.
    HotKeys {
        /// The partition.
        partition: PartitionId,
    },
}

/// The answer to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// Answers [`Request::Hello`].
    Hello {
        /// The cluster that the callee belongs to, if it knows.
        cluster: Option<ClusterId>,
        /// The callee.
        node: NodeId,
        /// The callee's incarnation.
        incarnation: Incarnation,
    },
    /// Answers [`Request::Put`].
    Put(PutOutcome),
    /// Answers [`Request::Prepare`].
    Prepare(PrepareOutcome),
    /// Answers [`Request::Accept`].
    Accept(PutOutcome),
    /// Answers [`Request::Accept`] if the replica holds this very record, and has promised `next`.
    AcceptAndPromise(PutOutcome),
    /// Answers [`Request::Change`]. After an error other than `Unavailable` and `Deadline` nothing
    /// was written. The same holds for an error with [`RpcError::NOTHING_DONE`].
    ///
    /// [`RpcError::NOTHING_DONE`]: crate::RpcError::NOTHING_DONE
    Change(ChangeOutcome),
    /// Answers [`Request::Get`].
    Get {
        /// The vote; `None` if the replica has no record.
        record: Option<Record>,
        /// The step that the replica's view shows.
        step: StepNumber,
        /// True if the record comes from the snapshot at that step: no uncovered entry took part.
        covered: bool,
        /// False while the replica recovers: the answer does not count as a vote.
        voting: bool,
    },
    /// Answers [`Request::Stat`] with one answer for each key, in the order of the keys.
    Stat {
        /// The answers.
        answers: Vec<StatAnswer>,
        /// The step that the replica's view shows.
        step: StepNumber,
        /// False while the replica recovers: the answers do not count as votes.
        voting: bool,
    },
    /// Answers [`Request::Tail`].
    Tail {
        /// Incarnation that `upto` and the entries belong to.
        incarnation: Incarnation,
        /// The answers so far contain all entries of the partition up to this LSN.
        upto: Lsn,
        /// The step that the replica's view shows.
        step: StepNumber,
        /// True if no write was on its way to the journal, and the replica trusts the snapshot's
        /// coverage.
        covered: bool,
        /// The callee's state.
        state: NodeState,
        /// Ascending by LSN; at most `TAIL_ENTRIES_MAX`.
        entries: Vec<TailEntry>,
        /// True if there are more entries to ask for.
        more: bool,
        /// Highest ballot that the replica promised in the partition, including forgotten promises.
        /// [`Version::ZERO`] if no promise matters any more.
        promised: Version,
        /// The step after which acknowledged writes may have been lost, before the replica voted again.
        lost_after: Option<StepNumber>,
        /// True if the replica needs no step, so that the log may take its entries.
        may_flush: bool,
    },
    /// Answers [`Request::Fetch`]. Keys without an uncovered record are left out.
    Fetch {
        /// In the order of the keys.
        records: Vec<Record>,
        /// True if the answer was cut short because of its size.
        more: bool,
    },
    /// Answers [`Request::Gossip`].
    Gossip(GossipState),
    /// Answers [`Request::Step`].
    Step {
        /// The step that the replica's view now shows.
        step: StepNumber,
    },
    /// Answers [`Request::ForceStep`].
    ForceStep {
        /// The step that was committed.
        step: StepNumber,
    },
    /// Answers [`Request::Configuration`].
    Configuration {
        /// The source document; `None` if there is no newer one.
        document: Option<Bytes>,
        /// The addresses of the coordinators that the node asks. Older releases send none.
        coordinators: Vec<String>,
    },
    /// Answers [`Request::Health`].
    Health {
        /// The callee's state.
        state: NodeState,
    },
    /// Answers [`Request::Standing`].
    Standing(Standing),
    /// Answers [`Request::Scrub`].
    Scrub(ScrubReport),
    /// Answers [`Request::List`].
    List(Listing),
    /// Answers [`Request::ListMany`].
    ListMany(MergedListing),
    /// Answers [`Request::Changes`].
    Changes(ChangedKeys),
    /// Answers [`Request::Audit`].
    Audit(AuditAnswer),
    /// Answers [`Request::Segment`].
    Segment {
        /// The answer as JSON.
        answer: Bytes,
        /// Its body.
        body: Bytes,
    },
    /// Answers [`Request::HotKeys`].
    HotKeys {
        /// The keys, in no order.
        keys: Vec<StoredKey>,
    },
}

/// The result of sending a record to a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PutOutcome {
    /// The record is in the replica's journal.
    Accepted {
        /// The replica's incarnation.
        incarnation: Incarnation,
        /// False while the replica recovers: the acknowledgement does not count.
        voting: bool,
        /// Incarnations of other nodes that the replica knows.
        known: Vec<(NodeId, Incarnation)>,
    },
    /// The replica holds a higher version.
    Superseded {
        /// That version.
        version: Version,
    },
    /// The replica holds a higher version, which a conditional write made.
    Changed {
        /// That version.
        version: Version,
    },
    /// A promise blocks the record. Send it again with a version above this one. There may be no
    /// record with this version.
    Promised {
        /// The promised ballot, or a version above all ballots that may have been promised.
        version: Version,
    },
}

/// A replica's answer to a ballot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PrepareOutcome {
    /// The replica no longer accepts plain writes or Accepts below the ballot.
    Promised {
        /// The replica's incarnation.
        incarnation: Incarnation,
        /// Incarnations of other nodes that the replica knows. A promise from an older incarnation
        /// is void.
        known: Vec<(NodeId, Incarnation)>,
        /// The vote; `None` if the replica has no record.
        record: Option<Record>,
        /// The step that the replica's view shows.
        step: StepNumber,
        /// True if the record comes from the snapshot at that step.
        covered: bool,
        /// True if the replica votes: only then does its promise count.
        voting: bool,
    },
    /// The replica already holds or has promised a version that is not below the ballot.
    Refused {
        /// That version. The next ballot must be above it.
        version: Version,
    },
}

/// The condition under which a conditional write is made. A tombstone and an expired value count as
/// no value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    /// The key has no value.
    Absent,
    /// The key has a value.
    Present,
    /// The key has a value with one of these versions; at most `CONDITION_VERSIONS_MAX`.
    OneOf(Vec<Version>),
    /// The key has no value with one of these versions; at most `CONDITION_VERSIONS_MAX`.
    NoneOf(Vec<Version>),
    /// The key has a value with this [`Record::token`].
    Token(u64),
}

impl Condition {
    /// True if the condition holds for this record, or for a key without a value.
    #[must_use]
    pub fn holds_of(&self, live: Option<&Record>) -> bool {
        match self {
            Self::Token(token) => live.is_some_and(|live| live.token() == *token),
            _ => self.holds(live.map(Record::version)),
        }
    }

    /// True if the condition holds for a value of this version, or for a key without a value. It
    /// assumes that no client gave the value a token of its own.
    #[must_use]
    pub fn holds(&self, live: Option<Version>) -> bool {
        match self {
            Self::Absent => live.is_none(),
            Self::Present => live.is_some(),
            Self::OneOf(versions) => live.is_some_and(|live| versions.contains(&live)),
            Self::NoneOf(versions) => live.is_none_or(|live| !versions.contains(&live)),
            Self::Token(token) => live.is_some_and(|live| live.token() == *token),
        }
    }
}

/// The rule by which a conditional write makes the new record. If the key has no value, the record
/// that was sent is written unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Edit {
    /// Writes the record that was sent.
    Write,
    /// Appends its value to the present one.
    Append,
    /// Prepends its value to the present one.
    Prepend,
    /// Reads the present value as a decimal number and adds this amount, modulo 2^64.
    Add(u64),
    /// Reads the present value as a decimal number and subtracts this amount; the result is at
    /// least 0.
    Subtract(u64),
    /// Like `Add`, and also sets the expiry of the record that was sent.
    AddAndTouch(u64),
    /// Like `Subtract`, and also sets the expiry of the record that was sent.
    SubtractAndTouch(u64),
    /// Keeps the present value and sets the expiry of the record that was sent.
    Touch,
    /// Reads the present value as [`crate::Siblings`] and applies the [`crate::StoreOrder`] that
    /// was sent as the record's value.
    Store,
    /// Keeps the present value and sets the marks of the record that was sent.
    Mark {
        /// True to set its expiry as well.
        expiry: bool,
    },
    /// Writes a value that a client computed from the value with this token. If the key has a later
    /// token by now, the new value is marked stale at once. It then keeps the present expiry, and
    /// the mark that a client is already renewing the value.
    Refresh {
        /// Token of the value that the client read. A token that a client set is later if it is
        /// greater. Any other token is later if it differs.
        token: u64,
    },
}

impl Edit {
    /// True if the answer must contain the new record, because the client wants it and cannot know
    /// it.
    #[must_use]
    pub fn tells(self) -> bool {
        matches!(
            self,
            Self::Add(_)
                | Self::Subtract(_)
                | Self::AddAndTouch(_)
                | Self::SubtractAndTouch(_)
                | Self::Touch
        )
    }
}

/// The reason why the present value cannot be edited. Nothing was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Misfit {
    /// The value is not a decimal number below 2^64, or not a list of siblings.
    NoNumber,
    /// The new value would be longer than the cluster allows.
    TooLong,
}

/// The result of a conditional write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeOutcome {
    /// The write was made.
    Done {
        /// The record's version.
        version: Version,
        /// The new record, if [`Edit::tells`] is true.
        record: Option<Record>,
    },
    /// The condition holds, but the present value cannot be edited in this way.
    Cannot(Misfit),
    /// The condition does not hold. Nothing was written.
    Fails {
        /// Version of the present value; `None` if the key has no value.
        version: Option<Version>,
    },
    /// The write may or may not have been made. The client must read the key to find out.
    Unknown {
        /// The reason.
        reason: String,
    },
}

/// A replica's answer for one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StatAnswer {
    /// `None` if there is no record. On the wire [`Version::ZERO`] means the same.
    pub version: Option<Version>,
    /// The record's checksum; 0 without a record.
    pub crc: u32,
}

/// One journal entry, without its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TailEntry {
    /// Its number.
    pub lsn: Lsn,
    /// Its key.
    pub key: StoredKey,
    /// Its record's version.
    pub version: Version,
    /// Its record's checksum.
    pub crc: u32,
}

impl TailEntry {
    /// Bytes this entry takes in a head; sum them to stay below `FRAME_HEAD_BYTES_MAX`.
    #[must_use]
    pub fn wire_bytes(&self) -> usize {
        self.key.as_bytes().len() + 4 + 8 + 16 + 4
    }
}

/// The state of a node, which decides what it may do. Unknown numbers on the wire are read as
/// `Starting`, the state that allows least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[repr(u8)]
pub enum NodeState {
    /// Answers only Hello, Health and Gossip.
    #[default]
    Starting = 0,
    /// Accepts writes but does not vote.
    Recovering = 1,
    /// Accepts writes and votes.
    Serving = 2,
    /// Finishes work in progress and accepts nothing new.
    Draining = 3,
}

impl NodeState {
    /// Reads a state from its number.
    #[must_use]
    pub fn from_wire(number: u8) -> Self {
        match number {
            1 => Self::Recovering,
            2 => Self::Serving,
            3 => Self::Draining,
            _ => Self::Starting,
        }
    }
}

/// The state that a node sends to others each second.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GossipState {
    /// The node that sent it.
    pub node: NodeId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// Its state.
    pub state: NodeState,
    /// Its wall clock, microseconds since the Unix epoch.
    pub clock_micros: u64,
    /// The epoch of its configuration.
    pub epoch: Epoch,
    /// Requests in progress.
    pub load: u32,
    /// Incarnations of the nodes that it knows.
    pub known: Vec<(NodeId, Incarnation)>,
    /// One entry per partition it holds; at most `PARTITIONS_MAX`.
    pub partitions: Vec<PartitionGossip>,
    /// Nodes that it has heard from recently, with the milliseconds since then.
    pub heard: Vec<(NodeId, u32)>,
    /// Port on which it serves HTTP clients; 0 if it serves none.
    pub http_port: u16,
    /// The reason why its disk takes no writes. Older releases send none.
    pub disk_fault: Option<String>,
    /// The reason why its requests to the object store fail. Older releases send none.
    pub store_fault: Option<String>,
    /// The short forms of `known` and `heard`, which may then be empty. Older releases send none.
    pub brief: Option<Brief>,
    /// The price of a month of its requests to the object store, at their recent rate.
    pub bill_cents: Option<u32>,
}

/// The short forms of a node's lists of all others, which keep gossip short in a large cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Brief {
    /// Hash of all incarnations that it knows; 0 from a process that only asks.
    pub known_digest: u64,
    /// The nodes of its configuration that do not answer it. Only a node that serves names them.
    pub unreached: Vec<NodeId>,
}

/// The part of a node's gossip about one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionGossip {
    /// The partition.
    pub partition: PartitionId,
    /// Newest version that the node holds.
    pub newest: Version,
    /// LSN of its last uncovered journal entry.
    pub last_lsn: Lsn,
    /// The step that its view shows.
    pub step: StepNumber,
    /// True if it has no uncovered entry.
    pub covered: bool,
    /// True if it writes the partition's snapshot.
    pub snapshotter: bool,
    /// True while it writes a step of the partition. Older releases always send false.
    pub stepping: bool,
}

/// The snapshotter's announcement of a committed step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepAnnouncement {
    /// The partition.
    pub partition: PartitionId,
    /// The step.
    pub step: StepNumber,
    /// Number of the snapshot's manifest that contains the step.
    pub manifest: u64,
    /// The checkpoint (UUID) that keeps the manifest alive.
    pub checkpoint: u128,
    /// Highest version in the snapshot.
    pub highest: Version,
    /// For each node, the last LSN that the snapshot covers.
    pub coverage: Vec<(NodeId, Incarnation, Lsn)>,
    /// The step before this one.
    pub previous: StepNumber,
    /// Digests of keys whose cache entries at the receiver may be stale. `None`: the receiver clears
    /// its cache of the partition.
    pub missed: Option<Vec<u64>>,
}

/// A node's migration status, which the coordinator reads during a migration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Standing {
    /// Id of the cluster whose data the node's store holds; `None` from an older release.
    pub cluster: Option<ClusterId>,
    /// Epoch number that the node has stored durably. It no longer accepts requests of a lower one.
    pub epoch: u64,
    /// Epoch number at whose adoption `adopted_lsn` was recorded; 0 if it is recorded for none.
    pub noted: u64,
    /// Its state.
    pub state: NodeState,
    /// Its incarnation. All LSNs belong to it, except those in `coverage`.
    pub incarnation: Incarnation,
    /// The partitions that it holds, in ascending order.
    pub partitions: Vec<PartitionStanding>,
    /// True if more partitions follow on the next page.
    pub more: bool,
    /// The reason why its disk takes no writes. Older releases send none.
    pub disk_fault: Option<String>,
    /// The reason why its requests to the object store fail. Older releases send none.
    pub store_fault: Option<String>,
    /// The newest [generation](tako_types::GENERATION) of features that its program has.
    pub generation: u8,
}

/// A node's migration status for one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionStanding {
    /// The partition.
    pub partition: PartitionId,
    /// True if the configuration places the partition on this node. Otherwise the node only keeps
    /// entries that no step has covered yet.
    pub holder: bool,
    /// LSN of its last uncovered entry when it adopted the epoch [`Standing::noted`]. A barrier
    /// must cover it. `None` until it is recorded, which waits for earlier writes and for the
    /// recovery of lost state.
    pub adopted_lsn: Option<Lsn>,
    /// LSN of its last uncovered entry; 0 if there is none.
    pub last_lsn: Lsn,
    /// The step that its view shows.
    pub step: StepNumber,
    /// Number of keys with an uncovered entry.
    pub uncovered: u64,
    /// True if the node has everything that it acknowledged.
    pub recovered: bool,
    /// True if the node votes.
    pub voting: bool,
    /// For each node, the last LSN that is covered in this node's view.
    pub coverage: Vec<(NodeId, Incarnation, Lsn)>,
    /// True if the log may hold writes on top of `step`.
    pub has_log: bool,
}

/// The work for a scrub.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ScrubOrder {
    /// True to start a scrub. False only asks for progress, and the other fields are ignored.
    pub start: bool,
    /// Partitions whose snapshots are checked; at most `PARTITIONS_MAX`.
    pub partitions: Vec<PartitionId>,
    /// True to check the node's own journal files too.
    pub journal: bool,
    /// Treatment of orphans: files in the object store that nothing refers to.
    pub orphans: OrphanOrder,
}

/// The treatment of orphans. Unknown numbers on the wire are read as `Leave`, which does least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[repr(u8)]
pub enum OrphanOrder {
    /// Do not search for them.
    #[default]
    Leave = 0,
    /// Search and report them.
    Find = 1,
    /// Search, and delete those that are old enough.
    Delete = 2,
}

impl OrphanOrder {
    /// Reads an order from its number.
    #[must_use]
    pub fn from_wire(number: u8) -> Self {
        match number {
            1 => Self::Find,
            2 => Self::Delete,
            _ => Self::Leave,
        }
    }
}

/// The progress and the findings of a node's scrubs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ScrubReport {
    /// Requested partitions whose check has not finished, in their order.
    pub waiting: Vec<PartitionId>,
    /// True while a requested check of the journal has not finished.
    pub journal_waiting: bool,
    /// True while a requested search for orphans has not finished.
    pub orphans_waiting: bool,
    /// The last check of each partition on this node, ascending; at most `PARTITIONS_MAX`.
    pub partitions: Vec<PartitionScrub>,
    /// The last check of the journal.
    pub journal: JournalScrub,
    /// The last search for orphans.
    pub orphans: OrphanReport,
    /// Descriptions of the latest findings.
    pub findings: Vec<String>,
}

/// One check of a partition's snapshot. Times are microseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PartitionScrub {
    /// The partition.
    pub partition: PartitionId,
    /// True while the check runs.
    pub running: bool,
    /// True if the check reached the last row. Unreadable rows count as reached.
    pub whole: bool,
    /// Start time.
    pub begun_micros: u64,
    /// End time; 0 while the check runs.
    pub ended_micros: u64,
    /// Approximate size of the partition's tables in bytes.
    pub total_bytes: u64,
    /// Bytes of keys and records read.
    pub bytes: u64,
    /// Records read.
    pub records: u64,
    /// Damaged rows.
    pub bad: u64,
    /// Damaged records that were repaired with an intact copy from a replica.
    pub healed: u64,
    /// Ranges that could not be read at all.
    pub unreadable: u64,
    /// Keys for which a replica's cache was older than the snapshot.
    pub stale: u64,
}

/// One check of a node's journal files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct JournalScrub {
    /// End time in microseconds since the Unix epoch; 0 if there was no check yet.
    pub ended_micros: u64,
    /// Files read.
    pub files: u64,
    /// Files found damaged.
    pub bad: u64,
    /// Entries in damaged files that were still needed and cannot be read back.
    pub lost: u64,
}

/// One search for orphans: files in the object store that nothing refers to.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OrphanReport {
    /// End time in microseconds since the Unix epoch; 0 if there was no search yet.
    pub ended_micros: u64,
    /// Number of orphans found.
    pub found: u64,
    /// Number of orphans deleted.
    pub deleted: u64,
    /// Descriptions of the orphans with their paths. The list is cut short if there are many.
    pub listed: Vec<String>,
    /// The reason why the store could not be searched.
    pub failed: Option<String>,
}

/// The result of comparing a replica's caches with a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AuditAnswer {
    /// True if the replica's view is older than the step, so that nothing was compared.
    pub behind: bool,
    /// Keys compared.
    pub checked: u64,
    /// Keys for which the cache was older than the snapshot. These entries were corrected.
    pub stale: u64,
}

/// Selects the keys of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListingQuery {
    /// The namespace of the keys.
    pub namespace: u8,
    /// The common prefix of the keys.
    pub prefix: Bytes,
    /// Only keys greater than this are listed.
    pub after: Option<Bytes>,
    /// Largest number of keys in the answer; never more than `LIST_ENTRIES_MAX`.
    pub limit: u32,
}

/// One page of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listing {
    /// Clients' keys in ascending order, each with its record's version, expiry and length.
    /// Tombstones are left out, but some values may have expired.
    pub entries: Vec<(Bytes, RecordStat)>,
    /// The page contains every listed key up to this one, so the next page starts after it. `None`
    /// at the end of the partition.
    pub upto: Option<Bytes>,
    /// The step that the replica's view shows.
    pub step: StepNumber,
    /// False while the replica recovers: keys may be missing.
    pub voting: bool,
}
