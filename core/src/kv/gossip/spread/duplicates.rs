//! Detects duplicate gossip. Each heartbeat arrives about a dozen times, and one lookup in this table is cheaper than
//! finding the heartbeat's ring entry.

use siphasher::sip::SipHasher13;

use crate::clock::Now;
use crate::wire::compact::Beat;

/// Maximum number of slots. Exceeds the number of heartbeats in flight in a ring of thousands.
const MAX_SLOTS: usize = 4096;

/// The longest time for which a repeat of a whole message counts as a duplicate. Gossip has stopped retransmitting the
/// message by then.
const WINDOW_SECS: i64 = 8;

/// Returns the table entry for a whole message: its hash and approximate arrival time.
pub(crate) fn message_marker(message: &[u8], now: Now) -> Beat {
    Beat { digest: SipHasher13::new().hash(message), timestamp: now.unix_secs() / WINDOW_SECS }
}

/// Recently merged heartbeats, in slots chosen by digest. A collision only causes a redundant merge.
#[derive(Debug, Default)]
pub(crate) struct DuplicateFilter(Vec<Option<Beat>>);

impl DuplicateFilter {
    /// Returns `true` if exactly this heartbeat was merged.
    pub(crate) fn has(&self, beat: &Beat) -> bool {
        self.slot_index(beat.digest).is_some_and(|place| self.0[place] == Some(*beat))
    }

    /// Records a merged heartbeat. `entries` is the number of entries in the store, which sizes the table.
    pub(crate) fn record(&mut self, beat: Beat, entries: usize) {
        let places = entries.min(MAX_SLOTS).next_power_of_two();
        if self.0.len() < places {
            self.0 = vec![None; places];
        }
        self.set(beat.digest, Some(beat));
    }

    /// Clears the slot of a removed entry. If the entry is later recreated with an earlier timestamp, its heartbeats
    /// must not be mistaken for duplicates.
    pub(crate) fn forget(&mut self, digest: u64) {
        self.set(digest, None);
    }

    fn set(&mut self, digest: u64, beat: Option<Beat>) {
        if let Some(place) = self.slot_index(digest) {
            self.0[place] = beat;
        }
    }

    fn slot_index(&self, digest: u64) -> Option<usize> {
        Some(digest as usize & self.0.len().checked_sub(1)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_digest_and_timestamp_is_a_duplicate() {
        let mut duplicates = DuplicateFilter::default();
        let beat = Beat { digest: 5, timestamp: 100 };
        assert!(!duplicates.has(&beat));
        duplicates.record(beat, 4);
        assert!(duplicates.has(&beat));
        for (digest, date) in [(5, 99), (5, 101), (9, 100)] {
            assert!(!duplicates.has(&Beat { digest, timestamp: date }));
        }
        duplicates.forget(5);
        assert!(!duplicates.has(&beat));
        duplicates.record(beat, usize::MAX);
        assert_eq!(duplicates.0.len(), MAX_SLOTS);
    }
}
