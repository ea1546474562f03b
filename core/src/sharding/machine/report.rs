//! Derives the routing table, the summary and the status from the state machine.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::handoff::{Phase, Slot};
use super::{Output, ShardMachine, Stage, Summary};
use crate::claims::Load;
use crate::cold::ColdSort as _;
use crate::sharding::leases::Leases;
use crate::sharding::participants::Agreement;
use crate::sharding::status::{InstanceShards, ShardStatus, ShardingStatus};
use crate::sharding::table::{Peer, ShardTable};

impl ShardMachine {
    pub(super) fn owner<'a>(&'a self, slot: &'a Slot) -> Option<&'a Peer> {
        if slot.is_held() { Some(&self.config.own) } else { slot.holder.as_ref() }
    }

    /// Like [`Self::owner`], but distrusts the claims if this node has lost both its lease and the board. One outage
    /// then probably affects all nodes, and peers cannot publish that their shards have stopped.
    fn known_owner<'a>(&'a self, slot: &'a Slot) -> Option<&'a Peer> {
        let has_lapsed = self.leases.as_ref().is_some_and(|leases| leases.valid_tenure(self.now).is_none());
        self.owner(slot).filter(|_| !has_lapsed || (self.board_available && self.publisher.error.is_none()))
    }

    pub(super) fn was_last_owner(&self, slot: &Slot) -> bool {
        slot.last.as_ref().is_some_and(|(_, incarnation)| *incarnation == self.config.incarnation)
    }

    /// Returns `true` if a shard does not run on its target, or runs twice.
    pub(super) fn is_moving(&self) -> bool {
        self.slots.iter().any(|slot| self.is_misplaced(slot))
    }

    pub(super) fn is_misplaced(&self, slot: &Slot) -> bool {
        (slot.target.is_some() && self.owner(slot) != slot.target.as_ref())
            || (slot.run.is_some() && slot.holder.is_some())
    }

    pub(super) fn is_drained(&self) -> bool {
        let awaits_successor = |slot: &Slot| self.was_last_owner(slot) && slot.target.is_some();
        !self.slots.iter().any(|slot| slot.run.is_some() || awaits_successor(slot)) && !self.has_undelivered_state()
    }

    pub(super) fn is_stuck(&self) -> bool {
        self.slots.iter().any(|slot| slot.run.as_ref().is_some_and(|run| run.phase == Phase::Stuck))
    }

    pub(super) fn update_table(&mut self) {
        let owners = || self.slots.iter().map(|slot| self.owner(slot));
        if !owners().eq(self.table.owners.iter().map(Option::as_ref)) {
            self.table = Arc::new(ShardTable { owners: owners().map(Option::<&Peer>::cloned).collect() });
            self.outputs.push_back(Output::Table(self.table.clone()));
        }
    }

    /// Returns the current routing table.
    #[must_use]
    pub fn table(&self) -> Arc<ShardTable> {
        self.table.clone()
    }

    /// Returns a summary of this node's state in the shard table.
    #[must_use]
    pub fn summary(&self) -> Summary {
        let leases = self.leases.as_ref();
        let is_router = self.config.weight.is_none();
        // If two configurations conflict, a node that already takes part continues, and only the newcomer is refused.
        let is_outside =
            if is_router { self.participants.live().next().is_none() } else { self.stage == Stage::Waiting };
        let is_placed = self.slots.iter().all(|slot| slot.target.is_some()) && !self.is_moving();
        let refusal = leases.and_then(|leases| leases.refusal.as_ref()).map(ToString::to_string);
        let refusal = refusal.or_else(|| self.conflict.clone().filter(|_| is_outside));
        Summary {
            checked: self.board_loaded
                && !self.participants.ring.instances.is_empty()
                && leases.is_none_or(|l| l.checked),
            problem: if refusal.is_some() { None } else { self.problem() },
            refusal,
            wrong_store: leases.is_some_and(Leases::has_wrong_store),
            epoch_sum: leases.filter(|leases| !leases.is_joining()).map_or(0, Leases::epoch_sum),
            created_table: leases.is_some_and(Leases::has_created_table),
            stuck: self.stuck_problem(),
            settled: is_placed && (is_router || self.stage == Stage::Left || self.agreement == Agreement::Full),
            draining: self.draining,
            drained: self.is_drained(),
            has_successor: self.expects_successor()
                || self.participants.live().any(|member| member.claim.weight > 0 || member.claim.notes.recovering),
            left: self.has_left.then_some(!self.leave_overdue),
        }
    }

    fn problem(&self) -> Option<String> {
        if self.stage == Stage::Left {
            return None;
        }
        if self.is_stuck() {
            return Some(
                "a shard's task did not end when it was cancelled, so this node accepts no shards. Look for code that \
                 blocks the application's runtime"
                    .to_owned(),
            );
        }
        if let (Some(leases), Some(lease)) = (&self.leases, self.config.lease)
            && self.stage == Stage::Active
        {
            if let Some(error) = leases.error() {
                return Some(format!(
                    "a request to the lease store failed: {error}. Shards stop when the lease ends, and resume when \
                     the store responds"
                ));
            }
            if self.now > self.alive_at + lease {
                return Some(
                    "the lease was not renewed, because the application's runtime does not respond. Look for code \
                     that blocks it"
                        .to_owned(),
                );
            }
        }
        if let Some(error) = &self.publisher.error {
            return Some(format!("this node's claim could not be stored, so shards cannot move: {error}"));
        }
        if let Some((live, stable)) = self.find_minority().filter(|_| self.minority) {
            let effect = if self.config.stop_in_minority { ", so it runs no shards" } else { "" };
            let ring = &self.config.ring;
            return Some(format!(
                "this node sees only {live} of {stable} participants{effect}. Check its network, or start the missing \
                 instances. If they have stopped for good, run `annulus ring forget {ring} --unhealthy --force`"
            ));
        }
        if self.stage == Stage::Waiting
            && self.config.weight.is_some()
            && self.now >= self.began + self.config.handoff_timeout
        {
            return self.conflict.clone().or_else(|| {
                Some(
                    "this node takes no shards, because it has not joined: no seed has responded, its store is \
                     unreachable, peers know its name under another address, or its instance is not ACTIVE"
                        .to_owned(),
                )
            });
        }
        if let Some(problem) =
            self.ports.problem.clone().or_else(|| self.load_problem()).or_else(|| self.store_problem())
        {
            return Some(problem);
        }
        let is_overdue = |slot: &Slot| self.now >= slot.served_at + self.config.handoff_timeout;
        if let Some(shard) = self.slots.iter().position(is_overdue).filter(|_| self.stage == Stage::Active) {
            return Some(format!(
                "shard {shard} has not been served for longer than the handoff timeout. Either it does not finish \
                 loading or keeps failing (see the log), no instance accepts shards, or an unreachable instance holds \
                 its lease"
            ));
        }
        self.conflict.clone().or_else(|| {
            let error = self.leases.as_ref()?.sweep_error()?;
            Some(format!(
                "old sessions cannot be removed from the lease store: {error}. Allow this node to list and delete keys"
            ))
        })
    }

    fn shard_statuses(&self) -> Vec<ShardStatus> {
        let is_balanced = self.participant_without_balancing().is_none();
        let status = |(shard, slot): (u32, &Slot)| {
            let owner = self.known_owner(slot);
            let requests_per_minute = self.rate(shard, slot);
            let load = match is_balanced {
                true => slot.load.map(Load::per_minute),
                false => requests_per_minute.filter(|_| !self.is_rate_premature(slot)),
            };
            ShardStatus {
                shard,
                owner: owner.map(|peer| peer.id.to_string()),
                target: slot.target.as_ref().map(|peer| peer.id.to_string()),
                epoch: slot.epoch,
                moves: slot.moves,
                requests_per_minute,
                load: owner.and(load),
                moved_for_load: slot.moved_for_load,
            }
        };
        (0..).zip(&self.slots).map(status).collect()
    }

    /// Returns the status. The caller fills in the ring's name and the number of waiting requests.
    #[must_use]
    pub fn status(&self) -> ShardingStatus {
        let shards = self.shard_statuses();
        let mut by_owner = BTreeMap::<Option<&str>, Vec<&ShardStatus>>::new();
        for shard in &shards {
            by_owner.entry(shard.owner.as_deref()).or_default().push(shard);
        }
        let instance = |peer: &Peer, weight, live| {
            let owned = by_owner.get(&Some(&*peer.id)).map_or(&[][..], Vec::as_slice);
            InstanceShards {
                id: peer.id.to_string(),
                addr: peer.addr.to_string(),
                weight,
                live,
                shards: owned.len(),
                load: owned.iter().try_fold(0, |sum: u64, shard| Some(sum.saturating_add(shard.load?))),
            }
        };
        let own = self.config.weight.map(|_| &self.config.own);
        let others = self.participants.members.values().filter(|member| own.is_none_or(|own| own.id != member.peer.id));
        let mut instances: Vec<_> = others
            .filter(|member| !member.claim.left)
            .map(|member| instance(&member.peer, member.claim.weight, member.live))
            .chain(own.map(|own| instance(own, self.weight(), self.takes_part())))
            .collect();
        instances.cold_sort_by(|a, b| a.id.cmp(&b.id));
        let summary = self.summary();
        ShardingStatus {
            name: self.config.name.clone(),
            leases: self.leases.is_some() || self.participants.live().any(|member| member.claim.leases),
            lease_stores: self.lease_status(),
            draining: self.draining || self.participants.ring.read_only,
            minority: self.minority,
            problem: summary.refusal.or(summary.problem).or(summary.stuck),
            counters: self.counters,
            instances,
            shards,
            balancing: self.balancing_status(),
            ..ShardingStatus::default()
        }
    }
}
