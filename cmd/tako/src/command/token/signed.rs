//! `tako token --new-key` and `tako token --key`: makes the key of an issuer, and signs a token with it.

use std::{
    fs::{self, OpenOptions},
    io::Write as _,
    path::{Path, PathBuf},
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use clap::Args;
use rcgen::KeyPair;
use serde_yaml::Value;
use tako_gateway::{Access, Claims};
use tako_segments::{SegmentId, format_time};
use tako_types::{
    Clock as _, SystemClock,
    config::{parse_duration, parse_size},
    text_of,
};

use super::{ScopeArg, TokenArgs, add_entry, write_secret, yaml_key};
use crate::{command::output::Output, failure::Failure};

/// The start of a key of Ed25519 in PKCS #8, version 1 (RFC 8410). ring writes version 2, which OpenSSL does not read.
const KEY_START: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
const DEFAULT_TTL: Duration = Duration::from_secs(3_600);

#[derive(Debug, Args)]
#[command(next_help_heading = "Signed tokens")]
pub(super) struct SignedArgs {
    /// Write a new private key to this file, and make the issuer's entry with one --prefix, or add the key to it
    #[arg(long, value_name = "FILE", requires = "prefix", conflicts_with_all = ["scope", "key"])]
    new_key: Option<PathBuf>,
    /// Sign a token with this private key
    #[arg(long, value_name = "FILE", requires = "database", conflicts_with_all = ["prefix", "rate", "file"])]
    key: Option<PathBuf>,
    /// The one database that the signed token opens
    #[arg(long, value_name = "ID")]
    database: Option<String>,
    /// Time until it expires [default: 1h]
    #[arg(long = "ttl", alias = "expires", value_name = "TIME", value_parser = parse_duration)]
    expires: Option<Duration>,
    /// Refuse writes that make the database larger than this, such as 100MiB
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    quota: Option<u64>,
    /// Refuse writes while the database's history takes more than this, such as 1GiB
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    history_quota: Option<u64>,
    /// Refuse a write that would create the database
    #[arg(long)]
    no_create: bool,
}

impl SignedArgs {
    /// Refuses limits that would have no effect. clap's `requires` is waived beside an option that excludes `--key`.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let limits = [
            ("--database", self.database.is_some()),
            ("--ttl", self.expires.is_some()),
            ("--quota", self.quota.is_some()),
            ("--history-quota", self.history_quota.is_some()),
            ("--no-create", self.no_create),
        ];
        match limits.into_iter().find(|(_, is_given)| *is_given) {
            Some((limit, _)) if self.key.is_none() => Err(Failure::invalid(format!(
                "only a signed token can have {limit}; sign one with --key, or leave the option out and limit the \
                 access with --prefix"
            ))),
            _ => Ok(()),
        }
    }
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
    let mut entry =
        format!("{}:\n  prefix: {}\n", yaml_key(&args.name), serde_json::Value::from(&prefix[..]));
    entry.extend(args.rate.map(|rate| format!("  rate: {rate}\n")));
    entry += &format!("  keys:\n{}", item_of(&pair, path, "    "));
    Access::check_issuers(&entry).map_err(Failure::invalid)?;
    write_secret(path, "key", &key)?;
    if let Some(issuers) = &args.file {
        add_key(issuers, (&args.name, &entry), &|indent| item_of(&pair, path, indent))
            .inspect_err(|_| drop(fs::remove_file(path)))?;
        if args.format == Output::Text {
            return Ok(());
        }
    }
    let json = serde_json::json!({ "key": path.to_string_lossy(), "entry": entry });
    args.format.print(&entry, &json).inspect_err(|_| {
        // Without its entry, the key is of no use.
        if args.file.is_none() {
            drop(fs::remove_file(path));
        }
    })
}

/// A public key as an item of the list `keys`, with a comment that tells it from others.
fn item_of(pair: &KeyPair, path: &Path, indent: &str) -> String {
    let lines: String =
        pair.public_key_pem().lines().map(|line| format!("{indent}  {line}\n")).collect();
    let (name, made) =
        (path.file_name().unwrap_or_default(), format_time(SystemClock.now_micros()));
    format!("{indent}- | # {name:?}, made {made:.10}\n{lines}")
}

/// Adds an issuer's entry to the file. If the issuer is there already, it gets the key beside its others.
fn add_key(
    path: &Path,
    (name, entry): (&str, &str),
    item: &dyn Fn(&str) -> String,
) -> Result<(), Failure> {
    let issuer_in = |text: &str| serde_yaml::from_str::<Value>(text).ok()?.get(name).cloned();
    let before = fs::read(path).and_then(text_of).unwrap_or_default();
    let (Some(old), Some(new)) = (issuer_in(&before), issuer_in(entry)) else {
        return add_entry(path, name, entry, Access::check_issuers);
    };
    let wrong = |why: String| Failure::invalid(format!("{}: {why}", path.display()));
    let differs = |field: &&str| new.get(field).is_some_and(|it| Some(it) != old.get(field));
    if let Some(field) = ["prefix", "rate"].into_iter().find(differs) {
        return Err(wrong(format!(
            "{name} has another {field}; repeat that one, or change it in the file"
        )));
    }
    // Editing the text keeps its comments.
    let has_more = |after: &String| {
        let count = |issuer: &Value| issuer["keys"].as_sequence().map(Vec::len);
        issuer_in(after).is_some_and(|issuer| count(&old) < count(&issuer))
    };
    let after = with_key(&before, name, item).filter(has_more).ok_or_else(|| {
        wrong(format!(
            "the keys of {name} are no list of lines; leave out --file, and add the key by hand"
        ))
    })?;
    Access::check_issuers(&after).map_err(wrong)?;
    eprintln!(
        "{name} has a further key, now the first of its list; remove the old one when its tokens have expired"
    );
    // It only grows, so no reader finds the file empty.
    let file = OpenOptions::new().write(true).open(path);
    file.and_then(|mut file| {
        file.write_all(after.as_bytes()).and_then(|()| file.set_len(after.len() as u64))
    })
    .map_err(|error| Failure::unavailable(format!("{}: {error}", path.display())))
}

/// The text of a file with a key before the others of an issuer.
fn with_key(text: &str, name: &str, item: &dyn Fn(&str) -> String) -> Option<String> {
    let lines: Vec<&str> = text.split_inclusive('\n').collect();
    let is_key = |line: &str, key: &str| {
        line.split(':').next().is_some_and(|it| it.trim_matches(['"', '\'']) == key)
    };
    let issuer = lines.iter().position(|line| is_key(line, name))?;
    let keys =
        issuer + lines[issuer..].iter().position(|line| is_key(line.trim_start(), "keys"))?;
    let first = keys + lines[keys..].iter().position(|line| line.trim_start().starts_with("- "))?;
    let item = item(lines[first].split('-').next()?);
    Some([lines[..first].concat(), item, lines[first..].concat()].concat())
}

fn sign(args: &TokenArgs, path: &Path) -> Result<(), Failure> {
    let SignedArgs { database, expires, quota, history_quota, no_create, .. } = &args.signed;
    let database = database.clone().unwrap_or_default();
    let expires = expires.unwrap_or(DEFAULT_TTL);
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
        history_quota_bytes: *history_quota,
        create: no_create.then_some(false),
    };
    let wrong = |why: String| Failure::invalid(format!("{}: {why}", path.display()));
    let key = fs::read(path).and_then(text_of).map_err(|error| wrong(error.to_string()))?;
    let token = claims.sign(&key).map_err(wrong)?;
    args.format.print(&token, &serde_json::json!({ "token": token }))
}
