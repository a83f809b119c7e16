//! Finds the part of an interrupted export that can stay. Nothing is changed unless it is the same export.

use std::{fs::File, io::Seek as _, path::Path};

use super::target::{Kind, conflict};
use crate::{
    entry::Entry,
    error::{AtPath as _, Result},
    listing::{self, VALUES},
    server::Server,
    stream::{Header, Reader, Totals},
    terminal::note,
    text::{counted, quoted},
};

/// The values at the start of an export that are complete.
#[derive(Default)]
pub(super) struct Kept {
    pub(super) totals: Totals,
    /// The length of the stream that has them.
    pub(super) offset: u64,
    pub(super) last: Option<Entry>,
}

impl Kept {
    /// Reads the stream or index, and removes the files that come after the complete values.
    pub(super) fn find(
        server: &Server,
        wanted: &Header,
        (file, path): (&File, &Path),
        kind: &Kind,
    ) -> Result<Self> {
        if file.metadata().at(path)?.len() == 0 {
            return Ok(Self::default());
        }
        let (mut kept, mut has_gap) = (Self::default(), false);
        let reader = scan(file, path, |reader, entry| {
            has_gap = has_gap || !keep(kind, &entry)?;
            if !has_gap {
                kept = Self {
                    totals: reader.totals.clone(),
                    offset: reader.offset,
                    last: Some(entry),
                };
            }
            Ok(())
        })?;
        if let Some(why) = kept.objection(server, wanted, &reader)? {
            return Err(conflict(path, &why));
        }
        // A file may have its end, but not yet its name.
        if !reader.is_cut_off && !matches!(kind, Kind::File(to) if to != path) {
            return Err(conflict(path, "this export is complete, so there is nothing to resume"));
        }
        if let (Kind::Folder(root, _), true) = (kind, has_gap) {
            scan(file, path, |reader, entry| match entry.file {
                Some((name, _)) if kept.offset < reader.offset => root.remove(&name),
                _ => Ok(()),
            })?;
        }
        note(format!("resuming after {}", counted(kept.totals.values, "value")));
        Ok(kept)
    }

    /// The reason why the export that `reader` has read cannot go on.
    fn objection(
        &self,
        server: &Server,
        wanted: &Header,
        reader: &Reader,
    ) -> Result<Option<String>> {
        let Some(header) = &reader.header else { return Ok(Some("it is no export".to_owned())) };

        if header.prefix != wanted.prefix {
            return Ok(Some(format!("it has the prefix {}; repeat that", quoted(&header.prefix))));
        }
        if let (Some(begun), Some(present)) = (&header.cluster, &wanted.cluster) {
            return Ok((begun != present)
                .then(|| "it is of another cluster; name that one, or begin anew".to_owned()));
        }
        // Without ids, another address belongs to the same cluster if it has the same version of a value.
        if let Some(last) = self.last.as_ref().filter(|_| header.source != wanted.source)
            && listing::find(server, VALUES, &last.key)?.map(|row| row.version) != last.version
        {
            let url = quoted(&header.source);
            return Ok(Some(format!("it seems to be of another cluster; go on with --url {url}")));
        }
        Ok(None)
    }
}

/// Passes on each entry of a stream that may be cut off.
fn scan(
    file: &File,
    path: &Path,
    mut take: impl FnMut(&Reader, Entry) -> Result<()>,
) -> Result<Reader> {
    let mut file = file.try_clone().at(path)?;
    file.rewind().at(path)?;
    let mut reader = Reader::new(file, path);
    loop {
        match reader.entry() {
            Ok(Some(entry)) => take(&reader, entry)?,
            Err(error) if !reader.is_cut_off => return Err(error.and("it cannot be resumed")),
            _ => return Ok(reader),
        }
    }
}

/// Returns true if an entry's value is there in full, and then reserves the name of its file.
fn keep(kind: &Kind, entry: &Entry) -> Result<bool> {
    let (Kind::Folder(root, names), Some((name, bytes))) = (kind, &entry.file) else {
        return Ok(entry.file.is_none());
    };
    let found = root.read(name).ok().and_then(|file| file.metadata().ok());
    match found.is_some_and(|it| it.len() == *bytes) {
        true => names.keep(name).map(|()| true),
        false => Ok(false),
    }
}
