//! The last writes of a run. All disks are lost as soon as the nodes say that the store has them, so most are only in the log.

use std::{collections::BTreeMap, time::Duration};

use futures::future::{join, join_all};
use tokio::time::{Instant, sleep};

use crate::{chance::Chance, mirror::Asker, notes::Notes, sql::SqlClient, world::World};

/// Keys that are written and deleted. The mirrors have followed some of them.
const KEYS: usize = 12;
/// Pause between two transactions.
const THINK: Duration = Duration::from_secs(1);
/// Listings that may fail in a row.
const TRIES: usize = 100;

/// The keys' versions after the last writes.
pub struct LastWrites {
    asker: Asker,
    versions: BTreeMap<String, String>,
}

impl LastWrites {
    /// Writes from the client's host `n` and with the `bank`, while a node may restart or end. Returns once nothing waits
    /// for the store.
    ///
    /// # Errors
    /// The condition that was not met at the end of `within`.
    pub async fn make(
        (world, notes, n): (&World, &Notes, usize),
        bank: &mut Vec<SqlClient>,
        mut chance: Chance,
        within: Duration,
    ) -> Result<Self, String> {
        let mut asker = Asker::new(world, notes, n, chance.part("requests"));
        let until = Instant::now() + chance.time(Duration::from_secs(3), Duration::from_secs(9));
        let node = chance.below(world.scenario().nodes);
        let fate = chance.below(4);
        let mut restart_at = (fate == 0).then(|| chance.below(8));
        let writes = async {
            while Instant::now() < until {
                if restart_at.take_if(|left| *left == 0).is_some() {
                    world.restart(node);
                }
                restart_at = restart_at.map(|left| left - 1);
                asker.write(["PUT", "PUT", "DELETE"][chance.below(3)], chance.below(KEYS)).await;
            }
        };
        let transactions = join_all(bank.drain(..).map(|client| client.run(THINK, until)));
        (*bank, ()) = join(transactions, writes).await;
        let versions = list(&mut asker).await?;
        if fate == 1 {
            world.end_if_spare(node);
        }
        world.stored(within).await?;
        Ok(Self { asker, versions })
    }

    /// Compares a cluster that was rebuilt from the store.
    ///
    /// # Errors
    /// The keys that differ.
    pub async fn check(mut self) -> Result<(), String> {
        let (before, after) = (self.versions, list(&mut self.asker).await?);
        let keys =
            before.keys().chain(after.keys()).filter(|key| before.get(*key) != after.get(*key));
        let told = keys
            .map(|key| format!("{key} had {:?}, and has {:?}", before.get(key), after.get(key)));
        match told.collect::<Vec<_>>().join("; ") {
            told if told.is_empty() => Ok(()),
            told => Err(format!("after the loss of all disks: {told}")),
        }
    }
}

async fn list(asker: &mut Asker) -> Result<BTreeMap<String, String>, String> {
    for _ in 0..TRIES {
        match asker.list().await {
            Some(versions) => return Ok(versions),
            None => sleep(Duration::from_secs(1)).await,
        }
    }
    Err("the last writes could not be listed".to_owned())
}
