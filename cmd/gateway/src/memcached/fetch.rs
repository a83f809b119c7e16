//! `mg` and `me`: reading a value with its details, and choosing the client that recomputes it.
//!
//! ```text
//! read (T: touch) ─► found, and due to be recomputed? ─► marked as claimed, if nothing changed
//!                 ─► missing, and N was sent? ─► an empty value, claimed, if there is still none
//! ```
//! Invariant: for each value, only one client is asked to recompute it (`W`). The mark is a
//! conditional write, which succeeds only if the value is still the one that was read.

use std::time::Duration;

use tako_flatbuf::{ChangeOutcome, Condition, Edit, Marks, Record, RecordHead};
use tako_node_core::replication::{Change, Read};
use tako_types::{Kind, StoredKey, Version};

use super::{
    counters::{add, hit_or_miss},
    port::{Port, failed},
    request::{Fetch, FetchedItem, Outcome},
};

/// Number of attempts to claim a value that other clients change meanwhile.
const TRIES_MAX: usize = 16;

impl Fetch {
    fn wins(&self, record: &Record) -> bool {
        let (marks, expires) = (record.marks(), record.head().expires_at_micros);
        let is_old = expires != 0 && self.recache_before.is_some_and(|before| expires < before);
        self.may_claim && !marks.is_claimed && (marks.is_stale || is_old)
    }
}

/// Runs the read.
pub(super) async fn fetch(port: &Port, fetch: &Fetch) -> Outcome {
    let deadline = port.gateway.deadline();
    for attempt in 0..TRIES_MAX {
        let (record, last_access) = match look(port, fetch, deadline).await {
            Ok(found) => found,
            Err(failure) => return failure,
        };
        if attempt == 0 {
            hit_or_miss(&port.counters.get_hits, &port.counters.get_misses, record.is_some());
        }
        let item = match (record, fetch.vivify) {
            (None, None) => return Outcome::Missing,
            (None, Some((expires_at_micros, token))) => {
                let stub = stub(&fetch.key, expires_at_micros, token);
                let change = Change::new(Condition::Absent, stub.clone());
                let Some(version) = made(port, &change, deadline).await else { continue };
                version.map(|version| FetchedItem {
                    token: if token == 0 { version.token() } else { token },
                    record: stub,
                    won: true,
                    last_access: None,
                })
            }
            (Some(record), _) if fetch.wins(&record) => {
                let marks = Marks { is_claimed: true, ..record.marks() };
                let (key, head) = (record.key(), *record.head());
                let template = Record::encode_marked(&key, head, marks, None, &[]);
                let this = Condition::OneOf(vec![record.version()]);
                let change = Change::new(this, template).edited(Edit::Mark { expiry: false });
                let Some(version) = made(port, &change, deadline).await else { continue };
                version.map(|version| {
                    see(port, fetch, version);
                    let token = if marks.token == 0 { version.token() } else { marks.token };
                    FetchedItem { record, token, won: true, last_access }
                })
            }
            (Some(record), _) => {
                see(port, fetch, record.version());
                Ok(FetchedItem { token: record.token(), record, won: false, last_access })
            }
        };
        return item.map_or_else(|failure| failure, |item| Outcome::Item(Box::new(item)));
    }
    Outcome::Failed("busy: the value changes all the time".to_owned())
}

/// Reads the live value, and sets its expiry if the client asked for it. Also returns the second
/// since 1970 of its previous read at this port.
async fn look(
    port: &Port,
    fetch: &Fetch,
    deadline: Duration,
) -> Result<(Option<Record>, Option<u64>), Outcome> {
    let serving = &port.gateway.serving;
    let read = Read { key: fetch.key.clone(), r: None };
    let found = port.gateway.get(&read, deadline).await.map_err(|error| failed(port, &error))?;
    let live = found.filter(|it| it.is_live_at(serving.clock().now_micros()));
    let last_access = live.as_ref().and_then(|it| port.accesses.last(it.version()));
    let (Some(_), Some(expires_at_micros)) = (&live, fetch.touch) else {
        return Ok((live, last_access));
    };
    let (version, kind) = (Version::ZERO, Kind::Value);
    let head = RecordHead { version, kind, expires_at_micros, flags: 0 };
    let template = Record::encode(&fetch.key, head, None, &[]);
    let touch = Change::new(Condition::Present, template).edited(Edit::Touch);
    match changed(port, &touch, deadline).await? {
        ChangeOutcome::Done { record, .. } => Ok((record, last_access)),
        _ => Ok((None, None)),
    }
}

/// Makes the change and returns its version. Returns `None` if its condition failed, because the
/// value has changed.
async fn made(
    port: &Port,
    change: &Change,
    deadline: Duration,
) -> Option<Result<Version, Outcome>> {
    match changed(port, change, deadline).await {
        Ok(ChangeOutcome::Done { version, .. }) => Some(Ok(version)),
        Ok(_) => None,
        Err(failure) => Some(Err(failure)),
    }
}

async fn changed(
    port: &Port,
    change: &Change,
    deadline: Duration,
) -> Result<ChangeOutcome, Outcome> {
    add(&port.counters.cmd_change, 1);
    match port.gateway.serving.change_with_retries(change, deadline).await {
        Ok(ChangeOutcome::Unknown { reason }) => {
            add(&port.counters.unavailable, 1);
            Err(Outcome::Failed(format!("outcome unknown: {reason}")))
        }
        Ok(outcome) => Ok(outcome),
        Err(error) => Err(failed(port, &error)),
    }
}

fn see(port: &Port, fetch: &Fetch, version: Version) {
    if !fetch.unseen {
        port.accesses.note(version, port.gateway.serving.clock().now_micros());
    }
}

/// An empty value that holds the place until a client has computed the real one.
fn stub(key: &StoredKey, expires_at_micros: u64, token: u64) -> Record {
    let (version, kind) = (Version::ZERO, Kind::Value);
    let head = RecordHead { version, kind, expires_at_micros, flags: 0 };
    let marks = Marks { is_stale: false, is_claimed: true, token };
    Record::encode_marked(key, head, marks, None, &[])
}
