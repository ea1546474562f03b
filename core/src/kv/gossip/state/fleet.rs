//! What the store knows about the members.

use std::collections::{BTreeMap, BTreeSet};

use crate::wire::NodeName;

/// Maximum number of absent members remembered by name.
const MAX_ABSENT: usize = 256;

/// A peer that has run for this many seconds before a node sees it was in another partition.
const JOIN_SECS: i64 = 300;

/// A summary of the members' announcements. Times are Unix seconds.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Fleet {
    /// Whether this node or a live Annulus member keeps no window, or has a central store as its primary.
    pub lacks_window: bool,
    /// Whether one of them announces no window at all, as with `removal_window: 0s`.
    pub has_windowless: bool,
    /// Whether one of them has a central store as its primary.
    pub has_central_primary: bool,
    /// Whether all of them have one.
    pub lacks_gossip_primary: bool,
    /// Whether this node or a live Annulus member does not announce keyless tombstones, as with
    /// `compact_gossip: false` and `own_types_to_all`.
    pub lacks_keyless: bool,
    /// Whether this node and every live Annulus member except the observers repair maps entry by entry.
    pub repairs_entries: bool,
    /// Whether a member that loads its disk asks all to keep the removals that have left the window.
    pub holds_expiry: bool,
    /// Whether a live member runs another program.
    pub has_foreign: bool,
    /// The start time of each live peer that announces one. It tells a return from a restart.
    pub peers: BTreeMap<NodeName, i64>,
    /// The members that have left on purpose.
    pub left: BTreeSet<NodeName>,
    /// The announced horizons of deleted keys.
    pub delete_horizons: BTreeSet<i64>,
    /// The checksums of the ids of the live members that hold values on a disk, including this node.
    pub durable_holders: BTreeSet<u32>,
    /// The other live members whose disks work.
    pub working_disks: BTreeSet<NodeName>,
    /// Whether this node has a disk that works.
    pub has_working_disk: bool,
    /// The checksums of the members that have left on purpose.
    pub former_holders: BTreeSet<u32>,
    /// Whether this node is an observer.
    pub is_observer: bool,
    /// Whether the members cannot include this node in a round, because it is an observer or announces no pages.
    pub is_bystander: bool,
}

/// This node's knowledge of the fleet. The window is in force at first, because a dropped tombstone cannot be restored.
#[derive(Debug, Default)]
pub(crate) struct FleetView {
    pub(crate) current: Fleet,
    /// When this node first saw a member list.
    pub(crate) started: i64,
    /// Whether this node has seen a member without a window or another program, whose values may be of any age.
    pub(crate) has_met_windowless: bool,
    /// The latest horizon of deleted keys that a live member announces.
    pub(crate) announced_horizon: i64,
    /// The result of [`GossipStore::kept_since`] when the fleet last changed.
    pub(crate) kept_since: i64,
    /// Until when no removal expires, because an old disk was loaded. Unlike [`Fleet::holds_expiry`], this outlasts the
    /// member with that disk.
    pub(crate) hold_ends: i64,
    absent: BTreeMap<NodeName, Absence>,
    /// When the last peer failed.
    alone_since: Option<i64>,
    /// The start of the latest absence that no longer fits in `absent`.
    forgotten_absence: Option<i64>,
}

#[derive(Debug)]
struct Absence {
    started: i64,
    since: i64,
}

impl FleetView {
    pub(crate) const fn allows_window(&self, annulus_only: bool) -> bool {
        !self.current.lacks_window && (annulus_only || !self.current.has_foreign)
    }

    /// Returns `true` if every member that receives such values stores keyless tombstones.
    pub(crate) const fn shares_keyless(&self, annulus_only: bool) -> bool {
        !self.current.lacks_keyless && (annulus_only || !self.current.has_foreign)
    }

    pub(crate) const fn holds_expiry(&self, unix_secs: i64) -> bool {
        self.current.holds_expiry || unix_secs < self.hold_ends
    }

    /// Returns `true` if a live peer's process started before this time.
    pub(crate) fn has_peer_from_before(&self, unix_secs: i64) -> bool {
        self.current.peers.values().any(|started| *started < unix_secs)
    }

    /// Returns `true` if a peer has failed at or after this time, and has not returned.
    pub(crate) fn misses_peer_since(&self, unix_secs: i64) -> bool {
        self.absent.values().any(|absence| absence.since >= unix_secs) || self.forgotten_absence >= Some(unix_secs)
    }

    /// Replaces the fleet. Returns the peers that are back, each with the start of its absence.
    pub(crate) fn update(&mut self, now: i64, fleet: Fleet) -> BTreeMap<NodeName, i64> {
        let mut returned = BTreeMap::new();
        for (name, started) in fleet.peers.iter().filter(|(name, _)| !self.current.peers.contains_key(*name)) {
            let known = self.absent.remove(name).filter(|absence| absence.started == *started);
            // All peers may have been replaced while this node was cut off.
            let cut_off = self.alone_since.filter(|_| *started < now - JOIN_SECS);
            let forgotten = self.forgotten_absence.filter(|since| started < since);
            let since = known.map(|absence| absence.since).or(forgotten).or(cut_off);
            returned.extend(since.map(|since| (name.clone(), since)));
        }

        for (name, started) in std::mem::take(&mut self.current.peers) {
            if !fleet.peers.contains_key(&name) && !fleet.left.contains(&name) {
                self.absent.insert(name, Absence { started, since: now });
                self.alone_since = Some(now);
            }
        }
        if !fleet.peers.is_empty() {
            self.alone_since = None;
        }
        while self.absent.len() > MAX_ABSENT {
            let oldest = self.absent.values().map(|absence| absence.since).min();
            self.absent.retain(|_, absence| Some(absence.since) != oldest);
            self.forgotten_absence = oldest;
        }

        self.has_met_windowless |= fleet.has_windowless || fleet.has_foreign;
        self.current = fleet;
        returned
    }
}
