//! Writes the parts of a command that a message offers for pasting into a shell.

use std::{env, ffi::OsStr, os::unix::ffi::OsStrExt as _};

use crate::{
    command::coordinators::{COORDINATOR, COORDINATOR_DEFAULT, ToAskArgs},
    security::TlsArgs,
};

/// A word as a shell reads it.
pub(super) fn quoted(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-:".contains(c);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

/// [`quoted`] for a name that may not be UTF-8.
pub(super) fn quoted_bytes(name: &[u8]) -> String {
    match std::str::from_utf8(name) {
        Ok(text) => quoted(text),
        Err(_) => format!("$'{}'", name.escape_ascii()),
    }
}

/// An option with a space before it, or nothing if it has no value.
pub(super) fn option(name: &str, value: Option<impl AsRef<OsStr>>) -> String {
    let Some(value) = value else { return String::new() };
    let bytes = value.as_ref().as_bytes();
    let between = if bytes.starts_with(b"-") { '=' } else { ' ' };
    format!(" --{name}{between}{}", quoted_bytes(bytes))
}

/// The options that lead another command to these coordinators, except those that variables or defaults supply.
pub(super) fn coordinator_options(named: &ToAskArgs, tls: &TlsArgs) -> String {
    let usual = env::var(COORDINATOR).unwrap_or_else(|_| COORDINATOR_DEFAULT.to_owned());
    let addresses = Some(named.coordinator.join(",")).filter(|it| *it != usual);
    let folder = tls.tls.as_ref().filter(|it| env::var_os("TAKO_TLS") != Some(it.into()));
    option("coordinator", addresses) + &option("tls", folder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_of_any_bytes_is_one_word_for_the_shell() {
        assert_eq!(quoted_bytes(b"a b"), "'a b'");
        assert_eq!(quoted_bytes(b"it's\xff"), r"$'it\'s\xff'");
    }

    #[test]
    fn all_coordinators_and_the_certificates_are_repeated() {
        let named = ToAskArgs { coordinator: vec!["c1:4710".to_owned(), "c2:4710".to_owned()] };
        assert_eq!(
            coordinator_options(&named, &TlsArgs { tls: Some("-my tls".into()) }),
            " --coordinator 'c1:4710,c2:4710' --tls='-my tls'"
        );
    }
}
