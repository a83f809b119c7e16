//! `tako token --new-key` and `tako token --key`: makes the key of an issuer, and signs a token with it.

use std::{
    fs::{self, OpenOptions},
    io::Write as _,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use clap::Args;
use rcgen::KeyPair;
use tako_gateway::{Access, Claims};
use tako_segments::SegmentId;
use tako_types::{
    Clock as _, SystemClock,
    config::{parse_duration, parse_size},
    text_of,
};

use super::{ScopeArg, TokenArgs, add_entry};
use crate::{command::output::print, failure::Failure};

/// The start of a key of Ed25519 in PKCS #8, version 1 (RFC 8410). ring writes version 2, which OpenSSL does not read.
const KEY_START: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

#[derive(Debug, Args)]
#[command(next_help_heading = "Signed tokens")]
pub(super) struct SignedArgs {
    /// Write a new private key to this file, and make the issuer's entry, with one --prefix
    #[arg(long, value_name = "FILE", requires = "prefix", conflicts_with_all = ["scope", "key"])]
    new_key: Option<PathBuf>,
    /// Sign a token with this private key
    #[arg(long, value_name = "FILE", requires = "database", conflicts_with_all = ["prefix", "rate", "file"])]
    key: Option<PathBuf>,
    /// The one database that the signed token opens
    #[arg(long, value_name = "ID", requires = "key")]
    database: Option<String>,
    /// Time until it expires
    #[arg(long, value_name = "TIME", requires = "key", value_parser = parse_duration, default_value = "1h")]
    expires: Duration,
    /// Refuse writes that make the database larger than this, such as 100MiB
    #[arg(long, value_name = "SIZE", requires = "key", value_parser = parse_size)]
    quota: Option<u64>,
    /// Refuse a write that would create the database
    #[arg(long, requires = "key")]
    no_create: bool,
}

/// Does what the arguments ask; `None` if they concern no signed token.
pub(super) fn run(args: &TokenArgs) -> Option<Result<(), Failure>> {
    let made = args.signed.new_key.as_deref().map(|path| make_key(args, path));
    made.or_else(|| args.signed.key.as_deref().map(|path| sign(args, path)))
}

fn make_key(args: &TokenArgs, path: &Path) -> Result<(), Failure> {
    let [prefix] = &args.prefix[..] else {
        return Err(Failure::invalid("an issuer has one --prefix"));
    };
    let key = BASE64_STANDARD.encode([KEY_START, &rand::random::<[u8; 32]>()].concat());
    let key = format!("-----BEGIN PRIVATE KEY-----\n{key}\n-----END PRIVATE KEY-----\n");
    let pair = KeyPair::from_pem(&key)
        .map_err(|error| Failure::unavailable(format!("cannot make a key: {error}")))?;
    // A JSON string is also a valid YAML string.
    let mut entry = format!("{}:\n  prefix: {}\n", args.name, serde_json::Value::from(&prefix[..]));
    entry.extend(args.rate.map(|rate| format!("  rate: {rate}\n")));
    entry += "  keys:\n    - |\n";
    entry.extend(pair.public_key_pem().lines().map(|line| format!("      {line}\n")));
    Access::check_issuers(&entry).map_err(Failure::invalid)?;
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(key.as_bytes())).map_err(|error| {
        Failure::invalid(format!("cannot write the key to {}: {error}", path.display()))
    })?;
    match &args.file {
        Some(issuers) => add_entry(issuers, &entry, Access::check_issuers)
            .inspect_err(|_| drop(fs::remove_file(path))),
        None => print(&entry),
    }
}

fn sign(args: &TokenArgs, path: &Path) -> Result<(), Failure> {
    let SignedArgs { database, expires, quota, no_create, .. } = &args.signed;
    let database = database.clone().unwrap_or_default();
    SegmentId::new(database.as_bytes())
        .map_err(|error| Failure::invalid(format!("--database: {error}")))?;
    if args.scope.iter().any(|scope| matches!(scope, ScopeArg::Monitor | ScopeArg::Admin)) {
        return Err(Failure::invalid("a signed token has only the scopes read and write"));
    }
    let writes = args.scope.iter().any(|scope| matches!(scope, ScopeArg::Write));
    let claims = Claims {
        iss: args.name.clone(),
        sub: database,
        // Every script can read.
        scope: if writes { "read write" } else { "read" }.to_owned(),
        exp: SystemClock.now_micros().div_ceil(1_000_000).saturating_add(expires.as_secs()).into(),
        nbf: None,
        quota_bytes: *quota,
        create: no_create.then_some(false),
    };
    let wrong = |why: String| Failure::invalid(format!("{}: {why}", path.display()));
    let key = fs::read(path).and_then(text_of).map_err(|error| wrong(error.to_string()))?;
    print(&claims.sign(&key).map_err(wrong)?)
}
