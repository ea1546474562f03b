//! The queue of outbound packets, and the policy that selects the next one to write.
//!
//! A connection to an unreachable host hangs until its deadline. With a single FIFO queue, a few such hosts would block
//! all writers. Probes to healthy members would then fail too, and those members would be suspected. Therefore:
//!
//! * Each destination has its own bounded queue, which drops its oldest packet when full. Gossip is retransmitted
//!   anyway.
//! * Destinations are served round-robin, each with at most [`MAX_WRITES_PER_DESTINATION`] concurrent writes.
//! * A destination whose last packet failed gets one write at a time. All such destinations together get at most half
//!   of the writers, which leaves the other half for healthy destinations.
//! * A packet that has waited longer than [`MAX_WAIT`] is stale and is dropped.
//!
//! This module does no I/O. [`TcpTransport`](super::TcpTransport) performs the writes.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

/// Maximum queued packets per destination. Concurrent writes and their confirmations cause bursts of this size.
const MAX_QUEUED_PER_DESTINATION: usize = 256;
/// The same limit once the outbox holds half of its packets or an eighth of its bytes. A few stalled destinations must
/// not fill it, and a long queue of large packets would delay probes.
const MAX_QUEUED_WHEN_CROWDED: usize = 32;
/// Maximum concurrent writes per destination. More than one, so that a large packet does not delay a small one.
pub(super) const MAX_WRITES_PER_DESTINATION: usize = 2;
/// Maximum queued packets in total.
const MAX_WAITING: usize = 4096;
/// Maximum queued bytes in total.
const MAX_BYTES: usize = 64 << 20;
/// How long a packet may wait in the queue before it is dropped. A probe that waits longer than the probe timeout is
/// useless anyway.
const MAX_WAIT: Duration = Duration::from_secs(2);
/// How long a destination's failure is remembered.
const FAILURE_TTL: Duration = Duration::from_secs(30);

/// Tracks queued packets and writes in progress.
#[derive(Debug)]
pub(super) struct PacketOutbox {
    writers: usize,
    per_destination: usize,
    destinations: HashMap<SocketAddr, Destination>,
    /// The round-robin order of the destinations with queued packets, without duplicates.
    turns: VecDeque<SocketAddr>,
    waiting: usize,
    bytes: usize,
    writing: usize,
    /// Writes in progress to destinations whose last packet failed.
    writing_doubtful: usize,
    /// The number of the most recent packet. Numbering starts at 1.
    last: u64,
    /// The numbers of the packets that are queued or being written.
    unfinished: BTreeSet<u64>,
}

#[derive(Debug, Default)]
struct Destination {
    waiting: VecDeque<Waiting>,
    writing: usize,
    failed: Option<Instant>,
}

#[derive(Debug)]
struct Waiting {
    since: Instant,
    number: u64,
    packet: Bytes,
}

/// A packet that is ready to be written. Report the outcome with [`PacketOutbox::done`].
#[derive(Debug)]
pub(super) struct ReadyPacket {
    pub(super) to: SocketAddr,
    pub(super) packet: Bytes,
    number: u64,
    doubtful: bool,
}

/// The outcome of writing a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delivery {
    /// The whole packet was written.
    Written,
    /// The connection failed or was rejected.
    NotConnected,
    /// The peer was reachable, but the handshake or the write did not complete.
    NotAccepted,
}

impl PacketOutbox {
    /// Creates an outbox with at most `writers` concurrent writes (minimum 2), `per_destination` of them per peer.
    pub(super) fn new(writers: usize, per_destination: usize) -> Self {
        Self {
            writers: writers.max(2),
            per_destination,
            destinations: HashMap::new(),
            turns: VecDeque::new(),
            waiting: 0,
            bytes: 0,
            writing: 0,
            writing_doubtful: 0,
            last: 0,
            unfinished: BTreeSet::new(),
        }
    }

    /// Queues a packet. Returns the number of packets evicted, or `None` if the outbox is full and rejects the packet.
    pub(super) fn push(&mut self, now: Instant, to: SocketAddr, packet: Bytes) -> Option<usize> {
        if self.waiting >= MAX_WAITING || self.bytes.saturating_add(packet.len()) > MAX_BYTES {
            return None;
        }
        self.forget(now);
        let is_crowded = self.waiting >= MAX_WAITING / 2 || self.bytes >= MAX_BYTES / 8;
        let max_queued = if is_crowded { MAX_QUEUED_WHEN_CROWDED } else { MAX_QUEUED_PER_DESTINATION };
        let destination = self.destinations.entry(to).or_default();
        if destination.waiting.is_empty() {
            self.turns.push_back(to);
        }
        let mut dropped = 0;
        while destination.waiting.len() >= max_queued
            && let Some(oldest) = destination.waiting.pop_front()
        {
            self.waiting -= 1;
            self.bytes -= oldest.packet.len();
            self.unfinished.remove(&oldest.number);
            dropped += 1;
        }
        self.waiting += 1;
        self.bytes += packet.len();
        self.last += 1;
        self.unfinished.insert(self.last);
        destination.waiting.push_back(Waiting { since: now, number: self.last, packet });
        Some(dropped)
    }

    /// Returns the next packet that is ready, and the number of stale packets dropped during the search.
    pub(super) fn next(&mut self, now: Instant) -> (Option<ReadyPacket>, usize) {
        let mut dropped = 0;
        for _ in 0..self.turns.len() {
            if self.writing >= self.writers {
                break;
            }
            let Some(to) = self.turns.pop_front() else { break };
            let Some(destination) = self.destinations.get_mut(&to) else { continue };
            while let Some(Waiting { since, number, packet }) = destination.waiting.front() {
                if now.saturating_duration_since(*since) <= MAX_WAIT {
                    break;
                }
                self.waiting -= 1;
                self.bytes -= packet.len();
                self.unfinished.remove(number);
                dropped += 1;
                destination.waiting.pop_front();
            }
            let doubtful = destination.failed.is_some();
            let free = if doubtful {
                destination.writing == 0 && self.writing_doubtful < self.writers / 2
            } else {
                destination.writing < self.per_destination
            };
            let packet = if free { destination.waiting.pop_front() } else { None };
            if !destination.waiting.is_empty() {
                self.turns.push_back(to);
            }
            if let Some(Waiting { number, packet, .. }) = packet {
                destination.writing += 1;
                self.writing += 1;
                self.writing_doubtful += usize::from(doubtful);
                self.waiting -= 1;
                self.bytes -= packet.len();
                return (Some(ReadyPacket { to, packet, number, doubtful }), dropped);
            }
            self.forget_idle(to);
        }
        (None, dropped)
    }

    /// Records the outcome of a write. If the destination was unreachable, drops its queued packets and returns their
    /// number.
    pub(super) fn done(&mut self, now: Instant, job: &ReadyPacket, outcome: Delivery) -> usize {
        self.writing -= 1;
        self.writing_doubtful -= usize::from(job.doubtful);
        self.unfinished.remove(&job.number);
        let Some(destination) = self.destinations.get_mut(&job.to) else { return 0 };
        destination.writing -= 1;
        destination.failed = (outcome != Delivery::Written).then_some(now);
        let mut gone = 0;
        if outcome == Delivery::NotConnected {
            gone = destination.waiting.len();
            self.waiting -= gone;
            for Waiting { number, packet, .. } in destination.waiting.drain(..) {
                self.bytes -= packet.len();
                self.unfinished.remove(&number);
            }
            self.turns.retain(|to| *to != job.to);
        }
        self.forget_idle(job.to);
        gone
    }

    /// Drops all queued packets and returns their number.
    pub(super) fn clear(&mut self) -> usize {
        self.turns.clear();
        let unfinished = &mut self.unfinished;
        self.destinations.retain(|_, destination| {
            for waiting in destination.waiting.drain(..) {
                unfinished.remove(&waiting.number);
            }
            destination.writing > 0
        });
        self.bytes = 0;
        std::mem::take(&mut self.waiting)
    }

    /// Returns the number of the most recently queued packet.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// Returns whether packet `number` and all earlier ones have been written or dropped.
    pub(super) fn is_finished(&self, number: u64) -> bool {
        self.unfinished.first().is_none_or(|first| *first > number)
    }

    fn forget_idle(&mut self, to: SocketAddr) {
        let idle = |it: &Destination| it.waiting.is_empty() && it.writing == 0 && it.failed.is_none();
        if self.destinations.get(&to).is_some_and(idle) {
            self.destinations.remove(&to);
        }
    }

    /// Forgets idle destinations once there are many, including recently failed ones if the map is full. The map needs
    /// a bound because destination addresses come from untrusted gossip.
    fn forget(&mut self, now: Instant) {
        if self.destinations.len() < MAX_WAITING / 4 {
            return;
        }
        let over = self.destinations.len() >= MAX_WAITING;
        self.destinations.retain(|_, destination| {
            let recent = destination.failed.is_some_and(|at| now.saturating_duration_since(at) < FAILURE_TTL);
            !destination.waiting.is_empty() || destination.writing > 0 || recent && !over
        });
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn addr(number: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, number], 7946))
    }

    fn take(outbox: &mut PacketOutbox, now: Instant) -> Vec<ReadyPacket> {
        std::iter::from_fn(|| outbox.next(now).0).collect()
    }

    #[test]
    fn destinations_that_do_not_answer_leave_half_of_the_writers_to_the_others() {
        let now = Instant::now();
        let mut outbox = PacketOutbox::new(8, MAX_WRITES_PER_DESTINATION);
        // Every destination fails once.
        for gone in 1..=20 {
            outbox.push(now, addr(gone), "x".into()).unwrap();
            for job in take(&mut outbox, now) {
                outbox.done(now, &job, Delivery::NotConnected);
            }
        }
        for gone in 1..=20 {
            for _ in 0..5 {
                outbox.push(now, addr(gone), "x".into()).unwrap();
            }
        }
        assert_eq!(take(&mut outbox, now).len(), 4, "failing peers get half of the writers");
        outbox.push(now, addr(100), "first".into()).unwrap();
        outbox.push(now, addr(101), "second".into()).unwrap();
        let jobs = take(&mut outbox, now);
        assert_eq!(jobs.iter().map(|job| job.to).collect::<Vec<_>>(), [addr(100), addr(101)]);
        assert!(!outbox.is_finished(outbox.last()));
    }

    #[test]
    fn destination_gets_at_most_two_writers_in_round_robin_order() {
        let now = Instant::now();
        let mut outbox = PacketOutbox::new(8, MAX_WRITES_PER_DESTINATION);
        for _ in 0..3 {
            outbox.push(now, addr(1), "one".into()).unwrap();
        }
        outbox.push(now, addr(2), "two".into()).unwrap();
        let jobs = take(&mut outbox, now);
        assert_eq!(jobs.iter().map(|job| job.to).collect::<Vec<_>>(), [addr(1), addr(2), addr(1)]);
        assert_eq!(outbox.done(now, &jobs[0], Delivery::Written), 0);
        assert_eq!(take(&mut outbox, now).len(), 1);
        for job in &jobs[1..] {
            outbox.done(now, job, Delivery::Written);
        }
        assert_eq!(outbox.destinations.len(), 1, "drained destinations are removed");
    }

    #[test]
    fn outbox_is_bounded_and_drops_the_oldest_packet_of_the_same_destination() {
        let now = Instant::now();
        let mut outbox = PacketOutbox::new(2, MAX_WRITES_PER_DESTINATION);
        let dropped: usize =
            (0..MAX_QUEUED_PER_DESTINATION + 3).map(|_| outbox.push(now, addr(1), "x".into()).unwrap()).sum();
        assert_eq!((dropped, outbox.waiting), (3, MAX_QUEUED_PER_DESTINATION));
        assert_eq!(outbox.push(now, addr(2), Bytes::from(vec![0; MAX_BYTES])), None, "too many bytes");
        let mut port = 0;
        while outbox.waiting < MAX_WAITING {
            port += 1;
            outbox.push(now, SocketAddr::from(([10, 1, 0, 1], port)), "x".into()).unwrap();
        }
        assert_eq!(outbox.push(now, addr(3), "x".into()), None, "too many packets");
        assert_eq!(outbox.clear(), MAX_WAITING);
        assert!(outbox.is_finished(outbox.last()));
    }

    #[test]
    fn expired_packets_and_packets_for_unreachable_peers_are_dropped() {
        let now = Instant::now();
        let mut outbox = PacketOutbox::new(2, MAX_WRITES_PER_DESTINATION);
        for _ in 0..4 {
            outbox.push(now, addr(1), "old".into()).unwrap();
        }
        let jobs = take(&mut outbox, now);
        assert_eq!(outbox.done(now, &jobs[0], Delivery::NotConnected), 2);
        outbox.done(now, &jobs[1], Delivery::NotAccepted);
        outbox.push(now, addr(2), "old".into()).unwrap();
        let later = now + MAX_WAIT + Duration::from_millis(1);
        let (job, dropped) = outbox.next(later);
        assert!(job.is_none());
        assert_eq!((dropped, outbox.waiting, outbox.bytes), (1, 0, 0));
    }

    #[test]
    fn flush_does_not_wait_for_later_packets() {
        let now = Instant::now();
        let mut outbox = PacketOutbox::new(8, MAX_WRITES_PER_DESTINATION);
        outbox.push(now, addr(1), "goodbye".into()).unwrap();
        outbox.push(now, addr(2), "goodbye".into()).unwrap();
        let goodbye = outbox.last();
        let jobs = take(&mut outbox, now);
        outbox.push(now, addr(1), "an answer".into()).unwrap();
        outbox.done(now, &jobs[0], Delivery::Written);
        assert!(!outbox.is_finished(goodbye));
        outbox.done(now, &jobs[1], Delivery::NotAccepted);
        assert!(outbox.is_finished(goodbye) && !outbox.is_finished(outbox.last()));
    }

    #[test]
    fn failed_destination_tracking_is_bounded() {
        let now = Instant::now();
        let mut outbox = PacketOutbox::new(2, MAX_WRITES_PER_DESTINATION);
        for port in 1..=20_000 {
            outbox.push(now, SocketAddr::from(([10, 1, 0, 1], port)), "x".into()).unwrap();
            for job in take(&mut outbox, now) {
                outbox.done(now, &job, Delivery::NotConnected);
            }
        }
        assert!(outbox.destinations.len() <= MAX_WAITING, "{}", outbox.destinations.len());
    }
}
