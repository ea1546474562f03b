//! How this node counts in the roster of one scope, and whether it needs a round.

use std::collections::BTreeSet;

use super::LocalCopy;
use crate::clock::Now;
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::durability::lineage::Lineage;
use crate::kv::gossip::durability::peer_copy::{PeerCopies, by_name};
use crate::kv::gossip::durability::report::{Report, Seat, Standing};
use crate::kv::gossip::durability::roster::{Participant, Roster, Storage, Version};
use crate::kv::gossip::durability::{Disk, own_node};
use crate::kv::gossip::state::peers::Peer;
use crate::kv::types::lww_map::micros;
use crate::wire::NodeName;

/// How soon a copy needs a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    /// Any member can run the round.
    InTurn,
    /// The roster lacks this node.
    AtOnce,
}

/// The conditions of a successful round. If one of them changes, the node needs another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Check {
    roster: Version,
    storage: Storage,
}

impl LocalCopy {
    pub(crate) const fn roster(&self) -> Option<&Roster> {
        self.lineage.roster.as_ref()
    }

    /// Returns `true` if the scope has a roster, or needs one.
    pub(crate) fn is_counted(&self, store: &GossipStore) -> bool {
        self.is_served() && (self.roster().is_some() || store.contents.has_keys(&self.scope))
    }

    /// Records `peers` and this node as the founders, if the scope has got its first keys.
    pub(crate) fn note_founders(
        &mut self,
        now: Now,
        store: &GossipStore,
        peers: &[Peer],
        name: &NodeName,
        disk: Option<&Disk>,
    ) {
        if !self.is_served() {
            return;
        }
        if self.roster().is_some() || !store.contents.has_keys(&self.scope) {
            self.lineage.founders = None;
        } else if self.lineage.founders.is_none() {
            let own = self.participant(name, disk);
            let author = own.node;
            let live: Vec<Participant> = peers.iter().map(by_name).chain([own]).collect();
            self.lineage.founders = Roster::founding(micros(now)).successor(&live, author, micros(now));
        }
    }

    pub(crate) fn seat(&self, disk: Option<&Disk>) -> Seat {
        let version = self.lineage.roster_version();
        let seat = Seat {
            disk: self.saved.id().map(|_| self.saved.record.disk_id()),
            has_failed: disk.is_some_and(|disk| disk.failure.is_some()),
            ..Seat::default()
        };
        let Some((check, roster)) = self.check.zip(version) else { return seat };
        let is_checked = check == Check { roster, storage: seat.storage() } && !self.may_be_missed;
        Seat { kept_running: check.roster.founded == roster.founded, is_checked, ..seat }
    }

    /// Describes this node, whose member has the given name.
    pub(crate) fn participant(&self, name: &NodeName, disk: Option<&Disk>) -> Participant {
        let seat = self.seat(disk);
        Participant {
            name: name.to_string(),
            node: own_node(name, disk),
            storage: seat.storage(),
            stays: true,
            kept_running: seat.kept_running,
        }
    }

    /// Records that a round of this node has succeeded under the current roster.
    pub(super) fn record_check(&mut self, disk: Option<&Disk>) {
        let storage = self.seat(disk).storage();
        self.check = self.roster().map(|roster| Check { roster: roster.version, storage });
        self.may_be_missed = false;
        self.shortfall = None;
    }

    /// Handles a peer that has joined or returned. It may not know that it was dropped from the roster meanwhile.
    pub(crate) fn peer_appeared(&mut self, peer: &Peer) {
        self.may_be_missed |= self.roster().is_some_and(|roster| roster.omits(&by_name(peer)));
    }

    /// Records that this node has rejected keys in a peer's round, whose roster may therefore omit it.
    pub(crate) const fn missed_round(&mut self) {
        self.may_be_missed = true;
    }

    /// Returns `None` if the copy needs no round. `live` has the checksums of the live members, including this node.
    pub(crate) fn urgency(
        &self,
        store: &GossipStore,
        name: &NodeName,
        disk: Option<&Disk>,
        live: &BTreeSet<u32>,
    ) -> Option<Urgency> {
        if !self.is_counted(store) {
            return None;
        }
        let is_checked = self.seat(disk).is_checked;
        let roster = self.roster();
        if !is_checked && roster.is_some_and(|roster| roster.omits(&self.participant(name, disk))) {
            return Some(Urgency::AtOnce);
        }
        (!is_checked || roster.is_some_and(|roster| roster.lacks_members(live))).then_some(Urgency::InTurn)
    }

    /// Records that a round of a peer has succeeded under the roster in `lineage`, unless this node has another roster
    /// or is not in it.
    pub(crate) fn adopt_check(&mut self, lineage: &Lineage, name: &NodeName, disk: Option<&Disk>) {
        let is_current = self.lineage.roster_version() == lineage.roster_version();
        if is_current && self.roster().is_some_and(|roster| !roster.omits(&self.participant(name, disk))) {
            self.record_check(disk);
        }
    }

    /// Returns the roster that belongs on the disk. Names say nothing about the copies that survive a stop of all
    /// nodes, so the disk keeps the last roster that had disks.
    pub(super) fn roster_to_save(&self) -> Option<&Roster> {
        self.roster().filter(|roster| roster.counts_disks()).or(self.saved.record.lineage.roster.as_ref())
    }

    /// Returns `true` if this node has loaded the only disk that counted, and a peer shows no sign that the fleet ran
    /// on without it. The peer's further keys, such as deletes that have expired here, then do not hold up operations.
    pub(crate) fn is_complete_beside(&self, standing: Standing, report: &Report) -> bool {
        let Some((record, own)) = self.saved.loaded.as_ref().zip(self.lineage.roster_version()) else { return false };
        let was_last = record.lineage.valid_roster().is_some_and(|roster| roster.is_last_disk(record.disk_id()));
        let on_disk = report.unloaded.as_ref().and_then(|disk| disk.roster);
        let remote = report.lineage.roster_version().max(on_disk);
        let is_covered = remote.is_some_and(|remote| remote.founded == own.founded && remote <= own);
        // Members without disks are in no roster, and may have accepted writes while this node was down.
        let is_newcomer = standing == Standing::CatchingUp || report.run == Some(self.run);
        was_last && is_covered && is_newcomer
    }

    /// Returns whether the roster on the loaded disk named only that disk, or `None` if no roster was loaded.
    pub(crate) fn was_only_disk(&self) -> Option<bool> {
        let record = self.saved.loaded.as_ref()?;
        Some(record.lineage.valid_roster()?.is_only(record.disk_id()))
    }

    /// Returns `true` if enough disks are alive of a roster that continues the one on the unloaded disk.
    pub(super) fn is_fleet_whole(&self, peers: &[Peer], copies: &PeerCopies) -> bool {
        let Some(own) = self.saved.record.lineage.valid_roster() else { return false };
        let of_peers = copies.values().filter_map(|copy| copy.report.lineage.valid_roster());
        let latest = of_peers.fold(own, |one, other| if other.version > one.version { other } else { one });

        let copies = peers.iter().filter_map(|peer| Some((peer, copies.get(&peer.name)?)));
        let seated = copies.filter(|(_, copy)| copy.report.seat.is_some());
        let participants: Vec<Participant> = seated.map(|(peer, copy)| copy.participant(peer)).collect();
        latest.continues(own) && latest.tally(&participants, &BTreeSet::new()).is_enough()
    }
}
