//! The HTTP client of all commands, for requests to the cluster's processes. It uses TLS and a token if
//! configured.
//!
//! [`Http`] makes a [`Request`], which gives an [`Answer`] or an [`HttpError`]. Not here: which server to ask, when
//! to ask again, and the exit code.

mod error;
mod request;
#[cfg(test)]
mod tests;

use std::fmt::Display;

use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
pub(crate) use reqwest::{Body, Method, StatusCode, header};
use reqwest::{
    Client,
    header::{AUTHORIZATION, HeaderMap, HeaderValue},
};
use tako_gateway::CLUSTER_HEADER;
use tako_types::{ClusterId, ErrorKind};

pub(crate) use self::{
    error::{HttpError, Refusal},
    request::{Answer, Request},
};
use crate::{failure::Failure, security::AskArgs};

/// An HTTP client with the command's credentials.
#[derive(Debug, Clone)]
pub(crate) struct Http {
    client: Client,
    scheme: &'static str,
    /// Processes of another cluster refuse the requests.
    cluster: Option<ClusterId>,
}

impl Http {
    pub(crate) fn new(ask: &AskArgs) -> Result<Self, Failure> {
        let failed = |error: reqwest::Error| {
            Failure::new(ErrorKind::Internal, format!("no HTTP client: {error}"))
        };
        // Proxy settings of the environment are ignored, because they are meant for the internet, not for the
        // cluster.
        let mut builder = Client::builder().no_proxy();
        if let Some(config) = ask.tls.client()? {
            builder = builder.tls_backend_preconfigured(config);
        }
        if let Some(token) = ask.token()? {
            let said = HeaderValue::try_from(format!("Bearer {token}"));
            let mut said = said.map_err(|_| {
                Failure::invalid("the token has invalid characters; check its file or TAKO_TOKEN")
            })?;
            said.set_sensitive(true);
            builder = builder.default_headers(HeaderMap::from_iter([(AUTHORIZATION, said)]));
        }
        let scheme = if ask.tls.tls.is_some() { "https" } else { "http" };
        Ok(Self { client: builder.build().map_err(failed)?, scheme, cluster: None })
    }

    /// The same client for addresses from a configuration, which another cluster may use by now.
    pub(crate) fn of_cluster(self, cluster: Option<ClusterId>) -> Self {
        Self { cluster, ..self }
    }

    /// Returns the URL of a process, without a path.
    pub(crate) fn url(&self, address: impl Display) -> String {
        format!("{}://{address}", self.scheme)
    }

    /// Returns the URL of a server that the user named, with or without a scheme.
    pub(crate) fn base_url(&self, given: &str) -> String {
        let given = given.trim().trim_end_matches('/');
        if given.contains("://") { given.to_owned() } else { self.url(given) }
    }

    pub(crate) fn get(&self, address: impl Display, path: &str) -> Request {
        self.request(Method::GET, address, path)
    }

    pub(crate) fn request(&self, method: Method, address: impl Display, path: &str) -> Request {
        self.at(method, format!("{}{path}", self.url(address)))
    }

    /// Makes a request to a complete URL.
    pub(crate) fn at(&self, method: Method, url: String) -> Request {
        let request = self.client.request(method, url);
        Request(match self.cluster {
            Some(cluster) => request.header(CLUSTER_HEADER, cluster.hex()),
            None => request,
        })
    }
}

/// Escapes every byte that is no ASCII letter or digit as `%XX`. Thus no part of it has a meaning in a URL.
pub(crate) fn escaped(bytes: impl AsRef<[u8]>) -> String {
    percent_encode(bytes.as_ref(), NON_ALPHANUMERIC).to_string()
}
