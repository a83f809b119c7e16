//! The nodes or the proxy that a command of `tako ctl` asks: the one of `--url`, or else those of the configuration.
//!
//! They are tried in turn, as long as that cannot carry a write out twice.

use std::{cell::Cell, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use clap::Args;
use tako_types::{ClusterId, ErrorKind};
use tako_undo::{Server, TOKEN_ADVICE, UndoError};

use crate::{
    command::{
        coordinators::{CommonArgs, Coordinators, CoordinatorsArgs, View},
        output::Output,
    },
    failure::Failure,
    http::{Answer, Http, HttpError, Method, Refusal, Request, StatusCode},
};

/// Longer than a request for values may take at a node.
const DEADLINE: Duration = Duration::from_secs(60);
/// Time for the restore of a segment, which copies it.
const COPY_DEADLINE: Duration = Duration::from_secs(3_600);

/// The server to ask.
#[derive(Debug, Args)]
pub(super) struct AtUrl {
    /// URL of a node or proxy to ask, instead of any node of the configuration
    #[arg(short, long, value_name = "URL", env = crate::given::URL)]
    url: Option<String>,
    #[command(flatten)]
    coordinators: CoordinatorsArgs,
    /// The only cluster whose servers may answer.
    #[arg(skip)]
    cluster: Option<ClusterId>,
}

/// The servers that [`AtUrl`] stood for when they were looked up.
pub(super) struct Servers {
    http: Http,
    urls: Vec<String>,
    /// The one that has answered last.
    first: Cell<usize>,
}

/// Why one server gave no result.
enum Miss {
    /// The next server may be asked. The text says why this one failed.
    TryNext(String),
    Final(Failure),
}

impl AtUrl {
    pub(super) fn new(url: Option<String>, coordinators: CoordinatorsArgs) -> Self {
        Self { url, coordinators, cluster: None }
    }

    /// Refuses the servers of other clusters.
    pub(super) fn of_cluster(self, cluster: Option<ClusterId>) -> Self {
        Self { cluster, ..self }
    }

    /// Returns the coordinators and the configuration in force.
    pub(super) async fn look(&self) -> Result<(Coordinators, View), Failure> {
        CommonArgs { coordinators: self.coordinators.clone(), output: Output::Text }.look().await
    }

    /// Returns the body of the answer to a GET.
    pub(super) async fn get(&self, path: &str) -> Result<Bytes, Failure> {
        body_of(self.ask(Method::GET, path, |request| request).await?).await
    }

    /// Looks the servers up, and sends one request. Any answer but a success is an error.
    pub(super) async fn ask(
        &self,
        method: Method,
        path: &str,
        with: impl Fn(Request) -> Request,
    ) -> Result<Answer, Failure> {
        let servers = self.servers().await?;
        let ask = async |url: &str| {
            let request = servers.http.at(method.clone(), format!("{url}/{path}"));
            with(request.timeout(DEADLINE)).send().await.map_err(|error| miss(url, error))
        };
        servers.in_turn(ask).await
    }

    /// The URL of a server, if all that answer a GET of this path belong to another cluster.
    pub(super) async fn foreign_url(&self, path: &str) -> Result<Option<String>, Failure> {
        let (Servers { http, urls, .. }, mut foreign) = (self.servers().await?, None);
        for url in urls {
            let request = http.at(Method::GET, format!("{url}/{path}")).timeout(DEADLINE);
            match request.send_for_any_status().await.map(|answer| answer.status()) {
                Ok(StatusCode::MISDIRECTED_REQUEST) => foreign = foreign.or(Some(url)),
                Ok(_) => return Ok(None),
                // The request that follows reports this.
                Err(_) => {}
            }
        }
        Ok(foreign)
    }

    /// Looks the servers up once, for many requests.
    pub(super) async fn servers(&self) -> Result<Servers, Failure> {
        let http = Http::new(&self.coordinators.ask)?;
        let (urls, cluster) = self.urls(&http).await?;
        Ok(Servers { http: http.of_cluster(self.cluster.or(cluster)), urls, first: Cell::new(0) })
    }

    /// The servers to try, and their cluster if they come from its configuration.
    async fn urls(&self, http: &Http) -> Result<(Vec<String>, Option<ClusterId>), Failure> {
        if let Some(url) = self.url.as_ref().filter(|url| !url.trim().is_empty()) {
            return Ok((vec![http.base_url(url)], None));
        }
        let (_, view) = self.look().await?;
        let active = view.published.config.active_deployment();
        let addresses = active.nodes().filter_map(|node| node.http_address());
        Ok((addresses.map(|address| http.url(address)).collect(), view.published.cluster_id()))
    }
}

/// Reads the body of an answer of [`AtUrl::ask`].
pub(super) async fn body_of(answer: Answer) -> Result<Bytes, Failure> {
    answer.bytes().await.map_err(|error| Failure::unavailable(error.to_string()))
}

/// The command's reaction when [`AtUrl::ask`] fails at one server.
fn miss(url: &str, error: HttpError) -> Miss {
    let refusal = match error {
        HttpError::Refused(refusal) => refusal,
        // A server that refuses an upload may close the connection before its explanation is read.
        HttpError::Cut { status, .. } => Refusal::of_status(status),
        HttpError::Unreachable(cause) => return Miss::TryNext(format!("{url}: {cause}")),
        HttpError::Malformed(cause) | HttpError::Unanswered(cause) => {
            return Miss::Final(Failure::unavailable(format!(
                "{url}: {cause}; it is unknown if a write was made; read the key before you continue"
            )));
        }
    };
    let text = format!("{url}: {refusal}");
    let kind = match refusal.status {
        StatusCode::MISDIRECTED_REQUEST => return Miss::TryNext(text),
        StatusCode::UNAUTHORIZED => {
            return Miss::Final(Failure::invalid(format!("{text}; {TOKEN_ADVICE}")));
        }
        StatusCode::NOT_FOUND => ErrorKind::NotFound,
        StatusCode::SERVICE_UNAVAILABLE => ErrorKind::Unavailable,
        status if status.is_client_error() => ErrorKind::Invalid,
        _ => ErrorKind::Internal,
    };
    Miss::Final(Failure::new(kind, text))
}

impl Servers {
    /// Calls `ask` with the URL of one server after the other, until one has a result or a final failure.
    async fn in_turn<T>(&self, ask: impl AsyncFn(&str) -> Result<T, Miss>) -> Result<T, Failure> {
        let (count, mut troubles) = (self.urls.len(), Vec::new());
        for at in (self.first.get()..).take(count).map(|at| at % count) {
            match ask(&self.urls[at]).await {
                Ok(result) => {
                    self.first.set(at);
                    return Ok(result);
                }
                Err(Miss::TryNext(trouble)) => troubles.push(trouble),
                Err(Miss::Final(failure)) => return Err(failure),
            }
        }
        if troubles.is_empty() {
            return Err(Failure::unavailable("no node has an HTTP port; give --url of a proxy"));
        }
        Err(Failure::unavailable(troubles.join("; ")))
    }

    /// Sends a request of a revert to one server. The revert reads refusals itself.
    async fn pass_on(&self, url: &str, request: &hyper::Request<Bytes>) -> Result<Answer, Miss> {
        let (method, uri) = (request.method(), request.uri());
        let copies = method == Method::POST && uri.path().starts_with("/segments/");
        let sent = self
            .http
            .at(method.clone(), format!("{url}{uri}"))
            .timeout(if copies { COPY_DEADLINE } else { DEADLINE })
            .headers(request.headers().clone())
            .body(request.body().clone());
        match sent.send_for_any_status().await {
            Ok(answer) if answer.status() == StatusCode::MISDIRECTED_REQUEST => Err(Miss::TryNext(
                format!("{url}: this server belongs to another cluster than the store"),
            )),
            Ok(answer) => Ok(answer),
            // The request did not reach this server, or changes nothing.
            Err(error) if matches!(error, HttpError::Unreachable(_)) || method == Method::GET => {
                Err(Miss::TryNext(format!("{url}: {error}")))
            }
            Err(error) => Err(Miss::Final(Failure::unavailable(format!("{url}: {error}")))),
        }
    }
}

impl From<UndoError> for Failure {
    fn from(error: UndoError) -> Self {
        Self::new(error.kind(), error.to_string())
    }
}

#[async_trait(?Send)]
impl Server for Servers {
    async fn send(
        &self,
        request: hyper::Request<Bytes>,
    ) -> Result<hyper::Response<Bytes>, UndoError> {
        let unavailable = |text: String| UndoError::new(ErrorKind::Unavailable, text);
        let ask = async |url: &str| Ok((url.to_owned(), self.pass_on(url, &request).await?));
        let (url, answer) =
            self.in_turn(ask).await.map_err(|failure| unavailable(failure.to_string()))?;
        let (status, headers) = (answer.status(), answer.headers().clone());
        let body = answer.bytes().await.map_err(|error| unavailable(format!("{url}: {error}")))?;
        let mut whole = hyper::Response::new(body);
        (*whole.status_mut(), *whole.headers_mut()) = (status, headers);
        Ok(whole)
    }
}
