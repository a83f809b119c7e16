//! The grammar of `files`.

use std::time::Duration;

use super::{STORE_KEYS, http::items, store, store_in};
use crate::config::{
    ConfigError, Files,
    fields::{Fields, boolean, duration, text},
    scalar::parse_bool,
    yaml::{Data, Value},
};

const SCAN_DEFAULT: Duration = Duration::from_secs(120);
const EVERY_MIN: Duration = Duration::from_secs(1);
const ENDING_BYTES_MAX: usize = 32;

/// Reads a URL, or a map with the keys of a store and those of [`Files`].
pub(super) fn files(path: &str, value: &Value) -> Result<Files, ConfigError> {
    let usual = |store| Files {
        store,
        scan: Some(SCAN_DEFAULT),
        cold: None,
        newer_file_wins: false,
        promote_every: None,
        endings: vec![Files::ENDING_DEFAULT.to_owned()],
    };
    if matches!(value.data, Data::Scalar { .. }) {
        return store(path, value).map(usual);
    }
    let keys =
        [STORE_KEYS, &["scan", "cold", "newer_file_wins", "promote_every", "endings"]].concat();
    let fields = Fields::new(path, value, &keys)?;
    let usual = usual(store_in(&fields)?);
    Ok(Files {
        scan: fields.optional("scan", every)?.unwrap_or(Some(SCAN_DEFAULT)),
        cold: fields.optional("cold", pattern)?,
        newer_file_wins: fields.optional("newer_file_wins", boolean)?.unwrap_or_default(),
        promote_every: fields.optional("promote_every", every)?.flatten(),
        endings: fields.optional("endings", endings)?.unwrap_or(usual.endings),
        store: usual.store,
    })
}

/// Reads one ending of files' names, or a list of them.
pub(super) fn endings(path: &str, value: &Value) -> Result<Vec<String>, ConfigError> {
    const FORM: &str =
        "write a dot, and then letters, digits, `.`, `_` or `-`, as in [.sqlite, .db]";
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let mut endings = Vec::new();
    for (path, item) in items(path, value)? {
        let ending = text(&path, item)?.to_owned();
        let fits = (2..=ENDING_BYTES_MAX).contains(&ending.len());
        if !fits || !ending.starts_with('.') || !ending.bytes().all(is_allowed) {
            let what = format!("this is no ending of 2 to {ENDING_BYTES_MAX} characters");
            return Err(item.error(&path, what).remedy(FORM));
        } else if endings.contains(&ending) {
            return Err(item.error(&path, "this ending is named twice").remedy("keep one of them"));
        }
        endings.push(ending);
    }
    if endings.is_empty() {
        return Err(value.error(path, "no file would be served").remedy(FORM));
    }
    Ok(endings)
}

/// Reads `off`, or a duration.
pub(super) fn every(path: &str, value: &Value) -> Result<Option<Duration>, ConfigError> {
    const FORMS: &str = "write off, or a time of 1s or more, such as 2m";
    if parse_bool(text(path, value)?) == Some(false) {
        return Ok(None);
    }
    match duration(path, value).map_err(|error| error.remedy(FORMS))? {
        time if time < EVERY_MIN => Err(value.error(path, "the time is too short").remedy(FORMS)),
        time => Ok(Some(time)),
    }
}

fn pattern(path: &str, value: &Value) -> Result<String, ConfigError> {
    let pattern = text(path, value)?;
    match regex_syntax::parse(pattern) {
        Ok(_) => Ok(pattern.to_owned()),
        Err(error) => {
            // The lines before the last one only repeat the pattern.
            let error = error.to_string();
            let why = error.lines().next_back().unwrap_or_default().trim_start_matches("error: ");
            Err(value
                .error(path, format!("this is no regular expression: {why}"))
                .remedy("write it as '^archive-', or as '.' for all databases"))
        }
    }
}
