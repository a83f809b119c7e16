//! Access rights of clients: tokens with scopes, key prefixes and rates, for HTTP and memcached.
//!
//! ```text
//! tokens.rs   reads and checks the file of tokens
//! rate.rs     limits the requests of a token
//! ```
//! Invariants: a token is compared by its SHA-256, and the token itself is never kept. A right that
//! no scope of the token names is refused. How clients send their tokens is in `http/access.rs` and
//! `memcached/access.rs`.

mod rate;
#[cfg(test)]
mod tests;
mod tokens;

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::RwLock;
pub use tokens::{Scope, TokensError, digest_of};

use self::tokens::{Token, Tokens, text_in};

/// The tokens in force.
pub struct Access {
    path: PathBuf,
    tokens: RwLock<Arc<Tokens>>,
    /// Grows with each reload. A grant from before the reload looks its token up again.
    generation: AtomicU64,
}

impl std::fmt::Debug for Access {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Access").field("path", &self.path).finish_non_exhaustive()
    }
}

/// A client with a valid token, for the time of its connection or request.
#[derive(Clone)]
pub(crate) struct Grant {
    access: Arc<Access>,
    token: Arc<Token>,
    generation: u64,
}

/// Reason why a request is refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The token is unknown, or was removed from the file.
    Unknown,
    /// The token lacks this scope.
    Scope(Scope),
    /// The token does not cover this key.
    Key,
    /// The token exceeds its rate; the client may retry after this time.
    Rate(Duration),
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unknown => f.write_str("the token is not known here"),
            Self::Scope(scope) => write!(f, "the token lacks the scope `{}`", scope.as_str()),
            Self::Key => f.write_str("the token is for other keys"),
            Self::Rate(_) => f.write_str("the token makes more requests than it may"),
        }
    }
}

impl Access {
    /// Reads a file of tokens.
    ///
    /// # Errors
    /// [`TokensError`], with the token and what is wrong with it.
    pub fn open(path: &Path) -> Result<Arc<Self>, TokensError> {
        let tokens = RwLock::new(Arc::new(Tokens::of_file(path, &text_in(path)?)?));
        Ok(Arc::new(Self { path: path.to_owned(), tokens, generation: AtomicU64::new(0) }))
    }

    /// Checks that a text is a valid file of tokens.
    ///
    /// # Errors
    /// The reason, in words.
    pub fn check(text: &str) -> Result<(), String> {
        Tokens::parse(text).map(drop)
    }

    /// Reads the file again. Open connections follow the new file from their next request on.
    ///
    /// # Errors
    /// As [`Access::open`]. Then only the tokens that stand unchanged in the file stay in force: none, if it
    /// is empty or gone.
    pub fn reload(&self) -> Result<(), TokensError> {
        let old = self.tokens.read().clone();
        let (tokens, outcome) = match text_in(&self.path) {
            Ok(text) => match Tokens::of_file(&self.path, &text) {
                Ok(tokens) => (tokens.with_rates_of(&old), Ok(())),
                Err(error) => (old.unchanged_in(&text), Err(error)),
            },
            Err(error) if error.is_lack_of_resources() => return Err(error),
            Err(error) => (old.unchanged_in(""), Err(error)),
        };
        *self.tokens.write() = Arc::new(tokens);
        self.generation.fetch_add(1, Ordering::Release);
        outcome
    }

    /// The number of tokens in force.
    pub fn count(&self) -> usize {
        self.tokens.read().count()
    }

    /// The path of the file of tokens.
    pub fn file(&self) -> &Path {
        &self.path
    }

    /// Admits a client by its token, `secret`. If the client also sends a `name`, it must be the
    /// token's.
    pub(crate) fn enter(self: &Arc<Self>, name: Option<&str>, secret: &[u8]) -> Option<Grant> {
        let generation = self.generation.load(Ordering::Acquire);
        let token = self.tokens.read().by_digest(&digest_of(secret))?;
        let fits = name.is_none_or(|name| name == token.name);
        fits.then(|| Grant { access: self.clone(), token, generation })
    }
}

impl Grant {
    /// The name of the token.
    pub(crate) fn name(&self) -> &str {
        &self.token.name
    }

    /// Counts the request. Checks that the token is still in force and within its rate.
    pub(crate) fn request(&mut self, now_micros: u64) -> Result<(), Refusal> {
        let generation = self.access.generation.load(Ordering::Acquire);
        if generation != self.generation {
            let known = self.access.tokens.read().by_digest(&self.token.digest);
            self.token = known.ok_or(Refusal::Unknown)?;
            self.generation = generation;
        }
        self.token.count(now_micros).map_err(Refusal::Rate)
    }

    /// Checks that the token has `scope`.
    pub(crate) fn may(&self, scope: Scope) -> Result<(), Refusal> {
        match self.token.has(scope) {
            true => Ok(()),
            false => Err(Refusal::Scope(scope)),
        }
    }

    /// Checks that the token has `scope`, and covers this key.
    pub(crate) fn may_touch(&self, scope: Scope, key: &[u8]) -> Result<(), Refusal> {
        self.may(scope)?;
        match self.token.covers(key) {
            true => Ok(()),
            false => Err(Refusal::Key),
        }
    }

    /// Checks that the token may read all keys with this prefix.
    pub(crate) fn may_list(&self, prefix: &[u8]) -> Result<(), Refusal> {
        self.may_touch(Scope::Read, prefix)
    }
}
