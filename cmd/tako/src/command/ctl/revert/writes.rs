//! Sends the writes of a revert in batches, or only prints them, and counts what becomes of each key.

use std::fmt;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use tako_flatbuf::Record;
use tako_types::{Clock as _, SystemClock, Version, media::told_type};

use super::super::{
    ls::key_of,
    value::{AtUrl, escaped},
};
use crate::{
    command::{
        coordinators::reason,
        output::{Output, print},
    },
    failure::Failure,
};

const BATCH_ITEMS: usize = 1_000;
/// A batch is sent at this length. A longer value is sent by itself.
const BATCH_BYTES: usize = 4 << 20;

/// Numbers of keys.
#[derive(Debug, Default)]
pub(super) struct Counts {
    restored: u64,
    deleted: u64,
    /// Includes those that an earlier attempt has restored.
    pub(super) unchanged: u64,
    /// A client has written them since the revert began.
    kept: u64,
    /// Their values of that time have expired since.
    pub(super) expired: u64,
}

impl Counts {
    pub(super) fn json(&self) -> Value {
        let Self { restored, deleted, unchanged, kept, expired } = self;
        json!({ "restored": restored, "deleted": deleted, "unchanged": unchanged, "kept": kept, "expired": expired })
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { restored, deleted, unchanged, kept, expired } = self;
        write!(
            f,
            "{restored} restored, {deleted} deleted, {unchanged} unchanged, {kept} kept with a later write, {expired} \
             expired since"
        )
    }
}

/// See the module.
pub(super) struct Writes<'a> {
    cluster: &'a AtUrl,
    /// The timestamp of all writes.
    begun_micros: u64,
    /// Present in a dry run.
    shown_as: Option<Output>,
    lines: String,
    items: usize,
    pub(super) counts: Counts,
}

impl<'a> Writes<'a> {
    pub(super) fn new(cluster: &'a AtUrl, begun_micros: u64, shown_as: Option<Output>) -> Self {
        Self {
            cluster,
            begun_micros,
            shown_as,
            lines: String::new(),
            items: 0,
            counts: Counts::default(),
        }
    }

    /// Counts a key whose version is not older than the revert.
    pub(super) fn pass_over(&mut self, version: Version) {
        let is_own = version.micros == self.begun_micros;
        *(if is_own { &mut self.counts.unchanged } else { &mut self.counts.kept }) += 1;
    }

    pub(super) async fn put(&mut self, key: &[u8], record: &Record) -> Result<(), Failure> {
        let (value, head) = (record.value(), record.head());
        let (content_type, encoding) = record.content_type().map(told_type).unzip();
        let (content_type, encoding) =
            (content_type.filter(|it| !it.is_empty()), encoding.flatten());
        let expires_at = (0 < head.expires_at_micros).then_some(head.expires_at_micros);
        if self.shown_as.is_some() || value.len() <= BATCH_BYTES {
            let mut item = json!({
                "op": "put",
                "value_base64": BASE64_STANDARD.encode(if self.shown_as.is_some() { &[][..] } else { &value }),
                "flags": head.flags,
                "content_type": content_type,
                "content_encoding": encoding,
                "expires_at": expires_at,
            });
            item.as_object_mut()
                .into_iter()
                .for_each(|fields| fields.retain(|_, value| !value.is_null()));
            return self.add(key, item).await;
        }
        let ttl = expires_at.map(|at| {
            format!("{}ms", (at.saturating_sub(SystemClock.now_micros()) / 1_000).max(1))
        });
        let headers = [
            ("content-type", content_type),
            ("content-encoding", encoding),
            ("x-tako-ttl", ttl.as_deref()),
        ];
        let with = |request: RequestBuilder| {
            let named = headers.iter().filter_map(|(name, value)| Some((*name, (*value)?)));
            let request = named.fold(request, |request, (name, value)| request.header(name, value));
            request.header("x-timestamp", self.begun_micros).body(value.clone())
        };
        let answer =
            self.cluster.ask(Method::PUT, &format!("values/{}", escaped(key)), with).await?;
        self.count(200, answer.headers().contains_key("x-tako-superseded"));
        Ok(())
    }

    pub(super) async fn delete(&mut self, key: &[u8]) -> Result<(), Failure> {
        self.add(key, json!({ "op": "delete" })).await
    }

    async fn add(&mut self, key: &[u8], mut item: Value) -> Result<(), Failure> {
        match std::str::from_utf8(key) {
            Ok(text) => item["key"] = text.into(),
            Err(_) => item["key_base64"] = BASE64_STANDARD.encode(key).into(),
        }
        if let Some(output) = self.shown_as {
            let is_put = item["op"] == "put";
            self.count(if is_put { 200 } else { 204 }, false);
            let what = if is_put { "restore" } else { "delete" };
            return if output == Output::Text {
                print(&format!("{what:<7}  {}", key_of(&item)))
            } else {
                Ok(())
            };
        }
        item["timestamp"] = self.begun_micros.into();
        self.lines += &format!("{item}\n");
        self.items += 1;
        if BATCH_ITEMS <= self.items || BATCH_BYTES <= self.lines.len() {
            self.send().await
        } else {
            Ok(())
        }
    }

    fn count(&mut self, status: u64, is_superseded: bool) {
        *match status {
            _ if is_superseded => &mut self.counts.kept,
            200 => &mut self.counts.restored,
            _ => &mut self.counts.deleted,
        } += 1;
    }

    async fn send(&mut self) -> Result<(), Failure> {
        let (lines, items) = (std::mem::take(&mut self.lines), std::mem::take(&mut self.items));
        let failed =
            |why: &str| Failure::unavailable(format!("{why}; repeat the command to go on"));
        let answer =
            self.cluster.ask(Method::POST, "batch", |request| request.body(lines.clone())).await?;
        let text = answer.text().await.map_err(|error| failed(&reason(&error)))?;
        if text.lines().count() != items {
            return Err(failed("the answer was cut off"));
        }
        for line in text.lines() {
            let row: Value = serde_json::from_str(line).unwrap_or_default();
            match row["status"].as_u64() {
                Some(status @ (200 | 204)) => self.count(status, row["superseded"] == true),
                _ => return Err(failed(row["error"].as_str().unwrap_or(line))),
            }
        }
        Ok(())
    }

    pub(super) async fn finish(mut self) -> Result<Counts, Failure> {
        if 0 < self.items {
            self.send().await?;
        }
        Ok(self.counts)
    }
}
