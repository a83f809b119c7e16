//! One lock for each key that is being changed: first come, first served, within this process.
//!
//! Invariant: a key has a queue only while a task waits in it or holds the lock.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use tako_types::StoredKey;
use tokio::sync::{Mutex as Queue, OwnedMutexGuard};

/// The locks of all keys; see the module.
#[derive(Debug, Default)]
pub(crate) struct KeyLocks(Mutex<HashMap<StoredKey, Arc<Queue<()>>>>);

/// The lock of a key; released when dropped.
pub(in crate::replication) struct Turn<'a> {
    turns: &'a KeyLocks,
    key: StoredKey,
    place: QueuePlace,
}

/// A place in a queue, with the lock or waiting for it.
struct QueuePlace {
    queue: Arc<Queue<()>>,
    guard: Option<OwnedMutexGuard<()>>,
}

impl KeyLocks {
    /// Waits for the key's lock. Cancel-safe: a dropped future leaves the queue.
    pub(in crate::replication) async fn of(&self, key: &StoredKey) -> Turn<'_> {
        let queue = self.0.lock().entry(key.clone()).or_default().clone();
        let mut turn =
            Turn { turns: self, key: key.clone(), place: QueuePlace { queue, guard: None } };
        turn.place.guard = Some(turn.place.queue.clone().lock_owned().await);
        turn
    }

    #[cfg(test)]
    fn queues(&self) -> usize {
        self.0.lock().len()
    }
}

impl Turn<'_> {
    /// True if another task waits for this lock.
    pub(super) fn is_wanted(&self) -> bool {
        // The map has one reference, and this turn has two.
        3 < Arc::strong_count(&self.place.queue)
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut queues = self.turns.0.lock();
        self.place.guard = None;
        // The map is locked, so no other task can get this queue now. Two references are the map's
        // and this one.
        if Arc::strong_count(&self.place.queue) == 2 {
            queues.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::FutureExt;
    use tako_types::Key;

    use super::*;

    #[test]
    fn changes_of_a_key_wait_for_eachother_in_their_order_and_leave_nothing() {
        let turns = KeyLocks::default();
        let key = |text: &'static [u8]| {
            Key::new(0, Bytes::from_static(text)).expect("a short key").stored()
        };
        let (a, b) = (key(b"a"), key(b"b"));
        let first = turns.of(&a).now_or_never().expect("nobody else");
        let other = turns.of(&b).now_or_never().expect("another key");
        let (mut second, mut third) = (Box::pin(turns.of(&a)), Box::pin(turns.of(&a)));
        assert!(
            second.as_mut().now_or_never().is_none() && third.as_mut().now_or_never().is_none()
        );
        assert!(first.is_wanted() && !other.is_wanted());
        drop(first);
        assert!(third.as_mut().now_or_never().is_none(), "it came after the second");
        drop(second);
        let third = third.now_or_never().expect("the second gave up");
        assert_eq!(turns.queues(), 2);
        drop(third);
        assert_eq!(turns.queues(), 1, "nobody waits for a");
    }
}
