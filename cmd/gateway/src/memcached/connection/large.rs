//! The large requests and answers of a connection: their shares of memory, and clients that are too slow for them.

use std::{io, mem::take};

use futures::StreamExt as _;
use tako_node_core::budget::Share;
use tokio::{io::AsyncWriteExt as _, time::Instant};

use super::{Connection, EndedRequest, with_room};
use crate::{
    memcached::{
        execute::execute_again,
        protocol::Reply,
        request::{Deferred, Outcome},
        room::ANSWER_COPIES,
    },
    share::{BUSY, WRITE_COPIES},
};

/// A value takes its share only when so much of it has arrived. So a client cannot hold memory by announcing one.
const ANNOUNCED_BYTES_MAX: usize = 16 << 10;
/// Memory for each key of a request: its operation and its outcome.
const KEY_BYTES: usize = 400;
/// Bytes that are written between two looks at the client's pace.
const WRITE_BYTES: usize = 256 << 10;
/// Longest text of an answer besides its value.
const LINE_BYTES_MAX: usize = 1 << 10;

impl Connection {
    /// Takes the share of the request that is being received, which has `wanted` bytes at least. Returns the error
    /// for the client if there is none.
    pub(super) async fn take_share(&mut self, wanted: usize) -> Result<(), String> {
        let gateway = &self.port.gateway;
        let bytes = if 0 < self.looked {
            // A line, which may name very many keys.
            let (counted, keys) = &mut self.keys_in_line;
            *keys += self.input[*counted..].iter().filter(|byte| **byte == b' ').count();
            *counted = self.input.len();
            if gateway.budget().bytes() < *keys * KEY_BYTES {
                return Err("out of memory: too many keys in one request".to_owned());
            }
            2 * self.input.len() + *keys * KEY_BYTES
        } else if self.input.len() < ANNOUNCED_BYTES_MAX {
            0
        } else {
            WRITE_COPIES * wanted
        };
        match gateway.grow(&mut self.share, bytes, gateway.options.body_stall).await {
            true => Ok(()),
            false => Err(format!("busy: {BUSY}")),
        }
    }

    /// Answers value by value, so that the output never holds all of them.
    pub(super) async fn answer_large(
        &mut self,
        reply: &Reply,
        mut outcomes: Vec<Outcome>,
        share: Share,
    ) -> io::Result<()> {
        self.held.merge(share);
        self.is_answering = true;
        let mut has_room = true;
        for (at, outcome) in outcomes.iter_mut().enumerate() {
            let mut again = None;
            if let Outcome::Deferred(deferred) = outcome {
                let before = self.merge_shares().await;
                has_room = has_room && self.wait_for_room(deferred).await;
                again = Some(before);
                *outcome = match has_room {
                    true => execute_again(&self.port, deferred.operation.clone()).await,
                    false => Outcome::Failed(format!("busy: {BUSY}")),
                };
            }
            if let Some(record) = outcome.record() {
                with_room(&mut self.output).reserve(record.bytes().len() + LINE_BYTES_MAX);
            }
            if reply.write_value(at, outcome, &mut self.output) {
                *outcome = Outcome::Missing;
                self.send_if_long().await?;
                if let Some(before) = again {
                    self.port.gateway.budget().count(&mut self.held, before);
                }
            }
        }
        self.answer(reply, &outcomes).await?;
        self.is_answering = false;
        self.release();
        Ok(())
    }

    /// Lets the running requests end, and takes over their shares. A holder that waits must have only one. Returns
    /// its size.
    async fn merge_shares(&mut self) -> usize {
        while let Some(ended) = self.running.futures.next().await {
            self.running.ended.push_back(ended);
        }
        for EndedRequest { share, .. } in &mut self.running.ended {
            self.held.merge(take(share));
        }
        self.held.bytes()
    }

    async fn wait_for_room(&mut self, deferred: &Deferred) -> bool {
        let (gateway, bytes) = (&self.port.gateway, ANSWER_COPIES * deferred.record_bytes);
        let all = self.held.bytes() + bytes;
        gateway.grow(&mut self.held, all, gateway.deadline()).await
    }

    /// Returns the share of the answers, unless one of them still needs it.
    pub(super) fn release(&mut self) {
        if !self.is_answering && self.running.ended.is_empty() {
            self.held = Share::default();
        }
    }

    /// Writes the output while this connection holds memory, or its running requests may.
    pub(super) async fn write_large(&mut self) -> io::Result<()> {
        let budget = self.port.gateway.budget();
        let (mut rest, mut began) = (&self.output[..], Instant::now());
        while !rest.is_empty() {
            let ended = &mut self.running.ended;
            let is_large = self.held.is_large() || ended.iter().any(|it| it.share.is_large());
            tokio::select! {
                biased;
                written = self.stream.write(&rest[..rest.len().min(WRITE_BYTES)]) => {
                    let written = Some(written?).filter(|bytes| 0 < *bytes);
                    let written = written.ok_or(io::ErrorKind::WriteZero)?;
                    self.lag.note(written, std::mem::replace(&mut began, Instant::now()).elapsed());
                    rest = &rest[written..];
                }
                Some(one) = self.running.futures.next() => ended.push_back(one),
                () = self.lag.is_in_the_way(budget), if is_large => {
                    return Err(io::ErrorKind::TimedOut.into());
                }
            }
        }
        Ok(())
    }
}
