//! Creates the exporters of `opentelemetry-otlp`.
//!
//! They read their own variables for address, headers, protocol and compression, each for one signal or for
//! all. Arguments have precedence over variables.

use std::sync::Arc;

use opentelemetry_otlp::{
    MetricExporter, RetryPolicy, SpanExporter, WithExportConfig as _, WithHttpConfig as _,
    WithTonicConfig as _,
    tonic_types::transport::{Certificate, ClientTlsConfig, Identity},
};
use reqwest::header::HeaderMap;
use tonic::{Request, metadata::MetadataMap, service::Interceptor};

use super::{
    client::{CollectorClient, Heard, deadline_of, file_of, headers_of},
    settings::{Settings, Signal},
};

/// A message that the collector refuses is sent again for some seconds, within the timeout of the message.
fn patience() -> RetryPolicy {
    RetryPolicy::recommended()
        .with_initial_delay(std::time::Duration::from_secs(1))
        .with_max_delay(std::time::Duration::from_secs(4))
}

fn speaks_grpc(signal: Signal) -> bool {
    let Some((name, protocol)) = signal.variable("PROTOCOL") else { return false };
    let is_grpc = protocol.eq_ignore_ascii_case("grpc");
    if !is_grpc && !protocol.eq_ignore_ascii_case("http/protobuf") {
        tracing::warn!("{name}: {protocol} is not supported; using http/protobuf");
    }
    is_grpc
}

/// Adds headers to each call of gRPC. Unlike the builder's `with_metadata`, it replaces those of the environment.
fn adding(headers: HeaderMap) -> impl Interceptor + Clone {
    move |mut request: Request<()>| {
        let mut all = std::mem::take(request.metadata_mut()).into_headers();
        all.extend(headers.clone());
        *request.metadata_mut() = MetadataMap::from_headers(all);
        Ok(request)
    }
}

/// Returns the collector's address without secrets, for logs.
pub(super) fn collector(settings: &Settings, signal: Signal) -> String {
    let named = signal.variable("ENDPOINT").map(|(_, endpoint)| endpoint);
    let endpoint = settings.endpoint.clone().or(named).unwrap_or_default();
    match reqwest::Url::parse(&endpoint) {
        Ok(url) if url.origin().is_tuple() => url.origin().ascii_serialization(),
        Ok(url) if url.has_host() => url.host_str().unwrap_or_default().to_owned(),
        _ => endpoint.rsplit('@').next().unwrap_or_default().to_owned(),
    }
}

/// Returns true if the connection to the collector uses TLS.
fn is_encrypted(settings: &Settings, signal: Signal) -> bool {
    collector(settings, signal).starts_with("https:")
}

fn tls(signal: Signal) -> Result<ClientTlsConfig, String> {
    let mut tls = match file_of(signal, "CERTIFICATE")? {
        Some(pem) => ClientTlsConfig::new().ca_certificate(Certificate::from_pem(pem)),
        None => ClientTlsConfig::new().with_native_roots(),
    };
    if let (Some(pem), Some(key)) =
        (file_of(signal, "CLIENT_CERTIFICATE")?, file_of(signal, "CLIENT_KEY")?)
    {
        tls = tls.identity(Identity::from_pem(pem, key));
    }
    Ok(tls)
}

/// Builds an exporter for spans or for metrics. It is a macro because their builders share no trait.
macro_rules! exporter {
    ($kind:ident, $signal:expr, $settings:expr, $heard:expr) => {{
        let (signal, settings): (Signal, &Settings) = ($signal, $settings);
        let built = if speaks_grpc(signal) {
            let mut builder = $kind::builder()
                .with_tonic()
                .with_interceptor(adding(headers_of(settings)?))
                .with_retry_policy(patience())
                .with_timeout(deadline_of(signal));
            if is_encrypted(settings, signal) {
                builder = builder.with_tls_config(tls(signal)?);
            }
            if let Some(endpoint) = &settings.endpoint {
                builder = builder.with_endpoint(endpoint);
            }
            builder.build()
        } else {
            let client =
                CollectorClient::new(signal, settings, is_encrypted(settings, signal), $heard)?;
            let mut builder = $kind::builder()
                .with_http()
                .with_protocol(opentelemetry_otlp::Protocol::HttpBinary)
                .with_retry_policy(patience())
                .with_http_client(client);
            if let Some(endpoint) = &settings.endpoint {
                let endpoint = endpoint.trim_end_matches('/');
                builder = builder.with_endpoint(format!("{endpoint}/v1/{}", signal.path()));
            }
            builder.build()
        };
        built.map_err(|error| error.to_string())
    }};
}

pub(super) fn of_spans(settings: &Settings, heard: Arc<Heard>) -> Result<SpanExporter, String> {
    exporter!(SpanExporter, Signal::Traces, settings, heard)
}

pub(super) fn of_metrics(settings: &Settings, heard: Arc<Heard>) -> Result<MetricExporter, String> {
    exporter!(MetricExporter, Signal::Metrics, settings, heard)
}
