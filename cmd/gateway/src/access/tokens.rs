//! The file of tokens.
//!
//! ```yaml
//! shop:                         # the token's name: in logs, and as the user of memcached
//!   sha256: 9f86d081884c7d65…   # the token's SHA-256
//!   scopes: [read, write]
//!   prefixes: [cart/, user/]    # its keys; all keys if left out
//!   rate: 5000                  # requests a second at one process; no limit if left out
//! ```
//! The file does not contain the tokens themselves, so it gives no access to its readers. Tokens
//! are long and random, so a fast hash is enough.
//!
//! Invariant: a mistake in the file gives no right. A limit without a value is an error, not the absence of
//! the limit. While the file has errors, only the tokens that stand unchanged in it stay in force.

use std::{collections::HashMap, io, path::Path, sync::Arc, time::Duration};

use serde::{Deserialize, Deserializer};
use serde_yaml::{Mapping, Value};
use sha2::{Digest as _, Sha256};
use tako_types::text_of;

use super::rate::Rate;

/// A right that a token can have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scope {
    /// Read values, and list keys.
    Read,
    /// Write and delete values.
    Write,
    /// See the state of the process and the cluster: `/cluster`, `/metrics`, `/events`, `stats`.
    Monitor,
    /// All of these rights for every key, and `flush_all`.
    Admin,
}

impl Scope {
    pub(crate) const ALL: [Self; 4] = [Self::Read, Self::Write, Self::Monitor, Self::Admin];

    /// The scope's name in the file.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Monitor => "monitor",
            Self::Admin => "admin",
        }
    }
}

/// Reason why the tokens cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TokensError {
    /// The file cannot be read.
    #[error("cannot read {path}: {source}")]
    File {
        /// Its path.
        path: String,
        /// The cause.
        source: io::Error,
    },
    /// The content is not a valid list of tokens.
    #[error("{path}: {reason}")]
    Content {
        /// Its path.
        path: String,
        /// The error, in words.
        reason: String,
    },
}

impl TokensError {
    /// True if the process has no memory or file descriptor left, which says nothing about the file. Clients
    /// can cause this, and must not end the tokens of others by it.
    pub(super) fn is_lack_of_resources(&self) -> bool {
        /// `ENOMEM`, `ENFILE` and `EMFILE`, which have these numbers on every Unix.
        const NUMBERS: [i32; 3] = [12, 23, 24];
        let Self::File { source, .. } = self else { return false };
        source.raw_os_error().is_some_and(|number| NUMBERS.contains(&number))
    }
}

/// A token as it stands in the file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    sha256: String,
    scopes: Vec<Scope>,
    #[serde(default, deserialize_with = "present")]
    prefixes: Option<Value>,
    /// A number, with or without quotes.
    #[serde(default, deserialize_with = "present")]
    rate: Option<Value>,
}

/// Reads a field that is there. By itself, serde treats one without a value as missing.
pub(super) fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(field).map(Some)
}

/// One token.
#[derive(Debug)]
pub(super) struct Token {
    pub(super) name: String,
    pub(super) digest: [u8; 32],
    scopes: Vec<Scope>,
    /// `None` covers all keys.
    pub(super) prefixes: Option<Vec<Vec<u8>>>,
    rate: Option<Rate>,
}

/// SHA-256 of a token.
#[must_use]
pub fn digest_of(secret: &[u8]) -> [u8; 32] {
    Sha256::digest(secret).into()
}

impl Token {
    /// Reads an entry of the file.
    fn of_entry(name: &Value, written: &Value) -> Result<Self, String> {
        let name = String::deserialize(name)
            .map_err(|error| format!("the name of a token is not text: {error}"))?;
        let written = Written::deserialize(written).map_err(|error| without_text(&error));
        written.and_then(|it| it.checked(&name)).map_err(|reason| format!("{name}: {reason}"))
    }

    fn is_same(&self, other: &Self) -> bool {
        (&self.name, self.digest, &self.scopes, &self.prefixes, &self.rate)
            == (&other.name, other.digest, &other.scopes, &other.prefixes, &other.rate)
    }

    pub(super) fn has(&self, scope: Scope) -> bool {
        self.scopes.iter().any(|had| *had == scope || *had == Scope::Admin)
    }

    pub(super) fn covers(&self, key: &[u8]) -> bool {
        let prefixes = self.prefixes.as_ref();
        prefixes.is_none_or(|all| all.iter().any(|prefix| key.starts_with(prefix)))
    }

    /// Names the first few prefixes, because each item of a batch may repeat this text.
    pub(super) fn prefixes_in_words(&self) -> String {
        const NAMED_MAX: usize = 3;
        let all = self.prefixes.as_deref().unwrap_or_default();
        let quoted =
            |prefix: &Vec<u8>| format!("`{}`", String::from_utf8_lossy(prefix).escape_debug());
        let named: Vec<String> = all.iter().take(NAMED_MAX).map(quoted).collect();
        let rest = if NAMED_MAX < all.len() { " or another of its prefixes" } else { "" };
        named.join(" or ") + rest
    }

    pub(super) fn count(&self, now_micros: u64) -> Result<(), Duration> {
        self.rate.as_ref().map_or(Ok(()), |rate| rate.take(now_micros))
    }
}

/// All tokens of a file.
#[derive(Debug)]
pub(super) struct Tokens(HashMap<[u8; 32], Arc<Token>>);

/// Reads the text of a file of tokens.
pub(super) fn text_in(path: &Path) -> Result<String, TokensError> {
    let text = std::fs::read(path).and_then(text_of);
    text.map_err(|source| TokensError::File { path: path.display().to_string(), source })
}

/// Unlike a Rust map, a [`Mapping`] refuses a name that occurs twice.
pub(super) fn mapping_of(text: &str) -> Result<Mapping, String> {
    serde_yaml::from_str(&tako_types::without_pairs(text)).map_err(|error| without_text(&error))
}

/// An error without the misplaced text that serde quotes. That may be a token or a private key, and errors reach
/// the log and the status.
pub(super) fn without_text(error: &serde_yaml::Error) -> String {
    let said = error.to_string();
    match (said.split_once("string \""), said.rsplit_once("\", expected")) {
        (Some((before, _)), Some((_, after))) => format!("{before}text, expected{after}"),
        _ => said,
    }
}

/// The entries that can be read in a text with errors. An entry begins with a line that is not indented.
pub(super) fn legible_entries(text: &str) -> Vec<(Value, Value)> {
    if let Ok(all) = mapping_of(text) {
        return all.into_iter().collect();
    }
    let lines: Vec<&str> = text.split_inclusive('\n').collect();
    let continues = |line: &str| line.starts_with(|it: char| it.is_whitespace() || it == '#');
    let entries = lines.chunk_by(|_, line| continues(line));
    entries.filter_map(|lines| mapping_of(&lines.concat()).ok()).flatten().collect()
}

impl Tokens {
    pub(super) fn of_file(path: &Path, text: &str) -> Result<Self, TokensError> {
        Self::parse(text)
            .map_err(|reason| TokensError::Content { path: path.display().to_string(), reason })
    }

    /// Those of these tokens that stand unchanged in a text with errors, and in no other form.
    pub(super) fn unchanged_in(&self, text: &str) -> Self {
        let mut by_name: HashMap<String, Vec<Option<Token>>> = HashMap::new();
        for (name, written) in legible_entries(text) {
            let forms = by_name.entry(name.as_str().unwrap_or_default().to_owned()).or_default();
            forms.push(Token::of_entry(&name, &written).ok());
        }
        let mut kept = self.0.clone();
        kept.retain(|_, old| {
            let is_same = |new: &Option<Token>| new.as_ref().is_some_and(|new| new.is_same(old));
            by_name.get(&old.name).is_some_and(|forms| forms.iter().all(is_same))
        });
        Self(kept)
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    /// # Errors
    /// The reason in words, with the token's name.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let all = mapping_of(text).map_err(|error| {
            let written = "a token is written as NAME: {sha256: …, scopes: [read, write]}";
            format!("{error}; {}", tako_types::odd_space(text).unwrap_or(written.to_owned()))
        })?;
        let mut tokens = HashMap::new();
        for (name, written) in all {
            let token = Token::of_entry(&name, &written)?;
            let name = token.name.clone();
            if let Some(twin) = tokens.insert(token.digest, Arc::new(token)) {
                return Err(format!("{name} and {} have the same token; remove one", twin.name));
            }
        }
        match tokens.is_empty() {
            true => Err("there is no token in the file; add one".to_owned()),
            false => Ok(Self(tokens)),
        }
    }

    pub(super) fn by_digest(&self, digest: &[u8; 32]) -> Option<Arc<Token>> {
        self.0.get(digest).cloned()
    }

    /// These tokens, with the counts of the same tokens in `old`. So a reload allows no new burst.
    pub(super) fn with_rates_of(self, old: &Self) -> Self {
        let continued = |(digest, token): ([u8; 32], Arc<Token>)| {
            let before = old.0.get(&digest).and_then(|old| old.rate.as_ref());
            // The token was created just now and is not shared.
            let token = match (Arc::try_unwrap(token), before) {
                (Ok(mut token), Some(before)) => {
                    token.rate = token.rate.map(|rate| rate.continued(before));
                    Arc::new(token)
                }
                (Ok(token), None) => Arc::new(token),
                (Err(shared), _) => shared,
            };
            (digest, token)
        };
        Self(self.0.into_iter().map(continued).collect())
    }
}

impl Written {
    fn checked(self, name: &str) -> Result<Token, String> {
        let digest = hexadecimal(&self.sha256).ok_or_else(|| {
            format!(
                "sha256 must be 64 hexadecimal digits, but has {} characters; `tako token` \
                 makes one",
                self.sha256.chars().count()
            )
        })?;
        if digest == digest_of(b"") {
            return Err("sha256: the token is empty; `tako token` makes one".to_owned());
        }
        check_name(name)?;
        if self.scopes.is_empty() {
            return Err("scopes: name at least one of read, write, monitor and admin".to_owned());
        }
        if self.scopes.contains(&Scope::Admin) && self.prefixes.is_some() {
            return Err("prefixes: an admin has every key; use read and write".to_owned());
        }
        let prefixes = self.prefixes.as_ref().map(prefixes).transpose()?;
        let rate = self.rate.as_ref().map(requests).transpose()?;
        Ok(Token {
            name: name.to_owned(),
            digest,
            scopes: self.scopes,
            prefixes,
            rate: rate.map(Rate::new),
        })
    }
}

pub(super) fn check_name(name: &str) -> Result<(), String> {
    match !name.is_empty() && name.chars().all(|it| it.is_ascii_graphic() && it != ':') {
        true => Ok(()),
        false => Err("the name must be printable ASCII without spaces and colons".to_owned()),
    }
}

/// The prefixes of a token's keys.
fn prefixes(written: &Value) -> Result<Vec<Vec<u8>>, String> {
    let all = Option::<Vec<String>>::deserialize(written);
    let all = all.map_err(|error| format!("prefixes: {error}"))?.unwrap_or_default();
    if all.is_empty() {
        return Err("prefixes: the list is empty; leave it out for all keys".to_owned());
    }
    if all.iter().any(String::is_empty) {
        return Err("prefixes: one is empty; leave them out for all keys".to_owned());
    }
    Ok(all.into_iter().map(String::into_bytes).collect())
}

/// The number of requests a second.
pub(super) fn requests(written: &Value) -> Result<u32, String> {
    let number = match written {
        Value::Null => return Err("rate: the number is missing; leave it out for no limit".into()),
        Value::String(text) => text.trim().parse().ok(),
        other => other.as_u64(),
    };
    match number.map(u32::try_from) {
        Some(Ok(0)) => Err("rate: must be at least 1; leave it out for no limit".to_owned()),
        Some(Ok(rate)) => Ok(rate),
        _ => {
            let written = serde_yaml::to_string(written).unwrap_or_default();
            Err(format!(
                "rate: `{}` is not a whole number of requests a second up to {}",
                written.trim_end(),
                u32::MAX
            ))
        }
    }
}

fn hexadecimal(text: &str) -> Option<[u8; 32]> {
    let digits: Vec<u8> = text
        .bytes()
        .map(|byte| char::from(byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok()))
        .collect::<Option<_>>()?;
    let bytes: Vec<u8> =
        digits.chunks(2).map(|pair| pair.iter().fold(0, |all, d| all << 4 | d)).collect();
    (digits.len() == 64).then(|| bytes.try_into().ok()).flatten()
}
