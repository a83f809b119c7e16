//! Finds out if a time lies in a period whose writes `--accept-loss` gave up.
//!
//! A segment's own history went back with its partition, so only the partition's history shows such a period.

use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use tako_types::{ErrorKind, PartitionId};

use super::{AT_ONCE, BackupError, Backups, PointInTime};
use crate::timeline;

impl Backups {
    /// The time up to which accepted losses have left all writes of a point's state. It examines one partition, or else all.
    /// A partition whose history lacks the time shows no loss.
    ///
    /// Cost: for a partition that never had a loss, only the opening of its newest step.
    ///
    /// # Errors
    /// [`BackupError`] if the store fails.
    pub async fn reached_despite_losses(
        &self,
        only: Option<PartitionId>,
        point: PointInTime,
    ) -> Result<u64, BackupError> {
        let partitions = match only {
            Some(p) => vec![p],
            None => self.existing().await?.into_iter().collect(),
        };
        let starts = stream::iter(partitions).map(|p| async move {
            match Box::pin(self.start_of_loss(p, point)).await {
                Err(BackupError::TooEarly { .. }) => Ok(None),
                // The segments' own history is the way back that remains after such damage.
                Err(error) if error.kind() == ErrorKind::Corrupt => {
                    tracing::warn!("cannot tell if an accepted loss concerns this time: {error}");
                    Ok(None)
                }
                start => start,
            }
        });
        let starts: Vec<_> = starts.buffer_unordered(4 * AT_ONCE).try_collect().await?;
        Ok(starts.into_iter().flatten().fold(point.at_micros, u64::min))
    }

    /// The start of the lost period around a time, or else that time; `None` if no loss follows it.
    async fn start_of_loss(
        &self,
        p: PartitionId,
        point: PointInTime,
    ) -> Result<Option<u64>, BackupError> {
        let newest = self.snapshots.reader_unheld(p).await.map_err(BackupError::of(p))?;
        let Some(newest) = newest else { return Ok(None) };
        let had_loss = 0 < timeline(newest.meta().step);
        newest.close().await;
        if !had_loss {
            return Ok(None);
        }
        let mut states = self.states_of_each(vec![(p, None)], point, &|_| {}).await?;
        states.retain(|_, state| state.loss_micros.is_some());
        // Without a selected key, late writes do not count.
        self.reached(&states, Duration::ZERO, &|_| false).await
    }
}
