//! The nodes or the proxy that a command of `tako ctl` asks: the one of `--url`, or else those of the configuration.
//!
//! They are tried in turn, as long as that cannot carry a write out twice.

use std::{cell::Cell, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use clap::Args;
use tako_types::{ClusterId, ErrorKind};
use tako_undo::{Server, TOKEN_ADVICE, UndoError, is_repeatable};

use crate::{
    command::{
        coordinators::{CommonArgs, Coordinators, CoordinatorsArgs, View},
        output::Output,
    },
    failure::Failure,
    http::{Answer, Http, HttpError, Method, Refusal, Request, StatusCode},
};

/// The failure of a command that needs a node, while the cluster has none.
pub(super) const ASLEEP: &str = "the cluster sleeps; wake it with tako node --join";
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
    /// True if there are none because the cluster sleeps.
    is_asleep: bool,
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
        let first = Cell::new(0);
        if let Some(url) = self.url.as_ref().filter(|url| !url.trim().is_empty()) {
            let urls = vec![http.base_url(url)];
            return Ok(Servers {
                http: http.of_cluster(self.cluster),
                urls,
                is_asleep: false,
                first,
            });
        }
        let (_, View { published, .. }) = self.look().await?;
        let is_asleep = published.is_asleep();
        let nodes = published.config.active_deployment().nodes().filter(|_| !is_asleep);
        let urls = nodes.filter_map(|node| Some(http.url(node.http_address()?))).collect();
        let http = http.of_cluster(self.cluster.or(published.cluster_id()));
        Ok(Servers { http, urls, is_asleep, first })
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
        if self.is_asleep {
            return Err(Failure::unavailable(ASLEEP));
        } else if troubles.is_empty() {
            return Err(Failure::unavailable("no node has an HTTP port; give --url of a proxy"));
        }
        Err(Failure::unavailable(troubles.join("; ")))
    }

    /// Sends a request of a revert to one server. The revert reads refusals itself.
    async fn pass_on(
        &self,
        url: &str,
        request: &hyper::Request<Bytes>,
    ) -> Result<hyper::Response<Bytes>, Miss> {
        let (method, uri) = (request.method(), request.uri());
        let copies = method == Method::POST && uri.path().starts_with("/segments/");
        let sent = self
            .http
            .at(method.clone(), format!("{url}{uri}"))
            .timeout(if copies { COPY_DEADLINE } else { DEADLINE })
            .headers(request.headers().clone())
            .body(request.body().clone());
        let miss = |error: HttpError| {
            let text = format!("{url}: {error}");
            match matches!(error, HttpError::Unreachable(_)) || is_repeatable(request) {
                true => Miss::TryNext(text),
                false => Miss::Final(Failure::unavailable(text)),
            }
        };
        let answer = sent.send_for_any_status().await.map_err(miss)?;
        let (status, headers) = (answer.status(), answer.headers().clone());
        if status == StatusCode::MISDIRECTED_REQUEST {
            let text = format!("{url}: this server belongs to another cluster than the store");
            return Err(Miss::TryNext(text));
        }
        let mut whole = hyper::Response::new(answer.bytes().await.map_err(miss)?);
        (*whole.status_mut(), *whole.headers_mut()) = (status, headers);
        Ok(whole)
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
        let answer = self.in_turn(async |url: &str| self.pass_on(url, &request).await).await;
        answer.map_err(|failure| UndoError::new(ErrorKind::Unavailable, failure.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
        net::TcpListener,
    };

    use super::*;
    use crate::security::{AskArgs, TlsArgs};

    const WHOLE: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";

    /// The URL of a server that sends these bytes, and closes the connection.
    async fn server(answer: &'static str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("its address"));
        tokio::spawn(async move {
            let mut lines = BufReader::new(listener.accept().await.expect("a client").0).lines();
            while lines.next_line().await.expect("a request").is_some_and(|it| !it.is_empty()) {}
            lines.into_inner().write_all(answer.as_bytes()).await.expect("sent");
        });
        url
    }

    #[tokio::test]
    async fn a_revert_goes_on_at_the_next_node_unless_it_could_restore_a_database_twice() {
        // Another test may have installed it.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let ask = AskArgs { tls: TlsArgs { tls: None }, token_file: None };
        for last_words in ["", &WHOLE[..WHOLE.len() - 1]] {
            for (path, goes_on) in [("/batch", true), ("/segments/shop?restore", false)] {
                let servers = Servers {
                    http: Http::new(&ask).expect("a client"),
                    urls: vec![server(last_words).await, server(WHOLE).await],
                    is_asleep: false,
                    first: Cell::new(0),
                };
                let request = hyper::Request::post(path).body(Bytes::new()).expect("a request");
                assert_eq!(servers.send(request).await.is_ok(), goes_on, "{path} {last_words:?}");
            }
        }
    }
}
