//! The configuration in force in one process: it only moves forward, is kept on disk, and can be watched.
//!
//! Invariants:
//! - the epoch number only grows, as long as the cluster stays the same;
//! - a configuration is on disk before any other part of a node sees it;
//! - a configuration of another cluster is refused, except as in [`ConfigCell::restored`]; one that names none gets the cluster of the one before;
//! - a change that needs a migration is refused, with that reason.
//!
//! The process runs from the configuration on its disk and needs no coordinator.

pub mod config_store;
mod events;
mod foreign;
mod source;
mod succession;
mod watch;

use std::{
    io,
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

pub use config_store::newest_kept;
pub use events::log_changes;
pub use foreign::Foreign;
use parking_lot::Mutex;
pub use source::{ConfigSource, SourceError, ask_coordinator, exchange, load_file};
use tako_disk::{Blocking, Disk};
use tako_types::{
    ClusterId, Epoch, Lineage,
    config::{ConfigError, Published},
};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio_util::sync::CancellationToken;
pub use watch::ConfigWatcher;

/// Reason why a configuration was not adopted.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdoptError {
    /// It has the number of the one in force, but other content.
    #[error("configuration {offered} has the number of {current}, which is in force, but differs")]
    Fork {
        /// The configuration in force.
        current: Epoch,
        /// The configuration that was offered.
        offered: Epoch,
    },
    /// Only a migration may make this change.
    #[error(transparent)]
    Refused(#[from] ConfigError),
    /// It belongs to another cluster.
    #[error(transparent)]
    Foreign(#[from] Foreign),
    /// It could not be stored on disk.
    #[error("cannot save the configuration in {path}: {source}")]
    Disk {
        /// The folder.
        path: PathBuf,
        /// The error of the disk.
        source: io::Error,
    },
}

type Observer = Box<dyn Fn(&Published, &Published) + Send + Sync>;

/// The configuration in force; see the module.
pub struct ConfigCell {
    current: tokio::sync::watch::Sender<Arc<Published>>,
    disk: Arc<dyn Disk>,
    folder: Option<PathBuf>,
    refused: Mutex<Option<String>>,
    /// Set while a coordinator of another cluster answers in place of this cluster's.
    stranger: Mutex<Option<String>>,
    /// The id of the master that was asked last, and if it answered.
    master_contact: Mutex<Option<(String, bool)>>,
    /// The coordinators that this process was given.
    given: OnceLock<Vec<String>>,
    /// True until a source confirms that the first configuration is still one of those in force.
    provisional: AtomicBool,
    observer: OnceLock<Observer>,
    /// Held from the check to the change, so that the epoch cannot go back.
    adopting: Mutex<()>,
    /// The configuration that was saved last. Held while the folder is written.
    saved: Mutex<Option<(Epoch, Option<ClusterId>)>>,
    /// A newer configuration that is ready for use; see [`Self::stage`].
    staged: Mutex<Option<Published>>,
    holds_data: bool,
    /// See [`Self::restored`].
    restored: CancellationToken,
}

impl ConfigCell {
    /// Starts with a configuration, and stores it in `folder`, if there is one.
    ///
    /// # Errors
    /// [`AdoptError::Disk`] if it cannot be stored.
    pub fn new(
        first: Published,
        disk: Arc<dyn Disk>,
        folder: Option<PathBuf>,
    ) -> Result<Self, AdoptError> {
        let cell = Self {
            current: tokio::sync::watch::Sender::new(Arc::new(first)),
            disk,
            folder,
            refused: Mutex::new(None),
            stranger: Mutex::new(None),
            master_contact: Mutex::new(None),
            given: OnceLock::new(),
            provisional: AtomicBool::new(false),
            observer: OnceLock::new(),
            adopting: Mutex::new(()),
            saved: Mutex::new(None),
            staged: Mutex::new(None),
            holds_data: true,
            restored: CancellationToken::new(),
        };
        cell.keep(&cell.current())?;
        Ok(cell)
    }

    /// As [`Self::new`], for a folder that holds the configurations of another cluster. Removes those.
    pub fn anew(
        first: Published,
        disk: Arc<dyn Disk>,
        folder: Option<PathBuf>,
    ) -> Result<Self, AdoptError> {
        if let Some(path) = folder.clone() {
            config_store::forget(&*disk, &path)
                .map_err(|source| AdoptError::Disk { path, source })?;
        }
        Self::new(first, disk, folder)
    }

    /// Lets any newer configuration follow the first one, once. For processes without data that the
    /// first one placed.
    #[must_use]
    pub fn provisional(self) -> Self {
        self.provisional.store(true, Ordering::Relaxed);
        self
    }

    /// Uses each new configuration before it is on disk, because requests wait for it. After a crash, such a
    /// process may start with an older one, as if it had been away for longer.
    pub(crate) fn without_data(self) -> Self {
        Self { holds_data: false, ..self }
    }

    /// Calls `observer` before each change, with the configuration in force and the next one. The
    /// next one is on disk by then, and not yet in use. Only the first observer that is set counts.
    pub fn before_change(&self, observer: impl Fn(&Published, &Published) + Send + Sync + 'static) {
        let _ = self.observer.set(Box::new(observer));
    }

    /// The configuration in force.
    #[must_use]
    pub fn current(&self) -> Arc<Published> {
        self.current.borrow().clone()
    }

    /// Borrows the configuration in force. Hold it only for a moment, because the next change waits for it.
    pub(crate) fn borrow(&self) -> tokio::sync::watch::Ref<'_, Arc<Published>> {
        self.current.borrow()
    }

    /// The epoch in force.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.current.borrow().epoch
    }

    /// Gets notified of every change.
    #[must_use]
    pub fn subscribe(&self) -> tokio::sync::watch::Receiver<Arc<Published>> {
        self.current.subscribe()
    }

    /// Reason why the last offered configuration was refused, if it was.
    #[must_use]
    pub fn refused(&self) -> Option<String> {
        self.stranger.lock().clone().or_else(|| self.refused.lock().clone())
    }

    /// True if the master in force answered the last call; `None` if it was not asked yet.
    #[must_use]
    pub fn reaches_master(&self) -> Option<bool> {
        let (asked, answered) = self.master_contact.lock().clone()?;
        (self.current().config.master() == Some(&asked)).then_some(answered)
    }

    /// The addresses of the coordinators that this process asks; none if it reads a file.
    #[must_use]
    pub fn coordinators(&self) -> Vec<String> {
        let Some(given) = self.given.get() else { return Vec::new() };
        let current = self.current();
        let named = current.config.coordinators.values().map(ToString::to_string);
        given.iter().cloned().chain(named.filter(|named| !given.contains(named))).collect()
    }

    /// Sets the cluster of the configuration in force, and of all later ones.
    ///
    /// # Errors
    /// [`AdoptError::Disk`] if that cannot be stored. It holds until the process ends all the same.
    pub fn belongs_to(&self, cluster: ClusterId) -> Result<(), AdoptError> {
        let _adopting = self.adopting.lock();
        if self.current().cluster_id() == Some(cluster) {
            return Ok(());
        }
        self.name(cluster.into())
    }

    /// The caller holds `adopting`.
    fn name(&self, cluster: Lineage) -> Result<(), AdoptError> {
        let named = Arc::new(Published::clone(&self.current()).of_cluster(Some(cluster)));
        // The epoch stays, so there is no change to tell of.
        self.current.send_if_modified(|current| {
            *current = named.clone();
            false
        });
        self.keep(&named)
    }

    /// Waits until the first coordinator that answers after the start serves a cluster that was restored from this one.
    /// A process without data has gone over to it then. One with data can do that only at its start.
    pub async fn restored(&self) {
        self.restored.cancelled().await;
    }

    /// Takes the configuration of a restored cluster; see [`Self::restored`].
    fn follow_restore(&self, offered: &Published) {
        if !self.holds_data {
            let _adopting = self.adopting.lock();
            let forgotten = self.folder.as_ref().map_or(Ok(()), |path| {
                config_store::forget(&*self.disk, path)
                    .map_err(|source| AdoptError::Disk { path: path.clone(), source })
            });
            if let Err(error) = forgotten.and_then(|()| self.keep(offered)) {
                tracing::warn!("{error}");
            }
            tracing::info!(epoch = %offered.epoch, "the data was restored; this process follows the new cluster");
            self.provisional.store(false, Ordering::Relaxed);
            *self.refused.lock() = None;
            self.current.send_replace(Arc::new(offered.clone()));
        }
        self.restored.cancel();
    }

    /// Adopts a newer configuration; `false` if it is the one in force or an older one.
    ///
    /// # Errors
    /// [`AdoptError`] if it must not or cannot be adopted; the old one stays in force.
    pub fn adopt(&self, offered: Published) -> Result<bool, AdoptError> {
        self.adopt_after(offered, |offered| self.keep(offered))
    }

    fn adopt_after(
        &self,
        offered: Published,
        keep: impl FnOnce(&Published) -> Result<(), AdoptError>,
    ) -> Result<bool, AdoptError> {
        let _adopting = self.adopting.lock();
        let current = self.current();
        let result = self.check(&current, &offered).and_then(|newer| {
            if newer {
                let offered = Arc::new(following(&current, offered));
                keep(&offered)?;
                if let Some(observer) = self.observer.get() {
                    observer(&current, &offered);
                }
                tracing::info!(epoch = %offered.epoch, "configuration adopted");
                events::log_changes(&current, &offered);
                self.current.send_replace(offered);
            } else if offered.epoch == current.epoch
                && offered.cluster != current.cluster
                && let Some(cluster) = offered.cluster
            {
                self.name(cluster)?;
            }
            Ok(newer)
        });
        match &result {
            Ok(true) => *self.refused.lock() = None,
            Ok(false) => {}
            Err(error) => {
                let text = error.to_string();
                let mut refused = self.refused.lock();
                if refused.as_ref() != Some(&text) {
                    tracing::warn!(epoch = %current.epoch, "configuration refused: {text}");
                    *refused = Some(text);
                }
            }
        }
        result
    }

    /// [`Self::adopt`] for a process that serves: requests go on while the disk syncs. A refusal is logged.
    pub(crate) async fn offer(self: &Arc<Self>, offered: Published) {
        let cell = self.clone();
        if !has_threads() {
            let _ = self.adopt(offered);
        } else if self.holds_data {
            let _ = Blocking::Threads.run(move || cell.adopt(offered)).await;
        } else if matches!(self.adopt_after(offered, |_| Ok(())), Ok(true)) {
            tokio::task::spawn_blocking(move || {
                if let Err(error) = cell.keep(&cell.current()) {
                    tracing::warn!("{error}");
                }
            });
        }
    }

    /// Saves a newer configuration without using it yet, so that adopting it later needs no disk. A restart
    /// begins with it. Does nothing if it cannot be adopted; [`Self::offer`] then logs the reason.
    pub(crate) async fn stage(self: &Arc<Self>, offered: Published) {
        let cell = self.clone();
        let stage = move || {
            let _adopting = cell.adopting.lock();
            let current = cell.current();
            let offered = following(&current, offered);
            if current.epoch.number < offered.epoch.number
                && Foreign::check(&current, &offered).is_ok()
                && succession::check(&current, &offered).is_ok()
                && (!cell.holds_data || cell.keep(&offered).is_ok())
            {
                *cell.staged.lock() = Some(offered);
            }
        };
        if has_threads() { Blocking::Threads.run(stage).await } else { stage() }
    }

    /// Adopts the staged configuration, if there is one, because another process already uses it.
    pub async fn adopt_staged(self: &Arc<Self>) {
        let staged = self.staged.lock().take();
        if let Some(staged) = staged {
            self.offer(staged).await;
        }
    }

    fn check(&self, current: &Published, offered: &Published) -> Result<bool, AdoptError> {
        Foreign::check(current, offered)?;
        if offered.epoch.number < current.epoch.number {
            return Ok(false);
        }
        if offered.epoch == current.epoch {
            self.provisional.store(false, Ordering::Relaxed);
            return Ok(false);
        }
        if offered.epoch.number == current.epoch.number {
            return Err(AdoptError::Fork { current: current.epoch, offered: offered.epoch });
        }
        if !self.provisional.swap(false, Ordering::Relaxed) {
            succession::check(current, offered)?;
        }
        Ok(true)
    }

    fn keep(&self, document: &Published) -> Result<(), AdoptError> {
        let Some(folder) = &self.folder else { return Ok(()) };
        let mut saved = self.saved.lock();
        let which = (document.epoch, document.cluster_id());
        if *saved == Some(which) {
            return Ok(());
        }
        *saved = None;
        config_store::keep(self.disk.as_ref(), folder, document.epoch.number, &document.encode())
            .map_err(|source| AdoptError::Disk { path: folder.clone(), source })?;
        *saved = Some(which);
        Ok(())
    }
}

/// `offered`, with the cluster of `current` if it names none.
fn following(current: &Published, mut offered: Published) -> Published {
    let cluster = offered.cluster.take().or_else(|| current.cluster.clone());
    offered.of_cluster(cluster)
}

/// False in a simulation, which has one thread, and its disk in memory.
fn has_threads() -> bool {
    Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread
}

impl std::fmt::Debug for ConfigCell {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ConfigCell").field("epoch", &self.epoch()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
