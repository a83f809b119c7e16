//! One request and its answer. Each wait has a limit.

use std::{error::Error, fs::File, io, iter, sync::atomic::Ordering::Relaxed, time::Duration};

use bytes::Bytes;
use futures::TryStreamExt as _;
use http_body_util::{BodyExt as _, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    Method, Response,
    body::{Frame, Incoming},
    http::request::Builder,
};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tako_types::{ErrorKind, limits::VALUE_BYTES_MAX_LIMIT};
use tokio_util::io::ReaderStream;

use super::Server;
use crate::error::{DataError, Result};

pub(super) type Body = UnsyncBoxBody<Bytes, io::Error>;

/// Longest silence of the server, for most requests and for those that copy a database.
const SILENCE: Duration = Duration::from_secs(60);
const SILENCE_LONG: Duration = Duration::from_secs(3_600);
/// The slowest upload that servers accept.
const BYTES_PER_SECOND_MIN: u64 = 16 << 10;
const PIECE_BYTES: usize = 256 << 10;

#[must_use]
pub(crate) struct Request<'a> {
    server: &'a Server,
    head: Builder,
    body: Body,
    silence: Duration,
}

/// An answer whose body is not read yet.
pub(crate) struct Answer<'a> {
    server: &'a Server,
    response: Response<Incoming>,
}

impl<'a> Request<'a> {
    pub(super) fn new(server: &'a Server, method: Method, path: &str) -> Self {
        let mut head = Builder::new().method(method).uri(format!("{}{path}", server.url));
        if let Some(token) = &server.authorization {
            head = head.header("authorization", token);
        }
        Self { server, head, body: Body::default(), silence: SILENCE }
    }

    /// Adds a header, if it has a value.
    pub(crate) fn header(self, name: &str, value: Option<impl ToString>) -> Self {
        match value {
            Some(value) => Self { head: self.head.header(name, value.to_string()), ..self },
            None => self,
        }
    }

    /// Adds the condition that the subject has a version. The version may have the quotes of an ETag.
    pub(crate) fn if_match(self, version: Option<&str>) -> Self {
        let tag = |it: &str| if it == "*" { it.to_owned() } else { format!("\"{it}\"") };
        self.header("if-match", version.map(|it| tag(it.trim().trim_matches('"'))))
    }

    pub(crate) fn if_absent(self, applies: bool) -> Self {
        self.header("if-none-match", applies.then_some("*"))
    }

    /// Gives the server the time to copy a database.
    pub(crate) fn slow(self) -> Self {
        Self { silence: self.silence + SILENCE_LONG, ..self }
    }

    pub(crate) fn body(self, bytes: Bytes) -> Self {
        let length = bytes.len() as u64;
        self.with_body(Full::new(bytes).map_err(io::Error::other).boxed_unsync(), length)
    }

    /// Sends a file as it is read.
    pub(crate) fn file(self, file: File, length: u64) -> Self {
        let pieces = ReaderStream::with_capacity(tokio::fs::File::from_std(file), PIECE_BYTES);
        self.with_body(StreamBody::new(pieces.map_ok(Frame::data)).boxed_unsync(), length)
    }

    fn with_body(self, body: Body, length: u64) -> Self {
        let silence = self.silence + Duration::from_secs(length / BYTES_PER_SECOND_MIN);
        Self { body, silence, ..self }.header("content-length", Some(length))
    }

    /// Sends it. Any answer but a success is an error.
    pub(crate) fn send(self) -> Result<Answer<'a>> {
        self.send_with(|error| error)
    }

    /// Sends a write that must not be repeated blindly. The error says if it may have happened.
    pub(crate) fn send_once(self) -> Result<Answer<'a>> {
        self.send_with(|error| match error.is_transient() && error.status != Some(429) {
            true => error.and("the change may have been made, so check before you repeat it"),
            false => error,
        })
    }

    /// `if_sent` completes the error of a request that may have arrived.
    fn send_with(self, if_sent: fn(DataError) -> DataError) -> Result<Answer<'a>> {
        let Self { server, head, body, silence } = self;
        let request = head.body(body).map_err(|error| {
            DataError::invalid(format!(
                "an argument is too long or has control characters: {error}"
            ))
        })?;
        let sent = wait(server, silence, server.client.request(request)).map_err(if_sent)?;
        let response = sent.map_err(|error| match error.is_connect() {
            true => unreachable(server, &error),
            false => if_sent(broken(server, &error)),
        })?;
        server.has_answered.store(true, Relaxed);
        let answer = Answer { server, response };
        if answer.response.status().is_success() {
            Ok(answer)
        } else {
            Err(if_sent(answer.refusal()))
        }
    }
}

impl Answer<'_> {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.response.headers().get(name)?.to_str().ok()
    }

    /// The version of the value or database, and its time in microseconds.
    pub(crate) fn version(&self) -> Result<(String, u64)> {
        let version = self.header("etag").map(|it| it.trim_start_matches("W/").trim_matches('"'));
        let micros = self.header("x-timestamp").and_then(|it| it.parse().ok());
        version
            .map(str::to_owned)
            .zip(micros)
            .ok_or_else(|| DataError::foreign("it has no version"))
    }

    /// True if a write lost against a newer version.
    pub(crate) fn is_superseded(&self) -> bool {
        self.header("x-tako-superseded").is_some()
    }

    /// The next piece of the body; `None` after the last.
    pub(crate) fn piece(&mut self) -> Result<Option<Bytes>> {
        let frame = wait(self.server, SILENCE, self.response.body_mut().frame())?.transpose();
        let frame = frame.map_err(|error| broken(self.server, &error))?;
        Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
    }

    /// The whole body. One that is longer than any value counts as the status 413.
    pub(crate) fn bytes(&mut self) -> Result<Vec<u8>> {
        let announced = self.header("content-length").and_then(|it| it.parse().ok());
        let mut all = Vec::with_capacity(announced.unwrap_or(0).min(VALUE_BYTES_MAX_LIMIT));
        while let Some(piece) = self.piece()? {
            if VALUE_BYTES_MAX_LIMIT < all.len() + piece.len() {
                return Err(DataError::refused(413, "the answer is too long; check --url"));
            }
            all.extend_from_slice(&piece);
        }
        Ok(all)
    }

    pub(crate) fn json<T: DeserializeOwned>(mut self) -> Result<T> {
        serde_json::from_slice(&self.bytes()?).map_err(DataError::foreign)
    }

    fn refusal(self) -> DataError {
        let (status, server, url) = (self.response.status(), self.server, &self.server.url);
        let problem: Value = self.json().unwrap_or_default();
        match (problem["detail"].as_str().or(problem["title"].as_str()), status.as_u16()) {
            // This 404 says nothing about a value or a database.
            (Some(detail), 404) if detail.contains("is unknown at this port") => {
                DataError::invalid(format!(
                    "{url} serves no data; check the port and the path of --url"
                ))
            }
            (Some(detail), 403)
                if detail.contains("for other keys")
                    && let Some(prefixes) = server.token_prefixes() =>
            {
                DataError::refused(
                    403,
                    &format!("the token opens only keys that begin with {prefixes}"),
                )
            }
            (Some(detail), code) => {
                DataError::refused(code, &detail.replace("?history", "tako db history"))
            }
            (None, 300..=400 | 404 | 405 | 501) => DataError::foreign(status),
            (None, code) => DataError::refused(code, &format!("{url} answered {status}")),
        }
    }
}

fn wait<T>(server: &Server, limit: Duration, work: impl Future<Output = T>) -> Result<T> {
    let done = server.runtime.block_on(async { tokio::time::timeout(limit, work).await });
    done.map_err(|_| DataError::new(ErrorKind::Deadline, format!("{} does not answer", server.url)))
}

fn unreachable(server: &Server, error: &dyn Error) -> DataError {
    let cause = root_cause(error);
    let error = DataError::unavailable(format!("cannot reach {}: {cause}", server.url));
    match cause {
        _ if server.has_answered() => error,
        cause if cause.contains("UnknownIssuer") => {
            error.and("give the cluster's ca.pem with --tls")
        }
        cause if cause.contains("corrupt message") => error.and("if it has no TLS, write http://"),
        _ => error.and("name a running node or proxy with --url or TAKO_URL"),
    }
}

fn broken(server: &Server, error: &dyn Error) -> DataError {
    let text = format!("the connection to {} broke: {}", server.url, root_cause(error));
    match server.has_answered() || server.url.starts_with("https:") {
        true => DataError::unavailable(text),
        false => DataError::unavailable(text).and("if it uses TLS, write https:// or give --tls"),
    }
}

fn root_cause(error: &dyn Error) -> String {
    iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error).to_string()
}
