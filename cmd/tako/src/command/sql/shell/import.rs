//! The shell's `IMPORT`: loads CSV or ndjson as one transaction, of any length.

use reqwest::Method;
use serde_json::json;
use tako_import::{COLUMNS_QUERY, Column, Import, ImportError, Options};
use tako_shell::{Command, Transaction};
use tako_types::ErrorKind;

use super::{
    super::{
        render::printable,
        server::{document, escaped, unreadable},
    },
    Shell,
    files::path_of,
    place::Placed,
    usage,
};
use crate::failure::Failure;

impl Shell<'_> {
    pub(super) fn import(&self, words: &[String]) -> Result<(), Failure> {
        let [name, table, settings @ ..] = words else { return Err(usage("IMPORT")) };
        let refused = |error: ImportError| Failure::invalid(error.to_string());
        let mut options = Options::default();
        for setting in settings {
            let (name, value) = setting.split_once('=').unwrap_or((setting, ""));
            options.set(name, value).map_err(refused)?;
        }
        let columns = self.columns_of(table)?;
        let file = std::fs::read(path_of(name));
        let file =
            file.map_err(|error| Failure::invalid(format!("cannot read {name}: {error}")))?;
        let import = Import::new(&file, table, &columns, &options);
        let Import { statements, notes, .. } =
            import.map_err(|error| Placed::of_script(refused(error), Some).in_file(name))?;
        let mut transaction = Transaction::new(self.has_foreign_keys);
        for (line, text) in statements {
            transaction
                .add(&Command { text, line })
                .map_err(|error| Placed::from(error).in_file(name))?;
        }
        self.store(&transaction).map_err(|error| error.in_file(name))?;
        notes.iter().for_each(|note| eprintln!("note: {}", printable(note)));
        Ok(())
    }

    /// The columns of a table; none if it does not exist. A new segment gets the tables of its schema first.
    fn columns_of(&self, table: &str) -> Result<Vec<Column>, Failure> {
        let (id, schema) = (escaped(self.written_segment()?), &self.args.schema);
        // Without a schema, a refused file must not leave an empty segment.
        let creates = !self.schema_of_new_segments()?.is_empty();
        let query = if creates { format!("schema={}", escaped(schema)) } else { "read".to_owned() };
        let request = self.server.request(Method::POST, &format!("/sql/{id}?{query}"));
        let mut response = match self
            .server
            .send(request.body(json!({ "sql": COLUMNS_QUERY, "params": [table] }).to_string()))
        {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            response => response?,
        };
        let mut body = Vec::new();
        while let Some(piece) = self.server.piece(&mut response)? {
            body.extend_from_slice(&piece);
        }
        let rows = document(&String::from_utf8_lossy(&body))?["rows"].take();
        serde_json::from_value(rows).map_err(|error| unreadable(&error))
    }
}
