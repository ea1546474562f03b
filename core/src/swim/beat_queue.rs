//! The queue of heartbeats to send in the compact encoding.

use std::collections::{BTreeMap, BTreeSet};

use crate::wire::compact::Beat;

/// Maximum number of queued beats. Above it, the most transmitted one is dropped.
const MOST: usize = 65_536;

/// Send order: fewest transmissions first, then oldest first.
type Rank = (u32, u64);

/// Queued beats, keyed by their entry's fingerprint. A beat with a later timestamp replaces the queued one.
#[derive(Debug, Default)]
pub(super) struct BeatQueue {
    waiting: BTreeMap<u64, (i64, Rank)>,
    order: BTreeSet<(Rank, u64)>,
    next: u64,
}

impl BeatQueue {
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn push(&mut self, Beat { print, date }: Beat) {
        if self.waiting.get(&print).is_some_and(|(known, _)| *known >= date) {
            return;
        }
        self.retire(print);
        let rank = (0, self.next);
        self.next += 1;
        self.waiting.insert(print, (date, rank));
        self.order.insert((rank, print));
        if self.waiting.len() > MOST
            && let Some((_, most_said)) = self.order.last().copied()
        {
            self.retire(most_said);
        }
    }

    /// Removes the beat with this fingerprint.
    pub(super) fn retire(&mut self, print: u64) {
        if let Some((_, rank)) = self.waiting.remove(&print) {
            self.order.remove(&(rank, print));
        }
    }

    /// Returns up to `count` beats and records `times` transmissions for each. Beats that reach `limit` are removed.
    pub(super) fn fetch(&mut self, count: usize, times: u32, limit: u32) -> Vec<Beat> {
        let taken: Vec<(Rank, u64)> = self.order.iter().take(count).copied().collect();
        let mut beats = Vec::with_capacity(taken.len());
        for (rank, print) in taken {
            self.order.remove(&(rank, print));
            let Some((date, known)) = self.waiting.get_mut(&print) else { continue };
            beats.push(Beat { print, date: *date });
            if rank.0 + times < limit {
                *known = (rank.0 + times, rank.1);
                self.order.insert((*known, print));
            } else {
                self.waiting.remove(&print);
            }
        }
        beats
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_heartbeat_is_sent_up_to_the_retransmit_limit() {
        let mut queue = BeatQueue::default();
        for print in 0..10 {
            queue.push(Beat { print, date: 5 });
        }
        queue.push(Beat { print: 3, date: 4 });
        queue.push(Beat { print: 4, date: 6 });
        queue.retire(9);
        let mut said = BTreeMap::<(u64, i64), u32>::new();
        while queue.len() > 0 {
            for Beat { print, date } in queue.fetch(4, 3, 12) {
                *said.entry((print, date)).or_default() += 3;
            }
        }
        let expected = (0..9).map(|print| ((print, if print == 4 { 6 } else { 5 }), 12)).collect();
        assert_eq!(said, expected);
    }

    #[test]
    fn queue_length_is_bounded() {
        let mut queue = BeatQueue::default();
        (0..=MOST as u64).for_each(|print| queue.push(Beat { print, date: 0 }));
        assert_eq!((queue.len(), queue.order.len()), (MOST, MOST));
    }
}
