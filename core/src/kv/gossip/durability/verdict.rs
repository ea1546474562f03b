//! Decides what a starting node does with the keys of one scope on its disk.
//!
//! A disk is *outdated* if the cluster may have forgotten a removal that the disk missed. It is set aside if the fleet
//! has every change that a majority confirmed. Otherwise the disk may be needed for those, and is merged.

use super::lineage::Lineage;
use super::record::{DurableMember, Owner, Record};
use super::report::Report;
use crate::wire::NodeName;

/// The inputs of a verdict.
pub(crate) struct Evidence<'a> {
    /// Disks from before this Unix time are older than the removal window.
    pub(crate) window_start: i64,
    pub(crate) owner: &'a Owner,
    /// The lineage of the copy in memory, which has met those of `peers`.
    pub(crate) lineage: &'a Lineage,
    /// The peers that have responded.
    pub(crate) peers: Vec<Witness<'a>>,
    /// The live durable members including this node, under their current ids and those on their disks.
    pub(crate) present: Vec<u32>,
    /// Whether enough disks are alive of a roster that continues the disk's own.
    pub(crate) is_fleet_whole: bool,
    pub(crate) gossip_keys: GossipKeys,
    /// Whether a response is still expected.
    pub(crate) has_silent: bool,
    /// Whether an operator has ended the wait.
    pub(crate) is_forced: bool,
}

/// What the gossip keys under which a disk was written say about its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GossipKeys {
    /// This cluster has used one of them, or the disk records none.
    Known,
    /// They are unknown here, but this cluster has no values. All its nodes may have restarted with a new key.
    Unknown,
    /// They are unknown to a cluster that has values.
    Foreign,
}

/// A peer's copy.
pub(crate) struct Witness<'a> {
    pub(crate) name: &'a NodeName,
    pub(crate) report: &'a Report,
    pub(crate) is_source: bool,
    pub(crate) has_keys: bool,
    /// Whether this node has tried to pull the copy.
    pub(crate) is_pulled: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Merge,
    Replace(Reason),
    Wait(Wait),
}

/// Why a disk is not merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// It is outdated, and the cluster has its changes.
    Superseded,
    /// It is outdated, and may have the only copy of a change that no majority confirmed.
    Outdated,
    /// It has another cluster's label or root.
    Foreign,
    /// It has another cluster's gossip keys.
    OtherKeys,
    CentralPrimary,
}

impl Reason {
    /// Returns `true` if an operator must check the keys that are set aside.
    pub(crate) const fn raises_doubt(self) -> bool {
        matches!(self, Self::Outdated | Self::Foreign | Self::OtherKeys)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// For the primary store to be known.
    Primary,
    /// For peers to respond, or to load their newer disks.
    Peers,
    /// For these members to start.
    Members(Vec<String>),
    /// For the keys of this peer, which has all the disk's changes.
    Pull(NodeName),
}

impl Evidence<'_> {
    pub(crate) fn judge(&self, record: &Record) -> Verdict {
        match self.judge_unforced(record) {
            Verdict::Wait(_) if self.is_forced => self.foreign(record).map_or(Verdict::Merge, Verdict::Replace),
            verdict => verdict,
        }
    }

    pub(crate) fn has_source(&self) -> bool {
        self.peers.iter().any(|peer| peer.is_source)
    }

    fn judge_unforced(&self, record: &Record) -> Verdict {
        let unloaded = self.peers.iter().filter_map(|peer| peer.report.unloaded.as_ref());
        let kept_since = unloaded.clone().map(|disk| disk.kept_since).fold(self.lineage.kept_since, i64::max);
        let is_outdated = record.contact < kept_since;
        let foreign = self.foreign(record);
        let is_foreign = foreign.is_some();
        if self.has_source() && !is_outdated && !is_foreign {
            return Verdict::Merge;
        }

        if is_outdated && ((record.is_passed_on && self.is_fleet_whole) || record.is_covered_by(self.lineage)) {
            return Verdict::Replace(Reason::Superseded);
        }
        // The disks that have this cluster's keys show whether it has values.
        let awaits_own_disks =
            self.gossip_keys == GossipKeys::Unknown && unloaded.clone().any(|disk| !disk.has_other_keys);
        if self.has_silent || awaits_own_disks || unloaded.clone().any(|disk| disk.time.is_none()) {
            return Verdict::Wait(Wait::Peers);
        }

        let newer = unloaded.filter(|disk| disk.time > Some(record.time)).max_by_key(|disk| disk.time);
        let time = newer.and_then(|disk| disk.time).unwrap_or(record.time);
        let missing = self.missing(time, newer.map_or(&record.members, |disk| &disk.members));
        if !missing.is_empty() && !is_foreign {
            return Verdict::Wait(Wait::Members(missing));
        }
        if newer.is_some() && (is_outdated || is_foreign) {
            return Verdict::Wait(Wait::Peers);
        }
        if let Some(reason) = foreign {
            return Verdict::Replace(reason);
        }
        if is_outdated { self.judge_outdated(record) } else { Verdict::Merge }
    }

    fn judge_outdated(&self, record: &Record) -> Verdict {
        // A disk that only mirrored a central store has confirmed nothing.
        if !record.was_primary && self.peers.iter().any(|peer| peer.has_keys) {
            return Verdict::Replace(Reason::Superseded);
        }
        let voucher = self.peers.iter().find(|peer| !peer.is_pulled && record.is_covered_by(&peer.report.lineage));
        match voucher {
            Some(peer) => Verdict::Wait(Wait::Pull(peer.name.clone())),
            None if self.is_fleet_whole => Verdict::Replace(Reason::Outdated),
            None => Verdict::Merge,
        }
    }

    /// Returns the sign that the disk is another cluster's. A cluster that knows the disk has only changed a setting.
    fn foreign(&self, record: &Record) -> Option<Reason> {
        // A fleet that has only gained or lost its label would know the disk.
        let is_stranger = self.has_source() && record.owner.has_other_label(self.owner);
        if self.lineage.marks.contains_key(&record.id) {
            None
        } else if is_stranger || record.owner.is_foreign_to(self.owner) {
            Some(Reason::Foreign)
        } else {
            (self.gossip_keys == GossipKeys::Foreign).then_some(Reason::OtherKeys)
        }
    }

    /// Returns the members to wait for, given the time and the members of the newest disk. One of them may have run
    /// for longer than the window after that time.
    fn missing(&self, time: i64, members: &[DurableMember]) -> Vec<String> {
        let has_begun = self.has_source() || self.peers.iter().any(|peer| peer.report.has_loaded);
        if has_begun || time >= self.window_start {
            return Vec::new();
        }
        let missing = members.iter().filter(|member| !self.present.contains(&member.node));
        missing.map(|member| member.name.clone()).collect()
    }
}
