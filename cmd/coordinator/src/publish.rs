//! Makes, numbers and stores published configurations, and finds the one to start with.
//!
//! Invariant: a configuration is in the store (if there is one), then on the disk, and only then
//! returned. If another coordinator has used a number, the next one is tried, as far as [`Only`]
//! allows it.
//!
//! `publisher.rs` decides when to publish, and `decide.rs` if a file is a permitted change.

use std::{path::Path, sync::Arc};

use tako_types::config::{Config, Migration, Published, Succession};
use tokio::time::sleep;

use crate::{
    CoordinatorError, CoordinatorOptions, Created,
    activation::check_support,
    cluster,
    decide::{Decision, Numbering, decide},
    document::{Document, into_document},
    failover::succession,
    file_authority::FileAuthority,
    files::Files,
    replaced,
};

/// Number of attempts to publish, each with a higher number, if other coordinators use the numbers.
const PUBLISH_TRIES: usize = 8;

/// The configuration to publish.
pub(crate) struct Wanted<'a> {
    pub(crate) config: &'a Config,
    pub(crate) only: Only<'a>,
}

/// Configurations that it may follow if another coordinator publishes at the same time.
#[derive(Clone, Copy)]
pub(crate) enum Only<'a> {
    /// Any configuration. The decision is made again.
    Any,
    /// Only the configurations that `If-Match` names.
    OneOf(&'a str),
    /// Only this coordinator's own, because the file was seen before.
    Own,
}

impl Only<'_> {
    /// Checks that an update with this condition still applies to `document`.
    pub(crate) fn check(self, document: &Document) -> Result<(), CoordinatorError> {
        match self {
            Self::OneOf(known) if !document.is_one_of(known) => {
                Err(CoordinatorError::Changed { in_force: document.published.epoch })
            }
            _ => Ok(()),
        }
    }
}

/// Publishes a configuration if it differs from `in_force`. The flag is true if it does.
pub(crate) async fn publish(
    options: &CoordinatorOptions,
    files: &Files,
    file_authority: &mut FileAuthority,
    mut in_force: Option<Arc<Document>>,
    wanted: Wanted<'_>,
) -> Result<(Arc<Document>, bool), CoordinatorError> {
    let Wanted { config: file, only } = wanted;
    let numbering = Numbering { id: &options.id, shared: options.store.is_some() };
    for _ in 0..PUBLISH_TRIES {
        // The defaults of some settings depend on the cluster.
        let named = in_force.as_ref().map(|document| files.named(document));
        let published = named.as_ref().map(|document| &document.published);
        let decision = decide(published, file, &options.config_path, numbering)?;
        // A file that changes nothing now counts too, because the end of a migration publishes its settings.
        if let Some(published) = published {
            check_support(options, published, file).await?;
        }
        let (number, config, migration) = match (decision, &in_force) {
            (Decision::Publish(number, config, migration), _) => (number, *config, migration),
            (Decision::Keep, Some(document)) => return Ok((Arc::clone(document), false)),
            (Decision::Keep, None) => (1, file.clone(), None),
        };
        let takes_over = published.is_some_and(|document| {
            numbering.other_master(&document.config).is_some()
                && numbering.other_master(&config).is_none()
        });
        let succession = published
            .map(|before| succession::of_file(before, file, (&config, migration.as_ref())))
            .unwrap_or_default();
        let next = (config, migration);
        let document = lay_out(options, next, succession, number, in_force.clone()).await?;
        if takes_over {
            // Recorded before the attempt, because its answer may be lost.
            let trying = file_authority.trying(document.published.epoch);
            files.keep_mandate(&trying).await?;
            *file_authority = trying;
        }
        if let Some(store) = &options.store
            && cluster::create_next(store.as_ref(), published, &document).await? == Created::Exists
        {
            let (_, bytes) = store
                .latest()
                .await?
                .ok_or(CoordinatorError::EpochConflict { number, place: "the store" })?;
            let theirs = into_document(Published::decode(&bytes)?);
            only.check(&theirs)?;
            if let (Only::Own, Some(known)) = (only, &in_force) {
                let both = (&known.published, &theirs.published);
                if !file_authority.reaches(store.as_ref(), numbering, both).await? {
                    let in_force = theirs.published.epoch.number;
                    return Err(CoordinatorError::Superseded { in_force });
                }
            }
            files.keep(&theirs).await?;
            in_force = Some(theirs);
            continue;
        }
        files.keep(&document).await?;
        if let Some(before) = published {
            replaced::save_and_log(files, before, &document.published).await;
        }
        return Ok((document, true));
    }
    let number = in_force.map_or(0, |document| document.published.epoch.number);
    Err(CoordinatorError::EpochConflict { number, place: "the store" })
}

/// Builds a published configuration. The layout of a large ring takes a while.
pub(crate) async fn lay_out(
    options: &CoordinatorOptions,
    (mut config, migration): (Config, Option<Migration>),
    succession: Succession,
    number: u64,
    before: Option<Arc<Document>>,
) -> Result<Arc<Document>, CoordinatorError> {
    // `accept_loss` concerns only the running migration. It stays in the file and is not published.
    config.accept_loss.clear();
    let work = move || {
        let before = before.as_ref().map(|document| &document.published);
        tako_ring::publish_migration(Arc::new(config), number, migration, before)
    };
    let mut published = options.blocking.run(work).await?;
    published.succession = succession;
    Ok(into_document(published))
}

/// Configurations that exist at the start.
pub(crate) struct Found {
    /// The newest one on the own disk.
    pub(crate) kept: Option<Arc<Document>>,
    /// The newest one on the disk and in the store.
    pub(crate) newest: Option<Arc<Document>>,
}

/// Finds the cluster, and the configurations to start with. These are as the store has them.
pub(crate) async fn first(
    options: &CoordinatorOptions,
    files: &Files,
) -> Result<Found, CoordinatorError> {
    let mut kept = files.newest().await?;
    let stored = match &options.store {
        Some(store) => store.latest().await?,
        None => None,
    };
    if let Some(found) = cluster::at_start(options, files, kept.as_ref(), stored.is_some()).await? {
        let own = kept.as_ref().and_then(Published::cluster_id);
        if stored.is_some() && own.is_some_and(|own| own != found.id) {
            // The data was restored. The old cluster may have published more configurations since.
            files.forget().await?;
            kept = None;
        }
        files.belong_to(found);
    }
    let kept = kept.map(|kept| into_document(kept.of_cluster(None)));
    let stored = stored.map(|(_, bytes)| Published::decode(&bytes)).transpose()?;
    let newest = match (&kept, stored) {
        (Some(kept), Some(stored)) => {
            let (ours, theirs) = (kept.published.epoch, stored.epoch);
            if theirs.number == ours.number && theirs != ours {
                let number = ours.number;
                return Err(CoordinatorError::EpochConflict { number, place: "the own disk" });
            }
            match theirs.number <= ours.number {
                true => Some(Arc::clone(kept)),
                false => Some(into_document(stored)),
            }
        }
        (None, Some(stored)) => Some(into_document(stored)),
        (kept, None) => kept.clone(),
    };
    Ok(Found { kept, newest })
}

/// Waits until the file no longer changes, if it differs from the configuration in force. Otherwise
/// returns the given text.
///
/// Somebody may be writing the file while the coordinator starts. A half-written file must not be
/// published.
pub(crate) async fn read_at_rest(
    options: &CoordinatorOptions,
    files: &Files,
    in_force: Option<&Arc<Document>>,
    mut text: String,
    config: Config,
) -> Result<(String, Config), CoordinatorError> {
    let is_change =
        in_force.is_some_and(|document| document.published.config.sha256() != config.sha256());
    if !is_change {
        return Ok((text, config));
    }
    loop {
        sleep(options.watch_interval).await;
        let again = files.config().await?;
        if again == text {
            let config = parse(&options.config_path, &text)?;
            return Ok((text, config));
        }
        text = again;
    }
}

pub(crate) fn parse(path: &Path, text: &str) -> Result<Config, CoordinatorError> {
    Config::parse(text).map_err(|error| CoordinatorError::Config {
        path: path.to_owned(),
        source: Box::new(error),
    })
}

pub(crate) fn warn(config: &Config) {
    for warning in config.warnings() {
        tracing::warn!(warning, "configuration");
    }
}
