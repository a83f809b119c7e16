//! The file of issuers: the applications that may sign tokens, each for the databases with its prefix.
//!
//! ```yaml
//! shop:                         # the issuer's name, which its tokens have as `iss`
//!   prefix: shop/               # the ids of its databases begin with this
//!   rate: 500                   # requests a second to one database at one process; no limit if left out
//!   keys:                       # public keys; two while one replaces the other
//!     - |
//!       -----BEGIN PUBLIC KEY-----
//!       …
//! ```
//! It is a file of its own, because earlier releases would refuse a file of tokens with such entries.
//!
//! Invariant: a mistake in the file gives no right. While it has errors, only the issuers that stand unchanged in it
//! stay in force.

use std::{collections::HashMap, sync::Arc};

use jsonwebtoken::{Algorithm, DecodingKey};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_yaml::Value;

use super::{
    rate::Rate,
    tokens::{check_name, legible_entries, mapping_of, present, requests, without_text},
};

/// Most databases of an issuer whose requests are counted at once.
const COUNTED_MAX: usize = 100_000;
/// The length in DER of the RSA keys that ring verifies with: 2,048 to 8,192 bits.
const RSA_BYTES: std::ops::RangeInclusive<usize> = 268..=1_040;

/// An issuer as it stands in the file.
#[derive(Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    /// It must be written out, also if it is empty.
    prefix: Value,
    keys: Vec<String>,
    #[serde(default, deserialize_with = "present")]
    rate: Option<Value>,
}

/// One issuer.
pub(super) struct Issuer {
    written: Written,
    pub(super) prefix: String,
    pub(super) keys: Vec<(Algorithm, DecodingKey)>,
    per_second: Option<u32>,
    /// By database, because an application can sign any number of tokens.
    rates: Mutex<HashMap<String, Arc<Rate>>>,
}

impl Issuer {
    fn of_entry(name: &Value, written: &Value) -> Result<(String, Self), String> {
        let name = String::deserialize(name)
            .map_err(|error| format!("the name of an issuer is not text: {error}"))?;
        let read = || {
            check_name(&name)?;
            let written = Written::deserialize(written).map_err(|error| without_text(&error))?;
            let prefix = written.prefix.as_str().map(str::to_owned);
            let prefix =
                prefix.ok_or("prefix: write a text in quotes; \"\" allows all databases")?;
            let keys =
                written.keys.iter().map(|pem| public_key(pem)).collect::<Result<Vec<_>, _>>()?;
            if keys.is_empty() {
                return Err(
                    "keys: the list is empty; `tako token --new-key` makes a key".to_owned()
                );
            }
            let per_second = written.rate.as_ref().map(requests).transpose()?;
            Ok(Self { written, prefix, keys, per_second, rates: Mutex::default() })
        };
        let issuer = read().map_err(|reason| format!("{name}: {reason}"))?;
        Ok((name, issuer))
    }

    /// The limit of the requests to a database.
    pub(super) fn rate_of(&self, database: &str) -> Option<Arc<Rate>> {
        let (per_second, mut rates) = (self.per_second?, self.rates.lock());
        if COUNTED_MAX <= rates.len() {
            rates.clear();
        }
        Some(
            rates
                .entry(database.to_owned())
                .or_insert_with(|| Rate::new(per_second).into())
                .clone(),
        )
    }
}

/// Reads a key, and gives it the one algorithm that it is used with.
fn public_key(pem: &str) -> Result<(Algorithm, DecodingKey), String> {
    if pem.contains("PRIVATE KEY") {
        return Err(
            "keys: one is a private key, which only the application may have; give its public key"
                .into(),
        );
    }
    let pem = pem.trim().as_bytes();
    let has =
        |length| move |key: &DecodingKey| key.try_get_as_bytes().is_ok_and(|it| it.len() == length);
    let found = [
        (Algorithm::EdDSA, DecodingKey::from_ed_pem(pem).ok().filter(has(32))),
        (Algorithm::ES256, DecodingKey::from_ec_pem(pem).ok().filter(has(65))),
        (Algorithm::RS256, DecodingKey::from_rsa_pem(pem).ok()),
    ];
    let found = found.into_iter().find_map(|(algorithm, key)| Some((algorithm, key?)));
    if let Some((Algorithm::RS256, key)) = &found
        && !key.try_get_as_bytes().is_ok_and(|der| RSA_BYTES.contains(&der.len()))
    {
        return Err(
            "keys: one is an RSA key that would fit no token; give it 2048 to 8192 bits".into()
        );
    }
    found.ok_or_else(|| "keys: one is no public key of Ed25519, P-256 or RSA in PEM, from -----BEGIN PUBLIC KEY----- to its end".into())
}

/// All issuers of a file.
#[derive(Default)]
pub(super) struct Issuers(HashMap<String, Arc<Issuer>>);

impl Issuers {
    /// # Errors
    /// The reason in words, with the issuer's name.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let all = mapping_of(text).map_err(|error| {
            let written = "an issuer is written as NAME: {prefix: …, keys: […]}";
            format!("{error}; {}", tako_types::odd_space(text).unwrap_or(written.to_owned()))
        })?;
        let all = all.iter().map(|(name, written)| Issuer::of_entry(name, written));
        all.map(|it| it.map(|(name, issuer)| (name, issuer.into())))
            .collect::<Result<_, _>>()
            .map(Self)
    }

    /// Those of these issuers that stand unchanged in a text with errors, and in no other form.
    pub(super) fn unchanged_in(&self, text: &str) -> Self {
        let (entries, mut kept) = (legible_entries(text), self.0.clone());
        kept.retain(|name, old| {
            let mut forms =
                entries.iter().filter(|entry| entry.0.as_str() == Some(name)).peekable();
            forms.peek().is_some()
                && forms.all(|it| Written::deserialize(&it.1).is_ok_and(|it| it == old.written))
        });
        Self(kept)
    }

    pub(super) fn get(&self, name: &str) -> Option<&Issuer> {
        self.0.get(name).map(Arc::as_ref)
    }
}
