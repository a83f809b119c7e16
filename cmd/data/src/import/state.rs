//! The progress of an import, and the file that keeps it for `--resume`.

use std::{fmt, fs, io, io::Write as _, path::Path};

use serde::{Deserialize, Serialize};

use super::source::Item;
use crate::{
    error::{AtPath as _, DataError, Result},
    listing::{self, VALUES},
    server::Server,
    text::{counted, shown_path, size},
};

/// The fate of the values so far.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(super) struct Tally {
    pub(super) imported: u64,
    pub(super) bytes: u64,
    /// Values that the cluster kept: by `--if-absent`, or because their time is later.
    pub(super) kept: u64,
    pub(super) expired: u64,
    /// Symbolic links and other special files.
    pub(super) skipped: u64,
    pub(super) failed: u64,
    pub(super) resumed_after: u64,
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", counted(self.imported, "value"), size(self.bytes))?;
        let others = [
            (self.kept, "kept as in the cluster"),
            (self.expired, "expired"),
            (self.skipped, "skipped"),
            (self.failed, "failed"),
        ];
        others
            .iter()
            .filter(|it| 0 < it.0)
            .try_for_each(|(count, what)| write!(f, ", {count} {what}"))
    }
}

/// A number of items from the start of a source, and a checksum of them and of the options.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Position {
    pub(super) items: u64,
    crc32: u32,
}

impl Position {
    pub(super) fn mix(&mut self, parts: &[&[u8]]) {
        let mut sum = crc32fast::Hasher::new_with_initial(self.crc32);
        for part in parts {
            sum.update(&(part.len() as u64).to_le_bytes());
            sum.update(part);
        }
        self.crc32 = sum.finalize();
    }

    pub(super) fn pass(&mut self, item: &Item) {
        self.items += 1;
        if let Item::Value(entry) = item {
            self.mix(&[
                &entry.key,
                &entry.value,
                entry.content_type.as_deref().unwrap_or_default().as_bytes(),
                entry.content_encoding.as_deref().unwrap_or_default().as_bytes(),
                &entry.flags.unwrap_or(0).to_le_bytes(),
                &entry.expires_at.unwrap_or(0).to_le_bytes(),
            ]);
        }
    }
}

#[derive(Debug, Default, Deserialize, Serialize)]
pub(super) struct State {
    pub(super) url: String,
    pub(super) cluster: Option<String>,
    pub(super) position: Position,
    pub(super) tally: Tally,
    /// The key and the version of the last written value that does not expire. They identify a cluster without an id.
    pub(super) written: Option<(Vec<u8>, String)>,
}

impl State {
    /// Reads the file, if there is one. Any other content is refused, because the file will be replaced.
    pub(super) fn load(path: &Path) -> Result<Option<Self>> {
        let wrong = || {
            let text =
                "it is not the state of an import; remove it, or name another file with --state";
            DataError::invalid(text).about(shown_path(path))
        };
        match fs::metadata(path) {
            Err(_) => Ok(None),
            Ok(found) if !found.is_file() => Err(wrong()),
            Ok(found) if found.len() == 0 => Ok(None),
            Ok(_) => {
                let file = io::BufReader::new(fs::File::open(path).at(path)?);
                serde_json::from_reader(file).map(Some).map_err(|_| wrong())
            }
        }
    }

    /// Replaces the file at one instant.
    pub(super) fn save(&self, path: &Path) -> io::Result<()> {
        let mut file = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(path))?;
        file.write_all(&serde_json::to_vec(self)?)?;
        Ok(file.persist(path).map(drop)?)
    }

    /// True if the server belongs to the cluster that got the earlier values.
    pub(super) fn is_of(&self, server: &Server) -> Result<bool> {
        if let (Some(begun), Some(present)) = (&self.cluster, server.cluster()?) {
            return Ok(*begun == present);
        }
        let is_same_url = self.url == server.url;
        let Some((key, version)) = &self.written else { return Ok(is_same_url) };
        match listing::find(server, VALUES, key) {
            Err(error) if error.status == Some(403) => Ok(is_same_url),
            row => Ok(row?.is_some_and(|row| is_same_url || row.version == *version)),
        }
    }
}
