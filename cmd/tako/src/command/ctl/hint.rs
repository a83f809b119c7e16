//! Writes the parts of a command that a message offers for pasting into a shell.

use std::{env, ffi::OsStr, os::unix::ffi::OsStrExt as _};

use tako_data::quoted;

use crate::{
    command::coordinators::{COORDINATOR, COORDINATOR_DEFAULT, ToAskArgs},
    security::TlsArgs,
};

/// An option with a space before it, or nothing if it has no value.
pub(super) fn option(name: &str, value: Option<impl AsRef<OsStr>>) -> String {
    let Some(value) = value else { return String::new() };
    let bytes = value.as_ref().as_bytes();
    let between = if bytes.starts_with(b"-") { '=' } else { ' ' };
    format!(" --{name}{between}{}", quoted(bytes))
}

/// The option `--url`, without a user and a password. That is a token, and output often ends up in logs.
pub(super) fn url_option(url: Option<&str>) -> String {
    let public = url.map(|url| {
        let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + 3));
        let user_end = rest.split('/').next().and_then(|authority| authority.rfind('@'));
        format!("{scheme}{}", &rest[user_end.map_or(0, |at| at + 1)..])
    });
    option("url", public)
}

/// The options that lead another command to these coordinators. They repeat what variables gave, because a variable
/// may have been set for one command only.
pub(super) fn coordinator_options(named: &ToAskArgs, tls: &TlsArgs) -> String {
    let addresses = Some(named.coordinator.join(","))
        .filter(|it| it != COORDINATOR_DEFAULT || env::var_os(COORDINATOR).is_some());
    option("coordinator", addresses) + &option("tls", tls.tls.as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_in_a_url_is_not_repeated() {
        assert_eq!(url_option(Some("https://ann:secret@a:1/x@y")), " --url 'https://a:1/x@y'");
        assert_eq!(url_option(Some("ann:secret@a:1")), " --url a:1");
        assert_eq!(url_option(Some("http://a:1")), " --url http://a:1");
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
