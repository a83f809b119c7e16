//! `tako tls`: creates an authority for a cluster, and certificates that it signs.
//!
//! Invariant: no existing file is overwritten, except a certificate and its key with `--renew`. The
//! authority's key is only needed to make more certificates, so keep it away from the nodes.

use std::{
    fs::{self, OpenOptions},
    io::Write as _,
    net::IpAddr,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::{Args, Subcommand};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls::pki_types::{CertificateDer, ServerName, pem::PemObject as _};
use tako_data::quoted;
use tako_types::{ErrorKind, text_of};
use x509_cert::{
    Certificate,
    der::Decode as _,
    ext::pkix::{SubjectAltName, name::GeneralName},
};

use super::output::Output;
use crate::failure::Failure;

const AUTHORITY: &str = "ca.pem";
const AUTHORITY_KEY: &str = "ca-key.pem";
/// Certificates are valid from an hour ago, because another machine's clock may be behind.
const SKEW: time::Duration = time::Duration::hours(1);
const AUTHORITY_DAYS: i64 = 3650;

const AFTER_HELP: &str = "\
Examples:
  tako tls create certs --host localhost --host 127.0.0.1       for a test on this machine
  tako tls create certs --host '*.tako.internal'                one certificate for all machines
  tako tls create n1 --authority certs --host n1.tako.internal  one for each machine, same authority
  tako tls create certs --renew                                 replace one before it expires

Start each process with --tls DIR. It needs ca.pem, cert.pem and key.pem there, but not ca-key.pem.";

/// Arguments of `tako tls`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct TlsCommandArgs {
    #[command(subcommand)]
    command: TlsCommand,
}

#[derive(Debug, Subcommand)]
enum TlsCommand {
    /// Make a certificate, and an authority if there is none yet
    #[command(after_help = AFTER_HELP)]
    Create(CertificateArgs),
}

#[derive(Debug, Args)]
struct CertificateArgs {
    /// Folder for ca.pem, cert.pem and key.pem
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    /// Name or address by which others connect to the process; repeat it for several [default with --renew: those of the
    /// existing certificate]
    #[arg(long, value_name = "HOST", required_unless_present = "renew", value_parser = host)]
    host: Vec<String>,
    /// Folder with the ca.pem and ca-key.pem of an existing authority [default: DIR]
    #[arg(long, value_name = "DIR")]
    authority: Option<PathBuf>,
    /// Number of days for which the certificate is valid
    #[arg(long, value_name = "DAYS", default_value_t = 365, value_parser = clap::value_parser!(u16).range(1..=3650))]
    days: u16,
    /// Overwrite the existing certificate and key
    #[arg(long)]
    renew: bool,
    /// Output format
    #[arg(long, value_enum, default_value_t = Output::Text)]
    format: Output,
}

/// Accepts only hosts for which clients accept a certificate.
fn host(text: &str) -> Result<String, String> {
    match (text.strip_prefix("*."), ServerName::try_from(text.replacen("*.", "any.", 1))) {
        (Some(domain), Ok(_)) if !domain.contains('.') => Err(format!(
            "clients refuse a wildcard with only one name after it; use *.tako.{domain}, or repeat --host \
             for each machine"
        )),
        (domain, Ok(_)) if !domain.unwrap_or(text).contains('*') => Ok(text.to_owned()),
        _ => Err("give one name or address, without a port; repeat --host for several".to_owned()),
    }
}

pub(crate) fn run(args: &TlsCommandArgs) -> Result<ExitCode, Failure> {
    let TlsCommand::Create(args) = &args.command;
    let authority_folder = args.authority.as_ref().unwrap_or(&args.folder);
    let (certificate, key) = (args.folder.join("cert.pem"), args.folder.join("key.pem"));
    if !args.renew && (certificate.exists() || key.exists()) {
        let text = format!("{} exists already; --renew replaces it", certificate.display());
        return Err(Failure::new(ErrorKind::Conflict, text));
    }
    let former = hosts_in(&certificate);
    let hosts = if args.host.is_empty() { &former } else { &args.host };
    let Some(first) = hosts.first() else {
        let text = format!("{} is missing or names no host; give --host", certificate.display());
        return Err(Failure::invalid(text));
    };
    make(&args.folder)?;
    let (issuer, authority) = authority(authority_folder)?;
    let pair = KeyPair::generate().map_err(unmade)?;
    let mut params = CertificateParams::new(hosts.clone())
        .map_err(|error| Failure::invalid(format!("--host: {error}; use names or addresses")))?;
    params.distinguished_name.push(DnType::CommonName, format!("tako {first}"));
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    (params.not_before, params.not_after) = holds(args.days.into());
    let until = params.not_after.date();
    let signed = params.signed_by(&pair, &issuer).map_err(unmade)?;
    if authority_folder != &args.folder {
        write(&args.folder.join(AUTHORITY), &authority, 0o644, true)?;
    }
    write(&certificate, &signed.pem(), 0o644, true)?;
    write(&key, &pair.serialize_pem(), 0o600, true)?;
    for lost in former.iter().filter(|it| !hosts.iter().any(|host| host.eq_ignore_ascii_case(it))) {
        eprintln!(
            "warning: the former certificate named {lost}, and this one does not; if that is a mistake, repeat the \
             command and add --host {}",
            quoted(lost)
        );
    }
    let next = match former.is_empty() {
        true => format!("start the processes with --tls {}", args.folder.display()),
        false => {
            "running processes take it when it is in their folder, together with key.pem".to_owned()
        }
    };
    let text = format!(
        "{} is a certificate for {} until {until}; {next}",
        certificate.display(),
        hosts.join(", ")
    );
    let [certificate, key] = [certificate, key].map(|path| path.display().to_string());
    let json = serde_json::json!({ "certificate": certificate, "key": key, "hosts": hosts, "until": until.to_string() });
    args.format.print(&text, &json)?;
    Ok(ExitCode::SUCCESS)
}

/// The names and addresses in a certificate; none if it cannot be read.
fn hosts_in(path: &Path) -> Vec<String> {
    let host = |name: GeneralName| match name {
        GeneralName::DnsName(name) => Some(name.to_string()),
        GeneralName::IpAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes.as_bytes()).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes.as_bytes()).map(IpAddr::from));
            address.ok().map(|it| it.to_string())
        }
        _ => None,
    };
    let names = || {
        let certificate = Certificate::from_der(&CertificateDer::from_pem_file(path).ok()?).ok()?;
        certificate.tbs_certificate().get_extension::<SubjectAltName>().ok()?
    };
    names().into_iter().flat_map(|(_, names)| names.0).filter_map(host).collect()
}

/// Reads the authority in a folder, or creates it if there is none.
fn authority(folder: &Path) -> Result<(Issuer<'static, KeyPair>, String), Failure> {
    let (certificate, key) = (folder.join(AUTHORITY), folder.join(AUTHORITY_KEY));
    match (certificate.exists(), key.exists()) {
        (true, true) => {
            let (pem, pair) = (read(&certificate)?, read(&key)?);
            let wrong = |path: &Path, error: rcgen::Error| {
                Failure::invalid(format!("{}: {error}", path.display()))
            };
            let pair = KeyPair::from_pem(&pair).map_err(|error| wrong(&key, error))?;
            // The issuer gets the same name and usage as when the authority was created, see below.
            Ok((Issuer::new(authority_params(&pair), pair), pem))
        }
        (false, false) => {
            make(folder)?;
            let pair = KeyPair::generate().map_err(unmade)?;
            let params = authority_params(&pair);
            let pem = params.self_signed(&pair).map_err(unmade)?.pem();
            write(&key, &pair.serialize_pem(), 0o600, false)?;
            write(&certificate, &pem, 0o644, false)?;
            Ok((Issuer::new(params, pair), pem))
        }
        _ => Err(Failure::invalid(format!(
            "{} has only one of {AUTHORITY} and {AUTHORITY_KEY}; add the other one, or use an empty \
             folder",
            folder.display()
        ))),
    }
}

/// Returns the fields of an authority's certificate. Its name is derived from its key.
fn authority_params(pair: &KeyPair) -> CertificateParams {
    use rcgen::PublicKeyData as _;
    let digest = tako_gateway::digest_of(pair.der_bytes());
    let short: String = digest.iter().take(6).map(|byte| format!("{byte:02x}")).collect();
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, format!("tako authority {short}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    (params.not_before, params.not_after) = holds(AUTHORITY_DAYS);
    params
}

fn holds(days: i64) -> (time::OffsetDateTime, time::OffsetDateTime) {
    let now = time::OffsetDateTime::now_utc();
    (now - SKEW, now + time::Duration::days(days))
}

fn make(folder: &Path) -> Result<(), Failure> {
    fs::create_dir_all(folder)
        .map_err(|error| Failure::unavailable(format!("folder {}: {error}", folder.display())))
}

fn read(path: &Path) -> Result<String, Failure> {
    fs::read(path)
        .and_then(text_of)
        .map_err(|error| Failure::invalid(format!("cannot read {}: {error}", path.display())))
}

/// Writes a new file and renames it over the old one. Thus a reader never finds an incomplete file.
fn write(path: &Path, text: &str, mode: u32, over: bool) -> Result<(), Failure> {
    let failed =
        |error: std::io::Error| Failure::unavailable(format!("{}: {error}", path.display()));
    if !over && path.exists() {
        return Err(Failure::new(
            ErrorKind::Conflict,
            format!("{} exists already", path.display()),
        ));
    }
    let new = path.with_extension("new");
    let mut options = OpenOptions::new();
    let mut file =
        options.write(true).create(true).truncate(true).mode(mode).open(&new).map_err(failed)?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(failed)?;
    fs::rename(&new, path).map_err(failed)
}

fn unmade(error: rcgen::Error) -> Failure {
    Failure::new(ErrorKind::Internal, format!("cannot make a certificate: {error}"))
}
