//! Remembers the calls of one connection, so that a repeated frame never starts a call twice.
//!
//! A network may repeat a frame. Most calls can safely run twice, but a conditional write cannot:
//! the second run would fail because the first one changed the value.
//!
//! Invariant: a call whose id is less than [`WINDOW`] below the highest one is reported as new
//! exactly once. Older ids are never reported as new. A peer never has more calls in flight than
//! that.

/// Number of ids remembered. A peer counts its ids up by one, and sends them nearly in that order.
const WINDOW: u64 = 1 << 14;
const WORDS: usize = (WINDOW / 64) as usize;

/// The ids seen on one connection; see the module's prologue.
#[derive(Debug)]
pub(super) struct SeenCalls {
    /// The highest id seen.
    highest: Option<u64>,
    /// One bit for each id of the window, at the id modulo [`WINDOW`].
    bits: Box<[u64; WORDS]>,
}

impl SeenCalls {
    pub(super) fn new() -> Self {
        Self { highest: None, bits: Box::new([0; WORDS]) }
    }

    /// Records a call. Returns `false` if it came before, or is too old to know.
    pub(super) fn is_new(&mut self, id: u64) -> bool {
        match self.highest {
            Some(highest) if id <= highest => {
                if highest - id >= WINDOW {
                    return false;
                }
            }
            Some(highest) if id - highest < WINDOW => {
                // These bits still belong to ids that have left the window.
                (highest + 1..=id).for_each(|newer| *self.word(newer) &= !bit(newer));
                self.highest = Some(id);
            }
            _ => {
                self.bits.fill(0);
                self.highest = Some(id);
            }
        }
        let word = self.word(id);
        let is_new = *word & bit(id) == 0;
        *word |= bit(id);
        is_new
    }

    fn word(&mut self, id: u64) -> &mut u64 {
        &mut self.bits[(id % WINDOW / 64) as usize]
    }
}

fn bit(id: u64) -> u64 {
    1 << (id % 64)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn each_id_is_new_once_in_whatever_order_they_come() {
        let mut seen = SeenCalls::new();
        let mut model = HashSet::new();
        let mut state = 1u64;
        let mut high = 0;
        for n in 0..300_000u64 {
            // Most ids are near the highest one; some are far behind it, or far ahead.
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let back = (state >> 33) % if n % 7 == 0 { WINDOW } else { 40 };
            let leap = if n % 50_000 == 0 { 3 * WINDOW } else { 1 };
            let id = (high + leap).saturating_sub(back);
            high = high.max(id);
            let in_window = high - id < WINDOW;
            assert_eq!(seen.is_new(id), model.insert(id) && in_window, "{id} of {high}");
        }
        assert!(seen.is_new(u64::MAX) && !seen.is_new(u64::MAX) && !seen.is_new(high));
    }
}
