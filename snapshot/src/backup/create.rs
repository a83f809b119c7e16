//! Creates, lists, finds and deletes backups.
//!
//! Invariant: every document names existing checkpoints. A create makes the checkpoints first and then the
//! document, which it never overwrites. A delete removes the document first.
//!
//! An interrupted create or delete leaves checkpoints without a document. Their names contain that of the
//! backup. The next create or delete of the same backup removes them. Any other create removes them once
//! they are an hour old.
//!
//! So a create gives up after half an hour. Otherwise, another create could delete its checkpoints as
//! leftovers, or it could itself delete those of a backup that was completed in the meantime. The other half
//! hour is for clocks that differ.
//!
//! Only one process at a time may work on a backup of a given name.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use slatedb::{VersionedManifest, admin::Admin, config::CheckpointOptions};
use slatedb_common::clock::SystemClock as _;
use tako_types::{PartitionId, limits::STORE_DEADLINE};
use uuid::Uuid;

use super::{
    AT_ONCE, Backup, BackupError, BackupName, Backups, HeldStep, Logged, Observer, Progress,
    document::{LOG_MARK, VerifiedCounts},
    files::CHECKSUMS,
    logged::LOGGED,
    verify::{DAMAGED, damage_marker},
};
use crate::{Checkpoint, Published, SnapshotError, Store, clock::StoreClock, snapshots::bounded};

/// Folder of all backups. The objects of one backup are in `<root>/backups/<name>/`.
pub(crate) const FOLDER: &str = "backups";
pub(crate) const DOCUMENT: &str = "document";
const COUNTS: &str = "counts";
/// Number of documents that are read at once.
const READS_AT_ONCE: usize = 64;
/// A backup's checkpoint of this age without a document is left over from an interrupted create.
const ORPHAN_AGE: Duration = Duration::from_secs(3_600);
/// Time limit of a create. It can be exceeded if the process was suspended.
const CREATE_AGE_MAX: Duration = Duration::from_secs(ORPHAN_AGE.as_secs() / 2);

/// Additional content of a backup's document.
#[derive(Debug, Clone, Default)]
pub struct About {
    /// The configuration document in force.
    pub configuration: Option<Bytes>,
    /// Partitions for which a step was requested but not taken.
    pub not_stepped: Vec<PartitionId>,
}

/// A backup in a list.
#[derive(Debug)]
pub struct Listed {
    /// Its name.
    pub name: BackupName,
    /// Its document, or the error of reading it.
    pub backup: Result<Backup, BackupError>,
    /// True if an earlier verification stored its counts, and no damage is known.
    pub verified: bool,
    /// True if the last verification found damage, if its counts are damaged, or if the backup has a gap.
    pub damaged: bool,
}

impl Backups {
    /// [`Self::create`] after the nodes were asked for steps. Only the partitions in `not_stepped` need the log then.
    ///
    /// # Errors
    /// As [`Self::create`].
    pub async fn create_after_steps(
        &self,
        name: &BackupName,
        about: About,
        observe: Observer<'_>,
    ) -> Result<Backup, BackupError> {
        self.make(name, about, true, observe).await
    }

    /// Creates a backup of the newest step of every partition, and of the log on top of it. A gap in the log is no error,
    /// but part of the result.
    ///
    /// Limits/cost: reads no values of the steps. Each partition that has a step costs one PUT, two LIST, about
    /// ten GET, and one HEAD for each table. The log adds a LIST, and a PUT if it has writes of the partition.
    ///
    /// # Errors
    /// [`BackupError::Damaged`] if a table is missing.
    /// [`BackupError::Exists`] if a backup of that name exists. [`BackupError::TookTooLong`] if the create
    /// exceeded its time limit. After any other error, the backup may exist or not; [`Self::find`] tells. A
    /// repeat removes the rest of an earlier attempt.
    pub async fn create(
        &self,
        name: &BackupName,
        about: About,
        observe: Observer<'_>,
    ) -> Result<Backup, BackupError> {
        self.make(name, about, false, observe).await
    }

    async fn make(
        &self,
        name: &BackupName,
        about: About,
        has_stepped: bool,
        observe: Observer<'_>,
    ) -> Result<Backup, BackupError> {
        // Must be read before anything else, because the time limit starts here.
        let created_micros = self.clock.now_micros();
        let objects = self.store().names(FOLDER).await?;
        let known = documents(&objects);
        if known.contains(name) {
            return Err(exists(name));
        }
        let Some(cluster) = self.store().cluster_id(None).await? else {
            let what = "there is no cluster at this store prefix: it has no object `cluster`";
            return Err(BackupError::NotFound(what.to_owned()));
        };
        // Counts without a document belong to an older backup of that name.
        self.store().delete(&self.object(name, COUNTS)).await?;
        self.delete_extras(name, &objects).await?;
        let known = known.iter().map(BackupName::checkpoint).collect();
        let mark = NewCheckpoint { name: &name.checkpoint(), lifetime: None, known: Some(&known) };
        let stepped = self.store().stepped().await?;
        let marked = self.mark_all(mark, observe).await;
        let Marked { partitions, older } = match marked {
            Ok(marked) => marked,
            Err((error, made)) => {
                self.unmark_all(made).await;
                return Err(error);
            }
        };
        let mut backup = Backup {
            name: name.clone(),
            cluster,
            created_micros,
            partitions_log2: self.partitions_log2(),
            partitions,
            not_stepped: about.not_stepped,
            logged: Logged::default(),
            configuration: about.configuration,
        };
        let preparing = async {
            self.accepted_losses(stepped, &backup.partitions)?;
            self.check_age(created_micros)?;
            self.keep_checksums(&backup).await?;
            self.copy_log(&backup, has_stepped).await
        };
        match preparing.await {
            Ok(logged) => backup.logged = logged,
            Err(error) => {
                self.abandon(&backup).await;
                return Err(error);
            }
        }
        let document = self.object(name, DOCUMENT);
        match self.store().create(&document, backup.encode()).await? {
            Published::Written => {
                // Another create may have deleted the checkpoints since the last check of the time.
                if let Err(error) = self.check_age(created_micros) {
                    self.store().delete(&document).await?;
                    self.abandon(&backup).await;
                    return Err(error);
                }
            }
            Published::Exists(_) => {
                self.abandon(&backup).await;
                return Err(exists(name));
            }
        }
        self.unmark_all(older).await;
        Ok(backup)
    }

    /// Removes the checkpoints and checksums of a create that has failed, as far as the store allows it.
    async fn abandon(&self, backup: &Backup) {
        let ids = backup.partitions.iter().map(|(p, held)| (*p, held.checkpoint.id));
        self.unmark_all(ids.collect()).await;
        if let Err(error) = self.store().delete(&self.checksums_path(backup)).await {
            tracing::warn!(%error, "the checksums of a failed backup were not deleted");
        }
    }

    /// All backups, by name.
    ///
    /// # Errors
    /// [`BackupError`] of the store. A document that cannot be read is only an error in its own entry.
    pub async fn list(&self) -> Result<Vec<Listed>, BackupError> {
        let mut all = Vec::new();
        let objects = self.store().names(FOLDER).await?;
        for name in documents(&objects) {
            let backup = match self.find_among(&name, &objects).await {
                // The backup was deleted in the meantime.
                Err(BackupError::NotFound(_)) => continue,
                Err(error) if error.kind().retry() => return Err(error),
                other => other,
            };
            let counts = match &backup {
                Ok(backup) if objects.contains(&format!("{name}/{COUNTS}")) => {
                    self.counts(backup).await
                }
                _ => Ok(None),
            };
            let (has_counts, has_bad_counts) = match counts {
                Ok(counts) => (counts.is_some(), false),
                Err(BackupError::Invalid(_)) => (false, true),
                Err(error) => return Err(error),
            };
            let damaged = backup.as_ref().is_ok_and(|backup| {
                let marker = format!("{name}/{}", damage_marker(backup));
                has_bad_counts || objects.contains(&marker) || !backup.logged.gaps.is_empty()
            });
            let verified = has_counts && !damaged;
            all.push(Listed { name, backup, verified, damaged });
        }
        Ok(all)
    }

    /// The names of all backups below a root: one LIST.
    ///
    /// # Errors
    /// [`BackupError`] of the store.
    pub async fn names_in(store: &Store) -> Result<Vec<BackupName>, BackupError> {
        Ok(documents(&store.names(FOLDER).await?))
    }

    /// The backup with a given name.
    ///
    /// # Errors
    /// [`BackupError::NotFound`]; [`BackupError::Invalid`] if its document cannot be read.
    pub async fn find(&self, name: &BackupName) -> Result<Backup, BackupError> {
        self.find_among(name, &self.store().names(FOLDER).await?).await
    }

    /// `objects` are the paths below the folder of backups.
    async fn find_among(
        &self,
        name: &BackupName,
        objects: &[String],
    ) -> Result<Backup, BackupError> {
        let path = self.object(name, DOCUMENT);
        let Some(bytes) = self.store().read(&path).await? else {
            return Err(BackupError::NotFound(format!("there is no backup `{name}`")));
        };
        let backup = decode_document(name, &path, &bytes).map_err(BackupError::Invalid)?;
        let logged = self.logged_of(&backup, bytes.ends_with(LOG_MARK), objects).await?;
        Ok(Backup { logged, ..backup })
    }

    /// Deletes a backup; later garbage collections delete its files. Returns `true` if any part of the backup
    /// existed. May be repeated.
    ///
    /// # Errors
    /// [`BackupError`]; then a part may be left, which a repeat removes.
    pub async fn delete(&self, name: &BackupName) -> Result<bool, BackupError> {
        let document = self.object(name, DOCUMENT);
        let was_there = self.store().read(&document).await?.is_some();
        self.store().delete(&document).await?;
        let checkpoint = name.checkpoint();
        let removed: Vec<usize> = stream::iter(self.existing().await?)
            .map(|partition| self.unmark(partition, &checkpoint))
            .buffer_unordered(AT_ONCE)
            .try_collect()
            .await?;
        self.store().delete(&self.object(name, COUNTS)).await?;
        self.delete_extras(name, &self.store().names(FOLDER).await?).await?;
        Ok(was_there || removed.iter().any(|count| 0 < *count))
    }

    /// Deletes a backup's log, checksums and marker of damage among `objects`, which are paths below the folder of backups.
    async fn delete_extras(
        &self,
        name: &BackupName,
        objects: &[String],
    ) -> Result<(), BackupError> {
        let starts = [LOGGED, CHECKSUMS, DAMAGED].map(|start| format!("{name}/{start}"));
        for object in objects {
            if starts.iter().any(|start| object.starts_with(start)) {
                self.store().delete(&self.store().path(&format!("{FOLDER}/{object}"))).await?;
            }
        }
        Ok(())
    }

    /// The counts that an earlier verification stored for exactly this backup.
    pub(super) async fn counts(
        &self,
        backup: &Backup,
    ) -> Result<Option<VerifiedCounts>, BackupError> {
        let path = self.object(&backup.name, COUNTS);
        let Some(bytes) = self.store().read(&path).await? else { return Ok(None) };
        let counts = VerifiedCounts::decode(&bytes)
            .map_err(|what| BackupError::Invalid(format!("{path} is damaged: {what}")))?;
        Ok((counts.created_micros == backup.created_micros).then_some(counts))
    }

    /// Stores the counts of a backup, unless it already has some.
    pub(super) async fn keep_counts(
        &self,
        backup: &Backup,
        counts: &VerifiedCounts,
    ) -> Result<(), BackupError> {
        let path = self.object(&backup.name, COUNTS);
        let other = matches!(
            self.store().create(&path, counts.encode()).await?,
            Published::Exists(found) if VerifiedCounts::decode(&found).is_ok_and(|found| {
                found.created_micros != backup.created_micros
            })
        );
        if other {
            self.store().delete(&path).await?;
            self.store().create(&path, counts.encode()).await?;
        }
        Ok(())
    }

    /// Fails if a create has exceeded its time limit.
    fn check_age(&self, created_micros: u64) -> Result<(), BackupError> {
        let age = Duration::from_micros(self.clock.now_micros().saturating_sub(created_micros));
        if age <= CREATE_AGE_MAX {
            return Ok(());
        }
        Err(BackupError::TookTooLong { age, max: CREATE_AGE_MAX })
    }

    pub(super) fn object(&self, name: &BackupName, part: &str) -> Path {
        self.store().path(&format!("{FOLDER}/{name}/{part}"))
    }
}

/// The checkpoint to make of every partition.
#[derive(Debug, Clone, Copy)]
pub(super) struct NewCheckpoint<'a> {
    pub(super) name: &'a str,
    pub(super) lifetime: Option<Duration>,
    /// Checkpoint names of all backups that have a document. Old checkpoints of other backups are reported as
    /// leftovers. `None` if leftovers are not wanted.
    pub(super) known: Option<&'a BTreeSet<String>>,
}

/// Checkpoints of every partition that has a step.
pub(super) struct Marked {
    pub(super) partitions: BTreeMap<PartitionId, HeldStep>,
    /// Checkpoints that existed before and that no backup needs.
    older: Vec<(PartitionId, u128)>,
}

impl Backups {
    /// Makes a checkpoint of every partition that has a step. An error also returns the checkpoints that were
    /// made.
    pub(super) async fn mark_all(
        &self,
        mark: NewCheckpoint<'_>,
        observe: Observer<'_>,
    ) -> Result<Marked, (BackupError, Vec<(PartitionId, u128)>)> {
        let existing = self.existing().await.map_err(|error| (error, Vec::new()))?;
        let (mut done, of) = (0, existing.len());
        let mut marked = Marked { partitions: BTreeMap::new(), older: Vec::new() };
        let mut failed = None;
        let mut made = Vec::new();
        let mut all = stream::iter(existing)
            .map(async |partition| (partition, self.mark(partition, mark).await))
            .buffer_unordered(AT_ONCE);
        while let Some((partition, outcome)) = all.next().await {
            done += 1;
            observe(Progress { doing: "marking", done, of });
            match outcome {
                Ok(None) => {}
                Ok(Some((held, older))) => {
                    made.push((partition, held.checkpoint.id));
                    marked.partitions.insert(partition, held);
                    marked.older.extend(older.into_iter().map(|id| (partition, id)));
                }
                Err(error) => failed = failed.or(Some(BackupError::of(partition)(error))),
            }
        }
        match failed {
            None => Ok(marked),
            Some(error) => Err((error, made)),
        }
    }

    /// Makes a checkpoint of a partition's newest step, and finds leftover checkpoints. `None` if no step was
    /// ever committed.
    async fn mark(
        &self,
        partition: PartitionId,
        NewCheckpoint { name, lifetime, known }: NewCheckpoint<'_>,
    ) -> Result<Option<(HeldStep, Vec<u128>)>, SnapshotError> {
        let young = StoreClock::new(self.snapshots.shared.wall.clone()).now() - ORPHAN_AGE;
        let admin = self.snapshots.shared.admin(partition);
        let made = bounded(STORE_DEADLINE, async {
            let Some(latest) = admin.read_manifest(None).await? else { return Ok(None) };
            if !latest.initialized() || latest.all_sst_views().next().is_none() {
                return Ok(None);
            }
            let options = CheckpointOptions {
                lifetime,
                name: Some(name.to_owned()),
                ..CheckpointOptions::default()
            };
            let made = admin.create_detached_checkpoint(&options).await?;
            let checkpoint = Checkpoint { id: made.id.as_u128(), manifest: made.manifest_id };
            let orphans = latest.checkpoints().iter().filter(|it| {
                let (Some(of), Some(known)) = (&it.name, known) else { return false };
                let is_backups = BackupName::is_of_checkpoint(of);
                of == name || (is_backups && !known.contains(of) && it.create_time < young)
            });
            Ok(Some((checkpoint, orphans.map(|it| it.id.as_u128()).collect())))
        });
        let Some((checkpoint, older)) = made.await? else { return Ok(None) };
        let reader = self.snapshots.reader_at(partition, checkpoint).await;
        let step = match reader {
            Ok(reader) => {
                let step = reader.meta().step;
                reader.close().await;
                step
            }
            Err(error) => {
                self.unmark_all(vec![(partition, checkpoint.id)]).await;
                return Err(error);
            }
        };
        Ok(Some((HeldStep { checkpoint, step }, older)))
    }

    /// Removes checkpoints that nothing needs any more. Errors are only logged, because such a checkpoint
    /// expires, or a later create finds it by its name.
    pub(super) async fn unmark_all(&self, checkpoints: Vec<(PartitionId, u128)>) {
        stream::iter(checkpoints)
            .for_each_concurrent(AT_ONCE, async |(partition, id)| {
                let admin = self.snapshots.shared.admin(partition);
                if let Err(error) = remove(&admin, id).await {
                    tracing::warn!(%partition, %error, "a leftover checkpoint was not deleted");
                }
            })
            .await;
    }

    /// Removes all of a partition's checkpoints with that name, and returns their number.
    async fn unmark(&self, partition: PartitionId, name: &str) -> Result<usize, BackupError> {
        let admin = self.snapshots.shared.admin(partition);
        let look = async {
            let latest = admin.read_manifest(None).await?;
            Ok(latest.map(|latest| named(&latest, name)).unwrap_or_default())
        };
        let found = bounded(STORE_DEADLINE, look).await.map_err(BackupError::of(partition))?;
        for id in &found {
            remove(&admin, *id).await.map_err(BackupError::of(partition))?;
        }
        Ok(found.len())
    }
}

async fn remove(admin: &Admin, id: u128) -> Result<(), SnapshotError> {
    let removing = async { Ok(admin.delete_checkpoint(Uuid::from_u128(id)).await?) };
    bounded(STORE_DEADLINE, removing).await
}

/// The checkpoints with a given name.
fn named(manifest: &VersionedManifest, name: &str) -> Vec<u128> {
    let of_name = manifest.checkpoints().iter().filter(|it| it.name.as_deref() == Some(name));
    of_name.map(|checkpoint| checkpoint.id.as_u128()).collect()
}

/// The names of all backups that have a document. `objects` are the names of all objects in the folder of
/// backups.
pub(super) fn documents(objects: &[String]) -> Vec<BackupName> {
    let names = objects.iter().filter_map(|object| object.strip_suffix("/document"));
    let mut names: Vec<_> = names.filter_map(|name| BackupName::new(name).ok()).collect();
    names.sort();
    names
}

/// Decodes the document of the backup `name`. The error text says what is wrong with it.
fn decode_document(name: &BackupName, path: &Path, bytes: &[u8]) -> Result<Backup, String> {
    match Backup::decode(bytes) {
        Ok(backup) if backup.name == *name => Ok(backup),
        Ok(backup) => Err(format!("{path} is the document of `{}`", backup.name)),
        Err(what) => Err(format!("{path} is damaged: {what}")),
    }
}

/// [`Backup::created_micros`], or the damage of the document.
type Created = Result<u64, String>;

impl Store {
    /// The backups below this root, newest first, each with the time of its creation in microseconds. Those with a
    /// damaged document come last, and have the damage instead.
    ///
    /// Limits/cost: one LIST for 1,000 backups, and one GET for each, whatever their size.
    ///
    /// # Errors
    /// [`BackupError`] of the store.
    pub async fn backup_times(&self) -> Result<Vec<(Created, BackupName)>, BackupError> {
        let folders = self.folders(FOLDER).await?;
        let names: Vec<_> = folders.into_iter().filter_map(|it| BackupName::new(it).ok()).collect();
        let time_of = |name: BackupName| async move {
            let path = self.path(&format!("{FOLDER}/{name}/{DOCUMENT}"));
            let Some(bytes) = self.read(&path).await? else { return Ok(None) };
            let micros = decode_document(&name, &path, &bytes).map(|it| it.created_micros);
            Ok::<_, BackupError>(Some((micros, name)))
        };
        let found = stream::iter(names).map(time_of).buffer_unordered(READS_AT_ONCE);
        let found: Vec<_> = found.try_collect().await?;
        let mut times: Vec<(Created, BackupName)> = found.into_iter().flatten().collect();
        times.sort_by_cached_key(|(micros, name)| (micros.as_ref().ok().copied(), name.clone()));
        times.reverse();
        Ok(times)
    }
}

fn exists(name: &BackupName) -> BackupError {
    BackupError::Exists(format!("there is a backup `{name}` already"))
}
