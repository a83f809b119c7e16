//! Opens and removes files below a folder, name by name, without following `..` or a symbolic link.

use std::{
    ffi::OsStr,
    fs::File,
    io,
    os::fd::OwnedFd,
    path::{Component, Path, PathBuf},
};

use rustix::{
    fs::{AtFlags, Mode, OFlags, mkdirat, openat, unlinkat},
    io::Errno,
};

use crate::error::{AtPath as _, Result};

/// Without `NONBLOCK`, opening a named pipe would wait for ever.
const GUARDS: OFlags = OFlags::NOFOLLOW.union(OFlags::NONBLOCK).union(OFlags::CLOEXEC);

pub(crate) struct Root {
    folder: OwnedFd,
    pub(crate) path: PathBuf,
}

impl Root {
    pub(crate) fn new(path: &Path) -> Result<Self> {
        Ok(Self { folder: File::open(path).at(path)?.into(), path: path.to_owned() })
    }

    pub(crate) fn read(&self, path: impl AsRef<Path>) -> Result<File> {
        self.open(path.as_ref(), OFlags::RDONLY)
    }

    /// Makes a file that must be new, and its folders.
    pub(crate) fn create(&self, path: &str) -> Result<File> {
        self.open(path.as_ref(), OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)
    }

    /// Opens a file for reading and writing, and makes it if it is missing.
    pub(crate) fn edit(&self, path: &str) -> Result<File> {
        self.open(path.as_ref(), OFlags::RDWR | OFlags::CREATE)
    }

    /// Removes a file if it is there, and then its empty folders.
    pub(crate) fn remove(&self, path: &str) -> Result<()> {
        let unlink = |path: &Path, flags| -> io::Result<()> {
            let (folder, name) = self.parent(path, false)?;
            Ok(unlinkat(folder, name, flags)?)
        };
        match unlink(path.as_ref(), AtFlags::empty()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            done => done.at(&self.path.join(path))?,
        }
        for folder in Path::new(path).ancestors().skip(1) {
            let _ = unlink(folder, AtFlags::REMOVEDIR);
        }
        Ok(())
    }

    /// Waits until all files are on the disk.
    pub(crate) fn sync(&self) -> Result<()> {
        #[cfg(target_os = "linux")]
        rustix::fs::syncfs(&self.folder).at(&self.path)?;
        #[cfg(not(target_os = "linux"))]
        rustix::fs::sync();
        Ok(())
    }

    fn open(&self, path: &Path, flags: OFlags) -> Result<File> {
        let opened =
            self.parent(path, flags.contains(OFlags::CREATE)).and_then(|(folder, name)| {
                let file = File::from(open_in(&folder, name, flags)?);
                if file.metadata()?.is_file() {
                    Ok(file)
                } else {
                    Err(refused("it is no regular file"))
                }
            });
        opened.at(&self.path.join(path))
    }

    /// The folder of a path, and the last name.
    fn parent<'a>(&self, path: &'a Path, creates: bool) -> io::Result<(OwnedFd, &'a OsStr)> {
        let stays = path.components().all(|part| matches!(part, Component::Normal(_)));
        let mut names = path.iter();
        let last = names.next_back().filter(|_| stays);
        let last = last.ok_or_else(|| refused("it is not within the folder"))?;
        let mut folder = self.folder.try_clone()?;
        for name in names {
            folder = match open_in(&folder, name, OFlags::RDONLY) {
                Err(error) if creates && error.kind() == io::ErrorKind::NotFound => {
                    mkdirat(&folder, name, Mode::from_raw_mode(0o777))?;
                    open_in(&folder, name, OFlags::RDONLY)?
                }
                opened => opened?,
            };
        }
        Ok((folder, last))
    }
}

fn open_in(folder: &OwnedFd, name: &OsStr, flags: OFlags) -> io::Result<OwnedFd> {
    match openat(folder, name, flags | GUARDS, Mode::from_raw_mode(0o666)) {
        Err(Errno::LOOP) => Err(refused("its path has a symbolic link, which is not followed")),
        opened => Ok(opened?),
    }
}

fn refused(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}
