//! The multi store's static configuration, and the section of the runtime file that drives a migration.

pub(crate) mod limits;
pub(crate) mod side;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use self::limits::{KeyCheck, Sizer};
use self::side::Side;
use crate::kv::StoreName;
use crate::ring::RingOptions;

/// Static settings of a multi store.
#[derive(Clone, Debug)]
pub struct MultiConfig {
    /// The store on side A. It is the primary until the runtime configuration selects the other store. Default: Consul.
    pub primary: StoreName,
    /// The store on side B. Must differ from `primary`. Default: memberlist.
    pub secondary: StoreName,
    /// Whether writes are mirrored from startup. Default: false; the runtime configuration usually turns it on.
    pub mirror_enabled: bool,
    /// The timeout for three waits. Default: 2 s, which also applies if this is zero.
    ///
    /// - One attempt on the secondary. The actor enforces this.
    /// - A write to an unresponsive primary, before it is mirrored anyway.
    /// - An operation still running on the old primary after a flip, before it is rerun on the new one.
    pub mirror_timeout: Duration,
    /// The limit on background requests a second to each server. Default: 0, which means no limit.
    pub request_rate: u32,
    /// The number of keys that one request can read from each side, at least 1. Default: 1.
    pub max_batch: [usize; 2],
    /// The key prefixes that a backfill copies. [`Input::Prefixes`](crate::migration::Input::Prefixes) changes them
    /// later. Default: the empty prefix, which matches every key.
    pub prefixes: Vec<String>,
    /// The prefix of all the fleet's keys, including those without a codec on this node. If set, the `prefix` gate
    /// cannot open until an [`Input::Unmirrored`](crate::migration::Input::Unmirrored) arrives. Default: `None`.
    pub shared_prefix: Option<String>,
    /// The key of the [migration record](crate::migration::Record) in both stores. A node without one, such as an
    /// observer, never removes a value by itself. Default: `None`.
    pub record_key: Option<Arc<str>>,
    /// Whether to hold operations until the first runtime configuration arrives, so that a node that starts during a
    /// migration does not write to the wrong primary. Default: false, because a node without a runtime file would wait
    /// forever.
    pub wait_for_runtime: bool,
    /// The primary that the runtime file last named before this process started, according to the node's disk.
    /// Default: `None`.
    pub last_primary: Option<Side>,
    /// The initial retry delay. Default: 250 ms.
    pub retry_min: Duration,
    /// The maximum retry delay. Default: 30 s.
    pub retry_max: Duration,
    /// Whether the steps of the runtime file wait for their [`Gate`](crate::migration::Gate)s. Default: true.
    pub require_parity: bool,
    /// The interval between comparisons of the secondary with the rings that this node has seen. Multiplied by six if
    /// the secondary is a remote server. Default: 5 s.
    pub parity_period: Duration,
    /// How old a change must be before it counts as a difference between the stores. Default: 10 s.
    pub in_flight: Duration,
    /// How long operations wait for a restore from the secondary that makes no progress. Default: 10 s.
    pub restore_timeout: Duration,
    /// The options of each ring, by key, used to compute ownership changes. Unlisted rings use
    /// [`RingOptions::default`]. Default: empty.
    pub rings: BTreeMap<String, RingOptions>,
    /// The shortest heartbeat timeout of all rings. The mirror may lag by a quarter of it. Default: 1 min.
    pub heartbeat_timeout: Duration,
    /// Whether the node only observes the fleet's migration. The multi store then requests no write, and the mirror
    /// setting states whether the fleet is expected to mirror. The caller must submit no operation. Default: false.
    pub observer: bool,
    /// Whether values in gossip must have a disk. Default: false.
    pub needs_disk: bool,
    /// Whether the node is in development mode, where writes to gossip need no disk. Default: false.
    pub is_development: bool,
    /// Whether the old store is being retired. Default: false.
    pub teardown: bool,
    /// Whether the backfill reads each key back and compares it before counting it as copied. Default: true.
    pub verify_backfill: bool,
    /// How long entry tombstones stay in the known values, which record what this node has read and written. Should be
    /// at least the stores' own tombstone lifetime. Zero keeps them forever. Default: 5 min.
    pub tombstone_ttl: Duration,
    /// Computes a value's size and limit in each store. Default: no limits.
    pub sizer: Sizer,
    /// Checks which keys each store can hold. Default: all keys.
    pub keys: KeyCheck,
    /// The ID of this node's own instances, which are ignored when looking for the rest of the fleet. Default: empty,
    /// which matches no instance.
    pub own: String,
    /// The keys of the rings in which this node has an instance. Default: empty.
    pub joins: BTreeSet<String>,
    /// The seed for retry jitter. Should differ between nodes. Default: 0.
    pub seed: u64,
}

impl Default for MultiConfig {
    fn default() -> Self {
        Self {
            primary: StoreName::CONSUL,
            secondary: StoreName::MEMBERLIST,
            mirror_enabled: false,
            mirror_timeout: DEFAULT_MIRROR_TIMEOUT,
            request_rate: 0,
            max_batch: [1, 1],
            prefixes: vec![String::new()],
            shared_prefix: None,
            record_key: None,
            wait_for_runtime: false,
            last_primary: None,
            retry_min: Duration::from_millis(250),
            retry_max: Duration::from_secs(30),
            require_parity: true,
            parity_period: Duration::from_secs(5),
            in_flight: Duration::from_secs(10),
            restore_timeout: Duration::from_secs(10),
            rings: BTreeMap::new(),
            heartbeat_timeout: Duration::from_secs(60),
            observer: false,
            needs_disk: false,
            is_development: false,
            teardown: false,
            verify_backfill: true,
            tombstone_ttl: Duration::from_secs(300),
            sizer: Sizer::default(),
            keys: KeyCheck::default(),
            own: String::new(),
            joins: BTreeSet::new(),
            seed: 0,
        }
    }
}

const DEFAULT_MIRROR_TIMEOUT: Duration = Duration::from_secs(2);

impl MultiConfig {
    /// Returns the name of the store on `side`.
    #[must_use]
    pub const fn name(&self, side: Side) -> StoreName {
        match side {
            Side::A => self.primary,
            Side::B => self.secondary,
        }
    }

    /// Returns the side of `store`, or `None` if it is neither of the two.
    pub(crate) fn side_of(&self, store: StoreName) -> Option<Side> {
        [Side::A, Side::B].into_iter().find(|side| self.name(*side) == store)
    }

    /// Returns whether the store on `side` is gossip.
    #[must_use]
    pub fn is_gossip(&self, side: Side) -> bool {
        self.name(side) == StoreName::MEMBERLIST
    }

    /// Returns the limit on background requests a second to the store on `side`, if it has one.
    #[must_use]
    pub fn request_rate_of(&self, side: Side) -> Option<u32> {
        (self.request_rate > 0 && self.name(side).is_remote()).then_some(self.request_rate)
    }

    /// Returns `mirror_timeout`, or its default if it is zero. In the configuration zero means "no limit", but the
    /// multi store always needs a timeout.
    pub const fn request_timeout(&self) -> Duration {
        if self.mirror_timeout.is_zero() { DEFAULT_MIRROR_TIMEOUT } else { self.mirror_timeout }
    }
}

/// The validated `multi_kv_config` section of the runtime file. A `None` field leaves its setting unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RuntimeMulti {
    /// The store that is read, and written first.
    pub primary: Option<StoreName>,
    /// Whether writes are mirrored to the secondary.
    pub mirror_enabled: Option<bool>,
}
