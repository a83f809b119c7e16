//! Makes this coordinator the master, when `crate::failover` finds that the old one is gone.
//!
//! Invariant: a takeover changes only the master. This coordinator's file may be older than what is in force, so it is
//! ignored until it changes, as after any configuration of another coordinator.

use super::{PollResult, Publisher};
use crate::{
    CoordinatorError, Created, cluster::create_next, failover::succession, publish::lay_out,
};

impl Publisher {
    /// Follows the store, and then takes over if the master in force is gone.
    pub(super) async fn catch_up(&mut self) -> Result<PollResult, CoordinatorError> {
        self.follow().await?;
        let in_force = self.sender.borrow().clone();
        let before = &in_force.published;
        let gone = self.shared.outlook.borrow().as_ref().and_then(|it| it.gone.clone());
        let is_due =
            |(master, _): &(String, String)| self.shared.other_master(before) == Some(master);
        let (Some((master, why)), Some(store)) = (gone.filter(is_due), self.options.store.clone())
        else {
            return Ok(PollResult::Settled);
        };
        let mut config = (*before.config).clone();
        config.master_coordinator = Some(self.options.id.clone());
        let succession = succession::carried(before, &config, before.migration.as_ref());
        let (next, number) =
            ((config, before.migration.clone()), before.epoch.number.saturating_add(1));
        let document =
            lay_out(&self.options, next, succession, number, Some(in_force.clone())).await?;
        if create_next(store.as_ref(), Some(before), &document).await? == Created::Yes {
            tracing::warn!("this coordinator takes over from the master {master}: {why}");
        }
        // The same step ends a takeover whose answer was lost, or that another standby won.
        self.follow().await
    }
}
