//! Remembers the scripts that took long, so that their next run does not begin among the short ones in vain.

use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

use parking_lot::Mutex;
use tako_sqlite::Script;
use xxhash_rust::xxh3::xxh3_64;

use crate::base::SegmentId;

/// The time after which the short lane stops a read.
const LONG: Duration = Duration::from_millis(20);
const SEGMENTS_MAX: usize = 1_024;
const SCRIPTS_MAX: usize = 16;

/// For each segment, the digests of its last long scripts.
#[derive(Default)]
pub(super) struct LongScripts(Mutex<HashMap<SegmentId, VecDeque<u64>>>);

impl LongScripts {
    /// True if the script was long at its last run. It then counts as short until [`Self::note`], so a query that was
    /// only slow once does not send all its clients to the few long processes.
    pub(super) fn take(&self, id: &SegmentId, script: &Script) -> bool {
        if !self.0.lock().contains_key(id) {
            return false;
        }
        let wanted = digest(script);
        let take =
            |known: &mut VecDeque<u64>| known.remove(known.iter().position(|it| *it == wanted)?);
        self.0.lock().get_mut(id).and_then(take).is_some()
    }

    /// Notes the time that a script has taken in the long lane.
    pub(super) fn note(&self, id: &SegmentId, script: &Script, time: Duration) {
        if time < LONG {
            return;
        }
        let (digest, mut all) = (digest(script), self.0.lock());
        if SEGMENTS_MAX <= all.len() {
            all.clear();
        }
        let known = all.entry(id.clone()).or_default();
        known.push_front(digest);
        known.truncate(SCRIPTS_MAX);
    }
}

fn digest(script: &Script) -> u64 {
    let statements = script.program.as_ref().map(|program| &program.statements);
    xxh3_64(&serde_json::to_vec(&(&script.sql, &script.params, statements)).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::shop;

    #[test]
    fn each_long_run_sends_one_more_of_the_same_script_to_the_long_lane() {
        let (long, id) = (LongScripts::default(), shop());
        let [one, other] = [1, 2].map(|it| Script { params: vec![it].into(), ..Script::default() });
        long.note(&id, &one, LONG);
        long.note(&id, &other, LONG / 2);
        assert_eq!([&other, &one, &one].map(|script| long.take(&id, script)), [false, true, false]);
    }
}
