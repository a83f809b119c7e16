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

use std::{collections::HashMap, io, path::Path, sync::Arc, time::Duration};

use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use tako_boxed::rare;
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
    #[error("cannot read the tokens in {path}: {source}")]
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

/// A token as it stands in the file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    sha256: String,
    scopes: Vec<Scope>,
    prefixes: Option<Vec<String>>,
    /// A number, with or without quotes.
    rate: Option<serde_yaml::Value>,
}

/// One token.
#[derive(Debug)]
pub(super) struct Token {
    pub(super) name: String,
    pub(super) digest: [u8; 32],
    scopes: Vec<Scope>,
    /// `None` covers all keys.
    prefixes: Option<Vec<Vec<u8>>>,
    rate: Option<Rate>,
}

/// SHA-256 of a token.
#[must_use]
pub fn digest_of(secret: &[u8]) -> [u8; 32] {
    Sha256::digest(secret).into()
}

impl Token {
    pub(super) fn has(&self, scope: Scope) -> bool {
        self.scopes.iter().any(|had| *had == scope || *had == Scope::Admin)
    }

    pub(super) fn covers(&self, key: &[u8]) -> bool {
        let prefixes = self.prefixes.as_ref();
        prefixes.is_none_or(|all| all.iter().any(|prefix| key.starts_with(prefix)))
    }

    pub(super) fn count(&self, now_micros: u64) -> Result<(), Duration> {
        self.rate.as_ref().map_or(Ok(()), |rate| rate.take(now_micros))
    }
}

/// All tokens of a file.
#[derive(Debug)]
pub(super) struct Tokens(HashMap<[u8; 32], Arc<Token>>);

impl Tokens {
    #[rare]
    pub(super) fn read(path: &Path) -> Result<Self, TokensError> {
        let shown = path.display().to_string();
        match std::fs::read(path).and_then(text_of) {
            Ok(text) => {
                Self::parse(&text).map_err(|reason| TokensError::Content { path: shown, reason })
            }
            Err(source) => Err(TokensError::File { path: shown, source }),
        }
    }

    /// # Errors
    /// The reason in words, with the token's name.
    #[rare]
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        // Unlike a Rust map, this type refuses a name that occurs twice.
        let all: serde_yaml::Mapping = serde_yaml::from_str(&tako_types::without_pairs(text))
            .map_err(|error| {
                let written = "a token is written as NAME: {sha256: …, scopes: [read, write]}";
                format!("{error}; {}", tako_types::odd_space(text).unwrap_or(written.to_owned()))
            })?;
        let mut tokens = HashMap::new();
        for (name, written) in all {
            let name: String = serde_yaml::from_value(name)
                .map_err(|error| format!("the name of a token is not text: {error}"))?;
            let written: Written =
                serde_yaml::from_value(written).map_err(|error| format!("{name}: {error}"))?;
            let token = written.checked(&name).map_err(|reason| format!("{name}: {reason}"))?;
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
    #[rare]
    fn checked(self, name: &str) -> Result<Token, String> {
        let digest = hexadecimal(&self.sha256).ok_or_else(|| {
            format!(
                "sha256 must be 64 hexadecimal digits, but has {} characters; `tako token` \
                 makes one",
                self.sha256.chars().count()
            )
        })?;
        if name.is_empty() || !name.chars().all(|it| it.is_ascii_graphic() && it != ':') {
            return Err("the name must be printable ASCII without spaces and colons".to_owned());
        }
        if self.scopes.is_empty() {
            return Err("scopes: name at least one of read, write, monitor and admin".to_owned());
        }
        if self.scopes.contains(&Scope::Admin) && self.prefixes.is_some() {
            return Err("prefixes: an admin has every key; use read and write".to_owned());
        }
        if self.prefixes.as_ref().is_some_and(Vec::is_empty) {
            return Err("prefixes: the list is empty; leave it out for all keys".to_owned());
        }
        let rate = self.rate.as_ref().map(requests).transpose()?;
        Ok(Token {
            name: name.to_owned(),
            digest,
            scopes: self.scopes,
            prefixes: self.prefixes.map(|all| all.into_iter().map(String::into_bytes).collect()),
            rate: rate.map(Rate::new),
        })
    }
}

/// The number of requests a second.
fn requests(written: &serde_yaml::Value) -> Result<u32, String> {
    let number = match written {
        serde_yaml::Value::String(text) => text.trim().parse().ok(),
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
