//! `flush_all`: deletes every value that the listing shows, with one plain delete for each.
//!
//! The configuration must allow it. Values that are written during the command may stay or go.
//! Values that the listing does not show yet stay; these are at most one `snapshot.interval` old.
//!
//! Bounds: a page of keys, and `AT_ONCE` deletes. Each call has a deadline; the command as a whole
//! has none, as long as it makes progress.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use tako_node_core::replication::{List, RequestError, Write};
use tako_types::{Key, Kind, NAMESPACE_VALUES, Version};

use super::{
    counters::add,
    port::{Port, failed},
    request::Outcome,
};
use crate::http::wake;

/// Number of keys that are listed at once.
const PAGE: usize = 1_000;
const AT_ONCE: usize = 64;
const REFUSED: &str = "flush_all is refused: it would delete every value of the cluster; \
                       memcached_flush_all in the configuration allows it";

pub(super) async fn flush(port: &Port) -> Outcome {
    add(&port.counters.cmd_flush, 1);
    let allowed =
        port.gateway.serving.replica_client().config.current().config.cluster.memcached_flush_all;
    if !allowed {
        return Outcome::Refused(REFUSED);
    }
    match delete_all(port).await {
        Ok(()) => Outcome::Written { version: Version::ZERO, record: None },
        Err(error) => failed(port, &error),
    }
}

async fn delete_all(port: &Port) -> Result<(), RequestError> {
    let serving = &port.gateway.serving;
    // If the cluster sleeps on, the listing fails.
    wake(serving, port.gateway.deadline()).await;
    // All deletes have this timestamp, so later writes stay.
    let begun_micros = serving.clock().next().micros;
    let deadline = port.gateway.deadline();
    let (prefix, after) = (port.gateway.options.memcached_prefix.clone(), None);
    let mut lister = serving.list(List { namespace: NAMESPACE_VALUES, prefix, after });
    loop {
        let page = lister.next(serving, PAGE, deadline).await?;
        let is_last = page.len() < PAGE;
        let keys = page.into_iter().filter_map(|(key, _)| Key::new(NAMESPACE_VALUES, key).ok());
        let deletes = stream::iter(keys).map(|key| {
            let write = Write {
                key: key.stored(),
                kind: Kind::Tombstone,
                value: Bytes::new(),
                content_type: None,
                flags: 0,
                expires_at_micros: 0,
                timestamp_micros: Some(begun_micros),
                w: None,
            };
            async move { serving.put_with_retries(&write, deadline).await.map(drop) }
        });
        deletes.buffer_unordered(AT_ONCE).try_collect::<()>().await?;
        if is_last {
            return Ok(());
        }
    }
}
