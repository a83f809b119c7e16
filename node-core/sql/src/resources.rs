//! Layer 4: the state that the reads, commits and transactions of a process share.

mod activity;

use std::sync::Arc;

use parking_lot::Mutex;
use regex::Regex;
use tako_node_core::replication::QuorumClient;

use self::activity::Activity;
pub(crate) use self::activity::{Ranking, rank};
use crate::{
    base::{SegmentError, SegmentId},
    pool::Pool,
    stored::{Images, runs::Sizes},
    update::Heads,
};

/// The layers below, with the settings and counts of this process.
pub(crate) struct Resources {
    pub(crate) sizes: Sizes,
    pub(crate) images: Images,
    /// `None` in a process that opens no segments, such as a proxy.
    pub(crate) pool: Option<Arc<Pool>>,
    pub(crate) heads: Arc<Heads>,
    pub(crate) activity: Activity,
    /// The pattern `files.cold`, compiled.
    cold: Mutex<Option<Regex>>,
}

impl Resources {
    pub(crate) fn new(images: Images, pool: Option<Arc<Pool>>, heads: Arc<Heads>) -> Self {
        let (activity, cold) = Default::default();
        Self { sizes: *heads.sizes(), images, pool, heads, activity, cold }
    }

    pub(crate) fn sql_pool(&self) -> Result<&Pool, SegmentError> {
        self.pool
            .as_deref()
            .ok_or_else(|| SegmentError::Unavailable("this process runs no SQL".into()))
    }

    /// True if the configuration forbids writes of this segment.
    pub(crate) fn is_cold(&self, client: &QuorumClient, id: &SegmentId) -> bool {
        let current = client.replica_client().config.current();
        let files = current.config.cluster.files.as_ref();
        let Some(pattern) = files.and_then(|files| files.cold.as_deref()) else { return false };
        let mut cold = self.cold.lock();
        if cold.as_ref().is_none_or(|cold| cold.as_str() != pattern) {
            *cold = Regex::new(pattern).ok();
        }
        // A pattern that is too large to compile still asks for protection.
        cold.as_ref().is_none_or(|cold| cold.is_match(id.as_str()))
    }

    /// Fails if the configuration forbids writes of this segment.
    pub(crate) fn check_warm(
        &self,
        client: &QuorumClient,
        id: &SegmentId,
    ) -> Result<(), SegmentError> {
        if self.is_cold(client, id) { Err(SegmentError::Cold) } else { Ok(()) }
    }
}
