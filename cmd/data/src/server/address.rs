//! The options of all commands for data: the server, the trust in it, the token and the output's format.

use std::{
    env, fs,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use clap::Args;
use hyper::{Uri, header::HeaderValue};
use rustls::{
    ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier,
    pki_types::{CertificateDer, pem::PemObject as _},
};
use rustls_platform_verifier::BuilderVerifierExt as _;
use tako_types::{config::parse_duration, text_of};

use crate::{
    error::{DataError, Result},
    output::Format,
    text::{quoted, shown_path},
};

const URL_DEFAULT: &str = "localhost:8080";
/// A URL with one of these paths names data. Any other path may be that of a reverse proxy.
const ROUTES: [&str; 5] = ["values", "store", "segments", "sql", "db"];

#[derive(Debug, Args)]
#[command(next_help_heading = "Common options")]
pub(crate) struct CommonArgs {
    /// HTTP address of a node or proxy
    #[arg(short, long, env = "TAKO_URL", default_value = URL_DEFAULT)]
    url: String,
    /// File with the token for nodes and proxies [default: the variable TAKO_TOKEN]
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Use TLS as a client: trust this folder's ca.pem, or this file [default for https://: the system's authorities]
    #[arg(long, value_name = "DIR", env = "TAKO_TLS")]
    tls: Option<PathBuf>,
    /// Longest time to repeat a failed request, where that is safe
    #[arg(long, value_name = "TIME", value_parser = time_or_zero, default_value = "1m")]
    pub(super) retry_for: Duration,
    /// Output format
    #[arg(long, alias = "output", value_enum, ignore_case = true, default_value_t = Format::Text)]
    pub(crate) format: Format,
}

fn time_or_zero(text: &str) -> std::result::Result<Duration, String> {
    if matches!(text, "0" | "0s") { Ok(Duration::ZERO) } else { parse_duration(text) }
}

impl CommonArgs {
    pub(super) fn base_url(&self) -> Result<String> {
        base_url(&self.url, if self.tls.is_some() { "https" } else { "http" })
            .map_err(|why| DataError::invalid(format!("--url or TAKO_URL {why}")))
    }

    pub(super) fn authorization(&self) -> Result<Option<HeaderValue>> {
        let token = match &self.token_file {
            Some(path) => text_in(path)?,
            None => env::var("TAKO_TOKEN").unwrap_or_default(),
        };
        if token.trim().is_empty() {
            return Ok(None);
        }
        let header = HeaderValue::try_from(format!("Bearer {}", token.trim()));
        let wrong = "the token has invalid characters; check its file or TAKO_TOKEN";
        header.map(Some).map_err(|_| DataError::invalid(wrong))
    }

    /// The settings of TLS. A client needs no certificate of its own.
    pub(super) fn trust(&self, url: &str) -> Result<ClientConfig> {
        let failed = |error| DataError::invalid(format!("cannot use TLS: {error}; give --tls"));
        let builder = match (&self.tls, url.starts_with("https:")) {
            (Some(path), true) => return trusting(path),
            (None, true) => tls_builder()?.with_platform_verifier().map_err(failed)?,
            (None, false) => tls_builder()?.with_root_certificates(RootCertStore::empty()),
            (Some(_), false) => {
                let text =
                    "--tls or TAKO_TLS asks for TLS, but the URL has http://; write https://";
                return Err(DataError::invalid(text));
            }
        };
        Ok(builder.with_no_client_auth())
    }

    /// The options with which a suggested command reaches the same server. Each begins with a space.
    pub(crate) fn repeated(&self) -> String {
        let mut words = String::new();
        // A variable may be set for this command only, or for the suggested one too.
        let has_variable =
            ["TAKO_URL", "TAKO_COORDINATOR"].iter().any(|it| env::var_os(it).is_some());
        if self.url != URL_DEFAULT || has_variable {
            words += &format!(" --url {}", quoted(&self.url));
        }
        for (name, path) in [("tls", &self.tls), ("token-file", &self.token_file)] {
            if let Some(path) = path {
                words += &format!(" --{name} {}", quoted(path.as_os_str().as_bytes()));
            }
        }
        words
    }

    /// The option that repeats `TAKO_COORDINATOR`. It is empty if `--url` may have named another cluster.
    pub(crate) fn repeated_coordinator(&self) -> String {
        let is_usual = self.url == env::var("TAKO_URL").as_deref().unwrap_or(URL_DEFAULT);
        let coordinator = env::var_os("TAKO_COORDINATOR").filter(|it| is_usual && !it.is_empty());
        coordinator
            .map(|it| format!(" --coordinator {}", quoted(it.as_bytes())))
            .unwrap_or_default()
    }
}

/// Checks and completes an address. Errors do not repeat it, because it may hold a password.
fn base_url(given: &str, scheme: &str) -> std::result::Result<String, &'static str> {
    const WRONG: &str = "is no HTTP address; write HOST:PORT or https://HOST:PORT";
    let (scheme, rest) = given.trim().split_once("://").unwrap_or((scheme, given.trim()));
    if rest.contains(['@', '?']) {
        return Err("has a user or a query; give a token by --token-file or TAKO_TOKEN");
    }
    let rest = rest.split('#').next().unwrap_or(rest).trim_end_matches('/');
    let url = format!("{}://{rest}", scheme.to_lowercase());
    let uri: Uri = url.parse().map_err(|_| WRONG)?;
    let has_port = uri.authority().map(|it| it.as_str()) != uri.host();
    if !matches!(uri.scheme_str(), Some("http" | "https")) || has_port != uri.port().is_some() {
        return Err(WRONG);
    }
    match uri.path().split('/').nth(1).is_some_and(|first| ROUTES.contains(&first)) {
        true => Err("names a value or a database; leave out the path"),
        false => Ok(url),
    }
}

fn text_in(path: &Path) -> Result<String> {
    let text = fs::read(path).and_then(text_of);
    text.map_err(|error| DataError::invalid(format!("cannot read {}: {error}", shown_path(path))))
}

fn tls_builder() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>> {
    ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| DataError::invalid(format!("cannot use TLS: {error}")))
}

/// The TLS settings of a client that trusts the authorities in a file, or in a folder's `ca.pem`.
///
/// # Errors
/// [`DataError`] if it cannot be read, or has no certificate.
pub fn trusting(path: &Path) -> Result<ClientConfig> {
    let path = if path.is_dir() { path.join("ca.pem") } else { path.to_owned() };
    let (text, mut roots) = (text_in(&path)?, RootCertStore::empty());
    let found = CertificateDer::pem_slice_iter(text.as_bytes()).map_while(|it| it.ok());
    roots.add_parsable_certificates(found);
    if roots.is_empty() {
        let error = DataError::invalid("it has no certificate; give the cluster's ca.pem");
        return Err(error.about(shown_path(&path)));
    }
    Ok(tls_builder()?.with_root_certificates(roots).with_no_client_auth())
}

#[cfg(test)]
mod tests {
    use super::base_url;

    #[test]
    fn an_address_is_taken_as_people_type_it_or_refused() {
        for (given, url) in [
            (" a:1/ ", "http://a:1"),
            ("HTTPS://a/tako/", "https://a/tako"),
            ("http://[::1]:1/#/values", "http://[::1]:1"),
        ] {
            assert_eq!(base_url(given, "http").as_deref(), Ok(url));
        }
        for wrong in ["", "a b", "a:80800", "a:x", "http:/a", "ftp://a", "u:p@a", "a:1/db/shop/"] {
            assert!(base_url(wrong, "http").is_err(), "{wrong}");
        }
    }
}
