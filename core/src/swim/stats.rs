//! Protocol counters, including everything that was rejected or dropped.

use std::collections::BTreeMap;

/// Monotonic counters since the core was created.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Packets received, refused ones included.
    pub packets_received: u64,
    /// Packets that could not be decoded, by reason.
    pub packets_refused: BTreeMap<&'static str, u64>,
    /// Packets sent.
    pub packets_sent: u64,
    /// Messages that were rejected individually, by reason.
    pub messages_refused: BTreeMap<&'static str, u64>,
    /// Announcements of members that were accepted.
    pub alive_accepted: u64,
    /// Suspicions that were accepted or raised here.
    pub suspect_accepted: u64,
    /// Failures and leaves that were accepted or detected here.
    pub dead_accepted: u64,
    /// Dead or left members evicted early because the table was full.
    pub members_evicted: u64,
    /// Incarnations that grew by more than [`INCARNATION_JUMP`](super::INCARNATION_JUMP) at once.
    pub incarnation_jumps: u64,
    /// Probes started.
    pub probes_started: u64,
    /// Probes that got no response on any path.
    pub probes_failed: u64,
    /// Probes started with a stretched interval, because this node may be slow itself.
    pub probes_degraded: u64,
    /// Probes that succeeded only over a stream, which indicates that packets are lost.
    pub probes_saved_by_stream: u64,
    /// Probes that succeeded only through other members, which indicates packet loss on the direct path.
    pub probes_saved_by_helpers: u64,
    /// Suspicions that expired with fewer than the expected number of confirmations.
    pub suspicions_unconfirmed: u64,
    /// Accusations against this node that it refuted.
    pub refutations: u64,
    /// Accusations that could not be refuted because the incarnation is at its largest value. Restart the node under
    /// another name.
    pub refutations_exhausted: u64,
    /// Suspect or dead messages sent directly to members that announced a stale incarnation.
    pub reminders_sent: u64,
    /// Push/pulls started by this node, including joins.
    pub push_pulls_started: u64,
    /// Push/pulls started by this node that failed.
    pub push_pulls_failed: u64,
    /// Push/pulls accepted from peers.
    pub push_pulls_accepted: u64,
    /// Push/pulls from peers that were rejected because too many were in progress.
    pub push_pulls_rejected: u64,
    /// Push/pulls that were not merged because the peer's versions are incompatible.
    pub merges_refused: u64,
    /// Leave messages that were not sent often enough within `leave_timeout`.
    pub leaves_timed_out: u64,
    /// Target selections that used zone-aware routing.
    pub zone_choices: u64,
    /// Zone-aware selections made while some zone had no live bridge.
    pub zone_choices_without_bridge: u64,
    /// Times a missing seed or a failed member was contacted to heal a partition.
    pub rejoin_attempts: u64,
    /// User broadcasts sent over streams because they were too large for a packet.
    pub broadcasts_streamed: u64,
    /// Broadcasts dropped: membership messages too large for a packet, and user broadcasts evicted from a full queue.
    pub broadcasts_dropped: u64,
}

/// The user broadcasts queued for transmission or retransmission.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueuedUpdates {
    /// The number of local changes, excluding those in the heartbeat queues.
    pub local: usize,
    /// The number of all other broadcasts: relayed changes and heartbeats.
    pub relayed: usize,
    /// The total size of all of them, in bytes.
    pub bytes: usize,
}

impl Stats {
    pub(super) fn refuse_message(&mut self, reason: &'static str) {
        *self.messages_refused.entry(reason).or_default() += 1;
    }

    pub(super) fn refuse_packet(&mut self, reason: &'static str) {
        *self.packets_refused.entry(reason).or_default() += 1;
    }
}
