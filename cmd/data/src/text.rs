//! Keys, paths, times and numbers as text for terminals, shells and URLs. Pure.

use std::{
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use chrono::{DateTime, SecondsFormat};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};

/// Bytes as one line that is safe at a terminal: control characters and invalid UTF-8 become `\xNN`.
pub(crate) fn shown(bytes: impl AsRef<[u8]>) -> String {
    with_escapes(bytes.as_ref(), r"\x", char::is_control)
}

pub(crate) fn shown_path(path: &Path) -> String {
    shown(path.as_os_str().as_bytes())
}

/// Writes each byte of invalid UTF-8 and of special characters as `mark` and two hexadecimal digits.
pub(crate) fn with_escapes(bytes: &[u8], mark: &str, is_special: fn(char) -> bool) -> String {
    let escape = |byte: u8| format!("{mark}{byte:02X}");
    let mut out = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if is_special(c) { out.extend(c.to_string().bytes().map(escape)) } else { out.push(c) }
        }
        out.extend(chunk.invalid().iter().copied().map(escape));
    }
    out
}

/// True for a control character that plain text does not have.
pub(crate) fn is_unprintable(c: char) -> bool {
    c.is_control() && !matches!(c, '\n' | '\r' | '\t')
}

/// Bytes as one word of a shell.
pub fn quoted(word: impl AsRef<[u8]>) -> String {
    let (word, text) = (word.as_ref(), shown(&word));
    if text.as_bytes() != word {
        return format!("$'{}'", with_escapes(word, r"\x", |c| !c.is_alphanumeric()));
    }
    match !text.is_empty() && text.chars().all(|c| c.is_alphanumeric() || "/._-:".contains(c)) {
        true => text,
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

/// Bytes as a part of a URL, in which none of them has a meaning.
pub(crate) fn escaped(bytes: impl AsRef<[u8]>) -> String {
    percent_encode(bytes.as_ref(), NON_ALPHANUMERIC).to_string()
}

/// A time in UTC, exactly as `--at` takes it.
pub(crate) fn exact_time(micros: u64) -> String {
    utc(micros, SecondsFormat::Micros)
}

pub(crate) fn time(micros: u64) -> String {
    utc(micros, SecondsFormat::Secs)
}

fn utc(micros: u64, digits: SecondsFormat) -> String {
    let time = i64::try_from(micros).ok().and_then(DateTime::from_timestamp_micros);
    time.map_or_else(|| micros.to_string(), |time| time.to_rfc3339_opts(digits, true))
}

/// A number with its noun, such as `1 value` or `2 values`.
pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

pub(crate) fn size(bytes: u64) -> String {
    match [(30, "GiB"), (20, "MiB"), (10, "KiB")].into_iter().find(|(bits, _)| 0 < bytes >> bits) {
        Some((bits, unit)) => format!("{:.1} {unit}", bytes as f64 / f64::from(1 << bits)),
        None => counted(bytes, "byte"),
    }
}

/// The path of a file that lies beside another, and has its name with an ending.
pub(crate) fn beside(path: &Path, ending: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(ending);
    path.into()
}

#[cfg(test)]
mod tests {
    use super::{quoted, shown};

    #[test]
    fn a_key_stays_text_at_a_terminal_and_in_a_shell() {
        assert_eq!(shown(b"\xc3\xa4\x1b[2J\n\xff"), r"ä\x1B[2J\x0A\xFF");
        assert_eq!(quoted(""), "''");
        assert_eq!(quoted(b"it's\xff"), r"$'it\x27s\xFF'");
        assert_eq!(quoted("users/1"), "users/1");
        assert_eq!(quoted("it's $HOME"), r"'it'\''s $HOME'");
        assert_eq!(quoted("a'\n"), r"$'a\x27\x0A'");
    }
}
