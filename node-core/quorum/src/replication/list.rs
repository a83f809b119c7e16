//! A listing over all partitions, in the order of clients' keys.
//!
//! ```text
//! each partition: pages of its best replica ─► the smallest key of all partitions ─► client
//! ```
//! Invariants:
//! - keys come in ascending order, each once;
//! - a key is returned only after every partition has shown that it has no smaller one left;
//! - at most one page of each partition is held.
//!
//! Eventually consistent: only one replica is asked, and it may lack a write that it missed until the next
//! step. A key that is written during the listing may be in it or not. The cursor is the last key that was
//! returned. It means the same under any configuration, and no server keeps state for it.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use tako_flatbuf::{Listing as Page, ListingQuery, Request, Response};
use tako_types::{
    DELETED_SEGMENT_EXPIRY, NAMESPACE_SEGMENTS, PartitionId, RecordStat, Version,
    limits::LIST_ENTRIES_MAX,
};
use tokio::time::{Instant, timeout_at};

use super::{
    QuorumClient, RequestError, reason,
    request_context::{Halt, RequestContext},
};

/// Partitions asked at one time.
const AT_ONCE: usize = 32;
/// Smallest page for listings that have returned many keys, because each page costs a call of its own.
const PAGE_LATER: usize = 32;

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

/// A page of a partition's keys, as a majority of its replicas lists them.
#[derive(Debug, PartialEq, Eq)]
pub struct MajorityListing {
    /// Keys in order. A version is the one that [`QuorumClient::get_of_majority`] would have returned. Without
    /// one, the replicas differ or the segment is deleted, and only that call can tell if the key has a value.
    pub keys: Vec<(Bytes, Option<Version>)>,
    /// The next page begins after this key; `None` at the end.
    pub upto: Option<Bytes>,
}

impl MajorityListing {
    /// Merges pages. While the partition moves, a read may have to write to the other set, so no version is sure.
    fn of(pages: Vec<Page>, is_moving: bool) -> Self {
        let (count, upto) = (pages.len(), pages.iter().filter_map(|page| page.upto.clone()).min());
        let mut all: Vec<_> = pages.into_iter().flat_map(|page| page.entries).collect();
        all.retain(|(key, _)| upto.as_ref().is_none_or(|upto| key <= upto));
        all.sort_by(|one, other| one.0.cmp(&other.0));
        let keys = all.chunk_by(|one, other| one.0 == other.0).map(|copies| {
            let (key, first) = &copies[0];
            let agree = copies.len() == count && copies.iter().all(|(_, stat)| stat == first);
            let is_sure = agree && !is_moving && first.expires_at_micros != DELETED_SEGMENT_EXPIRY;
            (key.clone(), is_sure.then_some(first.version))
        });
        Self { keys: keys.collect(), upto }
    }
}

/// A listing in progress; see the module.
pub struct Lister {
    namespace: u8,
    prefix: Bytes,
    after: Option<Bytes>,
    parts: BTreeMap<PartitionId, Part>,
    /// The first key of each partition that holds one.
    first: BTreeSet<(Bytes, PartitionId)>,
    /// Partitions that hold no key now, but have more to come.
    empty: BTreeSet<PartitionId>,
    /// Number of keys returned so far.
    given: usize,
    /// True if it lists the deleted segments that have a history, and no others.
    wants_deleted: bool,
}

#[derive(Default)]
struct Part {
    held: VecDeque<(Bytes, RecordStat)>,
    /// The partition was read up to this key.
    upto: Option<Bytes>,
    ended: bool,
}

impl QuorumClient {
    /// Begins a listing; sends nothing yet.
    #[must_use]
    pub fn list(&self, list: List) -> Lister {
        self.metrics.listings.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let partitions: Vec<_> = self.replica_client.config.current().partitions().collect();
        Lister {
            namespace: list.namespace,
            prefix: list.prefix,
            after: list.after,
            empty: partitions.iter().copied().collect(),
            parts: partitions.into_iter().map(|p| (p, Part::default())).collect(),
            first: BTreeSet::new(),
            given: 0,
            wants_deleted: false,
        }
    }

    /// Lists keys of one partition at a majority of its replicas. So no key is missing that a majority held
    /// before the call.
    ///
    /// # Errors
    /// [`RequestError`]: too few replicas answer.
    pub async fn list_at_majority(
        &self,
        p: PartitionId,
        query: &ListingQuery,
        deadline: Duration,
    ) -> Result<MajorityListing, RequestError> {
        let until = Instant::now() + deadline;
        let mut context =
            RequestContext::of_partition(&self.replica_client, p, self.clock.now_micros(), until);
        let request = Request::List { partition: p, query: query.clone() };
        'attempts: loop {
            let (now, time) = (context.clone(), Self::read_deadline(until, true));
            let mut answers = stream::FuturesUnordered::new();
            for node in now.readers() {
                answers.push(now.call(&self.replica_client, node, time, &request));
            }
            let (mut pages, need) = (Vec::new(), now.majority_of_readers());
            let mut failed = "the others are recovering".to_owned();
            while pages.len() < need {
                match answers.next().await {
                    Some(Ok(Response::List(page))) if page.voting && now.barrier() <= page.step => {
                        pages.push(page)
                    }
                    Some(Ok(_)) => {}
                    Some(Err(Halt::LayoutChanged)) => {
                        context = context.begin_again(&self.replica_client)?;
                        continue 'attempts;
                    }
                    Some(Err(Halt::Failed(error))) => failed = reason(&error),
                    None => {
                        return Err(RequestError::TooFewVotes {
                            got: pages.len(),
                            need,
                            reason: failed,
                        });
                    }
                }
            }
            return Ok(MajorityListing::of(pages, now.placement().also_write.is_some()));
        }
    }

    /// Fetches a page of one partition from the first of its replicas that votes.
    async fn list_partition(
        &self,
        p: PartitionId,
        query: &ListingQuery,
        until: Instant,
    ) -> Result<Page, RequestError> {
        let mut context =
            RequestContext::of_partition(&self.replica_client, p, self.clock.now_micros(), until);
        'attempts: loop {
            let mut failed = "the others are recovering".to_owned();
            // Each partition begins with another replica, which spreads the load.
            for node in self.best_first(p, p.0.into(), context.readers()) {
                let request = Request::List { partition: p, query: query.clone() };
                let time = Self::read_deadline(until, true);
                match context.call(&self.replica_client, &node, time, &request).await {
                    Ok(Response::List(page)) if page.voting && context.barrier() <= page.step => {
                        return Ok(page);
                    }
                    Ok(_) => {}
                    Err(Halt::LayoutChanged) => {
                        context = context.begin_again(&self.replica_client)?;
                        continue 'attempts;
                    }
                    Err(Halt::Failed(error)) => failed = reason(&error),
                }
            }
            return Err(RequestError::TooFewVotes { got: 0, need: 1, reason: failed });
        }
    }
}

impl Lister {
    /// Makes a listing of segments return the deleted ones that have a history, instead of the others.
    #[must_use]
    pub fn of_deleted_segments(self) -> Self {
        Self { wants_deleted: true, ..self }
    }

    /// Returns the next keys that have a value now, at most `limit`; fewer only at the end.
    ///
    /// # Errors
    /// [`RequestError`]: no replica of some partition answers. Later calls do not repeat the keys
    /// that were returned before.
    pub fn next<'a>(
        &'a mut self,
        serving: &'a QuorumClient,
        limit: usize,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Vec<(Bytes, RecordStat)>, RequestError>> {
        Box::pin(async move {
            let until = Instant::now() + deadline;
            let filling = self.fill(serving, limit, until);
            timeout_at(until, filling).await.unwrap_or(Err(RequestError::Deadline(deadline)))
        })
    }

    async fn fill(
        &mut self,
        serving: &QuorumClient,
        limit: usize,
        until: Instant,
    ) -> Result<Vec<(Bytes, RecordStat)>, RequestError> {
        let mut given = Vec::new();
        while given.len() < limit {
            if !self.empty.is_empty() {
                self.fetch(serving, limit - given.len(), until).await?;
                continue;
            }
            let Some((key, p)) = self.first.pop_first() else { break };
            let Some(part) = self.parts.get_mut(&p) else { continue };
            let Some((_, stat)) = part.held.pop_front() else { continue };
            match part.held.front() {
                Some((next, _)) => drop(self.first.insert((next.clone(), p))),
                None if !part.ended => drop(self.empty.insert(p)),
                None => {}
            }
            self.after = Some(key.clone());
            let is_deleted = self.namespace == NAMESPACE_SEGMENTS
                && stat.expires_at_micros == DELETED_SEGMENT_EXPIRY;
            if stat.is_live_at(serving.clock.now_micros()) && is_deleted == self.wants_deleted {
                given.push((key, stat));
                self.given += 1;
            }
        }
        Ok(given)
    }

    /// Fetches a page of each partition that holds no key.
    async fn fetch(
        &mut self,
        serving: &QuorumClient,
        wanted: usize,
        until: Instant,
    ) -> Result<(), RequestError> {
        let parts = self.parts.len().max(1);
        let share = wanted.div_ceil(parts).max(PAGE_LATER.min(self.given / parts));
        // Add a margin, because shares differ. A page that ends too early makes the listing wait
        // for another one.
        let limit = (share + 4 * share.isqrt() + 4).min(LIST_ENTRIES_MAX);
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        let queries: Vec<_> = self
            .empty
            .iter()
            .map(|p| {
                let upto = self.parts.get(p).and_then(|part| part.upto.clone());
                let (namespace, prefix) = (self.namespace, self.prefix.clone());
                (*p, ListingQuery { namespace, prefix, after: upto.max(self.after.clone()), limit })
            })
            .collect();
        let pages = stream::iter(queries)
            .map(|(p, query)| async move {
                serving.list_partition(p, &query, until).await.map(|page| (p, page))
            })
            .buffer_unordered(AT_ONCE);
        let pages: Vec<(PartitionId, Page)> = pages.try_collect().await?;
        for (p, page) in pages {
            let Some(part) = self.parts.get_mut(&p) else { continue };
            part.held = page.entries.into();
            part.ended = page.upto.is_none();
            part.upto = page.upto;
            match part.held.front() {
                Some((key, _)) => {
                    self.first.insert((key.clone(), p));
                    self.empty.remove(&p);
                }
                None if part.ended => drop(self.empty.remove(&p)),
                None => {}
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tako_types::StepNumber;

    use super::*;

    #[test]
    fn a_majority_lists_every_key_and_only_versions_on_which_it_agrees() {
        let version = |micros| Version { micros, origin: 1 };
        let page = |keys: &[(&'static str, u64)], upto: Option<&'static str>| Page {
            entries: keys
                .iter()
                .map(|it| (it.0.into(), RecordStat::value(version(it.1), 1)))
                .collect(),
            upto: upto.map(Into::into),
            step: StepNumber(1),
            voting: true,
        };
        let pages = vec![
            page(&[("a", 1), ("b", 1), ("c", 1)], Some("c")),
            page(&[("a", 1), ("c", 2), ("d", 1)], None),
        ];
        let keys = vec![("a".into(), Some(version(1))), ("b".into(), None), ("c".into(), None)];
        assert_eq!(
            MajorityListing::of(pages.clone(), false),
            MajorityListing { keys, upto: Some("c".into()) }
        );
        assert_eq!(MajorityListing::of(pages, true).keys[0].1, None);
    }
}
