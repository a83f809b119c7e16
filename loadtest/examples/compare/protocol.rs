//! Requests in each protocol, their expected answers, and a connection that exchanges them.
//!
//! Answers in memcached's text protocol and in Redis's protocol (RESP 2) are known to the last byte. Over
//! HTTP the heads vary, so only the status and the body are checked. etcd: `etcd.rs`.

use std::ops::Range;

use anyhow::{Context as _, bail, ensure};
use clap::ValueEnum;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::etcd::{Call, Etcd};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Protocol {
    Memcached,
    Redis,
    Etcd,
    /// `GET` and `PUT /values/<key>` of Tako.
    Http,
}

/// Requests that are sent together, and their expected answers in order.
#[derive(Debug, Default)]
pub(crate) struct Turn {
    send: Vec<u8>,
    answers: Vec<Answer>,
    /// Those for etcd.
    calls: Vec<Call>,
}

#[derive(Debug)]
enum Answer {
    /// Exactly these bytes.
    Bytes(Vec<u8>),
    /// A success over HTTP with exactly this body.
    Body(Vec<u8>),
    /// A line with a number.
    Number,
    /// Any success over HTTP.
    Success,
    /// Status 404 over HTTP.
    NotFound,
    /// A listing over HTTP with exactly these keys.
    Keys(Vec<String>),
}

impl Protocol {
    pub(crate) fn get(self, turn: &mut Turn, key: &str, value: &str) {
        let (send, answer) = match self {
            Self::Memcached => {
                let answer = format!("VALUE {key} 0 {}\r\n{value}\r\nEND\r\n", value.len());
                (format!("get {key}\r\n"), Answer::Bytes(answer.into()))
            }
            Self::Redis => {
                let answer = format!("${}\r\n{value}\r\n", value.len());
                (resp(&["GET", key]), Answer::Bytes(answer.into()))
            }
            Self::Etcd => return turn.calls.push(Call::Get(key.into(), Some(value.into()))),
            Self::Http => {
                let send = format!("GET /values/{key} HTTP/1.1\r\nhost: compare\r\n\r\n");
                (send, Answer::Body(value.into()))
            }
        };
        turn.add(&send, answer);
    }

    /// Gets a missing key.
    pub(crate) fn miss(self, turn: &mut Turn, key: &str) {
        let (send, answer) = match self {
            Self::Memcached => (format!("get {key}\r\n"), Answer::Bytes(b"END\r\n".into())),
            Self::Redis => (resp(&["GET", key]), Answer::Bytes(b"$-1\r\n".into())),
            Self::Etcd => return turn.calls.push(Call::Get(key.into(), None)),
            Self::Http => {
                let send = format!("GET /values/{key} HTTP/1.1\r\nhost: compare\r\n\r\n");
                (send, Answer::NotFound)
            }
        };
        turn.add(&send, answer);
    }

    pub(crate) fn set(self, turn: &mut Turn, key: &str, value: &str) {
        let (send, answer) = match self {
            Self::Memcached => {
                let send = format!("set {key} 0 0 {}\r\n{value}\r\n", value.len());
                (send, Answer::Bytes(b"STORED\r\n".into()))
            }
            Self::Redis => (resp(&["SET", key, value]), Answer::Bytes(b"+OK\r\n".into())),
            Self::Etcd => return turn.calls.push(Call::Put(key.into(), value.into())),
            Self::Http => {
                let bytes = value.len();
                let send = format!(
                    "PUT /values/{key} HTTP/1.1\r\nhost: compare\r\ncontent-length: {bytes}\r\n\r\n{value}"
                );
                (send, Answer::Success)
            }
        };
        turn.add(&send, answer);
    }

    /// Lists the keys after `after`. These are `keys`, with values of `bytes`.
    pub(crate) fn scan(self, turn: &mut Turn, after: &str, keys: Vec<String>, bytes: usize) {
        let limit = keys.len().max(1);
        let (send, answer) = match self {
            Self::Http => {
                let query = format!("after={after}&limit={limit}&format=ndjson");
                let send = format!("GET /values/?{query} HTTP/1.1\r\nhost: compare\r\n\r\n");
                (send, Answer::Keys(keys))
            }
            Self::Etcd => return turn.calls.push(Call::Scan(after.into(), keys)),
            // memcached has no such command; only `rocksdb.cc` understands it.
            _ => {
                let rows: String = keys.iter().map(|key| format!("{key} {bytes}\r\n")).collect();
                (format!("scan {after} {limit}\r\n"), Answer::Bytes((rows + "END\r\n").into()))
            }
        };
        turn.add(&send, answer);
    }

    /// Deletes an existing key.
    pub(crate) fn delete(self, turn: &mut Turn, key: &str) {
        let (send, answer) = match self {
            Self::Memcached => (format!("delete {key}\r\n"), Answer::Bytes(b"DELETED\r\n".into())),
            Self::Redis => (resp(&["DEL", key]), Answer::Bytes(b":1\r\n".into())),
            Self::Etcd => return turn.calls.push(Call::Delete(key.into())),
            Self::Http => {
                let send = format!("DELETE /values/{key} HTTP/1.1\r\nhost: compare\r\n\r\n");
                (send, Answer::Success)
            }
        };
        turn.add(&send, answer);
    }
}

/// Encodes a Redis command.
fn resp(words: &[&str]) -> String {
    let words = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len()));
    format!("*{}\r\n{}", words.len(), words.collect::<String>())
}

impl Turn {
    /// Adds one to a number, in memcached's protocol.
    pub(crate) fn incr(&mut self, key: &str) {
        self.add(&format!("incr {key} 1\r\n"), Answer::Number);
    }

    fn add(&mut self, send: &str, answer: Answer) {
        self.send.extend_from_slice(send.as_bytes());
        match (self.answers.last_mut(), answer) {
            // Merges consecutive answers, so that one comparison checks all of them.
            (Some(Answer::Bytes(all)), Answer::Bytes(next)) => all.extend_from_slice(&next),
            (_, answer) => self.answers.push(answer),
        }
    }
}

/// One client of a server.
pub(crate) enum Client {
    Text(Connection),
    Etcd(Etcd),
}

impl Client {
    /// Connects `count` clients, evenly to all addresses.
    pub(crate) async fn all(
        protocol: Protocol,
        addresses: &[String],
        count: usize,
    ) -> anyhow::Result<Vec<Self>> {
        let mut all = Vec::new();
        for (n, address) in addresses.iter().cycle().take(count).enumerate() {
            all.push(match all.get(n % addresses.len()) {
                Some(Self::Etcd(shared)) => Self::Etcd(shared.clone()),
                _ if protocol == Protocol::Etcd => Self::Etcd(Etcd::connect(address).await?),
                _ => Self::Text(Connection::connect(address).await?),
            });
        }
        Ok(all)
    }

    /// Sends the requests of a turn and checks all answers.
    pub(crate) async fn exchange(&mut self, turn: &Turn) -> anyhow::Result<()> {
        match self {
            Self::Text(connection) => connection.exchange(turn).await,
            Self::Etcd(etcd) => {
                for call in &turn.calls {
                    etcd.check(call).await?;
                }
                Ok(())
            }
        }
    }

    /// Writes a value if the key has this version, over HTTP or to etcd. Returns the new version.
    pub(crate) async fn swap(
        &mut self,
        key: &str,
        value: &str,
        version: Option<&str>,
    ) -> anyhow::Result<String> {
        match self {
            Self::Text(connection) => connection.swap(key, value, version).await,
            Self::Etcd(etcd) => {
                Ok(etcd.put(key, value, version.map(str::parse).transpose()?).await?.to_string())
            }
        }
    }
}

/// A connection in one of the protocols of text.
pub(crate) struct Connection {
    stream: TcpStream,
    /// Received bytes that have not been checked yet.
    room: Vec<u8>,
}

impl Connection {
    async fn connect(address: &str) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(address).await.with_context(|| address.to_owned())?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, room: Vec::new() })
    }

    async fn swap(&mut self, key: &str, value: &str, etag: Option<&str>) -> anyhow::Result<String> {
        let condition = etag.map(|etag| format!("if-match: {etag}\r\n")).unwrap_or_default();
        let bytes = value.len();
        let send = format!(
            "PUT /values/{key} HTTP/1.1\r\nhost: compare\r\n{condition}content-length: {bytes}\r\n\r\n{value}"
        );
        self.stream.write_all(send.as_bytes()).await?;
        let (head, whole) = self.http(200..300).await?;
        let mut lines =
            std::str::from_utf8(&self.room[..head])?.lines().filter_map(|it| it.split_once(": "));
        let (_, etag) =
            lines.find(|(name, _)| name.eq_ignore_ascii_case("etag")).context("no ETag")?;
        let etag = etag.to_owned();
        self.drop_front(whole);
        Ok(etag)
    }

    async fn exchange(&mut self, turn: &Turn) -> anyhow::Result<()> {
        self.stream.write_all(&turn.send).await?;
        for answer in &turn.answers {
            let right = match answer {
                Answer::Bytes(expected) => {
                    while self.room.len() < expected.len() && self.is_as_far(expected) {
                        self.receive().await?;
                    }
                    self.is_as_far(expected) && self.drop_front(expected.len())
                }
                Answer::NotFound => {
                    let (_, whole) = self.http(404..405).await?;
                    self.drop_front(whole)
                }
                Answer::Body(expected) => {
                    let (head, whole) = self.http(200..300).await?;
                    self.room[head..whole] == **expected && self.drop_front(whole)
                }
                Answer::Keys(expected) => {
                    let (head, whole) = self.http(200..300).await?;
                    let body = &self.room[head..whole];
                    // A short listing has no chunks.
                    let keys = match body.first() {
                        Some(b'{') => keys_of(body)?,
                        _ => keys_of(&unchunked(body)?)?,
                    };
                    keys == *expected && self.drop_front(whole)
                }
                Answer::Success => {
                    let (_, whole) = self.http(200..300).await?;
                    self.drop_front(whole)
                }
                Answer::Number => loop {
                    if let Some(end) = self.room.iter().position(|byte| *byte == b'\n') {
                        break self.room[0].is_ascii_digit() && self.drop_front(end + 1);
                    }
                    self.receive().await?;
                },
            };
            ensure!(
                right,
                "unexpected answer: {}",
                String::from_utf8_lossy(&self.room[..self.room.len().min(200)])
            );
        }
        Ok(())
    }

    /// True if the bytes received so far match `expected`.
    fn is_as_far(&self, expected: &[u8]) -> bool {
        let bytes = self.room.len().min(expected.len());
        self.room[..bytes] == expected[..bytes]
    }

    fn drop_front(&mut self, bytes: usize) -> bool {
        self.room.drain(..bytes);
        true
    }

    async fn receive(&mut self) -> anyhow::Result<()> {
        ensure!(self.stream.read_buf(&mut self.room).await? != 0, "the connection ended");
        Ok(())
    }

    /// Receives one HTTP answer with an accepted status. Returns the start and the end of its body.
    async fn http(&mut self, good: Range<u16>) -> anyhow::Result<(usize, usize)> {
        loop {
            if let Some((head, whole)) = measure(&self.room, &good)?
                && whole <= self.room.len()
            {
                return Ok((head, whole));
            }
            self.receive().await?;
        }
    }
}

/// Keys of a listing in lines. The last line has no key.
fn keys_of(lines: &[u8]) -> anyhow::Result<Vec<String>> {
    let lines = serde_json::Deserializer::from_slice(lines).into_iter::<serde_json::Value>();
    let mut keys = Vec::new();
    for line in lines {
        keys.extend(line?.get("key").and_then(|key| key.as_str()).map(str::to_owned));
    }
    Ok(keys)
}

/// Total length of all chunks; `None` until all have arrived.
fn measure_chunks(input: &[u8]) -> anyhow::Result<Option<usize>> {
    let mut at = 0;
    loop {
        let size = httparse::parse_chunk_size(&input[at..]).ok().context("no chunk")?;
        let httparse::Status::Complete((line, bytes)) = size else { return Ok(None) };
        at += line + usize::try_from(bytes)? + 2;
        if input.len() < at {
            return Ok(None);
        }
        if bytes == 0 {
            return Ok(Some(at));
        }
    }
}

/// Joins the chunks of a body.
fn unchunked(mut input: &[u8]) -> anyhow::Result<Vec<u8>> {
    let mut body = Vec::new();
    while let Ok(httparse::Status::Complete((line, bytes))) = httparse::parse_chunk_size(input) {
        let end = line + usize::try_from(bytes)?;
        body.extend_from_slice(input.get(line..end).context("a chunk that ends early")?);
        input = input.get(end + 2..).unwrap_or_default();
    }
    Ok(body)
}

/// Length of the head, and of the whole answer; `None` until the answer can be measured.
fn measure(input: &[u8], good: &Range<u16>) -> anyhow::Result<Option<(usize, usize)>> {
    let mut headers = [httparse::EMPTY_HEADER; 32];
    let mut response = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(head) = response.parse(input)? else { return Ok(None) };
    if !response.code.is_some_and(|code| good.contains(&code)) {
        let shown = &input[..input.len().min(300)];
        bail!("refused: {}", String::from_utf8_lossy(shown));
    }
    let length = response.headers.iter().find(|it| it.name.eq_ignore_ascii_case("content-length"));
    let length = match (length, response.code) {
        (Some(length), _) => std::str::from_utf8(length.value)?.trim().parse::<usize>()?,
        (None, Some(204)) => 0,
        (None, _) => match measure_chunks(&input[head..])? {
            Some(length) => length,
            None => return Ok(None),
        },
    };
    Ok(Some((head, head + length)))
}
