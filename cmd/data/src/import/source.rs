//! The values of a pipe, a file or a folder, in an order that is the same in each run.

use std::{
    fs::{self, File},
    io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use tako_types::ErrorKind;

use crate::{
    entry::{Entry, read_value, type_of},
    error::{AtPath as _, DataError, Result},
    folder::{Files, INDEX, Root},
    stream::Reader,
    terminal::{Progress, note},
    text::shown_path,
};

pub(super) enum Item {
    Value(Entry),
    /// A value whose key lacks the wanted prefix.
    Unwanted,
    /// A symbolic link, a pipe or a device in a folder.
    Special(PathBuf),
    /// A value whose file cannot be read.
    Unreadable(DataError),
}

pub(super) struct Source {
    /// The stream, or the folder's index.
    reader: Option<Reader>,
    /// The folder, and those of its files that no index names.
    folder: Option<(Root, Files)>,
    /// The number of items; unknown for a pipe.
    pub(super) total: Option<u64>,
}

impl Source {
    /// Opens a path or standard input. A stream that can be read twice is checked first.
    pub(super) fn open(path: Option<&Path>, state: Option<&Path>) -> Result<Self> {
        let (reader, total) = match path {
            None => (Reader::new(io::stdin(), Path::new("standard input")), None),
            Some(path) if path.is_dir() => return Self::open_folder(path, state),
            Some(path) => {
                let open = || Ok::<_, DataError>(Reader::new(File::open(path).at(path)?, path));
                let total = if path.is_file() { Some(check(open()?, None)?) } else { None };
                (open()?, total)
            }
        };
        Ok(Self { reader: Some(reader), folder: None, total })
    }

    fn open_folder(path: &Path, state: Option<&Path>) -> Result<Self> {
        let (root, files) = (Root::new(path)?, Files::below(path)?);
        if let Some(Ok(state)) = state.map(fs::canonicalize)
            && let Ok(inside) = state.strip_prefix(fs::canonicalize(path).at(path)?)
        {
            files.remove(inside)?;
        }
        let open = || root.read(INDEX).map(|file| Reader::new(file, &path.join(INDEX)));
        let (indexed, reader) = match files.remove(INDEX)? {
            true => (check(open()?, Some(&files))?, Some(open()?)),
            false => (0, None),
        };
        if reader.is_none()
            && let Some(export) =
                fs::canonicalize(path).at(path)?.ancestors().find(|it| it.join(INDEX).exists())
        {
            warn_of_plain_files(export);
        }
        Ok(Self { reader, total: Some(indexed + files.count()?), folder: Some((root, files)) })
    }

    /// The next item; `None` after the last.
    pub(super) fn item(&mut self, prefix: &[u8]) -> Result<Option<Item>> {
        if let Some(reader) = &mut self.reader
            && let Some(mut entry) = reader.entry()?
        {
            return Ok(Some(match (entry.file.take(), &self.folder) {
                _ if !entry.key.starts_with(prefix) => Item::Unwanted,
                (None, _) => Item::Value(entry),
                (Some((name, _)), Some((root, _))) => filled(entry, root, name.as_ref()),
                (Some(_), None) => {
                    let why = "it is the index of a folder; import that folder";
                    return Err(reader.error(ErrorKind::Invalid, why));
                }
            }));
        }
        self.reader = None;
        let Some((root, files)) = &self.folder else { return Ok(None) };
        Ok(files.pop()?.map(|name| {
            let (key, path) = (name.as_os_str().as_bytes().to_vec(), root.path.join(&name));
            if let Some(export) = path.parent().filter(|_| name.ends_with(INDEX)) {
                warn_of_plain_files(export);
            }
            if !key.starts_with(prefix) {
                Item::Unwanted
            } else if path.symlink_metadata().is_ok_and(|it| !it.is_file()) {
                Item::Special(path)
            } else {
                filled(Entry { key, content_type: type_of(&name), ..Entry::default() }, root, &name)
            }
        }))
    }
}

fn warn_of_plain_files(export: &Path) {
    note(format!(
        "{} is an export, but its files are taken as plain ones; for their exact keys, types and expiry, import that folder",
        shown_path(export)
    ));
}

/// An entry with the content of a file as its value.
fn filled(entry: Entry, root: &Root, name: &Path) -> Item {
    let value: Result<Bytes> =
        root.read(name).and_then(|it| read_value(it).at(&root.path.join(name)));
    value.map_or_else(Item::Unreadable, |value| Item::Value(Entry { value, ..entry }))
}

/// Reads a stream to its end, and counts its entries. The files that it names are taken from the list.
fn check(mut reader: Reader, files: Option<&Files>) -> Result<u64> {
    let (mut count, mut progress) = (0, Progress::new("checking", None));
    while let Some(entry) = reader.entry()? {
        if let (Some((name, _)), Some(files)) = (entry.file, files) {
            files.remove(name)?;
        }
        count += 1;
        progress.reach(count);
    }
    Ok(count)
}
