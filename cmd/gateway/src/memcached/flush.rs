//! `flush_all`: deletes every value of the port, if the configuration allows it.

use tako_types::Version;

use super::{
    counters::add,
    port::{Port, failed},
    request::Outcome,
};
use crate::http::wake;

const REFUSED: &str = "flush_all is refused: it would delete every value of the cluster; \
                       memcached_flush_all in the configuration allows it";

pub(super) async fn flush(port: &Port) -> Outcome {
    add(&port.counters.cmd_flush, 1);
    let allowed =
        port.gateway.serving.replica_client().config.current().config.cluster.memcached_flush_all;
    if !allowed {
        return Outcome::Refused(REFUSED);
    }
    // If the cluster sleeps on, the listing fails.
    wake(&port.gateway.serving, port.gateway.deadline()).await;
    match port.gateway.delete_all(port.gateway.options.memcached_prefix.clone(), &mut 0).await {
        Ok(()) => Outcome::Written { version: Version::ZERO, record: None },
        Err(error) => failed(port, &error),
    }
}
