//! Stores a transaction: as one script, or else on a local copy of the segment.
//!
//! ```text
//! download ─► run the statements on the file ─► upload, if the segment still has the downloaded version
//! ```
//! So the segment keeps its data, and no write of another client is lost.

use std::{
    fs::File,
    io::{self, Write as _},
};

use tako_shell::Transaction;
use tako_types::ErrorKind;
use tempfile::NamedTempFile;

use super::{
    Shell,
    place::Placed,
    rows::{counted, with_doubt},
};
use crate::{
    failure::Failure,
    http::{
        Method, escaped,
        header::{CONTENT_LENGTH, ETAG, HeaderValue, IF_MATCH, IF_NONE_MATCH},
    },
};

/// Times that a transaction runs on a new copy because the segment has changed.
const TRIES: usize = 3;

fn unwritable(error: io::Error) -> Failure {
    Failure::unavailable(format!(
        "cannot keep a copy of the database: {error}; TMPDIR names the folder for it"
    ))
}

impl Shell<'_> {
    pub(super) fn store(&self, transaction: &Transaction) -> Result<(), Placed> {
        let Some(script) = transaction.script() else { return self.store_by_copy(transaction) };
        let written = self.write(&script.sql, script.has_foreign_keys);
        written.map_err(|error| Placed::of_script(error, |line| script.input_line(line)))
    }

    fn store_by_copy(&self, transaction: &Transaction) -> Result<(), Placed> {
        let path = format!("/segments/{}", escaped(self.written_segment()?));
        for _ in 0..TRIES {
            let mut copy = NamedTempFile::new().map_err(unwritable)?;
            let (condition, value, schema) = match self.download(&path, copy.as_file_mut())? {
                Some(version) => (IF_MATCH, version, String::new()),
                None => {
                    (IF_NONE_MATCH, HeaderValue::from_static("*"), self.schema_of_new_segments()?)
                }
            };
            let changes = transaction.run_on_copy(copy.path(), &schema)?;
            let file = copy.reopen().map_err(unwritable)?;
            let length = file.metadata().map_err(unwritable)?.len();
            let request = self.server.request(Method::PUT, &path).header(condition, value);
            match self
                .server
                .send(request.header(CONTENT_LENGTH, length).body(tokio::fs::File::from_std(file)))
            {
                Err(error) if error.kind() == ErrorKind::Conflict => {}
                Err(error) => return Err(with_doubt(error).into()),
                Ok(_) => {
                    let mut printer = self.printer();
                    printer.end(Some(&format!("{} changed", counted(changes, "row"))));
                    return Ok(printer.screen.close()?);
                }
            }
        }
        let text = "this transaction runs on a copy of the database, which others kept changing; \
                    nothing was stored, so repeat it when they have stopped";
        Err(Failure::new(ErrorKind::Conflict, text).into())
    }

    /// Writes a segment to a file, and returns its version. `None` if there is no such segment.
    fn download(&self, path: &str, file: &mut File) -> Result<Option<HeaderValue>, Failure> {
        let mut response = match self.server.send(self.server.request(Method::GET, path)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            response => response?,
        };
        let version = response.headers().get(ETAG).cloned();
        let version = version.ok_or_else(|| {
            Failure::unavailable("the database came without its ETag; check --url")
        })?;
        while let Some(piece) = self.server.piece(&mut response)? {
            file.write_all(&piece).map_err(unwritable)?;
        }
        Ok(Some(version))
    }

    pub(super) fn schema_of_new_segments(&self) -> Result<String, Failure> {
        self.server.text(Method::GET, &format!("/schemas/{}", escaped(&self.args.schema)))
    }
}
