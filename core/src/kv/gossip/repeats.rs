//! Duplicate detection. Gossip delivers each heartbeat about a dozen times, and one table lookup is cheaper than
//! searching for its entry.

use siphasher::sip::SipHasher13;

use crate::clock::Now;
use crate::wire::compact::Beat;

/// Maximum number of slots. Exceeds the number of heartbeats in flight in a ring of thousands.
const MOST: usize = 4096;

/// How long a whole message counts as a duplicate, at most. Gossip has stopped retransmitting it by then.
const WINDOW_SECS: i64 = 8;

/// Returns the table entry for a whole message: its hash and approximate arrival time.
pub(super) fn mark_of(message: &[u8], now: Now) -> Beat {
    Beat { print: SipHasher13::new().hash(message), date: now.unix_secs() / WINDOW_SECS }
}

/// Recently merged heartbeats, in slots chosen by fingerprint. A collision only causes a redundant merge.
#[derive(Debug, Default)]
pub(super) struct Repeats(Vec<Option<Beat>>);

impl Repeats {
    /// Returns `true` if exactly this heartbeat was merged.
    pub(super) fn has(&self, beat: &Beat) -> bool {
        self.place(beat.print).is_some_and(|place| self.0[place] == Some(*beat))
    }

    /// Records a merged heartbeat. `entries` is the number of entries in the store, which sizes the table.
    pub(super) fn note(&mut self, beat: Beat, entries: usize) {
        let places = entries.min(MOST).next_power_of_two();
        if self.0.len() < places {
            self.0 = vec![None; places];
        }
        self.set(beat.print, Some(beat));
    }

    /// Clears the slot of a removed entry. If the entry returns with an earlier timestamp, its heartbeats are new
    /// again.
    pub(super) fn forget(&mut self, print: u64) {
        self.set(print, None);
    }

    fn set(&mut self, print: u64, beat: Option<Beat>) {
        if let Some(place) = self.place(print) {
            self.0[place] = beat;
        }
    }

    fn place(&self, print: u64) -> Option<usize> {
        Some(print as usize & self.0.len().checked_sub(1)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_fingerprint_and_timestamp_is_a_duplicate() {
        let (mut repeats, beat) = (Repeats::default(), Beat { print: 5, date: 100 });
        assert!(!repeats.has(&beat));
        repeats.note(beat, 4);
        assert!(repeats.has(&beat));
        for (print, date) in [(5, 99), (5, 101), (9, 100)] {
            assert!(!repeats.has(&Beat { print, date }));
        }
        repeats.forget(5);
        assert!(!repeats.has(&beat));
        repeats.note(beat, usize::MAX);
        assert_eq!(repeats.0.len(), MOST);
    }
}
