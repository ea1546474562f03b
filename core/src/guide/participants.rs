//! Tracks the participants of a guided migration: live nodes and nodes that were recently live. Membership forgets a
//! dead member after half a minute, so a partitioned node would otherwise mistake its side for the whole fleet.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::swim::Member;
use crate::wire::message::{MemberState, NodeName};

/// How long a missing node still counts as a participant.
const RETENTION: Duration = Duration::from_secs(3600);

#[derive(Clone, Debug, Default)]
pub(super) struct Participants {
    /// The member list at the last update.
    list: Arc<[Arc<Member>]>,
    /// The participants, each with the time at which it went missing, if it did.
    known: BTreeMap<NodeName, Option<Instant>>,
    /// The members that have left gracefully, each with the time at which that was noticed.
    left: BTreeMap<NodeName, Instant>,
    /// The time of the first update.
    started: Option<Instant>,
}

impl Participants {
    /// Updates the participants from `members`, which is sorted by name. Returns immediately if the list is unchanged.
    pub(super) fn update(&mut self, members: &Arc<[Arc<Member>]>, now: Instant) {
        self.started.get_or_insert(now);
        if Arc::ptr_eq(&self.list, members) {
            return;
        }
        self.list = members.clone();
        self.known.retain(|name, gone| {
            let at = members.binary_search_by(|member| member.name.cmp(name));
            match at.ok().map(|at| &members[at]) {
                Some(member) if member.is_live() => {
                    *gone = None;
                    takes_part(member)
                }
                // A member that left cleanly cannot be running on the other side of a partition.
                Some(member) if member.state == MemberState::Left => false,
                _ => {
                    gone.get_or_insert(now);
                    true
                }
            }
        });
        let live = members.iter().filter(|member| member.is_live() && takes_part(member));
        self.known.extend(live.map(|member| (member.name.clone(), None)));

        for member in members.iter().filter(|member| member.state == MemberState::Left) {
            self.left.entry(member.name.clone()).or_insert(now);
        }
        let known = &self.known;
        self.left.retain(|name, since| !known.contains_key(name) && now.saturating_duration_since(*since) < RETENTION);
    }

    /// Returns whether a node has left gracefully, and has not returned.
    pub(super) fn has_left(&self, name: &str) -> bool {
        self.left.contains_key(&NodeName::from(name))
    }

    /// Returns the missing participants.
    pub(super) fn missing(&self) -> BTreeSet<String> {
        self.known.iter().filter(|(_, gone)| gone.is_some()).map(|(name, _)| name.to_string()).collect()
    }

    /// Removes participants that have been missing for `RETENTION`.
    pub(super) fn expire(&mut self, now: Instant) {
        self.known.retain(|_, gone| gone.is_none_or(|since| now.saturating_duration_since(since) < RETENTION));
    }

    /// Returns whether a node is live or was recently live.
    pub(super) fn contains(&self, name: &str) -> bool {
        self.known.contains_key(&NodeName::from(name))
    }

    /// Returns whether this node is responsible for cleanup. That is the first live participant by name, once it has
    /// observed the membership for long enough.
    pub(super) fn is_cleanup_owner(&self, own: &str, now: Instant) -> bool {
        let first = self.known.iter().find(|(_, gone)| gone.is_none());
        first.is_some_and(|(name, _)| name.as_str() == own)
            && self.started.is_some_and(|started| now.saturating_duration_since(started) >= RETENTION)
    }
}

fn takes_part(member: &Member) -> bool {
    member.reads_own_types() && !member.is_observer()
}

#[cfg(test)]
mod tests {
    use crate::swim::Trailer;
    use crate::test_support::members::alive;
    use bytes::Bytes;

    use super::*;
    use crate::clock::Now;

    fn members(list: &[(&str, MemberState)]) -> Arc<[Arc<Member>]> {
        let trailer = Trailer { own_types: true, ..Trailer::default() };
        let member = |(name, state): &(&str, MemberState)| {
            // Members running Grafana's databases have no Annulus trailer in their metadata.
            let announced = if *name == "mimir" { Bytes::new() } else { trailer.around(&Bytes::new()) };
            Arc::new(Member { announced, state: *state, ..alive(name, Now::read().mono) })
        };
        list.iter().map(member).collect()
    }

    #[test]
    fn a_dead_node_counts_for_an_hour_even_if_membership_forgets_it() {
        use MemberState::{Alive, Dead, Left, Suspect};
        let mut participants = Participants::default();
        let started = Now::read().mono;
        let at = |minutes: u64| started + Duration::from_secs(60 * minutes);
        let gone = |participants: &Participants| participants.missing().into_iter().collect::<Vec<_>>();
        participants
            .update(&members(&[("a", Alive), ("b", Alive), ("c", Suspect), ("d", Alive), ("mimir", Alive)]), at(0));
        assert!(gone(&participants).is_empty());
        participants.update(&members(&[("a", Alive), ("b", Dead), ("c", Alive), ("d", Left), ("mimir", Dead)]), at(10));
        assert_eq!(gone(&participants), ["b"], "nodes that left and Go members do not count");
        participants.update(&members(&[("a", Alive)]), at(11));
        assert_eq!(gone(&participants), ["b", "c"]);
        assert!(participants.has_left("d") && !participants.has_left("b") && !participants.has_left("c"));
        participants.expire(at(69));
        assert!(participants.contains("b") && !participants.contains("d"));
        participants.expire(at(70));
        assert_eq!((gone(&participants), participants.contains("b")), (vec!["c".to_owned()], false));
        participants.update(&members(&[("a", Alive), ("c", Alive)]), at(71));
        assert!(gone(&participants).is_empty() && participants.contains("c"));
    }

    #[test]
    fn the_first_live_node_cleans_up_after_an_hour() {
        use MemberState::{Alive, Dead};
        let mut participants = Participants::default();
        let started = Now::read().mono;
        participants.update(&members(&[("a", Alive), ("b", Alive), ("c", Alive)]), started);
        assert!(!participants.is_cleanup_owner("a", started + RETENTION / 2), "a node may be missing only briefly");
        let later = started + RETENTION;
        assert_eq!(["a", "b", "c"].map(|own| participants.is_cleanup_owner(own, later)), [true, false, false]);
        participants.update(&members(&[("a", Dead), ("b", Alive), ("c", Alive)]), later);
        assert_eq!(["a", "b", "c"].map(|own| participants.is_cleanup_owner(own, later)), [false, true, false]);
    }
}
