//! Chooses the path of each key's file. Paths differ even on a file system that ignores case and Unicode's forms.

use icu_normalizer::DecomposingNormalizerBorrowed;
use rusqlite::Connection;

use super::{INDEX, scratch};
use crate::{error::Result, text::with_escapes};

const NAME_BYTES_MAX: usize = 255;
/// Beyond this length or depth of folders, the rest of a key becomes one name. Thus other programs can open the path.
const FOLDERS_BYTES_MAX: usize = 512;
const DEPTH_MAX: usize = 32;

/// The paths that are in use.
pub(crate) struct Names(Connection);

impl Names {
    pub(crate) fn new() -> Result<Self> {
        // `folder` is the exact path of a folder, and NULL for a file.
        let table = "CREATE TABLE names (folded TEXT PRIMARY KEY, folder TEXT) WITHOUT ROWID";
        let names = Self(scratch(table)?);
        names.keep(INDEX).map(|()| names)
    }

    /// Returns an unused path that is as much like the key as possible.
    pub(crate) fn choose(&self, key: &[u8]) -> Result<String> {
        let (mut folder, mut rest) = (String::new(), key);
        for _ in 0..DEPTH_MAX {
            match rest.iter().position(|byte| *byte == b'/') {
                Some(at) if folder.len() + at.min(NAME_BYTES_MAX) < FOLDERS_BYTES_MAX => {
                    folder = self.choose_in(&folder, &rest[..at], true)? + "/";
                    rest = &rest[at + 1..];
                }
                _ => break,
            }
        }
        self.choose_in(&folder, rest, false)
    }

    /// Notes the path of a file that an earlier run chose.
    pub(crate) fn keep(&self, path: &str) -> Result<()> {
        for (at, _) in path.match_indices('/') {
            self.claim(&path[..at], true)?;
        }
        self.claim(path, false).map(drop)
    }

    fn choose_in(&self, folder: &str, part: &[u8], is_folder: bool) -> Result<String> {
        let plain = portable(part);
        let (mut name, mut tag) = (plain.clone(), crc32fast::hash(part));
        while NAME_BYTES_MAX < name.len() || !self.claim(&format!("{folder}{name}"), is_folder)? {
            (name, tag) = (tagged(&plain, tag), tag.wrapping_add(1));
        }
        Ok(format!("{folder}{name}"))
    }

    /// Takes a path, unless it is in use. Many keys may take the same folder.
    fn claim(&self, path: &str, is_folder: bool) -> Result<bool> {
        let folded = DecomposingNormalizerBorrowed::new_nfd().normalize(path);
        let mut insert = self.0.prepare_cached(
            "INSERT INTO names VALUES (?1, ?2) ON CONFLICT DO UPDATE SET folder = ?2 WHERE folder = ?2",
        )?;
        Ok(insert.execute((folded.to_lowercase().to_uppercase(), is_folder.then_some(path)))? == 1)
    }
}

/// A part of a key without the characters that common file systems refuse or drop.
fn portable(part: &[u8]) -> String {
    let mut name = with_escapes(part, "%", |c| c.is_control() || r#"/\:*?"<>|"#.contains(c));
    match name.pop() {
        None => name.push('%'),
        Some('.') => name.push_str("%2E"),
        Some(' ') => name.push_str("%20"),
        Some(last) => name.push(last),
    }
    name
}

/// A name with a tag before its ending, cut to the longest length.
fn tagged(name: &str, tag: u32) -> String {
    let dot = name.rfind('.').filter(|at| 0 < *at && name.len() - at <= 16);
    let (stem, ending) = name.split_at(dot.unwrap_or(name.len()));
    let tail = format!("~{tag:08x}{ending}");
    format!("{}{tail}", &stem[..stem.floor_char_boundary(NAME_BYTES_MAX - tail.len())])
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::Names;

    #[test]
    fn the_documented_keys_get_the_documented_paths() {
        let (names, page) =
            (Names::new().expect("made"), include_str!("../../../../docs/formats/export.md"));
        for key in ["photos/cat.jpg", "user:1", "../x", "b//c", "a", "a/b", "A.txt", "a.txt"] {
            let row = format!("| `{key}` | `{}` |", names.choose(key.as_bytes()).expect("a path"));
            assert!(page.contains(&row), "{row}");
        }
    }

    #[test]
    fn all_short_keys_of_odd_parts_get_paths_of_their_own() {
        let parts = ["", "a", "A", "/", ".", "%", "%2E", "é", "e\u{301}"];
        let mut keys = HashSet::from([String::new()]);
        for _ in 0..3 {
            keys = keys.iter().flat_map(|key| parts.map(|part| format!("{key}{part}"))).collect();
        }
        let (names, mut paths) = (Names::new().expect("made"), HashSet::new());
        for key in keys {
            let path = names.choose(key.as_bytes()).expect("a path");
            assert!(path.split('/').all(|name| !["", ".", ".."].contains(&name)), "{path}");
            assert!(paths.insert(path.to_lowercase().replace("e\u{301}", "é")), "{path}");
        }
        for path in &paths {
            assert!(path.match_indices('/').all(|(at, _)| !paths.contains(&path[..at])), "{path}");
        }
    }
}
