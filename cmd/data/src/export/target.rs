//! The pipe, file or folder that an export writes.
//!
//! Invariant: a folder's index names each file before the file exists, so a resumed export finds all unfinished ones.

use std::{
    fs::{self, File, TryLockError},
    io::{self, Seek as _, SeekFrom, Write as _},
    os::{fd::AsFd as _, unix::ffi::OsStrExt as _},
    path::{Path, PathBuf},
};

use super::{ExportArgs, resume::Kept};
use crate::{
    entry::Entry,
    error::{AtPath as _, DataError, Result},
    folder::{INDEX, Names, Root},
    server::Server,
    stream::{Header, Totals, Writer},
    text::{beside, shown_path},
};

pub(super) enum Kind {
    Pipe,
    /// A file, with the path that it gets when it is complete.
    File(PathBuf),
    Folder(Root, Names),
}

/// The open stream or index, its path, and what it belongs to.
type Opened = (File, PathBuf, Kind);

pub(super) struct Target {
    writer: Writer<File>,
    path: PathBuf,
    kind: Kind,
    /// The last key that an earlier run has written.
    pub(super) after: Option<Vec<u8>>,
}

impl Target {
    pub(super) fn open(args: &ExportArgs, server: &Server) -> Result<Self> {
        let (mut file, path, kind) = match (&args.folder, &args.file) {
            (Some(folder), _) => open_folder(args, folder)?,
            (_, Some(path)) if path.as_os_str() != "-" => open_file(args, path)?,
            _ => {
                let name = PathBuf::from("standard output");
                (io::stdout().as_fd().try_clone_to_owned().at(&name)?.into(), name, Kind::Pipe)
            }
        };
        let (mut header, mut kept) = (Header::new(&server.url, args.prefix()), Kept::default());
        header.cluster = server.cluster()?;
        if !matches!(kind, Kind::Pipe) {
            if let Err(TryLockError::WouldBlock) = file.try_lock() {
                return Err(conflict(&path, "another export is writing it"));
            }
            if args.resume {
                kept = Kept::find(server, &header, (&file, &path), &kind)?;
            }
            file.set_len(kept.offset).and_then(|()| file.seek(SeekFrom::End(0))).at(&path)?;
        } else if args.resume {
            return Err(DataError::invalid("a pipe cannot be resumed; name a file"));
        }
        let writer = Writer::new(file, &header, kept.totals).at(&path)?;
        Ok(Self { writer, path, kind, after: kept.last.map(|entry| entry.key) })
    }

    pub(super) fn is_pipe(&self) -> bool {
        matches!(self.kind, Kind::Pipe)
    }

    pub(super) fn totals(&self) -> &Totals {
        &self.writer.totals
    }

    pub(super) fn add(&mut self, mut entry: Entry) -> Result<()> {
        let Kind::Folder(root, names) = &self.kind else {
            return self.writer.add(&entry).at(&self.path);
        };
        let (name, value) = (names.choose(&entry.key)?, std::mem::take(&mut entry.value));
        let path = root.path.join(&name);
        // The index must not name a file of somebody else, because a resumed export would take or remove it.
        if path.symlink_metadata().is_ok() {
            return Err(conflict(&path, "it is not of this export; move it away"));
        }
        entry.file = Some((name.clone(), value.len() as u64));
        self.writer.add(&entry).and_then(|()| self.writer.flush()).at(&self.path)?;
        root.create(&name)?.write_all(&value).at(&path)
    }

    /// Marks the export as complete, after all of it is on the disk.
    pub(super) fn end(self) -> Result<Totals> {
        let Self { writer, path, kind, .. } = self;
        if let Kind::Folder(root, _) = &kind {
            root.sync()?;
        }
        let (totals, file) = (writer.totals.clone(), writer.end().at(&path)?);
        match kind {
            Kind::Pipe => {}
            Kind::File(to) => file.sync_all().and_then(|()| fs::rename(&path, &to)).at(&to)?,
            Kind::Folder(..) => file.sync_all().at(&path)?,
        }
        Ok(totals)
    }
}

fn open_file(args: &ExportArgs, path: &Path) -> Result<Opened> {
    if path.is_dir() || path.as_os_str().as_bytes().ends_with(b"/") {
        let text = "it is no file; give a folder with --folder, and select keys with --prefix";
        return Err(DataError::invalid(text).about(shown_path(path)));
    }
    let old = fs::metadata(path).ok();
    if old.as_ref().is_some_and(|old| !old.is_file()) {
        return Ok((File::options().write(true).open(path).at(path)?, path.to_owned(), Kind::Pipe));
    }
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let partial = beside(&path, ".partial");
    if partial.is_symlink() {
        return Err(conflict(&partial, "it is a symbolic link; remove it"));
    }
    let written = match (old.is_some(), partial.exists()) {
        _ if args.overwrite => partial,
        (_, true) if !args.resume => {
            return Err(conflict(&partial, "an export has begun; add --resume, or --overwrite"));
        }
        (true, false) if args.resume => path.clone(),
        (true, _) => return Err(conflict(&path, "it exists already; --overwrite replaces it")),
        _ => partial,
    };
    let file = File::options().read(true).write(true).create(true).truncate(false).open(&written);
    let file = file.at(&written)?;
    if let Some(old) = old {
        file.set_permissions(old.permissions()).at(&written)?;
    }
    Ok((file, written, Kind::File(path)))
}

fn open_folder(args: &ExportArgs, folder: &Path) -> Result<Opened> {
    fs::create_dir_all(folder).at(folder)?;
    let (root, index) = (Root::new(folder)?, folder.join(INDEX));
    if index.exists() && !args.resume {
        return Err(conflict(folder, "it has an export; name a new folder, or add --resume"));
    }
    if !index.exists() && fs::read_dir(folder).at(folder)?.next().is_some() {
        return Err(conflict(folder, "it is not empty; name a new folder"));
    }
    Ok((root.edit(INDEX)?, index, Kind::Folder(root, Names::new()?)))
}

pub(super) fn conflict(path: &Path, text: &str) -> DataError {
    DataError::conflict(text).about(shown_path(path))
}
