//! Finds mistakes in the settings that the exporters read themselves. They would ignore these, or fail much later.
//!
//! No message shows an address or a header, because both may hold secrets.

use std::{collections::BTreeSet, env};

use super::settings::{Settings, Signal};

/// Logs each mistake once.
pub(super) fn warn_of(settings: &Settings) {
    let variables = [Signal::Traces, Signal::Metrics].into_iter().flat_map(|signal| {
        let kinds = ["ENDPOINT", "HEADERS", "COMPRESSION", "TIMEOUT"];
        kinds.into_iter().filter_map(move |kind| signal.variable(kind))
    });
    let argument = settings.endpoint.clone().map(|url| ("--otlp-endpoint".to_owned(), url));
    let switch = env::var("OTEL_SDK_DISABLED").map(|it| ("OTEL_SDK_DISABLED".to_owned(), it));
    let all: BTreeSet<_> = variables.chain(argument).chain(switch).collect();
    for (name, value) in all {
        if let Some(mistake) = mistake(&name, value.trim()) {
            tracing::warn!("{name}: {mistake}");
        }
    }
}

fn mistake(name: &str, value: &str) -> Option<&'static str> {
    let is = |word: &str| value.eq_ignore_ascii_case(word);
    let (is_right, text) = match name.rsplit(['_', '-']).next()? {
        "ENDPOINT" | "endpoint" => (
            reqwest::Url::parse(value).is_ok_and(|url| matches!(url.scheme(), "http" | "https")),
            "the address is invalid; write it like http://localhost:4318",
        ),
        "HEADERS" => (
            value.split(',').all(|part| part.trim().is_empty() || is_header(part)),
            "a part is not of the form NAME=VALUE and is ignored",
        ),
        "COMPRESSION" => (is("gzip") || is("none"), "only gzip and none are supported"),
        "TIMEOUT" => (value != "0", "each message needs a limit, so 10 s are used"),
        "DISABLED" => (value.is_empty() || is("false"), "only `true` turns the sending off"),
        _ => return None,
    };
    (!is_right).then_some(text)
}

fn is_header(part: &str) -> bool {
    let name = part.split_once('=').map(|(name, _)| name.trim());
    name.is_some_and(|name| reqwest::header::HeaderName::try_from(name).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_are_found_and_right_values_pass() {
        let addresses = ["htp://c:4318", "localhost:4318", "http://c:233180"];
        let headers = ["Authorization: Bearer x", "a=b,Authorization: Basic eA=="];
        for (name, right, wrong) in [
            ("--otlp-endpoint", "http://c:4318", &addresses[..]),
            ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "https://c/v1/traces", &addresses),
            ("OTEL_EXPORTER_OTLP_HEADERS", "a=b, Authorization=Basic%20eA==,", &headers),
            ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip", &["zstd"]),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "500", &["0"]),
            ("OTEL_SDK_DISABLED", "False", &["1", "yes"]),
        ] {
            assert_eq!(mistake(name, right), None, "{name}");
            for value in wrong {
                assert!(mistake(name, value).is_some(), "{name}={value}");
            }
        }
    }
}
