//! One run of an import: gathers items into batches, and counts what becomes of them.

use std::{collections::HashSet, ffi::OsString, fs, os::unix::ffi::OsStrExt as _, path::PathBuf};

use tako_types::{Clock as _, SystemClock};

use super::{
    ImportArgs,
    send::{BATCH_BYTES, BATCH_KEYS, Sender},
    source::{Item, Source},
    state::{State, Tally},
};
use crate::{
    batch::Outcome,
    entry::Entry,
    error::{DataError, Result},
    server::Server,
    terminal::{Progress, note},
    text::{counted, shown_path},
};

/// A run ends after so many failed values, because they likely have one cause.
const FAILURES_MAX: u64 = 100;

pub(super) struct Import<'a> {
    args: &'a ImportArgs,
    source: Source,
    sender: Sender<'a>,
    /// Its position includes `batch`, so it is saved only when that is empty.
    state: State,
    state_path: Option<PathBuf>,
    batch: Batch,
}

#[derive(Default)]
struct Batch {
    entries: Vec<Entry>,
    keys: HashSet<Vec<u8>>,
    bytes: usize,
}

fn bytes(text: Option<&OsString>) -> &[u8] {
    text.map_or(&[], |it| it.as_bytes())
}

impl<'a> Import<'a> {
    pub(super) fn new(
        args: &'a ImportArgs,
        server: &'a Server,
        source: Source,
        state_path: Option<PathBuf>,
    ) -> Result<Self> {
        if args.resume && state_path.is_none() {
            return Err(DataError::invalid("to resume a pipe, give --state FILE in each run"));
        }
        let saved = state_path.as_deref().map(State::load).transpose()?.flatten();
        let cluster = if args.dry_run { None } else { server.cluster()? };
        let mut state = State { url: server.url.clone(), cluster, ..State::default() };
        state.position.mix(&[bytes(args.into.as_ref()), &[args.if_absent.into()]]);
        let sender = Sender::new(server, args.if_absent);
        let mut import = Self { args, source, sender, state, state_path, batch: Batch::default() };
        match saved {
            Some(saved) if args.resume => import.resume(server, saved)?,
            Some(_) => {
                note("an earlier import was interrupted; without --resume, this one begins anew")
            }
            None if args.resume => {
                note("there is no interrupted import, so this one begins with the first value")
            }
            None => {}
        }
        Ok(import)
    }

    fn item(&mut self) -> Result<Option<Item>> {
        self.source.item(bytes(self.args.prefix.as_ref()))
    }

    /// Passes the items that an earlier run has written, and checks that they are the same.
    fn resume(&mut self, server: &Server, saved: State) -> Result<()> {
        let refused = |why| Err(DataError::conflict(why).and("begin anew, without --resume"));
        if !saved.is_of(server)? {
            return refused(
                "the interrupted import wrote to another cluster, or its values are gone",
            );
        }
        let (items, mut progress) = (saved.position.items, Progress::new("comparing", None));
        while self.state.position.items < items
            && let Some(item) = self.item()?
        {
            self.state.position.pass(&item);
            progress.reach(self.state.position.items);
        }
        if self.state.position != saved.position {
            return refused("the interrupted import had other values or options");
        }
        note(format!("resuming after {}", counted(items, "value")));
        self.state = State { url: server.url.clone(), ..saved };
        self.state.tally.resumed_after = items;
        Ok(())
    }

    pub(super) fn run(mut self) -> Result<Tally> {
        if let Err(mut error) = self.copy() {
            let can_resume = self.state_path.as_ref().is_some_and(|path| path.exists());
            if !self.args.dry_run {
                error = error.and(format!("imported so far: {}", self.state.tally));
            }
            return Err(if can_resume { error.and("to go on, add --resume") } else { error });
        }
        if let Some(path) = self.state_path.filter(|_| self.state.tally.failed == 0) {
            let _ = fs::remove_file(path);
        }
        Ok(self.state.tally)
    }

    fn copy(&mut self) -> Result<()> {
        let mut progress = Progress::new("importing", self.source.total);
        loop {
            let item = match self.item() {
                Ok(Some(item)) => item,
                // All values before a break in a pipe are written.
                end => return self.flush().and(end.map(drop)),
            };
            // The later of two values with one key must win.
            if matches!(&item, Item::Value(entry) if self.batch.keys.contains(&entry.key)) {
                self.flush()?;
            }
            self.state.position.pass(&item);
            self.add(item);
            if BATCH_KEYS <= self.batch.entries.len() || BATCH_BYTES <= self.batch.bytes {
                self.flush()?;
            }
            if FAILURES_MAX <= self.state.tally.failed {
                return Err(DataError::invalid("too many values have failed"));
            }
            progress.reach(self.state.position.items);
        }
    }

    fn add(&mut self, item: Item) {
        match item {
            Item::Unwanted => {}
            Item::Unreadable(error) => self.fail(&error),
            Item::Special(path) => {
                note(format!("skipped {}: a symbolic link or special file", shown_path(&path)));
                self.state.tally.skipped += 1;
            }
            Item::Value(entry) => {
                let key = [bytes(self.args.into.as_ref()), &entry.key].concat();
                let attributes = entry.content_type.iter().chain(&entry.content_encoding);
                self.batch.bytes +=
                    key.len() + entry.value.len() + attributes.map(String::len).sum::<usize>();
                self.batch.keys.insert(entry.key);
                self.batch.entries.push(Entry { key, version: None, ..entry });
            }
        }
    }

    fn flush(&mut self) -> Result<()> {
        let (mut entries, now) =
            (std::mem::take(&mut self.batch).entries, SystemClock.now_micros());
        // The write of an expired value would delete the present one.
        let expired = entries.extract_if(.., |entry| entry.expires_at.is_some_and(|at| at <= now));
        self.state.tally.expired += expired.count() as u64;
        let outcomes = match self.args.dry_run {
            true => entries.iter().map(|_| Outcome { status: 200, ..Outcome::default() }).collect(),
            false => self.sender.send(&entries)?,
        };
        entries.into_iter().zip(outcomes).for_each(|(entry, outcome)| self.count(entry, outcome));
        // The saved position stays before a failed value, so that a resumed import tries it again.
        if let Some(path) = self.state_path.as_ref().filter(|_| self.state.tally.failed == 0)
            && let Err(error) = self.state.save(path)
        {
            let path = shown_path(path);
            note(format!("cannot write {path}: {}; to allow --resume, give --state", error.kind()));
            self.state_path = None;
        }
        Ok(())
    }

    fn count(&mut self, entry: Entry, outcome: Outcome) {
        let tally = &mut self.state.tally;
        match outcome.check() {
            _ if outcome.superseded || outcome.status == 412 => tally.kept += 1,
            Err(error) => self.fail(&error.about(&entry.key)),
            Ok(()) if outcome.status == 204 => tally.expired += 1,
            Ok(()) => {
                tally.imported += 1;
                tally.bytes += entry.bytes();
                if entry.expires_at.is_none() {
                    self.state.written = outcome.version.map(|version| (entry.key, version));
                }
            }
        }
    }

    fn fail(&mut self, error: &DataError) {
        self.state.tally.failed += 1;
        if self.state.tally.failed <= FAILURES_MAX {
            note(format!("not imported: {error}"));
        }
    }
}
