//! Records of all clients in a run: their operations, listings and findings. Clones share them.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use tako_checkers::{History, Listing, Operation, Transaction};
use tokio::time::Instant;

use crate::{
    chance::Chance,
    contract::Known,
    load::{Ask, Given, KeyUse},
};

#[derive(Debug, Default)]
struct NotesInner {
    history: History,
    given: Given,
    asked: BTreeMap<String, u64>,
    wrong: Vec<String>,
    listings: Vec<Listing>,
    transactions: BTreeMap<String, Vec<Transaction>>,
    /// The start of the last write of each key that mirrors follow.
    mirrored: BTreeMap<String, Instant>,
}

/// Records of all clients.
#[derive(Debug, Clone, Default)]
pub struct Notes(Arc<Mutex<NotesInner>>);

impl Notes {
    /// The history so far.
    #[must_use]
    pub fn history(&self) -> History {
        self.0.lock().history.clone()
    }

    /// Number of requests so far, by kind and by the way they were sent.
    #[must_use]
    pub fn asked(&self) -> BTreeMap<String, u64> {
        self.0.lock().asked.clone()
    }

    /// Answers that no client should have got.
    #[must_use]
    pub fn all_wrong(&self) -> Vec<String> {
        self.0.lock().wrong.clone()
    }

    /// Draws the next request for a key.
    pub(crate) fn draw(
        &self,
        chance: &mut Chance,
        key: &KeyUse,
        now: u64,
        of_key: (u64, Option<&Known>),
    ) -> Ask {
        self.0.lock().given.draw(chance, key, now, of_key)
    }

    /// Returns a value that no other write has.
    pub(crate) fn next_value(&self) -> u64 {
        self.0.lock().given.value()
    }

    /// Notes that a write of a mirrored key begins now.
    pub(crate) fn begin_mirrored(&self, key: String) {
        self.0.lock().mirrored.insert(key, Instant::now());
    }

    /// True if a write of a mirrored key began at this time or later.
    pub(crate) fn is_written_since(&self, key: &str, time: Instant) -> bool {
        self.0.lock().mirrored.get(key).is_some_and(|begun| time <= *begun)
    }

    /// Listings that were read to their end.
    #[must_use]
    pub fn listings(&self) -> Vec<Listing> {
        self.0.lock().listings.clone()
    }

    /// The transactions of each segment.
    #[must_use]
    pub fn transactions(&self) -> BTreeMap<String, Vec<Transaction>> {
        self.0.lock().transactions.clone()
    }

    pub(crate) fn transacted(&self, segment: &str, transaction: Transaction) {
        tracing::debug!(segment, "{transaction:?}");
        self.0.lock().transactions.entry(segment.to_owned()).or_default().push(transaction);
    }

    pub(crate) fn listed(&self, listing: Listing) {
        self.0.lock().listings.push(listing);
    }

    /// Adds an operation, and writes it to a replay's debug log.
    pub(crate) fn push(&self, operation: Operation) {
        tracing::debug!(key = operation.key, "{operation}");
        self.0.lock().history.push(operation);
    }

    pub(crate) fn count(&self, what: &str) {
        *self.0.lock().asked.entry(what.to_owned()).or_default() += 1;
    }

    pub(crate) fn wrong(&self, what: String) {
        self.0.lock().wrong.push(what);
    }
}
