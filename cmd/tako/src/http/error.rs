//! Why a request of a command failed: how far it came, or what the server refused.
//!
//! Not here: exit codes and most advice. They differ between commands, so each makes its own `Failure`.

use std::{error::Error, fmt, iter};

use reqwest::StatusCode;

use crate::failure::Failure;

/// The failure of one request. Each text is the innermost cause, which is the most specific.
#[derive(Debug)]
pub(crate) enum HttpError {
    /// Its URL or a header is invalid, so it was not sent.
    Malformed(String),
    /// There was no connection, so it is safe to try another server.
    Unreachable(String),
    /// No answer came. The server may have carried it out.
    Unanswered(String),
    /// The answer began with this status, but its body did not come in full.
    Cut { status: StatusCode, cause: String },
    /// The answer is no success.
    Refused(Refusal),
}

/// An answer that is no success. It is shown as its detail, or else as its status.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub(crate) status: StatusCode,
    /// The server's explanation, if the body is a problem document.
    pub(crate) detail: Option<String>,
    /// The status and the URL as a sentence.
    pub(super) summary: String,
}

impl HttpError {
    /// For an error before the answer began.
    pub(super) fn of_request(error: &reqwest::Error) -> Self {
        let cause = innermost(error);
        if error.is_builder() {
            Self::Malformed(cause)
        } else if cause.contains("CertificateRequired") {
            Self::Unreachable(
                "it accepts only members of the cluster, so the folder of --tls needs cert.pem and key.pem".to_owned(),
            )
        } else if error.is_connect() && cause.contains("InvalidContentType") {
            Self::Unreachable("it does not use TLS, but this command does".to_owned())
        } else if error.is_connect() {
            Self::Unreachable(cause)
        } else if cause.contains("invalid HTTP version") {
            Self::Unanswered(
                "its answer is not plain HTTP; if it uses TLS, give the folder of the certificates \
                 with --tls or TAKO_TLS".to_owned(),
            )
        } else {
            Self::Unanswered(cause)
        }
    }

    /// For an error in the body of an answer.
    pub(super) fn of_body(status: StatusCode, error: &reqwest::Error) -> Self {
        Self::Cut { status, cause: innermost(error) }
    }

    /// The status, if an answer began.
    pub(crate) fn status(&self) -> Option<StatusCode> {
        match self {
            Self::Cut { status, .. } | Self::Refused(Refusal { status, .. }) => Some(*status),
            Self::Malformed(_) | Self::Unreachable(_) | Self::Unanswered(_) => None,
        }
    }

    /// True if a process of another cluster answered.
    pub(crate) fn is_from_other_cluster(&self) -> bool {
        self.status() == Some(StatusCode::MISDIRECTED_REQUEST)
    }

    /// True if the process answers, but not to this token.
    pub(crate) fn is_denied(&self) -> bool {
        matches!(self.status(), Some(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN))
    }

    /// The text for a list of many processes. Of most refusals, it names the status instead of the detail.
    pub(crate) fn summary(&self) -> String {
        match self {
            _ if self.is_from_other_cluster() => {
                "a process of another cluster answers at its address".to_owned()
            }
            Self::Refused(refusal) => match refusal.status {
                StatusCode::UNAUTHORIZED => tako_data::NEEDS_TOKEN.to_owned(),
                StatusCode::FORBIDDEN => refusal.to_string(),
                _ => refusal.summary.clone(),
            },
            _ => self.to_string(),
        }
    }

    /// The failure of a command whose `--url` or `--tls` seems to be wrong.
    pub(crate) fn cannot_reach(&self, url: &str) -> Failure {
        let cure = match self.to_string().contains("UnknownIssuer") {
            true => "give the cluster's ca.pem with --tls",
            false => "name a node or proxy with --url",
        };
        Failure::unavailable(format!("cannot reach {url}: {self}; {cure}"))
    }
}

impl Refusal {
    /// A refusal of which only the status is known.
    pub(crate) fn of_status(status: StatusCode) -> Self {
        Self { status, detail: None, summary: status.to_string() }
    }
}

impl fmt::Display for HttpError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed(cause)
            | Self::Unreachable(cause)
            | Self::Unanswered(cause)
            | Self::Cut { cause, .. } => f.write_str(cause),
            Self::Refused(refusal) => write!(f, "{refusal}"),
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.detail {
            Some(detail) => f.write_str(detail),
            None => write!(f, "{}", self.status),
        }
    }
}

fn innermost(error: &dyn Error) -> String {
    let causes = iter::successors(Some(error), |&error| error.source());
    causes.last().unwrap_or(error).to_string()
}
