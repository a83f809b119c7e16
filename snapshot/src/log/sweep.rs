//! Deletes the objects of the log that neither a step nor the history needs.
//!
//! Invariant: an object stays while the newest step of some partition may have a section in it, however old it is.

use futures::{StreamExt as _, TryStreamExt as _, stream};
use tako_types::PartitionId;

use super::{AT_ONCE, FLUSHES, LOG, numbers_of};
use crate::{LogMark, SnapshotError, Snapshots};

impl Snapshots {
    /// The writers that have objects in the log.
    ///
    /// # Errors
    /// [`SnapshotError`] if the store fails.
    pub async fn log_writers(&self) -> Result<Vec<String>, SnapshotError> {
        Ok(self.shared.store.folders(LOG).await?)
    }

    /// Deletes the objects of a writer that are older than `before_micros`, unless one of `marks` names them. Without
    /// `marks`, those of all partitions are read. Returns the time of the oldest object that stays.
    ///
    /// # Errors
    /// [`SnapshotError`] if the store fails.
    pub async fn sweep_log(
        &self,
        writer: &str,
        before_micros: u64,
        marks: Option<Vec<LogMark>>,
    ) -> Result<Option<u64>, SnapshotError> {
        let (store, folder) = (&self.shared.store, format!("{LOG}/{writer}"));
        let time_of = |name: &str| name.rsplit_once('-')?.1.parse::<u64>().ok();
        let names = store.names(&folder).await?.into_iter();
        let all: Vec<_> = names.filter_map(|name| Some((time_of(&name)?, name))).collect();
        let marks = match marks {
            None if all.iter().any(|(micros, _)| *micros < before_micros) => {
                self.newest_marks().await?
            }
            marks => marks.unwrap_or_default(),
        };
        let is_needed = |name: &str| {
            let number = name.strip_prefix(FLUSHES).and_then(|name| numbers_of(name.get(1..)?));
            number.is_some_and(|(number, _)| {
                marks.iter().any(|it| it.writer == writer && it.objects.contains(&number))
            })
        };
        let (stay, go): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|(micros, name)| before_micros <= *micros || is_needed(name));
        let paths: Vec<_> =
            go.into_iter().map(|(_, name)| store.path(&format!("{folder}/{name}"))).collect();
        let deletes = stream::iter(paths).map(|path| async move { store.delete(&path).await });
        deletes.buffer_unordered(AT_ONCE).try_collect::<()>().await?;
        Ok(stay
            .into_iter()
            .map(|(micros, _)| micros)
            .filter(|micros| before_micros <= *micros)
            .min())
    }

    /// The marks of the newest steps that sections may follow.
    async fn newest_marks(&self) -> Result<Vec<LogMark>, SnapshotError> {
        let mut marks = Vec::new();
        for p in (0..1u32 << self.shared.options.partitions_log2).map(|p| PartitionId(p as u16)) {
            if let Some(reader) = self.reader_latest(p).await? {
                marks.extend(reader.meta().open_log().cloned());
                reader.close().await;
            }
        }
        Ok(marks)
    }
}
