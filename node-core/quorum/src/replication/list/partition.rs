//! Lists a single partition, without its tombstones: at a majority, or at one replica.

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use tako_flatbuf::{Listing as Page, ListingQuery, Request, Response};
use tako_types::{DELETED_SEGMENT_EXPIRY, PartitionId, Version};
use tokio::time::Instant;

use crate::replication::{
    QuorumClient, RequestError, reason,
    request_context::{Halt, RequestContext},
};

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

impl QuorumClient {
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
    pub(super) async fn list_partition(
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

#[cfg(test)]
mod tests {
    use tako_types::{RecordStat, StepNumber};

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
