//! Writes entries with exactly their attributes: short ones in a batch, a long one by a request of its own.

use serde::Serialize;
use tako_types::{Clock as _, SystemClock};

use crate::{
    batch::{self, Outcome},
    entry::Entry,
    error::{DataError, Result},
    server::Server,
    terminal::note,
    values::write_request,
};

/// A batch is full with so many keys, or so many bytes of keys and values.
pub(super) const BATCH_KEYS: usize = 1_000;
pub(super) const BATCH_BYTES: usize = 1 << 20;

#[derive(Serialize)]
struct Put<'a> {
    op: &'static str,
    #[serde(flatten)]
    entry: &'a Entry,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    if_none_match: Option<&'static str>,
}

pub(super) struct Sender<'a> {
    server: &'a Server,
    if_absent: bool,
    /// True for release 0.2.0, which takes only durations as a time to live, and flags only in batches.
    is_old: bool,
}

impl<'a> Sender<'a> {
    pub(super) fn new(server: &'a Server, if_absent: bool) -> Self {
        Self { server, if_absent, is_old: false }
    }

    /// Returns the outcome of each entry. Their keys must differ, and only the last may be long.
    pub(super) fn send(&mut self, entries: &[Entry]) -> Result<Vec<Outcome>> {
        let mut outcomes = self.write(entries.iter().collect())?;
        let needs_duration = |it: &Outcome| it.status == 400 && it.error.starts_with("the ttl is");
        let again: Vec<_> =
            (0..entries.len()).filter(|at| needs_duration(&outcomes[*at])).collect();
        if !again.is_empty() && !std::mem::replace(&mut self.is_old, true) {
            note(
                "this server is of an older release, so its setting `expire` applies to values without an expiry",
            );
            let repeated = self.write(again.iter().map(|at| &entries[*at]).collect())?;
            again.into_iter().zip(repeated).for_each(|(at, outcome)| outcomes[at] = outcome);
        }
        Ok(outcomes)
    }

    fn write(&self, mut entries: Vec<&Entry>) -> Result<Vec<Outcome>> {
        let long = entries.pop_if(|it| BATCH_BYTES <= it.value.len());
        let items =
            entries.into_iter().map(|entry| self.item(entry)).collect::<Result<Vec<_>>>()?;
        let mut outcomes = batch::run(self.server, &items)?;
        outcomes.extend(long.map(|entry| self.write_long(entry)).transpose()?);
        Ok(outcomes)
    }

    fn item(&self, entry: &Entry) -> Result<String> {
        let ttl = if entry.expires_at.is_none() { self.ttl(entry) } else { None };
        let put = Put { op: "put", entry, ttl, if_none_match: self.if_absent.then_some("*") };
        serde_json::to_string(&put).map_err(|error| DataError::invalid(error.to_string()))
    }

    fn write_long(&self, entry: &Entry) -> Result<Outcome> {
        let refused = |status, error| Ok(Outcome { status, error, ..Outcome::default() });
        if self.is_old && entry.flags.is_some_and(|flags| flags != 0) {
            return refused(
                400,
                "this server would drop the flags of a long value; upgrade it".into(),
            );
        }
        let request = || write_request(self.server, entry, self.ttl(entry).as_deref());
        match self.server.retrying(|| request().if_absent(self.if_absent).send()) {
            Ok(answer) => Ok(Outcome {
                status: 200,
                superseded: answer.is_superseded(),
                version: Some(answer.version()?.0),
                ..Outcome::default()
            }),
            Err(error) => match error.status {
                Some(status @ (400 | 403 | 412..=414)) => refused(status, error.to_string()),
                _ => Err(error.about(&entry.key)),
            },
        }
    }

    /// The time to live. `never` keeps the cluster's setting `expire` from adding one.
    fn ttl(&self, entry: &Entry) -> Option<String> {
        let seconds_to = |at: u64| at.saturating_sub(SystemClock.now_micros()) / 1_000_000 + 1;
        match entry.expires_at {
            expiry if self.is_old => expiry.map(|at| seconds_to(at).to_string()),
            Some(at) => Some(format!("until={at}")),
            None => Some("never".to_owned()),
        }
    }
}
