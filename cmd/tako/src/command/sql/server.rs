//! The shell's requests to a node or proxy. They block, and Ctrl-C ends them.

use std::{cell::RefCell, error::Error, time::Duration};

use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{Method, RequestBuilder, Response};
use serde_json::{Value, json};
use tako_segments::literal_prefix;
use tako_types::ErrorKind;
use tokio::{
    runtime::{Builder, Runtime},
    signal::unix::{Signal, SignalKind, signal},
    time::timeout,
};

use super::{SqlArgs, render::printable};
use crate::{failure::Failure, http::Http};

/// Longest silence of the server. It is above the time that any request may take there.
const SILENCE: Duration = Duration::from_secs(660);

/// The segments that the shell is connected to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Connected {
    Named(Vec<String>),
    /// A pattern, and the ids that matched at the time of CONNECT. A query also covers newer ones.
    Matching(String, Vec<String>),
}

impl Connected {
    pub(super) fn ids(&self) -> &[String] {
        let (Self::Named(ids) | Self::Matching(_, ids)) = self;
        ids
    }
}

pub(super) struct Server {
    runtime: Runtime,
    http: Http,
    url: String,
    is_verbose: bool,
    /// `None` in a script, where Ctrl-C ends the process.
    interrupts: RefCell<Option<Signal>>,
}

/// Escapes a text for an address.
pub(super) fn escaped(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

impl Server {
    pub(super) fn new(args: &SqlArgs, is_interactive: bool) -> Result<Self, Failure> {
        let failed = |error| Failure::unavailable(format!("cannot start the shell: {error}"));
        // Its thread closes the connection of an interrupted request, while the shell waits for a key.
        let runtime =
            Builder::new_multi_thread().worker_threads(1).enable_all().build().map_err(failed)?;
        let _inside = runtime.enter();
        let http = Http::new(&args.ask)?;
        let given = args.url.trim().trim_end_matches('/');
        let url = match given.split_once("://") {
            None => http.url(given),
            Some(("http" | "https", _)) => given.to_owned(),
            Some(("rethinkdb", rest)) => {
                let url = http.url(format_args!(
                    "{}:8080",
                    rest.split(['/', ':', ',']).next().unwrap_or(rest)
                ));
                eprintln!("Tako has no RethinkDB registry, so the shell uses {url}");
                url
            }
            Some(_) => {
                return Err(Failure::invalid(format!(
                    "{given} is no HTTP address; use http://HOST:PORT"
                )));
            }
        };
        let interrupts = is_interactive.then(|| signal(SignalKind::interrupt())).transpose();
        let interrupts = interrupts.map_err(failed)?.into();
        Ok(Self { runtime, http, url, is_verbose: args.verbose, interrupts })
    }

    /// Forgets a Ctrl-C that came while no request ran.
    pub(super) fn forget_interrupts(&self) {
        let _ = self.wait(async { Ok(()) });
    }

    fn wait<T>(&self, work: impl Future<Output = reqwest::Result<T>>) -> Result<T, Failure> {
        let mut interrupts = self.interrupts.borrow_mut();
        let interrupts = interrupts.as_mut();
        let done = self.runtime.block_on(async {
            tokio::select! {
                biased;
                Some(()) = async { interrupts?.recv().await } => Err(Failure::new(ErrorKind::Closed, "interrupted")),
                done = timeout(SILENCE, work) => {
                    done.map_err(|_| Failure::new(ErrorKind::Deadline, format!("{} does not answer", self.url)))
                }
            }
        });
        done?.map_err(|error| {
            let causes = std::iter::successors(Some(&error as &dyn Error), |&error| error.source());
            let (url, cause) =
                (&self.url, causes.last().map(ToString::to_string).unwrap_or_default());
            match error.is_connect() || error.is_builder() {
                true => Failure::unavailable(format!(
                    "cannot reach {url}: {cause}; name a node or proxy with --url"
                )),
                false => Failure::new(
                    ErrorKind::Closed,
                    format!("the connection to {url} broke: {cause}"),
                ),
            }
        })
    }

    pub(super) fn request(&self, method: Method, path: &str) -> RequestBuilder {
        if self.is_verbose {
            eprintln!("{method} {}{path}", self.url);
        }
        self.http.at(method, format!("{}{path}", self.url))
    }

    /// A request for a query that only reads, in the format `stream`. `options` are empty, or begin with `&`.
    pub(super) fn query(
        &self,
        (connected, options): (&Connected, &str),
        sql: &str,
        reduce: Option<&str>,
    ) -> RequestBuilder {
        let (segments, pattern) = match connected {
            Connected::Named(ids) => (Some(ids), String::new()),
            Connected::Matching(pattern, _) => (None, format!("&match={}", escaped(pattern))),
        };
        let body = json!({ "sql": sql, "reduce": reduce, "segments": segments });
        self.request(Method::POST, &format!("/sql/?format=stream&timeout=1h{pattern}{options}"))
            .body(body.to_string())
    }

    /// Sends a request. Any answer but a success is an error.
    pub(super) fn send(&self, request: RequestBuilder) -> Result<Response, Failure> {
        let response = self.wait(async { request.send().await })?;
        let status = response.status();
        let kind = match status.as_u16() {
            200..300 => return Ok(response),
            404 => ErrorKind::NotFound,
            409 | 412 => ErrorKind::Conflict,
            429 => ErrorKind::Busy,
            400..500 => ErrorKind::Invalid,
            504 => ErrorKind::Deadline,
            502 | 503 => ErrorKind::Unavailable,
            _ => ErrorKind::Internal,
        };
        let problem: Value =
            serde_json::from_slice(&self.wait(response.bytes())?).unwrap_or_default();
        Err(Failure::new(
            kind,
            match problem["detail"].as_str() {
                _ if status == 401 => {
                    "the server needs a valid token; give it by --token-file or TAKO_TOKEN"
                        .to_owned()
                }
                Some(detail) => printable(detail),
                None => format!("{} answered {status}", self.url),
            },
        ))
    }

    /// The next piece of an answer.
    pub(super) fn piece(&self, response: &mut Response) -> Result<Option<Bytes>, Failure> {
        self.wait(response.chunk())
    }

    /// The whole answer to a request without a body.
    pub(super) fn text(&self, method: Method, path: &str) -> Result<String, Failure> {
        self.wait(self.send(self.request(method, path))?.text())
    }

    /// Passes each line of an answer on as it comes, until `take` returns `false`.
    pub(super) fn lines(
        &self,
        request: RequestBuilder,
        take: &mut dyn FnMut(&str) -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        let (mut response, mut held) = (self.send(request)?, Vec::new());
        while let Some(piece) = self.piece(&mut response)? {
            let end = piece.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
            if 0 < end {
                held.extend_from_slice(&piece[..end]);
                for line in String::from_utf8_lossy(&held).lines() {
                    if !take(line)? {
                        return Ok(());
                    }
                }
                held.clear();
            }
            held.extend_from_slice(&piece[end..]);
        }
        Ok(())
    }

    /// The ids that match a pattern, among the first `limit` that may.
    pub(super) fn segments(&self, pattern: &str, limit: u32) -> Result<Vec<String>, Failure> {
        let regex =
            regex::Regex::new(pattern).map_err(|error| Failure::invalid(error.to_string()))?;
        self.segments_where(literal_prefix(pattern), limit, &|id| regex.is_match(id))
    }

    /// The ids that `is_wanted` accepts, among the first `limit` with a prefix.
    pub(super) fn segments_where(
        &self,
        prefix: &str,
        limit: u32,
        is_wanted: &dyn Fn(&str) -> bool,
    ) -> Result<Vec<String>, Failure> {
        let path = format!("/segments/?format=ndjson&limit={limit}&prefix={}", escaped(prefix));
        let mut ids = Vec::new();
        self.lines(self.request(Method::GET, &path), &mut |line| {
            ids.extend(
                document(line)?["key"].as_str().filter(|id| is_wanted(id)).map(str::to_owned),
            );
            Ok(true)
        })?;
        Ok(ids)
    }
}

/// Reads JSON of the server. It is an error if it has the field `error`.
pub(super) fn document(text: &str) -> Result<Value, Failure> {
    let value: Value = text.parse().map_err(|error| unreadable(&error))?;
    match value["error"].as_str() {
        Some(error) => Err(Failure::new(ErrorKind::Internal, printable(error))),
        None => Ok(value),
    }
}

pub(super) fn unreadable(error: &serde_json::Error) -> Failure {
    Failure::unavailable(format!("the answer is not Tako's ({error}); check --url"))
}
