//! The arguments of a meta command: a key, then flags. A flag is one letter, and may have a token
//! behind it.
//!
//! The rules are memcached's. An unknown flag is refused, a flag of another meta command has no
//! effect, and no flag may occur twice.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use tako_types::StoredKey;

use super::super::{
    super::request::{expires_at, stored},
    BAD_LINE, Next, Words, number, say, slice_of,
};

/// Flags of all meta commands. P and L are for proxies between client and server.
const KNOWN: &[u8] = b"bcCDEfFhIJklLMNOPqRstTuvx";
/// Longest token of the flag O.
const OPAQUE_BYTES_MAX: usize = 31;

/// The parsed arguments; see the module.
pub(super) struct Arguments {
    pub(super) key: StoredKey,
    /// The key as the client sent it, maybe in base64.
    pub(super) name: Bytes,
    pub(super) flags: Vec<Flag>,
}

pub(super) struct Flag {
    pub(super) letter: u8,
    /// The text behind the letter.
    pub(super) token: Bytes,
}

impl Arguments {
    /// Parses a line. `skip` is the number of words between the key and the flags.
    pub(super) fn read(line: &Bytes, skip: usize) -> Result<Self, Next> {
        let mut words = Words { line, at: 0 };
        let name = words.nth(1).ok_or_else(|| say(BAD_LINE))?;
        let mut flags: Vec<Flag> = Vec::new();
        for word in words.skip(skip) {
            let (letter, token) = (word[0], slice_of(line, &word[1..]));
            if !KNOWN.contains(&letter) {
                return Err(say(b"CLIENT_ERROR invalid flag\r\n"));
            }
            if flags.iter().any(|flag| flag.letter == letter) {
                return Err(say(b"CLIENT_ERROR duplicate flag\r\n"));
            }
            if letter == b'O' && OPAQUE_BYTES_MAX < token.len() {
                return Err(say(b"CLIENT_ERROR opaque token too long\r\n"));
            }
            flags.push(Flag { letter, token });
        }
        let key = match flags.iter().any(|flag| flag.letter == b'b') {
            true => BASE64.decode(name).ok().and_then(|key| stored(&key)),
            false => stored(name),
        };
        let key = key.ok_or_else(|| say(BAD_LINE))?;
        Ok(Self { key, name: slice_of(line, name), flags })
    }

    fn token_of(&self, letter: u8) -> Option<&Bytes> {
        self.flags.iter().find(|flag| flag.letter == letter).map(|flag| &flag.token)
    }

    pub(super) fn has(&self, letter: u8) -> bool {
        self.token_of(letter).is_some()
    }

    /// The number behind a letter; `None` if the flag is missing.
    pub(super) fn number_of<T: std::str::FromStr>(&self, letter: u8) -> Result<Option<T>, Next> {
        match self.token_of(letter) {
            None => Ok(None),
            Some(token) => number(token).map(Some).ok_or_else(|| {
                let letter = char::from(letter);
                Next::Say(Bytes::from(format!("CLIENT_ERROR bad token behind flag {letter}\r\n")))
            }),
        }
    }

    /// The expiry from the seconds behind a letter; `None` if the flag is missing.
    pub(super) fn expiry_of(&self, letter: u8, now_micros: u64) -> Result<Option<u64>, Next> {
        Ok(self.number_of(letter)?.map(|seconds| expires_at(seconds, now_micros)))
    }

    /// The letter behind M, in upper case; `usual` if M is missing.
    pub(super) fn mode_or(&self, usual: u8) -> u8 {
        let mode = self.token_of(b'M').map(|mode| mode.first().copied().unwrap_or(0));
        mode.unwrap_or(usual).to_ascii_uppercase()
    }
}
