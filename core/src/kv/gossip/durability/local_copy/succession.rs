//! Decides how a round changes the roster of a scope.
//!
//! Joins, failures and leaves share one rule. If enough of the roster took part, it becomes the participants that stay.
//! Otherwise nothing changes.

use std::collections::BTreeSet;

use super::LocalCopy;
use crate::clock::Now;
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::durability::peer_copy::by_name;
use crate::kv::gossip::durability::roster::{Participant, Roster, Tally, Version};
use crate::kv::gossip::durability::{Disk, Primary};
use crate::kv::gossip::state::legacy_roster::LegacyRoster;
use crate::kv::types::lww_map::micros;

/// What a round does beyond fetching keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Effort {
    /// Nothing.
    Fetch,
    /// Sends the keys that the peer lacks.
    Send,
    /// Also delivers the roster.
    Announce,
    /// Also waits until the peer has saved both.
    PassOn,
}

/// A peer's part in the round of one scope.
#[derive(Clone, Debug)]
pub(crate) struct Attendance {
    pub(crate) participant: Participant,
    /// Whether the peer waits to hear of a successful round.
    pub(crate) is_unchecked: bool,
    /// Whether its disk has this node's keys and roster.
    pub(crate) has_saved: bool,
}

/// What follows a round. The greatest of its scopes decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Next {
    Done,
    /// The round has missed repeated writes, or has learned of a roster whose author may have seen later leaves.
    Repeat,
    /// The peers need the roster, or the news that the round has succeeded.
    Announce,
}

/// The result of a round, for all its scopes.
pub(crate) struct RoundResult {
    pub(crate) effort: Effort,
    /// The store's mark at the start, if the node has a disk.
    pub(crate) mark: Option<u64>,
    /// The peers that have responded, whether or not they serve a scope.
    pub(crate) reached: Vec<Participant>,
    pub(crate) has_reached_all: bool,
    /// Whether no further round may follow.
    pub(crate) is_last: bool,
    /// Whether an operator has ordered the round to accept a loss.
    pub(crate) is_loss_ordered: bool,
}

/// The result of a round, and the state of the fleet at its end.
pub(crate) struct Conditions<'a> {
    now: Now,
    store: &'a GossipStore,
    disk: Option<&'a Disk>,
    round: &'a RoundResult,
    /// Whether a minority may replace the roster.
    accepts_loss: bool,
    legacy: LegacyRoster,
    /// The checksums of the members that have left.
    left: BTreeSet<u32>,
}

impl<'a> Conditions<'a> {
    /// Reads the state of the fleet.
    pub(crate) fn of(now: Now, store: &'a GossipStore, disk: Option<&'a Disk>, round: &'a RoundResult) -> Self {
        let state = store.contents.lock();
        // While every member reads a central store, gossip holds only copies.
        let is_secondary =
            state.fleet.current.lacks_gossip_primary && disk.is_none_or(|disk| disk.primary == Some(Primary::Central));
        let accepts_loss = (round.is_loss_ordered || is_secondary) && round.effort > Effort::Fetch;
        let legacy = state.doubts.record.roster.clone();
        Self { now, store, disk, round, accepts_loss, legacy, left: state.fleet.current.former_holders.clone() }
    }
}

/// The nodes that took part for one scope.
pub(crate) struct Attendees {
    pub(crate) own: Participant,
    pub(crate) peers: Vec<Attendance>,
    /// The version of this node's roster at the start.
    pub(crate) roster: Option<Version>,
}

impl LocalCopy {
    /// Returns the roster that counts until a round has succeeded. A roster of format 6 does not show whether it had
    /// shrunk to one node or had always been that small, but the lineage still lists the other disks.
    fn first_roster(&self, legacy: &LegacyRoster, unix_micros: i64) -> Roster {
        let own_ids = [self.saved.record.id, self.saved.record.disk_id()];
        let knows_other_disks = self.lineage.marks.keys().any(|id| !own_ids.contains(id));
        let mut roster = Roster::converting(legacy, unix_micros);
        roster.has_met = knows_other_disks && !legacy.members.is_empty();
        roster
    }

    /// Counts the founders that the round has reached. Returns `None` unless they decide about this round.
    ///
    /// The founders' types were not known when they were listed, so any response counts.
    fn tally_founders(&self, conditions: &Conditions<'_>, own: &Participant) -> Option<Tally> {
        let founders = self.lineage.valid_founders()?;
        // A bystander runs too few rounds to keep its founders current.
        let is_founding = conditions.round.effort > Effort::Fetch && conditions.store.contents.has_keys(&self.scope);
        if !is_founding || !conditions.legacy.members.is_empty() {
            return None;
        }
        let reached: Vec<Participant> = conditions.round.reached.iter().cloned().chain([own.clone()]).collect();
        Some(founders.tally(&reached, &conditions.left))
    }

    /// Makes the live members the founders, after a round that had enough of them but could not found the roster.
    fn renew_founders(&mut self, conditions: &Conditions<'_>, own: &Participant) {
        let live: Vec<Participant> = conditions.store.peers.iter().map(by_name).chain([own.clone()]).collect();
        let lineage = &mut self.lineage;
        let renew = |founders: &Roster| founders.successor(&live, own.node, micros(conditions.now));
        if let Some(renewed) = lineage.valid_founders().and_then(renew) {
            lineage.founders = Some(renewed);
        }
    }

    /// Applies a round to the roster. Adds a description to `accepted` if too few took part, and the roster changes
    /// all the same.
    pub(crate) fn apply_round(
        &mut self,
        conditions: &Conditions<'_>,
        attendees: &Attendees,
        accepted: &mut Vec<String>,
    ) -> Next {
        let Conditions { round, disk, .. } = *conditions;
        let time = micros(conditions.now);
        let peers = attendees.peers.iter().map(|peer| &peer.participant);
        let participants: Vec<Participant> = peers.chain([&attendees.own]).cloned().collect();
        let is_stable = attendees.roster == self.lineage.roster_version();
        let may_repeat = !is_stable && !round.is_last;

        let mut roster = self.roster().cloned().unwrap_or_else(|| self.first_roster(&conditions.legacy, time));
        let tally = self.tally_founders(conditions, &attendees.own);
        let tally = tally.unwrap_or_else(|| roster.tally(&participants, &conditions.left));
        if !tally.is_enough() {
            if may_repeat {
                return Next::Repeat;
            }
            if !conditions.accepts_loss || !attendees.own.stays {
                self.shortfall = Some(tally);
                return Next::Done;
            }
            accepted.push(tally.describe(&self.scope.name));
            roster = roster.accepting_loss(time);
        }
        self.shortfall = None;

        // A member that was not reached may have an older roster.
        let may_found =
            (round.has_reached_all || conditions.accepts_loss) && conditions.store.contents.has_keys(&self.scope);
        if round.effort == Effort::Fetch {
            return Next::Done;
        }
        if self.roster().is_none() && !may_found {
            self.renew_founders(conditions, &attendees.own);
            return Next::Done;
        }
        if let Some(successor) = roster.successor(&participants, attendees.own.node, time) {
            if !is_stable {
                return Next::Repeat;
            }
            self.lineage.roster = Some(successor);
            self.lineage.founders = None;
            self.record_check(disk);
            return Next::Announce;
        }

        self.record_check(disk);
        let is_announced = is_stable && round.effort >= Effort::Announce;
        if is_announced && round.effort == Effort::PassOn && is_taken_over(&roster, attendees) {
            self.saved.passed_on_at = round.mark;
        }
        let has_news = round.effort >= Effort::Announce || attendees.peers.iter().any(|peer| peer.is_unchecked);
        if has_news && !is_announced && self.roster().is_some() { Next::Announce } else { Next::Done }
    }
}

/// Returns `true` if the roster has dropped this node, and enough of its disks have saved the node's changes.
fn is_taken_over(roster: &Roster, attendees: &Attendees) -> bool {
    let savers = attendees.peers.iter().filter(|peer| peer.has_saved);
    let savers: Vec<Participant> = savers.map(|peer| peer.participant.clone()).collect();
    let has_successors = roster.is_valid() && roster.counts_only_disks() && !roster.lists(&attendees.own);
    has_successors && roster.tally(&savers, &BTreeSet::new()).is_enough()
}

/// Drops the stored roster of format 6 once it is converted, or once a fleet without values has reached most of it.
/// `own` is the checksum of this node's id.
pub(crate) fn retire_legacy_roster<'a>(
    store: &GossipStore,
    own: u32,
    mut copies: impl Iterator<Item = &'a LocalCopy> + Clone,
) {
    let has_values = store.contents.has_values();
    let state = &mut *store.contents.lock();
    let legacy = &mut state.doubts.record.roster;
    if legacy.members.is_empty() {
        return;
    }
    let own = Participant { node: own, ..Participant::default() };
    let live: Vec<Participant> = store.peers.iter().map(by_name).chain([own]).collect();
    let is_reached = Roster::converting(legacy, 0).tally(&live, &state.fleet.current.former_holders).is_enough();
    let is_empty = !has_values && copies.clone().all(LocalCopy::is_served);
    if (is_empty && is_reached) || copies.any(|copy| copy.roster().is_some()) {
        *legacy = LegacyRoster::default();
    }
}
