//! Sources of configurations: a file, or coordinators.
//!
//! A source only fetches and decodes. [`super::ConfigCell`] decides which configuration is adopted.

use std::{path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt, Collected, Full, Limited};
use hyper_util::rt::TokioIo;
use tako_flatbuf::Network;
use tako_ring::publish;
use tako_types::{
    ClusterId,
    config::{Config, ConfigError, Published, PublishedError},
    text_of,
};
use tokio::time::timeout;

/// Time limit for the answer of one coordinator.
const FETCH_DEADLINE: Duration = Duration::from_secs(2);
/// Size limit of a configuration.
const DOCUMENT_BYTES_MAX: usize = 16 << 20;

/// Reason why a source returned no configuration.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SourceError {
    /// The file cannot be read.
    #[error("cannot read the configuration {path}: {source}")]
    File {
        /// The file.
        path: PathBuf,
        /// The error of the disk.
        source: std::io::Error,
    },
    /// It is not a valid configuration.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The nodes cannot be placed by it.
    #[error(transparent)]
    Published(#[from] PublishedError),
    /// The coordinator could not be reached, or its answer could not be used.
    #[error("coordinator {address}: {reason}")]
    Coordinator {
        /// The coordinator's address.
        address: String,
        /// The error.
        reason: String,
    },
    /// A coordinator of another cluster answers at the address.
    #[error(
        "a coordinator of another cluster ({}) answers at {address}; its configurations are refused",
        cluster.hex()
    )]
    Stranger {
        /// The address.
        address: String,
        /// The cluster of that coordinator.
        cluster: ClusterId,
    },
    /// The object store could not be read.
    #[error("object store: {0}")]
    Store(String),
}

/// The source that a process uses.
#[derive(Debug, Clone)]
pub enum ConfigSource {
    /// A file on this machine, without coordinators.
    File(PathBuf),
    /// Coordinators, `host:port`. Once a configuration is known, the coordinators that it names are
    /// asked too.
    Coordinators(Vec<String>),
}

/// Reads and validates a configuration file and gives it a number.
///
/// The number is the file's `epoch`. Without one, it is that of `previous` if the content is the
/// same, and otherwise the next number.
///
/// # Errors
/// [`SourceError`] with the line and the reason.
pub fn load_file(path: &PathBuf, previous: Option<&Published>) -> Result<Published, SourceError> {
    let text = std::fs::read(path)
        .and_then(text_of)
        .map_err(|source| SourceError::File { path: path.clone(), source })?;
    let mut config = Config::parse(&text)?;
    if let Some(previous) = previous {
        config.cluster.keep_features_of(previous);
    }
    let config = Arc::new(config);
    let number = config.epoch;
    let document = publish(config, number.unwrap_or(1), previous)?;
    let Some(previous) = previous.filter(|_| number.is_none()) else { return Ok(document) };
    let differs = previous.epoch.sha256 != document.epoch.sha256
        || previous.config.sha256() != document.config.sha256();
    let number = previous.epoch.number + u64::from(differs);
    Ok(publish(document.config.clone(), number, Some(previous))?)
}

/// Asks one coordinator for its configuration. Usually it equals `previous`, and then it is not sent.
///
/// # Errors
/// [`SourceError::Coordinator`].
pub(super) async fn fetch_coordinator(
    network: &dyn Network,
    address: &str,
    previous: Option<&Published>,
) -> Result<Published, SourceError> {
    let failed = |reason: String| SourceError::Coordinator { address: address.to_owned(), reason };
    let known = previous.map(Published::encode);
    let query = known.as_ref().map(|bytes| format!("?known={}", Published::digest_of(bytes)));
    let path = format!("/configuration{}", query.unwrap_or_default());
    let bytes = timeout(FETCH_DEADLINE, ask_coordinator(network, address, &path, None))
        .await
        .map_err(|_| failed(format!("no answer within {FETCH_DEADLINE:?}")))?
        .map_err(failed)?;
    // Earlier releases send it all the same.
    let is_known = known.is_some_and(|known| bytes.is_empty() || known == bytes);
    if let Some(previous) = previous.filter(|_| is_known) {
        return Ok(previous.clone());
    }
    Published::decode(&bytes).map_err(|error| failed(error.to_string()))
}

/// Sends a GET, or a POST with `body`, and returns the body of the answer. The caller sets the deadline.
///
/// # Errors
/// The reason in words, also for a status other than 2xx.
pub async fn ask_coordinator(
    network: &dyn Network,
    address: &str,
    path: &str,
    body: Option<Bytes>,
) -> Result<Bytes, String> {
    let method = if body.is_some() { "POST" } else { "GET" };
    exchange(network, address, hyper::Request::builder().method(method).uri(path), body).await
}

/// Sends one request to a process of the cluster, and returns the body of the answer. The caller sets the deadline.
///
/// # Errors
/// As [`ask_coordinator`].
pub async fn exchange(
    network: &dyn Network,
    address: &str,
    request: hyper::http::request::Builder,
    body: Option<Bytes>,
) -> Result<Bytes, String> {
    let stream = network.connect(address).await.map_err(|error| error.to_string())?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| error.to_string())?;
    let request = request
        .header(hyper::header::HOST, address)
        .body(Full::new(body.unwrap_or_default()))
        .map_err(|error| error.to_string())?;
    let exchange = async move {
        let response = sender.send_request(request).await.map_err(|error| error.to_string())?;
        match response.status() {
            status if status.is_success() => {}
            hyper::StatusCode::MISDIRECTED_REQUEST => {
                return Err("it belongs to another cluster".to_owned());
            }
            status => return Err(format!("answered {status}")),
        }
        let body = Limited::new(response.into_body(), DOCUMENT_BYTES_MAX).collect().await;
        body.map(Collected::to_bytes).map_err(|error| error.to_string())
    };
    // The connection is polled here and not in a task, because only this exchange needs it.
    tokio::pin!(exchange);
    tokio::select! {
        answer = &mut exchange => answer,
        ended = connection => match ended {
            Ok(()) => exchange.await,
            Err(error) => Err(error.to_string()),
        },
    }
}
