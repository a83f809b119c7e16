//! Decodes a file, and removes what is around its table.

use encoding_rs::{Encoding, WINDOWS_1252};

use crate::{ImportError, Options};

/// The beginnings of files that people mistake for CSV, and the cure.
const OTHER_FORMATS: [(&[u8], &str); 4] = [
    (b"PK\x03\x04", "a workbook or a ZIP archive; save it as CSV"),
    (b"\xd0\xcf\x11\xe0", "an Excel workbook; save it as CSV"),
    (b"\x1f\x8b", "compressed; unpack it first"),
    (b"SQLite format 3\0", "an SQLite database; upload it with PUT /segments/<id>"),
];

/// The text of a file. Its lines keep their numbers.
pub(crate) fn decoded(
    file: &[u8],
    options: &Options,
    notes: &mut Vec<String>,
) -> Result<String, ImportError> {
    if let Some((_, what)) = OTHER_FORMATS.iter().find(|(start, _)| file.starts_with(start)) {
        return Err(ImportError::Invalid(format!("the file is {what}")));
    }
    let text = match options.encoding {
        Some(encoding) => in_encoding(file, encoding)?,
        None => {
            match tako_types::text_of(file.to_vec()) {
                Ok(text) => text,
                Err(_) if is_western(file) => {
                    notes.push("the file is not UTF-8, and was read as windows-1252; encoding= names another".into());
                    in_encoding(file, WINDOWS_1252)?
                }
                Err(error) => {
                    return Err(ImportError::Invalid(format!(
                        "{error}, or name its encoding with encoding="
                    )));
                }
            }
        }
    };
    if text.chars().take(4).filter(|c| *c == '\0').count() == 2 {
        let text = "the file seems to be UTF-16 without a byte order mark; add encoding=utf-16le or utf-16be";
        return Err(ImportError::Invalid(text.into()));
    }
    Ok(if options.is_exact { text } else { without_fence(text) })
}

fn in_encoding(file: &[u8], encoding: &'static Encoding) -> Result<String, ImportError> {
    match encoding.decode(file) {
        (text, _, false) => Ok(text.into_owned()),
        (_, used, true) => Err(ImportError::Invalid(format!(
            "the file is not in {}; check encoding=",
            used.name()
        ))),
    }
}

/// True if the bytes beyond ASCII stand as accents and signs do in Western text: few together, and not as UTF-8.
fn is_western(file: &[u8]) -> bool {
    let is_usual = |byte: &u8| matches!(byte, 0x80 | 0x85 | 0x91..=0x97 | 0xa0..);
    let is_western =
        |run: &[u8]| run.len() <= 2 && run.iter().all(is_usual) && str::from_utf8(run).is_err();
    Encoding::for_bom(file).is_none()
        && file.split(u8::is_ascii).filter(|run| !run.is_empty()).all(is_western)
}

/// Empties the first and the last line if they are the fence of a Markdown code block.
fn without_fence(mut text: String) -> String {
    const FENCE: &str = "```";
    let (start, end) = (text.len() - text.trim_start().len(), text.trim_end().len());
    if text[start..].starts_with(FENCE)
        && text[..end].ends_with(FENCE)
        && let Some(length) = text[start..end].find(['\n', '\r'])
    {
        text.truncate(end - FENCE.len());
        text.replace_range(start..start + length, "");
    }
    text
}
