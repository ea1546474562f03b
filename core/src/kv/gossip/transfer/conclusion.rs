//! Decides what a round means for the roster of each scope.
//!
//! Joins, failures and leaves share one rule. If enough of the roster took part, it becomes the participants that stay.
//! Otherwise nothing changes.

use std::collections::BTreeSet;

use super::Transfers;
use super::replica::{Replica, by_name};
use super::review::Purpose;
use super::round::Round;
use super::visit::{Attendance, Effort};
use crate::clock::Now;
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::durability::roster::{Participant, Roster, Tally};
use crate::kv::gossip::durability::{Disk, Primary};
use crate::kv::gossip::state::legacy_roster::LegacyRoster;
use crate::kv::types::lww_map::micros;

/// What follows a round. The greatest of its scopes decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Next {
    Done,
    /// The round has missed repeated writes, or has learned of a roster whose author may have seen later leaves.
    Repeat,
    /// The peers need the roster, or the news that the round has succeeded.
    Announce,
}

/// What the scopes of a round have in common.
struct Conditions<'a> {
    now: Now,
    store: &'a GossipStore,
    disk: Option<&'a Disk>,
    round: &'a Round,
    /// Whether no further round may follow.
    is_last: bool,
    has_reached_all: bool,
    /// Whether a minority may replace the roster.
    accepts_loss: bool,
    legacy: LegacyRoster,
    /// The checksums of the members that have left.
    left: BTreeSet<u32>,
}

/// The nodes that took part for one scope.
struct Meeting {
    own: Participant,
    peers: Vec<Attendance>,
}

impl Transfers {
    pub(super) fn conclude(&mut self, now: Now, store: &GossipStore, round: &Round, is_last: bool) -> Next {
        let disk = self.disk.as_ref();
        let state = store.contents.lock();
        // While every member reads a central store, gossip holds only copies.
        let is_secondary =
            state.fleet.current.lacks_gossip_primary && disk.is_none_or(|disk| disk.primary == Some(Primary::Central));
        let is_ordered = self.review.serves(Purpose::AcceptLoss);
        let legacy = state.doubts.record.roster.clone();
        let left = state.fleet.current.former_holders.clone();
        drop(state);
        let has_reached_all = round.unreached(store).is_none();
        let accepts_loss = (is_ordered || is_secondary) && round.effort > Effort::Fetch;
        let conditions = Conditions { now, store, disk, round, is_last, has_reached_all, accepts_loss, legacy, left };

        let lacks_writes = self.review.serves(Purpose::Export) && round.has_crossed(store);
        let mut next = if lacks_writes { Next::Repeat } else { Next::Done };
        for scope in round.scopes.keys() {
            let Some(replica) = self.replicas.get_mut(scope).filter(|replica| replica.is_served()) else { continue };
            let own = Participant { stays: !self.leaving, ..replica.participant(&self.name, disk) };
            let meeting = Meeting { own, peers: round.attendance(store, scope) };
            replica.is_shared |= self.leaving && has_reached_all;
            next = next.max(replica.conclude(&conditions, &meeting, &mut self.review.accepted));
        }
        if is_ordered {
            store.contents.lock().doubts.record.roster = LegacyRoster::default();
        }
        next
    }
}

impl Replica {
    /// Returns the roster that counts until a round has succeeded. Release 0.1.4 did not record whether its roster had
    /// shrunk to one node or had always been that small, but the lineage still lists the other disks.
    fn first_roster(&self, legacy: &LegacyRoster, unix_micros: i64) -> Roster {
        let own_ids = [self.saved.record.id, self.saved.record.disk_id()];
        let knows_other_disks = self.exchange.lineage.marks.keys().any(|id| !own_ids.contains(id));
        let mut roster = Roster::converting(legacy, unix_micros);
        roster.has_met = knows_other_disks && !legacy.members.is_empty();
        roster
    }

    /// Counts the founders that the round has reached. Returns `None` unless they decide about this round.
    ///
    /// The founders' types were not known when they were listed, so any response counts.
    fn tally_founders(&self, conditions: &Conditions<'_>, own: &Participant) -> Option<Tally> {
        let founders = self.exchange.lineage.valid_founders()?;
        // A bystander runs too few rounds to keep its founders current.
        let is_founding = conditions.round.effort > Effort::Fetch && conditions.store.contents.has_keys(&self.scope);
        if !is_founding || !conditions.legacy.members.is_empty() {
            return None;
        }
        let reached: Vec<Participant> = conditions.round.reached().map(by_name).chain([own.clone()]).collect();
        Some(founders.tally(&reached, &conditions.left))
    }

    /// Makes the live members the founders, after a round that had enough of them but could not found the roster.
    fn renew_founders(&mut self, conditions: &Conditions<'_>, own: &Participant) {
        let live: Vec<Participant> = conditions.store.peers.iter().map(by_name).chain([own.clone()]).collect();
        let lineage = &mut self.exchange.lineage;
        let renew = |founders: &Roster| founders.successor(&live, own.node, micros(conditions.now));
        if let Some(renewed) = lineage.valid_founders().and_then(renew) {
            lineage.founders = Some(renewed);
        }
    }

    /// Adds a description to `accepted` if too few took part, and the roster changes all the same.
    fn conclude(&mut self, conditions: &Conditions<'_>, meeting: &Meeting, accepted: &mut Vec<String>) -> Next {
        let Conditions { round, disk, .. } = *conditions;
        let time = micros(conditions.now);
        let peers = meeting.peers.iter().map(|peer| &peer.participant);
        let participants: Vec<Participant> = peers.chain([&meeting.own]).cloned().collect();
        let is_stable = round.scopes.get(&self.scope) == Some(&self.exchange.lineage.roster_version());
        let may_repeat = !is_stable && !conditions.is_last;

        let mut roster = self.roster().cloned().unwrap_or_else(|| self.first_roster(&conditions.legacy, time));
        let tally = self.tally_founders(conditions, &meeting.own);
        let tally = tally.unwrap_or_else(|| roster.tally(&participants, &conditions.left));
        if !tally.is_enough() {
            if may_repeat {
                return Next::Repeat;
            }
            if !conditions.accepts_loss || !meeting.own.stays {
                self.shortfall = Some(tally);
                return Next::Done;
            }
            accepted.push(tally.describe(&self.scope.name));
            roster = roster.accepting_loss(time);
        }
        self.shortfall = None;

        // A member that was not reached may have an older roster.
        let may_found =
            (conditions.has_reached_all || conditions.accepts_loss) && conditions.store.contents.has_keys(&self.scope);
        if round.effort == Effort::Fetch {
            return Next::Done;
        }
        if self.roster().is_none() && !may_found {
            self.renew_founders(conditions, &meeting.own);
            return Next::Done;
        }
        if let Some(successor) = roster.successor(&participants, meeting.own.node, time) {
            if !is_stable {
                return Next::Repeat;
            }
            self.exchange.lineage.roster = Some(successor);
            self.exchange.lineage.founders = None;
            self.record_check(disk);
            return Next::Announce;
        }

        self.record_check(disk);
        let is_announced = is_stable && round.effort >= Effort::Announce;
        if is_announced && round.effort == Effort::PassOn && is_taken_over(&roster, meeting) {
            self.saved.passed_on_at = round.mark;
        }
        let has_news = round.effort >= Effort::Announce || meeting.peers.iter().any(|peer| peer.is_unchecked);
        if has_news && !is_announced && self.roster().is_some() { Next::Announce } else { Next::Done }
    }
}

/// Returns `true` if the roster has dropped this node, and enough of its disks have saved the node's changes.
fn is_taken_over(roster: &Roster, meeting: &Meeting) -> bool {
    let savers = meeting.peers.iter().filter(|peer| peer.has_saved);
    let savers: Vec<Participant> = savers.map(|peer| peer.participant.clone()).collect();
    let has_successors = roster.is_valid() && roster.counts_only_disks() && !roster.lists(&meeting.own);
    has_successors && roster.tally(&savers, &BTreeSet::new()).is_enough()
}
