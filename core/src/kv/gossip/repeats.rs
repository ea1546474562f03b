//! Gossip brings each heartbeat a dozen times. The repeats are told by one look into a table, instead of a search for
//! the entry that they are about.

use siphasher::sip::SipHasher13;

use crate::clock::Now;
use crate::wire::compact::Beat;

/// Most places: more than heartbeats are under way at a time in a ring of thousands.
const MOST: usize = 4096;

/// For so many seconds at most a whole message counts as a repeat: by then gossip has stopped sending it.
const WINDOW_SECS: i64 = 8;

/// What stands for a whole message in the table: its hash, and about when it came.
pub(super) fn mark_of(message: &[u8], now: Now) -> Beat {
    Beat { print: SipHasher13::new().hash(message), date: now.unix_secs() / WINDOW_SECS }
}

/// The beats that were taken last, each at a place that its print says. One that lost its place to another is merely
/// taken once more.
#[derive(Debug, Default)]
pub(super) struct Repeats(Vec<Option<Beat>>);

impl Repeats {
    /// Whether this very beat was taken.
    pub(super) fn has(&self, beat: &Beat) -> bool {
        self.place(beat.print).is_some_and(|place| self.0[place] == Some(*beat))
    }

    /// A beat was taken, by a node that holds so many entries.
    pub(super) fn note(&mut self, beat: Beat, entries: usize) {
        let places = entries.min(MOST).next_power_of_two();
        if self.0.len() < places {
            self.0 = vec![None; places];
        }
        self.set(beat.print, Some(beat));
    }

    /// An entry is gone. It may come back with an earlier date, and then its beats are news again.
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
    fn only_the_same_date_of_the_same_entry_is_a_repeat() {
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
