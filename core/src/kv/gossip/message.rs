//! Configuration, inputs and outputs of the gossip store.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::kv::admission::Refused;
use crate::kv::codec::Route;
use crate::kv::store::Entry;
use crate::wire::compact::Outbound;
use crate::wire::message::{NodeName, UserBroadcast};

/// The keys beyond `max_keys` that a migration's records may use, so that a migration that has filled the store can
/// still be aborted. Each node needs one.
const RESERVED_KEYS: usize = 10_000;

/// Like [`RESERVED_KEYS`], for `max_bytes`.
const RESERVED_BYTES: usize = 16 << 20;

/// Settings of a gossip store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GossipConfig {
    /// How long tombstones of entries inside a value are kept. 0 keeps them forever. Default 5 minutes, as in dskit.
    pub left_timeout: Duration,
    /// How long deleted keys are kept. 0 keeps them forever. Must exceed two push/pull periods, or a node that missed
    /// the delete restores the key. Default 5 minutes (dskit's 30 seconds is too short).
    pub obsolete_timeout: Duration,
    /// How long removals of the application's keys and entries are kept, if the [fleet](super::Fleet) allows it. With
    /// the default, 0, only the two timeouts apply.
    pub removal_window: Duration,
    /// Maximum number of keys, including deleted ones. Further keys are refused and counted. Default 100 000.
    pub max_keys: usize,
    /// Approximate limit on the total size of all encoded values. Above it, local writes are refused and updates from
    /// peers are dropped, and the key is reported. Rings ([`Codec::goes_first`](crate::kv::Codec::goes_first)) are
    /// exempt. Default 512 MiB.
    pub max_bytes: usize,
    /// Whether local writes may grow the store although the process's memory is scarce.
    pub ignores_memory_limit: bool,
    /// How far in the future a key's creation or delete may be timestamped. A timestamp beyond this is reported as a
    /// clock error. A delete with such a timestamp is kept only for [`obsolete_timeout`](Self::obsolete_timeout), not
    /// until the timestamp has passed. Default 30 minutes.
    pub max_clock_skew: Duration,
    /// Whether Annulus-only values are sent to all members, including those whose metadata has no trailer. Otherwise
    /// only members that advertise support receive them. Default `false`.
    pub own_types_to_all: bool,
    /// This node's name in the [compact protocol](crate::wire::compact). The default, `None`, disables the protocol.
    pub node: Option<NodeName>,
    /// Bytes of recent messages to keep per direction, for debugging; see
    /// [`Contents::past_messages`](super::Contents::past_messages). The default, 0, keeps none.
    pub history_bytes: usize,
    /// Maximum size of one page of a [transfer](super::transfer), in bytes. Default 2 MiB.
    pub page_bytes: usize,
    /// The longest pause between two attempts to repair, or 0 for no such limit. Default 30 seconds.
    pub push_pull_interval: Duration,
}

impl GossipConfig {
    /// Returns the limit on all keys, including the [reserve](RESERVED_KEYS).
    pub(crate) const fn max_keys_with_reserve(&self) -> usize {
        self.max_keys.saturating_add(RESERVED_KEYS)
    }

    /// Returns the limit on all values, including the [reserve](RESERVED_BYTES).
    pub(crate) const fn max_bytes_with_reserve(&self) -> usize {
        self.max_bytes.saturating_add(RESERVED_BYTES)
    }

    /// Returns `true` if values of this codec are sent only to Annulus members.
    pub(crate) const fn is_annulus_only(&self, route: &Route) -> bool {
        !self.own_types_to_all && !route.known_to_others
    }

    /// Returns the size of a transfer's first page, which even a slow link carries in time.
    pub(crate) fn first_page_bytes(&self) -> usize {
        self.page_bytes.min(128 << 10)
    }
}

impl Default for GossipConfig {
    fn default() -> Self {
        Self {
            left_timeout: Duration::from_secs(5 * 60),
            obsolete_timeout: Duration::from_secs(5 * 60),
            removal_window: Duration::ZERO,
            max_keys: 100_000,
            max_bytes: 512 << 20,
            ignores_memory_limit: false,
            max_clock_skew: Duration::from_secs(30 * 60),
            own_types_to_all: false,
            node: None,
            history_bytes: 0,
            page_bytes: 2 << 20,
            push_pull_interval: Duration::from_secs(30),
        }
    }
}

/// An event for the store to process.
#[derive(Clone, Debug)]
pub enum Input {
    /// A broadcast arrived: the payload of a memberlist user message.
    UserMessage(Bytes),
    /// A push/pull brought the state of another node.
    RemoteState {
        /// The application part of the peer's state (memberlist's "user state"), still encoded.
        bytes: Bytes,
        /// Whether the exchange was part of a join. If so, new keys are not rebroadcast, because the sender gossips
        /// them to its own peers.
        join: bool,
    },
    /// [`next_deadline`](super::GossipStore::next_deadline) has passed.
    Tick,
}

/// An action for the caller to perform, or an event to report.
#[derive(Clone, Debug)]
pub enum Output {
    /// Queue this broadcast for gossip.
    Broadcast(UserBroadcast),
    /// A key was created, changed or deleted.
    Changed {
        /// The key.
        key: Arc<str>,
        /// The new entry, or `None` if the key was deleted.
        entry: Option<Entry>,
    },
    /// Send a message to one peer, or start a push/pull.
    Send(Outbound),
    /// A peer acknowledged a message built by [`GossipStore::store_request`](super::GossipStore::store_request).
    Kept {
        /// The id of the acknowledged message.
        id: u64,
        /// The peer.
        by: NodeName,
        /// The peer's time, in milliseconds since the Unix epoch.
        unix_millis: i64,
    },
    /// [Admission](crate::kv::admission) refused entries from peers, or accepted them only because the local clock
    /// seems wrong. Emitted at most once a minute, with the totals since the last report.
    Refused {
        /// The most recently affected key.
        key: Arc<str>,
        /// The number of entries, by reason.
        refused: Refused,
    },
    /// Admission refused entries with timestamps in the future. Emitted at most every ten seconds.
    EntriesAhead {
        /// The key.
        key: Arc<str>,
        /// The names of some of the entries.
        names: Vec<String>,
    },
    /// A peer's delete or removal has discarded changes that this node made. The peer may never have seen them.
    Discarded {
        /// The key.
        key: Arc<str>,
        /// This node's latest changes to the key.
        change: crate::kv::Value,
        /// The time of the delete or removal, in microseconds since the Unix epoch.
        removed_at: i64,
        /// Whether the whole key was deleted or replaced.
        is_delete: bool,
    },
    /// This node has stored tombstones that no write has returned as its delta.
    Amended {
        /// The key.
        key: Arc<str>,
        /// The tombstones.
        change: crate::kv::Value,
    },
    /// Announce to the members that this node has dropped the keys that were deleted before a time.
    DeleteHorizon {
        /// The time.
        unix_secs: i64,
    },
    /// A member was out of contact for longer than removals were kept, so removed data may have returned.
    ReturnedLate {
        /// The member.
        member: NodeName,
        /// The time since it was declared dead.
        away: Duration,
        /// The shortest window of any key.
        window: Duration,
    },
    /// An update from a peer was dropped because of a store limit. Emitted at most once every ten seconds.
    NoRoom {
        /// The most recently affected key.
        key: Arc<str>,
        /// A description of the limit.
        reason: String,
    },
    /// A key's creation or delete is timestamped beyond the allowed clock skew. No data is lost, but a clock is or was
    /// wrong. Emitted at most once every ten seconds.
    DatedAhead {
        /// The most recently affected key.
        key: Arc<str>,
        /// How far the timestamp is ahead of the local clock.
        ahead: Duration,
    },
}

/// Counters since the store was created, and two gauges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GossipStats {
    /// Value changes published to watchers, local or remote.
    pub changed: u64,
    /// The changes that consisted only of heartbeats.
    pub changed_heartbeats: u64,
    /// User messages received.
    pub received: u64,
    /// Bytes of user messages received.
    pub received_bytes: u64,
    /// User messages that were partly or wholly invalid, or had an unknown key or codec.
    pub received_invalid: u64,
    /// States received by push/pull.
    pub states: u64,
    /// Bytes of state received by push/pull.
    pub state_bytes: u64,
    /// States sent by push/pull.
    pub states_sent: u64,
    /// Bytes of state sent by push/pull.
    pub state_bytes_sent: u64,
    /// Heartbeats received in the compact encoding.
    pub beats: u64,
    /// Comparisons with another node that found no difference.
    pub compared_equal: u64,
    /// Comparisons that found a difference.
    pub compared_different: u64,
    /// Entries requested from peers for repair.
    pub asked: u64,
    /// Full exchanges started because compact repair failed.
    pub exchanges: u64,
    /// Pairs that did not decode, were truncated, or exceeded a limit.
    pub invalid_pair: u64,
    /// Pairs whose key has no registered codec, or a different one.
    pub invalid_key: u64,
    /// Values that the codec refused, or whose type differs from the stored one.
    pub invalid_value: u64,
    /// Pairs that caused a panic in the application's codec or value type.
    pub panicked: u64,
    /// Pairs dropped because their key was quarantined after such a panic.
    pub quarantined: u64,
    /// Deletes with a missing or impossible timestamp.
    pub invalid_time: u64,
    /// Newly seen key creations and deletes that were timestamped beyond the allowed clock skew.
    pub dated_ahead: u64,
    /// Valid pairs dropped because of the key limit or a size limit.
    pub dropped: u64,
    /// Entries refused inside values that were otherwise accepted, by reason.
    pub entries_refused: Refused,
    /// Entry tombstones removed after expiring.
    pub tombstones_removed: u64,
    /// Deleted keys purged after expiring.
    pub keys_purged: u64,
    /// Keys that exist (a gauge).
    pub keys: u64,
    /// Deleted keys that are still retained (a gauge).
    pub deleted_keys: u64,
}

impl GossipStats {
    /// Returns the total count of invalid data from peers.
    pub(crate) const fn invalid(&self) -> u64 {
        self.invalid_pair + self.invalid_key + self.invalid_value + self.invalid_time
    }
}

/// One key for status pages; see [`GossipStore::describe`](super::GossipStore::describe).
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct KeyInfo {
    /// The key.
    pub key: String,
    /// The id of the key's codec.
    pub codec: String,
    /// Version at this node.
    pub version: u64,
    /// Whether the key is deleted and retained only as a tombstone.
    pub deleted: bool,
    /// When it was last created or deleted, in milliseconds since the Unix epoch; 0 when unknown.
    pub update_time_millis: i64,
    /// The size of its encoded pair in bytes, or 0 if it cannot be encoded.
    pub size: usize,
}
