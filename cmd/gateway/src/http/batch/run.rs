//! Runs the items of a batch, and sends their answers within the memory for requests.
//!
//! A get whose value finds no room drops it, and is repeated at its turn. A batch runs in a task of its own, so that
//! its items end even while its client does not read.

use std::{
    collections::{HashMap, VecDeque},
    io,
    sync::Arc,
};

use axum::{body::Body, http::StatusCode, response::IntoResponse as _};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::{BufMut as _, Bytes, BytesMut};
use futures::{
    FutureExt as _, StreamExt as _,
    future::BoxFuture,
    stream::{self, FuturesOrdered},
};
use serde_json::{Value, json};
use tako_node_core::budget::Share;
use tako_telemetry::{current, resumed};
use tokio::{sync::mpsc, time::Instant};
use tokio_util::task::AbortOnDropHandle;

use super::{ItemRequest, item_of, told};
use crate::{
    Gateway,
    access::{Grant, Refusal, Scope},
    http::{
        access::refused, body::Received, problem::Problem, routes::serve_item, values::Counted,
    },
    share::{BUSY, Lag},
};

/// Items of one batch that run at the same time.
const AT_ONCE: usize = 64;
/// Gets of one batch that run, or wait to be sent, at the same time.
const GETS_AT_ONCE: usize = 8;
/// A piece of the answer is sent when it has this length.
const PIECE_BYTES: usize = 64 << 10;
/// Bytes of a value that are encoded at once. base64 needs a multiple of three.
const ENCODED_BYTES: usize = 24 << 10;

/// A line of the batch that is not empty, and its number, from 1.
pub(super) type Line = (usize, Bytes);

struct ItemAnswer {
    /// All fields but the value.
    text: Value,
    value: Option<Bytes>,
    share: Share,
    /// The item and the length of its value, if that was dropped.
    again: Option<(Line, usize)>,
    key: Option<(Vec<u8>, bool)>,
}

impl ItemAnswer {
    fn of((text, value): (Value, Option<Bytes>)) -> Self {
        Self { text, value, share: Share::default(), again: None, key: None }
    }
}

/// The client has left, or was too slow.
struct Stopped;

/// A batch that is being answered.
struct Batch {
    gateway: Arc<Gateway>,
    /// The client's rights; `None` if this process requires no token.
    grant: Option<Grant>,
    now_micros: u64,
    lines: VecDeque<Line>,
    /// The first of `lines`, once it is parsed.
    first: Option<Result<ItemRequest, String>>,
    running: FuturesOrdered<BoxFuture<'static, ItemAnswer>>,
    /// Answers that come before those of `running`.
    ready: VecDeque<ItemAnswer>,
    /// Running readers and writers of each key.
    keys: HashMap<Vec<u8>, (usize, usize)>,
    /// Number of running gets.
    gets: usize,
    /// For the body, and for the value that is being sent.
    share: Share,
    out: BytesMut,
    sender: mpsc::Sender<Bytes>,
    lag: Lag,
}

/// Starts a batch, and returns its answers.
pub(super) fn answers(
    gateway: Arc<Gateway>,
    grant: Option<Grant>,
    lines: VecDeque<Line>,
    received: Received,
) -> Body {
    let (sender, pieces) = mpsc::channel(1);
    let batch = Batch {
        now_micros: gateway.serving.clock().now_micros(),
        gateway,
        grant,
        lines,
        first: None,
        running: FuturesOrdered::new(),
        ready: VecDeque::new(),
        keys: HashMap::new(),
        gets: 0,
        share: received.share,
        out: BytesMut::new(),
        sender,
        lag: Lag::default(),
    };
    let task = AbortOnDropHandle::new(tokio::spawn(resumed(current(), batch.run())));
    Body::from_stream(stream::try_unfold((pieces, task), async |(mut pieces, task)| {
        match pieces.recv().await {
            Some(piece) => Ok(Some((piece, (pieces, task)))),
            // An error closes the connection before the body is complete.
            None => task.await?.map(|()| None).map_err(|Stopped| io::Error::other(BUSY)),
        }
    }))
}

impl Batch {
    async fn run(mut self) -> Result<(), Stopped> {
        let body_bytes = self.share.bytes();
        loop {
            self.begin();
            let Some(mut answer) = self.next().await? else { return Ok(()) };
            let key = answer.key.take();
            while let Some((line, bytes)) = answer.again.take() {
                answer = self.repeat(line, bytes).await;
            }
            self.release(key);
            self.share.merge(answer.share);
            self.write(&answer.text, answer.value).await?;
            if self.ready.is_empty() {
                self.gateway.budget().count(&mut self.share, body_bytes);
            }
        }
    }

    /// The next answer; `None` after the last. Earlier ones are sent before any wait.
    async fn next(&mut self) -> Result<Option<ItemAnswer>, Stopped> {
        let at_once = self.ready.pop_front().or_else(|| self.running.next().now_or_never()?);
        if at_once.is_some() {
            return Ok(at_once);
        }
        self.send().await?;
        Ok(match self.ready.pop_front() {
            Some(answer) => Some(answer),
            None => self.running.next().await,
        })
    }

    /// Waits for the memory of a get's value, and reads it again.
    async fn repeat(&mut self, line: Line, bytes: usize) -> ItemAnswer {
        // A holder that waits must have only one share.
        while let Some(answer) = self.running.next().await {
            self.ready.push_back(answer);
        }
        self.ready
            .iter_mut()
            .for_each(|answer| self.share.merge(std::mem::take(&mut answer.share)));
        let (gateway, all) = (self.gateway.clone(), self.share.bytes() + bytes);
        if gateway.grow(&mut self.share, all, gateway.deadline()).await
            && let Ok(asked) = item_of(&line.1, self.now_micros)
        {
            return ask(gateway, line, asked, bytes).await;
        }
        let busy = Problem::new(StatusCode::SERVICE_UNAVAILABLE, "busy").detail(BUSY);
        ItemAnswer::of(told(line.0, busy.into_response()).await)
    }

    fn release(&mut self, key: Option<(Vec<u8>, bool)>) {
        if let Some((key, writes)) = &key
            && let Some(used) = self.keys.get_mut(key)
        {
            self.gets -= usize::from(!*writes);
            *(if *writes { &mut used.1 } else { &mut used.0 }) -= 1;
            if *used == (0, 0) {
                self.keys.remove(key);
            }
        }
    }

    /// Writes a line. The value is encoded piece by piece, because JSON may take six times its length.
    async fn write(&mut self, text: &Value, value: Option<Bytes>) -> Result<(), Stopped> {
        let text = text.to_string();
        let Some(value) = value else { return self.put(&[&text, "\n"]).await };
        let fields = text.strip_suffix('}').unwrap_or(&text);
        if let Ok(mut rest) = std::str::from_utf8(&value) {
            self.put(&[fields, ",\"value\":\""]).await?;
            while !rest.is_empty() {
                let piece;
                (piece, rest) = rest.split_at(rest.floor_char_boundary(ENCODED_BYTES));
                let quoted = Value::from(piece).to_string();
                self.put(&[&quoted[1..quoted.len() - 1]]).await?;
            }
        } else {
            self.put(&[fields, ",\"value_base64\":\""]).await?;
            for piece in value.chunks(ENCODED_BYTES) {
                self.put(&[&BASE64_STANDARD.encode(piece)]).await?;
            }
        }
        self.put(&["\"}\n"]).await
    }

    async fn put(&mut self, texts: &[&str]) -> Result<(), Stopped> {
        for text in texts {
            self.out.put_slice(text.as_bytes());
        }
        if PIECE_BYTES <= self.out.len() { self.send().await } else { Ok(()) }
    }

    /// Hands the written lines to the connection. Running items go on meanwhile.
    async fn send(&mut self) -> Result<(), Stopped> {
        let (began, budget) = (Instant::now(), self.gateway.budget());
        while !self.out.is_empty() {
            let is_large = self.share.is_large() || self.ready.iter().any(|it| it.share.is_large());
            tokio::select! {
                biased;
                room = self.sender.reserve() => {
                    self.lag.note(self.out.len(), began.elapsed());
                    room.map_err(|_| Stopped)?.send(self.out.split().freeze());
                }
                Some(answer) = self.running.next() => self.ready.push_back(answer),
                () = self.lag.is_in_the_way(budget), if is_large => return Err(Stopped),
            }
        }
        Ok(())
    }

    /// Checks the client's rights for one item; each item counts as a request of the token's rate.
    fn admit(&mut self, asked: &ItemRequest) -> Result<(), Refusal> {
        let Some(grant) = &mut self.grant else { return Ok(()) };
        grant.request(self.gateway.serving.clock().now_micros())?;
        let scope = if asked.writes { Scope::Write } else { Scope::Read };
        grant.may_touch(scope, &asked.key)
    }

    /// Starts the next items, as far as the limits and the keys in use allow.
    fn begin(&mut self) {
        while self.running.len() + self.ready.len() < AT_ONCE
            && let Some((_, text)) = self.lines.front()
        {
            if let Ok(asked) = self.first.get_or_insert_with(|| item_of(text, self.now_micros)) {
                let (readers, writers) = self.keys.get(&asked.key).copied().unwrap_or_default();
                let waits = if asked.writes { 0 < readers } else { GETS_AT_ONCE <= self.gets };
                if 0 < writers || waits {
                    return;
                }
            }
            let (Some(line), Some(what)) = (self.lines.pop_front(), self.first.take()) else {
                return;
            };
            let answer: BoxFuture<'static, ItemAnswer> = match what {
                Err(error) => {
                    let text = json!({ "line": line.0, "status": 400, "error": error });
                    Box::pin(std::future::ready(ItemAnswer::of((text, None))))
                }
                Ok(asked) if let Err(refusal) = self.admit(&asked) => {
                    Box::pin(told(line.0, refused(&refusal).into_response()).map(ItemAnswer::of))
                }
                Ok(asked) => {
                    let used = self.keys.entry(asked.key.clone()).or_default();
                    *(if asked.writes { &mut used.1 } else { &mut used.0 }) += 1;
                    self.gets += usize::from(!asked.writes);
                    Box::pin(ask(self.gateway.clone(), line, asked, 0))
                }
            };
            self.running.push_back(answer);
        }
    }
}

/// Runs an item. The batch's own share covers a value of up to `covered_bytes`.
async fn ask(
    gateway: Arc<Gateway>,
    line: Line,
    ItemRequest { key, writes, mut request }: ItemRequest,
    covered_bytes: usize,
) -> ItemAnswer {
    request.extensions_mut().insert(Counted);
    let response = serve_item(&gateway, request).await;
    let mut answer = ItemAnswer::of(told(line.0, response).await);
    let bytes = answer.value.as_ref().map_or(0, Bytes::len);
    if covered_bytes < bytes && !gateway.budget().try_grow(&mut answer.share, bytes) {
        (answer.value, answer.again) = (None, Some((line, bytes)));
    }
    ItemAnswer { key: Some((key, writes)), ..answer }
}
