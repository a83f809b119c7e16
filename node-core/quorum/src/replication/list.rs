//! A listing over all partitions, in the order of clients' keys.
//!
//! ```text
//! each partition: snapshot and tail of one replica, tails of R−1 others ─► one page of each node
//!   ─► the newest record of each key, up to the end of the shortest page ─► client
//! ```
//! Invariants:
//! - Keys come in ascending order, each once.
//! - Like a read, a listing has every write and deletion that W replicas held when it began (`votes.rs`).
//! - At most one page of each node is held.
//!
//! A key that is written during the listing may be in it or not. The cursor is the last key that was returned. It means
//! the same under any configuration, and no server keeps state for it.

mod partition;
mod votes;

use std::{collections::VecDeque, sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use futures::{
    StreamExt, TryStreamExt,
    future::BoxFuture,
    stream::{self, FuturesUnordered},
};
pub use partition::MajorityListing;
use tako_flatbuf::{ListedPartitions, ListingQuery, MergedListing, Request, Response, RpcError};
use tako_types::{
    DELETED_SEGMENT_EXPIRY, ErrorKind, NAMESPACE_SEGMENTS, NodeId, PartitionId, RecordStat,
    config::Published, limits::LIST_ENTRIES_MAX,
};
use tokio::time::{Instant, timeout, timeout_at};
use votes::Votes;

use super::{QuorumClient, RequestError, check_levels, reason};

/// Partitions of an earlier release that are asked at one time.
const AT_ONCE: usize = 32;
/// After this time without any answer, other replicas are asked too.
const HEDGE_AFTER: Duration = Duration::from_millis(200);

/// After this many keys in a row without a value, the nodes are asked where the next value is.
const SKIP_AFTER: usize = 256;

/// The keys that a client wants listed.
#[derive(Debug, Clone)]
pub struct List {
    /// Namespace of the keys.
    pub namespace: u8,
    /// Prefix of all keys; may be empty.
    pub prefix: Bytes,
    /// All keys are greater than this one, which is the last key that was returned before.
    pub after: Option<Bytes>,
}

/// The number of keys to ask of `some` of `all` partitions, for a page of `wanted` keys.
///
/// It has a margin, because shares differ. A page that ends too early makes the listing wait for another one.
#[must_use]
pub fn share_of_page(wanted: usize, some: usize, all: usize) -> usize {
    let share = (wanted * some).div_ceil(all.max(1));
    (share + 4 * share.isqrt() + 4).min(wanted)
}

/// A listing in progress; see the module.
pub struct Lister {
    /// `after` is the end of the last page that was fetched.
    list: List,
    r: Option<usize>,
    /// The fetched keys that were not returned yet.
    held: VecDeque<(Bytes, RecordStat)>,
    ended: bool,
    /// Number of keys fetched so far.
    fetched: usize,
    /// Number of keys in the last pages that had no value at all.
    deleted_in_a_row: usize,
    /// Decides which of equal nodes are asked.
    turn: usize,
    /// True if it lists the deleted segments that have a history, and no others.
    wants_deleted: bool,
}

/// What the nodes are asked for.
#[derive(Clone, Copy)]
struct Ask {
    /// About this many keys.
    wanted: usize,
    /// As [`ListedPartitions::skip_at_micros`].
    skip_at_micros: Option<u64>,
    until: Instant,
}

/// The end of an attempt to fetch a page.
enum Fetched {
    Pages(Vec<MergedListing>),
    /// A newer configuration is in force here now.
    Stale,
    /// A node lists only single partitions.
    EarlierRelease,
}

impl QuorumClient {
    /// Begins a listing; sends nothing yet.
    #[must_use]
    pub fn list(&self, list: List) -> Lister {
        let turn = self.metrics.listings.fetch_add(1, Ordering::Relaxed) as usize;
        let (r, held) = (None, VecDeque::new());
        let (fetched, deleted_in_a_row) = (0, 0);
        Lister {
            list,
            r,
            held,
            ended: false,
            fetched,
            deleted_in_a_row,
            turn,
            wants_deleted: false,
        }
    }

    /// The nodes, best first: this one, then live ones. All partitions follow this order, so few nodes are asked.
    fn listing_order<'a>(&self, document: &'a Published, turn: usize) -> Vec<&'a NodeId> {
        let mut nodes: Vec<_> = document.nodes().map(|node| &node.id).collect();
        let first = turn % nodes.len().max(1);
        nodes.rotate_left(first);
        nodes.sort_by_cached_key(|node| match self.replica_client.is_local(node) {
            true => 0,
            false => 1 + self.replica_client.membership.read_rank(node),
        });
        nodes
    }
}

impl Lister {
    /// Makes a listing of segments return the deleted ones that have a history, instead of the others.
    #[must_use]
    pub fn of_deleted_segments(self) -> Self {
        Self { wants_deleted: true, ..self }
    }

    /// Asks this many replicas of each partition, instead of R.
    #[must_use]
    pub fn with_r(self, r: Option<usize>) -> Self {
        Self { r, ..self }
    }

    /// Returns the next keys that have a value now, at most `limit`; fewer only at the end. For segments, the
    /// deadline is that of each round with the nodes.
    ///
    /// # Errors
    /// [`RequestError`]: too few replicas of some partition answer. A later call goes on after the keys that were
    /// returned before.
    pub fn next<'a>(
        &'a mut self,
        serving: &'a QuorumClient,
        limit: usize,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Vec<(Bytes, RecordStat)>, RequestError>> {
        Box::pin(async move {
            let mut until = Instant::now() + deadline;
            while self.held.len() < limit && !self.ended {
                if self.list.namespace == NAMESPACE_SEGMENTS {
                    // Nodes do not skip by a segment's state, so the few deleted ones may lie behind millions of others.
                    until = Instant::now() + deadline;
                }
                // Pages grow with the listing, because many of their keys may be deleted.
                let wanted = (limit - self.held.len()).max(self.fetched).min(LIST_ENTRIES_MAX);
                let skip_at_micros =
                    (SKIP_AFTER <= self.deleted_in_a_row).then(|| serving.clock.now_micros());
                let ask = Ask { wanted, skip_at_micros, until };
                let pages = timeout_at(until, self.fetch(serving, ask)).await;
                let pages = pages.unwrap_or(Err(RequestError::Deadline(deadline)))?;
                match skip_at_micros {
                    Some(now_micros) => self.skip(&pages, now_micros),
                    None => self.take(pages, serving.clock.now_micros()),
                }
            }
            Ok(self.held.drain(..limit.min(self.held.len())).collect())
        })
    }

    /// Holds the keys whose newest record is a value, as far as all pages reach.
    fn take(&mut self, pages: Vec<MergedListing>, now_micros: u64) {
        let upto = pages.iter().filter_map(|page| page.upto.clone()).min();
        let mut all: Vec<_> = pages.into_iter().flat_map(|page| page.entries).collect();
        all.retain(|(key, _)| upto.as_ref().is_none_or(|upto| key <= upto));
        all.sort_by(|one, other| one.0.cmp(&other.0).then_with(|| other.1.cmp(&one.1)));
        all.dedup_by(|older, newest| older.0 == newest.0);
        self.fetched += all.len();
        let has_value = all.iter().any(|(_, stat)| stat.is_live_at(now_micros));
        self.deleted_in_a_row = if has_value { 0 } else { self.deleted_in_a_row + all.len() };
        let is_segment = self.list.namespace == NAMESPACE_SEGMENTS;
        all.retain(|(_, stat)| {
            let is_deleted = is_segment && stat.expires_at_micros == DELETED_SEGMENT_EXPIRY;
            stat.is_live_at(now_micros) && is_deleted == self.wants_deleted
        });
        self.held.extend(all);
        (self.ended, self.list.after) = (upto.is_none(), upto);
    }

    /// Moves on to just before the first key that may have a value on one of the nodes.
    ///
    /// Such pages lack tombstones, so only the next page can tell if that value is the key's newest record.
    fn skip(&mut self, pages: &[MergedListing], now_micros: u64) {
        let empty_upto = |page: &MergedListing| {
            match page.entries.iter().find(|(_, stat)| stat.is_live_at(now_micros)) {
                // A key sorts after its own beginning.
                Some((key, _)) => Some(key.slice(..key.len().saturating_sub(1))),
                None => page.upto.clone(),
            }
        };
        let upto = pages.iter().filter_map(empty_upto).min();
        (self.ended, self.deleted_in_a_row) = (upto.is_none(), 0);
        self.list.after = self.list.after.take().max(upto);
    }

    fn query(&self, limit: usize) -> ListingQuery {
        let List { namespace, prefix, after } = self.list.clone();
        ListingQuery { namespace, prefix, after, limit: limit as u32 }
    }

    /// Fetches pages from enough nodes.
    async fn fetch(
        &self,
        serving: &QuorumClient,
        ask: Ask,
    ) -> Result<Vec<MergedListing>, RequestError> {
        loop {
            let document = serving.replica_client.config.current();
            check_levels(document.placement(PartitionId(0)).read.quorum, self.r, None)?;
            match self.fetch_under(serving, &document, ask).await? {
                Fetched::Pages(pages) => return Ok(pages),
                Fetched::Stale => {}
                Fetched::EarlierRelease => {
                    return Box::pin(self.fetch_singly(serving, &document, ask)).await;
                }
            }
        }
    }

    async fn fetch_under(
        &self,
        serving: &QuorumClient,
        document: &Published,
        Ask { wanted, skip_at_micros, until }: Ask,
    ) -> Result<Fetched, RequestError> {
        let (client, nodes) = (&serving.replica_client, serving.listing_order(document, self.turn));
        let mut votes = Votes::new(document, &nodes, self.r);
        let (mut calls, mut pages) = (FuturesUnordered::new(), Vec::new());
        let mut failed = "the others are recovering".to_owned();
        while let Err((got, need)) = votes.suffice(false) {
            for (at, partitions) in votes.next_calls() {
                let (node, is_whole) = (nodes[at], !partitions.whole.is_empty());
                let limit = share_of_page(wanted, partitions.all().count(), votes.partitions());
                let (query, asked) = (self.query(limit), partitions.clone());
                let partitions = Box::new(ListedPartitions { skip_at_micros, ..partitions });
                let request = Request::ListMany { partitions, query };
                calls.push(async move {
                    let time = QuorumClient::read_deadline(until, is_whole);
                    (at, asked, client.call_under(document, node, time, &request).await)
                });
            }
            let (at, asked, answer) = match timeout(HEDGE_AFTER, calls.next()).await {
                Ok(Some(answered)) => answered,
                Ok(None) if votes.suffice(true).is_ok() => break,
                Ok(None) => return Err(RequestError::TooFewVotes { got, need, reason: failed }),
                Err(_) => {
                    votes.give_up_waiting();
                    continue;
                }
            };
            match answer {
                Ok(Response::ListMany(page)) => {
                    votes.add(at, &asked, &page.steps);
                    pages.push(page);
                }
                Ok(Response::List(_)) => return Ok(Fetched::EarlierRelease),
                other => {
                    let error = other.err().unwrap_or_else(RpcError::unexpected_response);
                    if serving.has_newer(document, nodes[at], &error).await {
                        return Ok(Fetched::Stale);
                    }
                    votes.add(at, &asked, &[]);
                    failed = reason(&error);
                }
            }
        }
        Ok(Fetched::Pages(pages))
    }

    /// Fetches a page of each partition from one replica, which may lack the writes since the last step.
    async fn fetch_singly(
        &self,
        serving: &QuorumClient,
        document: &Published,
        Ask { wanted, until, .. }: Ask,
    ) -> Result<Vec<MergedListing>, RequestError> {
        let partitions: Vec<_> = document.partitions().collect();
        let query = &self.query(share_of_page(wanted, 1, partitions.len()));
        let pages = stream::iter(partitions).map(|p| async move {
            let page = serving.list_partition(p, query, until).await?;
            Ok(MergedListing { entries: page.entries, upto: page.upto, steps: Vec::new() })
        });
        pages.buffer_unordered(AT_ONCE).try_collect().await
    }
}

impl QuorumClient {
    /// True if a node refused a call under `document` as outdated, and a newer configuration is in force here now.
    pub(super) async fn has_newer(
        &self,
        document: &Published,
        node: &NodeId,
        error: &RpcError,
    ) -> bool {
        let epoch = || self.replica_client.config.epoch().number;
        if error.kind == ErrorKind::StaleEpoch && epoch() < error.detail {
            self.replica_client.fetch_configuration(node).await;
        }
        error.kind == ErrorKind::StaleEpoch && document.epoch.number < epoch()
    }
}
