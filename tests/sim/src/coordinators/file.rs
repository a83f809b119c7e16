//! Changes of the configuration file on the coordinators' disks, as the operator makes them.
//!
//! Invariant: a file that was begun is completed, unless another one replaced it meanwhile. A bad file is
//! taken back. Not here: orders about migrations (`orders.rs`), and the content of files (`settings.rs`).

use std::{path::Path, time::Duration};

use tako_journal::replace_file;
use tako_types::config::Config;
use tokio::time::sleep;

use super::{CoordinatorHome, Coordinators, FILE, FOLDER, WantedLayout};
use crate::plan::{HalfWritten, NewFile};

/// Longest time between the changes of the file at two coordinators.
const FILES_APART_MAX: Duration = Duration::from_secs(5);

impl Coordinators {
    pub(super) fn allow(&self, wanted: &WantedLayout) {
        // Settings always make a valid file. If one were invalid, it would never be published.
        if let Ok(config) = Config::parse(&wanted.file(&self.0.scenario)) {
            self.0.epochs.allow(crate::operator::hash_by_hand(&config));
        }
    }

    /// Puts a new file on the disks, on each at a slightly different time. With `half`, only a part
    /// of the file is there at first. A bad file is taken back after `lasts`.
    pub fn configure(&self, file: &NewFile, half: Option<HalfWritten>, lasts: Duration) {
        let inner = &self.0;
        let (change, bytes) = {
            let mut wanted = inner.wanted.lock();
            wanted.change += 1;
            let bytes = match file {
                NewFile::Good(settings) => {
                    wanted.settings = settings.clone();
                    self.allow(&wanted);
                    wanted.file(&inner.scenario).into_bytes()
                }
                NewFile::Bad(bad) => bad.file(&inner.scenario, &wanted.settings, &wanted.stand),
            };
            (wanted.change, bytes)
        };
        inner.around.counts.add(match file {
            NewFile::Good(_) => "configuration changed",
            NewFile::Bad(_) => "bad configuration",
        });
        if matches!(file, NewFile::Bad(_)) {
            self.later(lasts, move |all| {
                if all.0.wanted.lock().change == change {
                    all.put_back();
                }
            });
        }
        self.spread(change, &bytes, half);
    }

    /// Puts a file on the disks, on each at a slightly different time.
    pub(super) fn spread(&self, change: u64, bytes: &[u8], half: Option<HalfWritten>) {
        let inner = &self.0;
        for n in 0..inner.scenario.coordinators {
            let apart = match n {
                0 => Duration::ZERO,
                _ => inner.chance.lock().time(Duration::ZERO, FILES_APART_MAX),
            };
            let (all, bytes) = (self.clone(), bytes.to_vec());
            inner.around.tasks.spawn(async move {
                sleep(apart).await;
                let Some(HalfWritten { share, lasts }) = half else {
                    return all.put_file(n, change, &bytes);
                };
                let most = bytes.len().saturating_sub(1);
                let length = (bytes.len() as f64 * share) as usize;
                let part = &bytes[..length.min(most)];
                all.put_file(n, change, part);
                sleep(lasts).await;
                // The operator completes the file, unless another one replaced it meanwhile.
                let mut places = all.0.places.lock();
                if places[n].file == part {
                    all.0.around.counts.add("half a configuration");
                    places[n].file = bytes;
                    places[n].put_file();
                }
            });
        }
    }

    /// Writes a file to one disk, unless there was another change since.
    pub(super) fn put_file(&self, n: usize, change: u64, bytes: &[u8]) {
        if self.0.wanted.lock().change == change {
            let mut places = self.0.places.lock();
            places[n].file = bytes.to_vec();
            places[n].put_file();
        }
    }

    /// Puts the last good file on all disks.
    pub(super) fn put_back(&self) {
        self.put_back_with("");
    }

    /// Like [`Self::put_back`], with more text at the end of the file.
    pub(super) fn put_back_with(&self, comment: &str) {
        let (change, file) = {
            let mut wanted = self.0.wanted.lock();
            wanted.change += 1;
            (wanted.change, wanted.file(&self.0.scenario) + comment)
        };
        for n in 0..self.0.scenario.coordinators {
            self.put_file(n, change, file.as_bytes());
        }
    }
}

impl CoordinatorHome {
    pub(super) fn put_file(&self) {
        // The disk of a process that has just died accepts nothing. The next process gets the file.
        let _ = replace_file(&self.disk, Path::new(FOLDER), FILE, &self.file);
    }
}
