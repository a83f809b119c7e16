//! The node or proxy that a command asks. Requests block, and several threads may send them.
//!
//! Paths are sent as they are. A client that follows the rules of browsers could not name the keys `.` and `..`.

mod address;
mod request;
mod retry;

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

pub(crate) use hyper::Method;
use hyper::header::HeaderValue;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use serde::de::DeserializeOwned;
use tokio::runtime::{Builder, Runtime};

pub use self::address::trusting;
pub(crate) use self::{
    address::CommonArgs,
    request::{Answer, Request},
    retry::Retries,
};
use crate::{
    error::{DataError, Result},
    text::escaped,
};

const CONNECT_LIMIT: Duration = Duration::from_secs(10);

pub(crate) struct Server {
    /// The scheme and the address, without a final slash.
    pub(crate) url: String,
    client: Client<HttpsConnector<HttpConnector>, request::Body>,
    runtime: Runtime,
    authorization: Option<HeaderValue>,
    retry_for: Duration,
    /// Until the first answer, a failure more likely means a wrong address than an outage.
    has_answered: AtomicBool,
    tells_attributes: OnceLock<bool>,
}

impl Server {
    pub(crate) fn new(args: &CommonArgs) -> Result<Self> {
        let url = args.base_url()?;
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_LIMIT));
        let tls = HttpsConnectorBuilder::new().with_tls_config(args.trust(&url)?);
        let connector = tls.https_or_http().enable_http1().wrap_connector(tcp);
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let no_threads = |error| DataError::unavailable(format!("cannot start threads: {error}"));
        Ok(Self {
            url,
            client: Client::builder(TokioExecutor::new()).build(connector),
            runtime: runtime.map_err(no_threads)?,
            authorization: args.authorization()?,
            retry_for: args.retry_for,
            has_answered: AtomicBool::new(false),
            tells_attributes: OnceLock::new(),
        })
    }

    pub(crate) fn request(&self, method: Method, path: &str) -> Request<'_> {
        Request::new(self, method, path)
    }

    /// Reads a JSON document, with retries.
    pub(crate) fn document<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.retrying(|| self.request(Method::GET, path).send()?.json())
    }

    /// Repeats work that may safely happen twice, while it fails for a reason that can pass.
    pub(crate) fn retrying<T>(&self, work: impl FnMut() -> Result<T>) -> Result<T> {
        self.retries().run(work)
    }

    pub(crate) fn retries(&self) -> Retries<'_> {
        Retries::new(self, self.retry_for)
    }

    /// True if reads tell the flags and the expiry of values that have them. The releases that do not also refuse
    /// a listing with `delimiter`. The token must be able to read `prefix`.
    pub(crate) fn tells_attributes(&self, prefix: &[u8]) -> Result<bool> {
        if let Some(known) = self.tells_attributes.get() {
            return Ok(*known);
        }
        let path = format!("/values/?delimiter=/&limit=1&prefix={}", escaped(prefix));
        match self.document::<serde_json::Value>(&path) {
            Err(error) if error.status != Some(400) => Err(error),
            answer => Ok(*self.tells_attributes.get_or_init(|| answer.is_ok())),
        }
    }

    /// The id of the server's cluster. Release 0.2.0 does not tell it, and a balancer may refuse the question.
    pub(crate) fn cluster(&self) -> Result<Option<String>> {
        match self.retrying(|| self.request(Method::GET, "/healthz").send()) {
            Err(DataError { status: Some(400..500), .. }) => Ok(None),
            answer => Ok(answer?.header("x-tako-cluster").map(str::to_owned)),
        }
    }

    /// The time of the server's clock. Release 0.2.0 does not tell it, and a balancer may refuse the question.
    pub(crate) fn clock_micros(&self) -> Option<u64> {
        let mut answer = self.request(Method::GET, "/healthz").send().ok()?;
        // The connection can be used again only after the body.
        answer.bytes().ok()?;
        answer.header("x-timestamp")?.parse().ok()
    }

    /// True if the cluster says that it keeps no history of values. It tells only tokens with the scope `monitor`, and
    /// release 0.2.0 tells nobody.
    pub(crate) fn lacks_history(&self) -> bool {
        let answer = self.request(Method::GET, "/cluster").send();
        let status: Result<serde_json::Value> = answer.and_then(|answer| answer.json());
        status.is_ok_and(|it| it["safety"].get("values_since").is_some_and(|since| since.is_null()))
    }

    /// The prefixes that the token opens, in words.
    fn token_prefixes(&self) -> Option<String> {
        let mut rights: serde_json::Value = self.document("/token").ok()?;
        Some(serde_json::from_value::<Vec<String>>(rights["prefixes"].take()).ok()?.join(" or "))
    }

    fn has_answered(&self) -> bool {
        self.has_answered.load(Relaxed)
    }
}
