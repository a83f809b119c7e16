//! The files for TLS between processes: `ca.pem`, `cert.pem` and `key.pem` in one folder.
//!
//! Invariant: the three files in use fit together. A failed reload changes nothing.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::RwLock;
use rustls::{
    CertificateError, ClientConfig, RootCertStore, ServerConfig,
    client::verify_server_name,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem, pem::PemObject as _},
    server::{ParsedCertificate, WebPkiClientVerifier},
};
use x509_cert::{Certificate, der::Decode as _};

const AUTHORITY: &str = "ca.pem";
const CERTIFICATE: &str = "cert.pem";
const KEY: &str = "key.pem";

/// The reason why certificates cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// A file does not hold what it should.
    #[error("{}: {reason}", path.display())]
    Content {
        /// The file.
        path: PathBuf,
        /// The problem with its content.
        reason: String,
    },
}

/// The certificate of this process, and the authorities that it trusts.
#[derive(Debug)]
pub struct Certificates {
    folder: PathBuf,
    loaded: RwLock<Loaded>,
    /// Hosts by which others connect to this process.
    hosts: RwLock<Vec<ServerName<'static>>>,
    is_faulty: AtomicBool,
}

#[derive(Debug, Clone)]
struct Loaded {
    client: Arc<ClientConfig>,
    for_members: Arc<ServerConfig>,
    for_clients: Arc<ServerConfig>,
    own: CertificateDer<'static>,
    valid_until: Option<u64>,
    /// Why a member with the same authorities would refuse this certificate.
    flaw: Option<&'static str>,
}

impl Certificates {
    /// Reads the three files of `folder`.
    ///
    /// # Errors
    /// [`TlsError`], which names the file and the problem.
    pub fn open(folder: &Path) -> Result<Arc<Self>, TlsError> {
        let loaded = RwLock::new(Loaded::read(folder)?);
        let (hosts, is_faulty) = (RwLock::default(), false.into());
        Ok(Arc::new(Self { folder: folder.to_owned(), loaded, hosts, is_faulty }))
    }

    /// Notes a host by which others may connect to this process, so that no reload loses it.
    pub fn keep_host(&self, host: &str) {
        if let Ok(name) = ServerName::try_from(host.trim_matches(['[', ']']).to_owned()) {
            self.hosts.write().push(name);
        }
    }

    /// Reads the files again. New connections use the new content.
    ///
    /// # Errors
    /// As [`Certificates::open`], and if a certificate would replace a good one although it is expired, foreign or for
    /// another host. The previous certificates stay in use.
    pub fn reload(&self) -> Result<(), TlsError> {
        let outcome = self.replace();
        self.is_faulty.store(outcome.is_err(), Ordering::Relaxed);
        outcome
    }

    /// True if the last reload failed.
    pub fn is_faulty(&self) -> bool {
        self.is_faulty.load(Ordering::Relaxed)
    }

    fn replace(&self) -> Result<(), TlsError> {
        let loaded = Loaded::read(&self.folder)?;
        let mut in_use = self.loaded.write();
        if let (None, Some(flaw)) = (in_use.flaw, loaded.flaw) {
            return Err(content(&self.folder.join(CERTIFICATE), flaw));
        }
        if let Some(host) =
            self.hosts.read().iter().find(|it| in_use.is_for(it) && !loaded.is_for(it))
        {
            let reason = format!("it is not for the host {}", host.to_str());
            return Err(content(&self.folder.join(CERTIFICATE), reason));
        }
        *in_use = loaded;
        Ok(())
    }

    /// Paths of the three files.
    pub fn files(&self) -> [PathBuf; 3] {
        [AUTHORITY, CERTIFICATE, KEY].map(|name| self.folder.join(name))
    }

    /// Earliest expiry in this process's certificate chain, in seconds since 1970. `None` if it
    /// cannot be read.
    pub fn valid_until(&self) -> Option<u64> {
        self.loaded.read().valid_until
    }

    /// TLS settings for calls to other members, or to any server with a certificate of the same
    /// authority.
    pub fn client(&self) -> Arc<ClientConfig> {
        self.loaded.read().client.clone()
    }

    pub(super) fn for_members(&self) -> Arc<ServerConfig> {
        self.loaded.read().for_members.clone()
    }

    pub(super) fn for_clients(&self) -> Arc<ServerConfig> {
        self.loaded.read().for_clients.clone()
    }
}

impl Loaded {
    fn is_for(&self, host: &ServerName<'_>) -> bool {
        ParsedCertificate::try_from(&self.own)
            .and_then(|own| verify_server_name(&own, host))
            .is_ok()
    }

    fn read(folder: &Path) -> Result<Self, TlsError> {
        let (authority_path, certificate_path) = (folder.join(AUTHORITY), folder.join(CERTIFICATE));
        let key_path = folder.join(KEY);
        let mut roots = RootCertStore::empty();
        for authority in chain(&authority_path)? {
            roots.add(authority).map_err(|error| content(&authority_path, error))?;
        }
        let roots = Arc::new(roots);
        let chain = chain(&certificate_path)?;
        let key = PrivateKeyDer::from_pem_file(&key_path).map_err(|error| match error {
            pem::Error::NoItemsFound => content(&key_path, "there is no private key in it"),
            error => unread(&key_path, error),
        })?;
        // The provider is fixed, so that all processes use the same one regardless of what is
        // installed.
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let unfit = |error: rustls::Error| match error {
            rustls::Error::InconsistentKeys(_) => {
                content(&key_path, format!("it is not the key of {}", certificate_path.display()))
            }
            error => content(&certificate_path, error),
        };
        let valid_until = chain.iter().map(|one| valid_until(one)).min().flatten();
        Ok(Self {
            own: chain[0].clone(),
            valid_until,
            flaw: flaw(&provider, &roots, &chain),
            client: Arc::new(client(&provider, &roots, &chain, &key).map_err(unfit)?),
            for_members: Arc::new(server(&provider, Some(&roots), &chain, &key).map_err(unfit)?),
            for_clients: Arc::new(server(&provider, None, &chain, &key).map_err(unfit)?),
        })
    }
}

/// A certificate that is not valid yet has no flaw, because its issuer's clock may be ahead, and nobody would read
/// the file again.
fn flaw(
    provider: &Arc<CryptoProvider>,
    roots: &Arc<RootCertStore>,
    chain: &[CertificateDer<'static>],
) -> Option<&'static str> {
    use CertificateError::{BadSignature, ExpiredContext, UnknownIssuer};
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
    let (own, others) = chain.split_first()?;
    match verifier.build().ok()?.verify_client_cert(own, others, UnixTime::now()) {
        Err(rustls::Error::InvalidCertificate(ExpiredContext { .. })) => Some("it has expired"),
        Err(rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature)) => {
            Some("no authority in ca.pem has signed it")
        }
        _ => None,
    }
}

fn client(
    provider: &Arc<CryptoProvider>,
    roots: &Arc<RootCertStore>,
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'static>,
) -> Result<ClientConfig, rustls::Error> {
    ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots.clone())
        .with_client_auth_cert(chain.to_vec(), key.clone_key())
}

/// Makes the settings of a server. With `members`, a client must show a certificate of one of these
/// authorities.
fn server(
    provider: &Arc<CryptoProvider>,
    members: Option<&Arc<RootCertStore>>,
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'static>,
) -> Result<ServerConfig, rustls::Error> {
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()?;
    let builder = match members {
        None => builder.with_no_client_auth(),
        Some(roots) => {
            let verifier =
                WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
            let verifier = verifier.build().map_err(|error| {
                rustls::Error::General(format!("no usable certificate authority: {error}"))
            })?;
            builder.with_client_cert_verifier(verifier)
        }
    };
    builder.with_single_cert(chain.to_vec(), key.clone_key())
}

/// Reads the certificates in a file; there must be at least one.
fn chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found = CertificateDer::pem_file_iter(path).map_err(|error| unread(path, error))?;
    let chain: Vec<_> = found.collect::<Result<_, _>>().map_err(|error| unread(path, error))?;
    match chain.is_empty() {
        true => Err(content(path, "there is no certificate in it")),
        false => Ok(chain),
    }
}

fn unread(path: &Path, error: pem::Error) -> TlsError {
    match error {
        pem::Error::Io(source) => TlsError::File { path: path.to_owned(), source },
        // The other errors may quote a line of a private key.
        _ => content(path, "it is not in PEM, or its end is missing"),
    }
}

fn content(path: &Path, reason: impl ToString) -> TlsError {
    TlsError::Content { path: path.to_owned(), reason: reason.to_string() }
}

/// The expiry of a certificate in seconds since 1970. rustls checks it, but does not tell it.
fn valid_until(der: &[u8]) -> Option<u64> {
    let certificate = Certificate::from_der(der).ok()?;
    Some(certificate.tbs_certificate().validity().not_after.to_unix_duration().as_secs())
}
