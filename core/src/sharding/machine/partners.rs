//! Decides how long this node waits for the other side of a handoff.
//!
//! The ring declares a peer dead within seconds, but its states survive a network failure. Such a peer is *missing* for
//! one handoff timeout, unless its message port refuses connections, which shows that its process has ended.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::{Endpoint, ShardMachine};
use crate::sharding::participants::Member;
use crate::sharding::table::Peer;

/// The peers that have a message port and have been live.
#[derive(Debug, Default)]
pub(super) struct Partners(BTreeMap<Arc<str>, Partner>);

#[derive(Debug, Default)]
struct Partner {
    incarnation: u64,
    live_at: Duration,
    /// The number of shards that the peer claims, or `None` while it is not live.
    held: Option<usize>,
    /// Whether the peer's port has refused a connection since the peer was last live.
    is_closed: bool,
    /// When the peer last requested a part of a state.
    read_at: Option<Duration>,
}

impl Partners {
    pub(super) fn record_read(&mut self, now: Duration, id: &str) {
        if let Some(partner) = self.0.get_mut(id) {
            partner.read_at = Some(now);
        }
    }

    pub(super) fn read_at(&self, id: &str) -> Option<Duration> {
        self.0.get(id)?.read_at
    }

    pub(super) fn record_closed(&mut self, incarnation: u64) {
        for partner in self.0.values_mut().filter(|partner| partner.incarnation == incarnation) {
            partner.is_closed = true;
        }
    }
}

impl ShardMachine {
    /// Tracks the peers, and restarts the wait for a peer's shards whenever it releases one or returns.
    pub(super) fn update_partners(&mut self, now: Duration) {
        if self.config.message_port.is_none() {
            return;
        }
        let members = &self.participants.members;
        self.partners.0.retain(|id, partner| {
            let member = members.get(id).filter(|member| member.claim.incarnation == partner.incarnation);
            partner.held = partner.held.filter(|_| member.is_some_and(|member| member.live));
            member.is_some()
        });

        for member in self.participants.live().filter(|member| member.claim.message_port().is_some()) {
            let partner = self.partners.0.entry(member.peer.id.clone()).or_default();
            partner.incarnation = member.claim.incarnation;
            partner.live_at = now;
            partner.is_closed = false;

            let held = member.claim.held.len();
            if partner.held.replace(held).is_none_or(|before| held < before) {
                let awaited = self.slots.iter_mut().filter(|slot| slot.run.is_none());
                for slot in awaited.filter(|slot| slot.holder.as_ref() == Some(&member.peer)) {
                    slot.waiting_since = None;
                }
            }
        }
    }

    fn is_missing(&self, member: &Member) -> bool {
        let may_return =
            |partner: &Partner| !partner.is_closed && self.now < partner.live_at + self.config.handoff_timeout;
        !member.live && !member.claim.left && self.partners.0.get(&member.peer.id).is_some_and(may_return)
    }

    /// Returns `true` if a peer went missing while it was giving its shards away.
    pub(super) fn is_interrupted(&self, member: &Member) -> bool {
        member.claim.weight == 0 && self.is_missing(member)
    }

    /// Returns `true` if a missing peer would accept shards, or a peer that is catching up will once no other does.
    pub(super) fn expects_successor(&self) -> bool {
        self.participants.members.values().any(|member| member.claim.weight > 0 && self.is_missing(member))
            || self.participants.live().any(|member| member.claim.notes.catching_up)
    }

    /// Returns `true` if a shard should not start yet, because its owner's drain was interrupted and may continue.
    pub(super) fn awaits_owner(&self, shard: u32) -> bool {
        let owner =
            self.slots[shard as usize].last.as_ref().and_then(|(peer, _)| self.participants.members.get(&peer.id));
        owner.is_some_and(|owner| {
            self.is_interrupted(owner) && owner.claim.held.binary_search_by_key(&shard, |held| held.shard).is_ok()
        })
    }

    /// Returns the missing peers that this node waits for. Connect to them regularly, and report a refusal with
    /// [`Input::PortClosed`](super::Input::PortClosed).
    #[must_use]
    pub fn awaited_peers(&self) -> Vec<Peer> {
        let missing = self.participants.members.values().filter(|member| self.is_missing(member));
        let awaited = missing.filter(|member| member.claim.weight == 0 || self.losses.is_departing());
        awaited.map(|member| member.peer.clone()).collect()
    }

    /// Returns `true` if the process behind an endpoint has certainly ended or discarded its states.
    #[must_use]
    pub fn has_ended(&self, endpoint: &Endpoint) -> bool {
        let Some(member) = self.participants.members.get(&endpoint.peer.id) else { return true };
        let is_closed = self.partners.0.get(&endpoint.peer.id).is_some_and(|partner| partner.is_closed);
        member.claim.incarnation != endpoint.incarnation || member.claim.left || is_closed
    }
}
