//! Finds all that a folder holds, and returns it in byte order, so that two runs agree.

use std::{
    ffi::OsString,
    fs,
    os::unix::ffi::{OsStrExt as _, OsStringExt as _},
    path::{Path, PathBuf},
};

use rusqlite::{Connection, OptionalExtension as _};

use super::scratch;
use crate::error::{AtPath as _, Result};

/// The relative paths of all that is no folder.
pub(crate) struct Files(Connection);

impl Files {
    pub(crate) fn below(root: &Path) -> Result<Self> {
        let files = Self(scratch("CREATE TABLE files (path BLOB PRIMARY KEY) WITHOUT ROWID")?);
        files.add(root, Path::new("")).map(|()| files)
    }

    fn add(&self, root: &Path, folder: &Path) -> Result<()> {
        let place = root.join(folder);
        for found in fs::read_dir(&place).at(&place)? {
            let found = found.at(&place)?;
            let path = folder.join(found.file_name());
            if found.file_type().at(&place)?.is_dir() {
                self.add(root, &path)?;
            } else {
                let mut insert = self.0.prepare_cached("INSERT OR IGNORE INTO files VALUES (?)")?;
                insert.execute([path.as_os_str().as_bytes()])?;
            }
        }
        Ok(())
    }

    pub(crate) fn count(&self) -> Result<u64> {
        let count: i64 = self.0.query_row("SELECT count(*) FROM files", [], |row| row.get(0))?;
        Ok(count.unsigned_abs())
    }

    /// Takes a path from the list, and returns true if it was there.
    pub(crate) fn remove(&self, path: impl AsRef<Path>) -> Result<bool> {
        let mut delete = self.0.prepare_cached("DELETE FROM files WHERE path = ?")?;
        Ok(delete.execute([path.as_ref().as_os_str().as_bytes()])? == 1)
    }

    /// Takes the first path from the list.
    pub(crate) fn pop(&self) -> Result<Option<PathBuf>> {
        let mut first = self.0.prepare_cached("SELECT path FROM files ORDER BY path LIMIT 1")?;
        let Some(path) = first.query_row([], |row| row.get(0)).optional()? else { return Ok(None) };
        let path = PathBuf::from(OsString::from_vec(path));
        self.remove(&path).map(|_| Some(path))
    }
}
