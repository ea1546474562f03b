//! Connects the lease protocol to the claims: which store each participant uses, whether the leases may move, and
//! which peers a joining node compares its store with.

use std::time::Duration;

use super::{Output, ShardMachine, Stage};
use crate::claims::{LeaseStores, Notes, query_id};
use crate::cold::ColdSort as _;
use crate::sharding::lease_status::LeaseStatus;
use crate::sharding::leases::{Goal, LeaseOrder, Leases, Side, Witness};
use crate::sharding::participants::Member;
use crate::sharding::rules::Rule;

/// The number of peers that a joining node queries. One answer is enough.
const WITNESSES: usize = 2;

#[derive(Debug, Default)]
pub(super) struct Stores {
    /// This node acquires no shard while it has witnesses.
    pub(super) witnesses: Vec<Witness>,
    /// The highest epoch sum in any claim that this node has seen while joining, or that its predecessor saved.
    pub(super) remembered_sum: u64,
    moving_since: Option<Duration>,
}

impl ShardMachine {
    pub(super) fn update_stores(&mut self, now: Duration) {
        let Some(leases) = &self.leases else { return };
        self.stores.moving_since = leases.is_moving().then(|| self.stores.moving_since.unwrap_or(now));
        if !leases.is_joining() {
            self.stores.witnesses = Vec::new();
            self.stores.remembered_sum = 0;
            return;
        }
        if self.rules.has(Rule::Remember) {
            let claims = self.participants.members.values().map(|member| &member.claim);
            let sums = claims.filter(|claim| self.config.is_compatible(claim)).map(|claim| claim.epoch_sum);
            self.stores.remembered_sum = sums.fold(self.stores.remembered_sum, u64::max);
        }
        if self.rules.has(Rule::Witness) {
            let mut peers: Vec<_> = self.participants.live().filter(|one| !one.claim.notes.joining).collect();
            // Prefer owners, whose sessions the table names, and then the peers that follow this node.
            peers.cold_sort_by_key(|one| (one.claim.held.is_empty(), one.peer.id < self.config.own.id));
            self.stores.witnesses = peers.into_iter().filter_map(|one| self.witness(one)).take(WITNESSES).collect();
        }
    }

    fn witness(&self, Member { peer, claim, .. }: &Member) -> Option<Witness> {
        let session = claim.session?.id;
        Some(Witness {
            instance: peer.id.to_string(),
            session,
            answered: claim.notes.answers.contains(&query_id(self.config.incarnation, session)),
        })
    }

    /// Returns the parts of the goal that concern the choice of store.
    pub(super) fn store_goal(&self, leases: &Leases) -> Goal {
        let peers = || self.participants.live().filter(|member| member.claim.session.is_some());
        // A joining peer may have read its epochs from the wrong store.
        let established = peers().filter(|member| !member.claim.notes.joining);
        let mut floor = established.map(|member| member.claim.epoch_sum).max().unwrap_or(0);
        // Established peers take precedence, because a participant that is gone may have had the wrong store.
        if self.stores.witnesses.is_empty() && !self.participants.ring.instances.is_empty() {
            floor = floor.max(self.stores.remembered_sum);
        }
        let other = self.config.lease_stores.get(leases.home.other() as usize);
        let away = self
            .participants
            .members
            .values()
            .filter(|member| other.is_some() && member.claim.notes.stores.home() == other);
        let query_of = |member: &Member| {
            let query = query_id(member.claim.incarnation, self.session()?.id);
            member.claim.notes.queries.contains(&query).then_some(query)
        };
        Goal {
            floor,
            away: away.filter_map(|member| Some(member.claim.session?.id)).collect(),
            witnesses: self.stores.witnesses.clone(),
            queries: self.participants.live().filter_map(query_of).collect(),
            may_redirect: self.stage == Stage::Active && peers().all(|member| member.claim.notes.stores.twin),
            ..Goal::default()
        }
    }

    fn own_lease_stores(&self, leases: &Leases) -> LeaseStores {
        LeaseStores {
            names: self.config.lease_stores.clone(),
            in_second: leases.home == Side::Second,
            searching: !leases.located,
            moving: leases.is_moving(),
            twin: leases.twin().is_some(),
        }
    }

    /// Returns this node's notes about its lease stores.
    pub(super) fn store_notes(&self) -> Notes {
        let Some(leases) = &self.leases else { return Notes::default() };
        let probed = self.stores.witnesses.iter().filter(|witness| leases.has_probed(witness.session));
        Notes {
            stores: self.own_lease_stores(leases),
            joining: leases.is_joining(),
            wrong_store: leases.has_wrong_store(),
            queries: probed.map(|witness| query_id(self.config.incarnation, witness.session)).collect(),
            answers: leases.answers.ready().collect(),
            ..Notes::default()
        }
    }

    /// Returns the epoch sum to publish. This node's claim replaces its predecessor's, whose sum must not get lost.
    pub(super) fn epoch_sum(&self) -> u64 {
        let inherited = if self.session().is_none() { self.stores.remembered_sum } else { 0 };
        self.leases.as_ref().map_or(0, Leases::epoch_sum).max(inherited)
    }

    pub(super) fn on_order(&mut self, number: u64, order: LeaseOrder) {
        match self.check_order(order) {
            Ok(order) => self.leases.iter_mut().for_each(|leases| leases.order(number, order)),
            Err(reason) => self.outputs.push_back(Output::Ordered(number, Err(reason))),
        }
    }

    fn check_order(&self, order: LeaseOrder) -> Result<LeaseOrder<Side>, String> {
        let status = self.lease_status().ok_or("the table has no leases")?;
        if self.leases.is_none() || !self.takes_part() || self.leaving_since.is_some() {
            return Err("this node does not take part in the table; use a node that does".to_owned());
        }
        let LeaseOrder::Move { to, dry_run } = order else { return Ok(LeaseOrder::Cancel) };
        if !self.board_available || !self.stores.witnesses.is_empty() {
            return Err("this node cannot check its peers' lease stores yet; try again, or use another node".to_owned());
        }
        let blockers: Vec<String> = status.participants.iter().filter_map(|one| one.blocker(&to)).collect();
        if !blockers.is_empty() {
            return Err(format!(
                "{}. Every instance needs both stores in kv.lease_stores, and gossip cannot be one",
                blockers.join("; ")
            ));
        }
        let to = if self.config.lease_stores.first() == Some(&to) { Side::First } else { Side::Second };
        Ok(LeaseOrder::Move { to, dry_run })
    }

    /// Returns the lease stores in use, or `None` if the table has no leases.
    #[must_use]
    pub fn lease_status(&self) -> Option<LeaseStatus> {
        let own =
            self.leases.as_ref().filter(|_| self.stage != Stage::Left).map(|leases| self.own_lease_stores(leases));
        let peers =
            self.participants.live().filter(|one| one.claim.leases).map(|one| (&one.peer.id, &one.claim.notes.stores));
        let all: Vec<_> = own.iter().map(|own| (&self.config.own.id, own)).chain(peers).collect();
        // A participant reports its own knowledge, and a router that of the first participant.
        let (_, known) = *all.first()?;
        let mut participants: Vec<_> = all.iter().map(|(id, stores)| stores.participant(id)).collect();
        participants.cold_sort_by(|a, b| a.id.cmp(&b.id));
        Some(LeaseStatus {
            store: known.home().filter(|_| known.moving || !known.searching).cloned(),
            moving_to: known.other().filter(|_| known.moving).cloned(),
            participants,
        })
    }

    /// Describes a move that does not finish, or a peer that has the wrong store.
    pub(super) fn store_problem(&self) -> Option<String> {
        if self.stores.moving_since.is_some_and(|since| self.now >= since + self.config.agreement_timeout()) {
            let status = self.lease_status()?;
            let progress = status.moving_to.as_ref().map(|to| status.progress(to));
            let reason = self.leases.as_ref()?.move_error().or(progress.as_deref());
            return Some(format!(
                "the move of the leases has not finished: {}. Until it does, shards need both stores. Fix the cause, \
                 or run `annulus shards move-leases --cancel`",
                reason.unwrap_or("this node has only one lease store")
            ));
        }
        let refused = self.participants.live().find(|member| member.claim.notes.wrong_store)?;
        Some(format!(
            "instance {} does not find the current table in its lease store, and runs no shards. Run `annulus \
             problems` there",
            refused.peer.id
        ))
    }
}
