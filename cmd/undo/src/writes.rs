//! Sends the writes of a revert in batches, or only names them, and counts what becomes of each key.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use hyper::Method;
use serde_json::{Value, json};
use tako_flatbuf::Record;
use tako_types::{Version, media::told_type};
use tokio::time::{Instant, sleep};

use crate::{
    Action, Event, Report, Revert, UndoError,
    server::{OUTAGE_MAX, RATE_PAUSE, RATE_PAUSES_MAX, detail, escaped, refusal, request},
};

const BATCH_ITEMS: usize = 1_000;
/// A batch is sent at this length. A longer value is sent by itself.
const BATCH_BYTES: usize = 4 << 20;

/// The answer to one write.
struct Outcome {
    status: u64,
    is_superseded: bool,
    error: String,
}

/// See the module.
pub(crate) struct Writes<'a> {
    revert: &'a Revert<'a>,
    /// The timestamp of all writes.
    begun_micros: u64,
    lines: String,
    /// The keys of these lines.
    keys: Vec<Bytes>,
    pub(crate) report: &'a mut Report,
}

impl<'a> Writes<'a> {
    pub(crate) fn new(revert: &'a Revert<'a>, begun_micros: u64, report: &'a mut Report) -> Self {
        Self { revert, begun_micros, lines: String::new(), keys: Vec::new(), report }
    }

    /// Counts a key whose version is not older than the revert.
    pub(crate) fn pass_over(&mut self, version: Version) {
        match version.micros == self.begun_micros {
            true => self.report.values.unchanged += 1,
            false => self.report.values.kept += 1,
        }
    }

    /// Names a change of a dry run. Returns false in a real run.
    fn only_names(&mut self, action: Action, key: &[u8]) -> bool {
        if self.revert.order.is_dry_run {
            self.report.values.add(action);
            (self.revert.tell)(Event::Value(action, key));
        }
        self.revert.order.is_dry_run
    }

    pub(crate) async fn put(&mut self, key: &[u8], record: &Record) -> Result<(), UndoError> {
        if self.only_names(Action::Restore, key) {
            return Ok(());
        }
        let (value, head) = (record.value(), record.head());
        let (content_type, encoding) = record.content_type().map(told_type).unzip();
        let expires_at = (0 < head.expires_at_micros).then_some(head.expires_at_micros);
        let has_rule = self.revert.history.settings.ttl_of(key).is_some();
        // Servers of earlier releases refuse `never` and `until`, so these are sent only where they are needed.
        if value.len() <= BATCH_BYTES {
            let mut item = json!({
                "op": "put",
                "value_base64": BASE64_STANDARD.encode(&value),
                "flags": head.flags,
                "content_type": content_type,
                "content_encoding": encoding.flatten(),
                "expires_at": expires_at,
                "ttl": (has_rule && expires_at.is_none()).then_some("never"),
            });
            if let Some(fields) = item.as_object_mut() {
                fields.retain(|_, value| !value.is_null());
            }
            return self.add(key, item).await;
        }
        let flags = (head.flags != 0).then(|| head.flags.to_string());
        let ttl = match expires_at {
            Some(micros) => Some(format!("until={micros}")),
            // Such a server would overlook the flags.
            None => (has_rule || flags.is_some()).then(|| "never".to_owned()),
        };
        let headers = [
            ("content-type", content_type),
            ("content-encoding", encoding.flatten()),
            ("x-tako-ttl", ttl.as_deref()),
            ("x-tako-flags", flags.as_deref()),
        ];
        let put = request(Method::PUT, &format!("/values/{}", escaped(key)));
        let named = headers.into_iter().filter_map(|(name, value)| Some((name, value?)));
        let put = named.fold(put, |put, (name, value)| put.header(name, value));
        let answer =
            self.revert.server.ask(put.header("x-timestamp", self.begun_micros), value).await?;
        let outcome = Outcome {
            status: answer.status().as_u16().into(),
            is_superseded: answer.headers().contains_key("x-tako-superseded"),
            error: detail(&answer),
        };
        self.count(key, &outcome)
    }

    pub(crate) async fn delete(&mut self, key: &[u8]) -> Result<(), UndoError> {
        if self.only_names(Action::Delete, key) {
            return Ok(());
        }
        self.add(key, json!({ "op": "delete" })).await
    }

    async fn add(&mut self, key: &[u8], mut item: Value) -> Result<(), UndoError> {
        match std::str::from_utf8(key) {
            Ok(text) => item["key"] = text.into(),
            Err(_) => item["key_base64"] = BASE64_STANDARD.encode(key).into(),
        }
        item["timestamp"] = self.begun_micros.into();
        self.lines += &format!("{item}\n");
        self.keys.push(Bytes::copy_from_slice(key));
        if BATCH_ITEMS <= self.keys.len() || BATCH_BYTES <= self.lines.len() {
            self.send().await?;
        }
        Ok(())
    }

    fn count(&mut self, key: &[u8], outcome: &Outcome) -> Result<(), UndoError> {
        let Report { values, failed, .. } = &mut *self.report;
        let why = || format!("the key {}: {}", key.escape_ascii(), outcome.error);
        match outcome.status {
            200 | 204 if outcome.is_superseded => values.add(Action::Keep),
            200 => values.add(Action::Restore),
            204 => values.add(Action::Delete),
            // One value that the cluster no longer takes must not stop all others.
            400 | 403 | 413 => failed.push(why()),
            _ => return Err(UndoError::unavailable(why())),
        }
        Ok(())
    }

    /// Sends the writes that wait. It repeats those that exceed the token's rate or meet a short outage.
    pub(crate) async fn send(&mut self) -> Result<(), UndoError> {
        let (mut pauses, mut outage_began) = (0, None);
        while let before @ 1.. = self.keys.len() {
            self.send_once(pauses < RATE_PAUSES_MAX, &mut outage_began).await?;
            if self.keys.len() < before {
                (pauses, outage_began) = (0, None);
            } else {
                pauses += 1;
            }
            if !self.keys.is_empty() {
                sleep(RATE_PAUSE).await;
            }
        }
        Ok(())
    }

    /// Sends one batch. Writes stay for the next call after a 429 if it `may_wait`, and after a 503 in a short outage.
    async fn send_once(
        &mut self,
        may_wait: bool,
        outage_began: &mut Option<Instant>,
    ) -> Result<(), UndoError> {
        let (lines, keys) = (std::mem::take(&mut self.lines), std::mem::take(&mut self.keys));
        let answer =
            self.revert.server.ask(request(Method::POST, "/batch"), lines.clone().into()).await?;
        if !answer.status().is_success() {
            return Err(refusal(&answer));
        }
        let text = String::from_utf8_lossy(answer.body());
        if text.lines().count() != keys.len() {
            return Err(UndoError::unavailable("the answer was cut off"));
        }
        for ((key, item), line) in
            keys.into_iter().zip(lines.split_inclusive('\n')).zip(text.lines())
        {
            let row: Value = serde_json::from_str(line).unwrap_or_default();
            let outcome = Outcome {
                status: row["status"].as_u64().unwrap_or_default(),
                is_superseded: row["superseded"] == true,
                error: row["error"].as_str().unwrap_or(line).to_owned(),
            };
            let stays = match outcome.status {
                429 => may_wait,
                503 => outage_began.get_or_insert_with(Instant::now).elapsed() < OUTAGE_MAX,
                _ => false,
            };
            if stays {
                self.lines += item;
                self.keys.push(key);
            } else {
                self.count(&key, &outcome)?;
            }
        }
        Ok(())
    }
}
