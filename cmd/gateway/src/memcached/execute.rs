//! Runs a request's operations concurrently, and counts their outcomes.

use futures::{StreamExt, future::join_all, stream};
use tako_flatbuf::{ChangeOutcome, Record};
use tako_node_core::replication::{Change, Read, RequestError, Write};
use tako_types::{ErrorKind, StoredKey};

use super::{
    Port,
    counters::{Found, add, hit_or_miss},
    fetch::fetch,
    request::{Operation, Outcome},
};

/// Largest number of operations of one request that run at the same time.
const AT_ONCE: usize = 256;

/// Like [`execute`], but only if the answer is in memory. Otherwise does nothing and returns `None`.
pub(super) fn execute_at_once(
    port: &Port,
    operations: &[Operation],
    now_micros: u64,
) -> Option<Outcome> {
    let [Operation::Get(key)] = operations else { return None };
    let record = port.gateway.serving.get_at_once(key)?;
    Some(got(port, record, now_micros))
}

pub(super) async fn execute(port: &Port, mut operations: Vec<Operation>) -> Vec<Outcome> {
    match operations.len() {
        0 => Vec::new(),
        1 => match operations.pop() {
            Some(only) => vec![execute_one(port, only).await],
            None => Vec::new(),
        },
        2..=AT_ONCE => join_all(operations.into_iter().map(|one| execute_one(port, one))).await,
        _ => {
            let all = operations.into_iter().map(|one| execute_one(port, one));
            stream::iter(all).buffered(AT_ONCE).collect().await
        }
    }
}

async fn execute_one(port: &Port, operation: Operation) -> Outcome {
    // Large futures are on the heap, so that no connection reserves room for them.
    match operation {
        Operation::Get(key) => Box::pin(get(port, key)).await,
        Operation::Fetch(what) => Box::pin(fetch(port, &what)).await,
        Operation::Put(write) => put(port, write).await,
        Operation::Change(what) => change(port, &what).await,
    }
}

async fn get(port: &Port, key: StoredKey) -> Outcome {
    let serving = &port.gateway.serving;
    match serving.get_patiently(&Read { key, r: None }, port.gateway.deadline()).await {
        Ok(record) => got(port, record, serving.clock().now_micros()),
        Err(error) => failed(port, &error),
    }
}

async fn put(port: &Port, write: Box<Write>) -> Outcome {
    let gateway = &port.gateway;
    add(&port.counters.cmd_set, 1);
    // A traced write goes alone, so that it has its own spans.
    let written = if gateway.serving.suits_group(&write) && tako_telemetry::current().is_none() {
        match port.group.join(gateway, write).await {
            Ok(Ok(written)) => Ok(written),
            Ok(Err((write, open))) => Box::pin(gateway.finish_write(&write, open)).await,
            Err(_) => return Outcome::Failed("outcome unknown: the process ends".to_owned()),
        }
    } else {
        Box::pin(gateway.put(&write)).await
    };
    match written {
        Ok(written) => Outcome::Written { version: written.version, record: None },
        Err(error) => failed(port, &error),
    }
}

async fn change(port: &Port, change: &Change) -> Outcome {
    let counters = &port.counters;
    add(&counters.cmd_change, 1);
    let changed = port.gateway.serving.change_or_delete(change, port.gateway.deadline()).await;
    let found = match &changed {
        Ok(ChangeOutcome::Done { .. } | ChangeOutcome::Cannot(_)) => Some(Found::Hit),
        Ok(ChangeOutcome::Fails { version: Some(_) }) => Some(Found::Other),
        Ok(ChangeOutcome::Fails { version: None }) => Some(Found::Nothing),
        _ => None,
    };
    counters.note(change, found);
    match changed {
        Ok(ChangeOutcome::Done { version, record }) => Outcome::Written { version, record },
        Ok(ChangeOutcome::Fails { version }) => {
            add(&counters.change_differs, 1);
            Outcome::Differs(version)
        }
        Ok(ChangeOutcome::Cannot(misfit)) => Outcome::Cannot(misfit),
        Ok(ChangeOutcome::Unknown { reason }) => {
            add(&counters.unavailable, 1);
            Outcome::Failed(format!("outcome unknown: {reason}"))
        }
        Err(error) => failed(port, &error),
    }
}

fn got(port: &Port, record: Option<Record>, now_micros: u64) -> Outcome {
    count_read(port, record, now_micros).map_or(Outcome::Missing, Outcome::Found)
}

/// Counts a read that found this record. Returns it if it is a live value.
pub(super) fn count_read(port: &Port, record: Option<Record>, now_micros: u64) -> Option<Record> {
    let live = record.filter(|it| it.is_live_at(now_micros));
    if let Some(live) = &live {
        port.accesses.note(live.version(), now_micros);
    }
    hit_or_miss(&port.counters.get_hits, &port.counters.get_misses, live.is_some());
    live
}

/// The outcome of a failed operation. It is reported as a failure, never as a missing value.
pub(super) fn failed(port: &Port, error: &RequestError) -> Outcome {
    add(&port.counters.unavailable, 1);
    let what = match error.kind() {
        ErrorKind::Busy => "busy",
        _ => "unavailable",
    };
    // An answer is a single line, so line ends in the cause become spaces.
    let text = error.to_string().replace(['\r', '\n'], " ");
    Outcome::Failed(format!("{what}: {text}"))
}
