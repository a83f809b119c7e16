//! Keeps a process's configuration up to date: asks its sources every few seconds and on a signal.
//!
//! The source is the process's own file, or coordinators: first the given ones, then those that the
//! configuration names. A source that is unreachable, or belongs to another cluster, is logged once
//! until that ends. The configuration in force stays meanwhile.
//!
//! A process may start before the coordinators of a restored cluster. So until one of its own cluster has answered,
//! it follows them as it would at its start. After that, a copy for tests never takes it over.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tako_flatbuf::Network;
use tako_types::config::{Published, check_change};
use tokio::{
    sync::Notify,
    time::{MissedTickBehavior, interval},
};
use tokio_util::sync::CancellationToken;

use super::{ConfigCell, ConfigSource, Foreign, SourceError, load_file, source::fetch_coordinator};

const EVERY: Duration = Duration::from_secs(3);
/// The interval while the cluster sleeps. Requests wait then, and no node can tell of a change.
const ASLEEP_EVERY: Duration = Duration::from_millis(500);
/// Time between fetching a migration's next configuration and using it. All nodes save it meanwhile, because
/// the coordinator tells them at once. Otherwise requests of the first would wait for the disks of the others.
const STAGING: Duration = Duration::from_millis(120);
/// The same in a slow move, in which the coordinator tells one node after the other.
const STAGING_SLOWLY: Duration = Duration::from_millis(320);

/// Watches the source of configurations; see the module.
pub struct ConfigWatcher {
    source: ConfigSource,
    network: Arc<dyn Network>,
    said: Option<String>,
    /// True once a coordinator has sent a configuration that this process may use.
    is_confirmed: AtomicBool,
    /// Addresses that did not answer their last call.
    silent: Mutex<BTreeSet<String>>,
    /// The id of the master that was asked last, and if it answered.
    master_contact: Mutex<Option<(String, bool)>>,
}

impl ConfigWatcher {
    /// Watches `source`; coordinators are reached over `network`.
    #[must_use]
    pub fn new(source: ConfigSource, network: Arc<dyn Network>) -> Self {
        Self {
            source,
            network,
            said: None,
            is_confirmed: AtomicBool::new(false),
            silent: Mutex::default(),
            master_contact: Mutex::default(),
        }
    }

    /// Fetches the configuration that the source has now; `previous` is the one in force.
    ///
    /// # Errors
    /// [`SourceError`] of the last source that was asked.
    pub async fn fetch(&self, previous: Option<&Published>) -> Result<Published, SourceError> {
        match &self.source {
            ConfigSource::File(path) => {
                let document = load_file(path, previous)?;
                // Elsewhere a gap in the numbers means configurations that this process missed. In
                // a file it does not.
                if let Some(previous) = previous
                    && previous.epoch.number + 1 < document.epoch.number
                {
                    check_change(&previous.config, &document.config)?;
                }
                Ok(document)
            }
            ConfigSource::Coordinators(given) => {
                self.ask_coordinators(given, previous, |_, _| false).await
            }
        }
    }

    /// As [`Self::fetch`], for a process that starts with the configuration `kept`. The answer may belong to
    /// another cluster in two cases, which the caller decides:
    /// - That cluster was restored from the one of `kept`.
    /// - The operator gave a coordinator that `kept` does not name. At an address that it names, a stranger is
    ///   a fault that passes, and must not keep the process from starting.
    pub async fn at_start(&self, kept: &Published) -> Option<Published> {
        let ConfigSource::Coordinators(given) = &self.source else {
            return self.fetch(Some(kept)).await.ok();
        };
        let is_meant = |address: &str, offered: &Published| {
            let mut named = kept.config.coordinators.values();
            is_restored(kept, offered) || named.all(|named| named.to_string() != address)
        };
        self.ask_coordinators(given, Some(kept), is_meant).await.ok()
    }

    /// A coordinator of another cluster counts as one that does not answer, unless `is_meant` accepts it.
    async fn ask_coordinators(
        &self,
        given: &[String],
        previous: Option<&Published>,
        is_meant: impl Fn(&str, &Published) -> bool,
    ) -> Result<Published, SourceError> {
        let mut addresses = given.to_vec();
        if let Some(previous) = previous {
            let named = previous.config.coordinators.values();
            addresses.extend(named.map(|a| a.to_string()));
        }
        // Ask each address once, so that a silent coordinator costs one timeout only.
        let mut asked = BTreeSet::new();
        addresses.retain(|address| asked.insert(address.clone()));
        // A former master that hangs would delay every phase of a move.
        addresses.sort_by_key(|address| self.silent.lock().contains(address));
        let mut last = Err(SourceError::Coordinator {
            address: "(none)".to_owned(),
            reason: "no coordinator is known; give --coordinator or --config".to_owned(),
        });
        // Other coordinators learn of a change late, so the search goes on to the master.
        let master = previous.and_then(|it| it.config.coordinators.get(it.config.master()?));
        let mut master = master.map(ToString::to_string);
        for address in addresses {
            let is_master = master.take_if(|master| *master == address).is_some();
            if last.is_ok() && !is_master {
                continue;
            }
            let mut fetched = fetch_coordinator(&*self.network, &address, previous).await;
            match fetched {
                Ok(_) => self.silent.lock().remove(&address),
                Err(_) => self.silent.lock().insert(address.clone()),
            };
            if let (Some(previous), Ok(offered)) = (previous, &fetched)
                && let Err(Foreign::Configuration { offered: cluster, .. }) =
                    Foreign::check(previous, offered)
            {
                if is_meant(&address, offered) {
                    self.is_confirmed.store(true, Ordering::Relaxed);
                    return fetched;
                }
                fetched = Err(SourceError::Stranger { address, cluster });
            }
            if is_master {
                let id = previous.and_then(|it| it.config.master());
                *self.master_contact.lock() = id.map(|id| (id.to_owned(), fetched.is_ok()));
            }
            last = match (last, fetched) {
                (known @ (Ok(_) | Err(SourceError::Stranger { .. })), Err(_)) => known,
                (_, fetched) => fetched,
            };
            let number = |document: &Published| document.epoch.number;
            if previous.map(number) < last.as_ref().ok().map(number) {
                break;
            }
        }
        self.is_confirmed.fetch_or(last.is_ok(), Ordering::Relaxed);
        last
    }

    /// As [`Self::fetch`], for a running process.
    async fn fetch_for(&self, cell: &ConfigCell) -> Result<Published, SourceError> {
        let current = cell.current();
        match &self.source {
            ConfigSource::Coordinators(given) if !self.is_confirmed.load(Ordering::Relaxed) => {
                let is_meant = |_: &str, offered: &Published| is_restored(&current, offered);
                let offered = self.ask_coordinators(given, Some(&current), is_meant).await?;
                if Foreign::check(&current, &offered).is_err() {
                    cell.follow_restore(&offered);
                }
                Ok(offered)
            }
            _ => self.fetch(Some(&current)).await,
        }
    }

    /// Finds the first configuration. Asks the coordinators, and then `fallback`,
    /// until one answers; `None` if the shutdown comes first. A file is read only once.
    ///
    /// # Errors
    /// [`SourceError`] of the file.
    pub async fn first<F: Future<Output = Option<Published>>>(
        &mut self,
        fallback: impl Fn() -> F,
        shutdown: &CancellationToken,
    ) -> Result<Option<Published>, SourceError> {
        loop {
            match self.fetch(None).await {
                Ok(document) => return Ok(Some(document)),
                Err(error) if matches!(self.source, ConfigSource::File(_)) => return Err(error),
                Err(error) => self.say(&error),
            }
            tokio::select! {
                () = shutdown.cancelled() => return Ok(None),
                found = fallback() => if found.is_some() {
                    return Ok(found);
                },
            }
            tokio::select! {
                () = shutdown.cancelled() => return Ok(None),
                () = tokio::time::sleep(Duration::from_millis(500)) => {}
            }
        }
    }

    /// Keeps `cell` up to date until the shutdown; `look` makes it ask at once.
    pub async fn run(
        mut self,
        cell: Arc<ConfigCell>,
        look: Arc<Notify>,
        shutdown: CancellationToken,
    ) {
        if let ConfigSource::Coordinators(given) = &self.source {
            cell.given.get_or_init(|| given.clone());
        }
        let mut ticks = interval(EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = look.notified() => {}
                _ = ticks.tick() => {}
                () = tokio::time::sleep(ASLEEP_EVERY), if cell.current().is_asleep() => {}
            }
            let fetched = self.fetch_for(&cell).await;
            let stranger =
                fetched.as_ref().err().filter(|it| matches!(it, SourceError::Stranger { .. }));
            *cell.stranger.lock() = stranger.map(ToString::to_string);
            cell.master_contact.lock().clone_from(&self.master_contact.lock());
            match fetched {
                Ok(document) => {
                    self.said = None;
                    let current = cell.current();
                    let is_moving = current.migration.is_some() || document.migration.is_some();
                    if is_moving && current.epoch.number + 1 == document.epoch.number {
                        let is_slow = current.moves_slowly() || document.moves_slowly();
                        let staging = if is_slow { STAGING_SLOWLY } else { STAGING };
                        tokio::join!(cell.stage(document.clone()), tokio::time::sleep(staging));
                        cell.adopt_staged().await;
                    }
                    cell.offer(document).await;
                }
                Err(error) => self.say(&error),
            }
        }
    }

    fn say(&mut self, error: &SourceError) {
        let text = error.to_string();
        if self.said.as_ref() != Some(&text) {
            tracing::warn!("cannot get a configuration: {text}");
            self.said = Some(text);
        }
    }
}

/// True if `offered` belongs to the cluster of `kept`, or to one that was restored from it.
fn is_restored(kept: &Published, offered: &Published) -> bool {
    let both = offered.cluster.as_ref().zip(kept.cluster_id());
    both.is_some_and(|(offered, own)| offered.continues(own))
}
