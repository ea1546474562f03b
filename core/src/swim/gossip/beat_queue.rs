//! The queue of heartbeats to send in the compact encoding.

use std::collections::{BTreeMap, BTreeSet};

use crate::wire::compact::Beat;

/// Maximum number of queued beats. Above it, the most transmitted one is dropped.
const MAX_BEATS: usize = 65_536;

/// Send order: fewest transmissions first, then oldest first.
type Rank = (u32, u64);

/// Queued beats, keyed by their entry's digest. A beat with a later timestamp replaces the queued one.
#[derive(Debug, Default)]
pub(crate) struct BeatQueue {
    waiting: BTreeMap<u64, (i64, Rank)>,
    order: BTreeSet<(Rank, u64)>,
    next: u64,
}

impl BeatQueue {
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(crate) fn push(&mut self, Beat { digest, timestamp }: Beat) {
        if self.waiting.get(&digest).is_some_and(|(known, _)| *known >= timestamp) {
            return;
        }
        self.retire(digest);
        let rank = (0, self.next);
        self.next += 1;
        self.waiting.insert(digest, (timestamp, rank));
        self.order.insert((rank, digest));
        if self.waiting.len() > MAX_BEATS
            && let Some((_, most_said)) = self.order.last().copied()
        {
            self.retire(most_said);
        }
    }

    /// Removes the beat with this digest.
    pub(crate) fn retire(&mut self, digest: u64) {
        if let Some((_, rank)) = self.waiting.remove(&digest) {
            self.order.remove(&(rank, digest));
        }
    }

    /// Returns up to `count` beats and records `times` transmissions for each. Beats that reach `limit` are removed.
    pub(crate) fn fetch(&mut self, count: usize, times: u32, limit: u32) -> Vec<Beat> {
        let taken: Vec<(Rank, u64)> = self.order.iter().take(count).copied().collect();
        let mut beats = Vec::with_capacity(taken.len());
        for (rank, digest) in taken {
            self.order.remove(&(rank, digest));
            let Some((timestamp, known)) = self.waiting.get_mut(&digest) else { continue };
            beats.push(Beat { digest, timestamp: *timestamp });
            if rank.0 + times < limit {
                *known = (rank.0 + times, rank.1);
                self.order.insert((*known, digest));
            } else {
                self.waiting.remove(&digest);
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
        for digest in 0..10 {
            queue.push(Beat { digest, timestamp: 5 });
        }
        queue.push(Beat { digest: 3, timestamp: 4 });
        queue.push(Beat { digest: 4, timestamp: 6 });
        queue.retire(9);
        let mut said = BTreeMap::<(u64, i64), u32>::new();
        while queue.len() > 0 {
            for Beat { digest, timestamp } in queue.fetch(4, 3, 12) {
                *said.entry((digest, timestamp)).or_default() += 3;
            }
        }
        let expected = (0..9).map(|digest| ((digest, if digest == 4 { 6 } else { 5 }), 12)).collect();
        assert_eq!(said, expected);
    }

    #[test]
    fn queue_length_is_bounded() {
        let mut queue = BeatQueue::default();
        (0..=MAX_BEATS as u64).for_each(|digest| queue.push(Beat { digest, timestamp: 0 }));
        assert_eq!((queue.len(), queue.order.len()), (MAX_BEATS, MAX_BEATS));
    }
}
