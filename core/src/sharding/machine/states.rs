//! Keeps the state that a run has handed over until the shard's next run has it.
//!
//! The next owner fetches the state. Sending it to the planned successor would lose it whenever the placement changes
//! during the move.
//!
//! A state is outdated once a later run has served without it. A run that has begun to read a state serves only after
//! confirming it, or after waiting for a handoff timeout. If that run ends within a handoff timeout of the handover, an
//! unconfirmed state is therefore still current, and the run after it may have it.
//!
//! Without leases, a run that seems to have ended can still be alive behind a partition, so two runs can have copies.
//! Only the first to confirm its copy may use it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::{ShardMachine, Stage, StopReason};
use crate::payload::from_payload;
use crate::sharding::frame::Verb;
use crate::sharding::transfer::{CHUNK, FIRST_CHUNK, Manifest, Position, Query, WINDOW};

const NO_STATE: &str = "the previous run left no state";

/// An encoded state, or the reason why it is lost. No bytes mean that the run handed nothing over.
pub type State = Result<Bytes, String>;

#[derive(Debug, Default)]
pub(super) struct States {
    pub(super) offers: BTreeMap<u32, Offer>,
    count: u64,
    /// The id of each shard's latest state that one run has taken while another may have a copy.
    awarded: BTreeMap<u32, u64>,
    /// The shards whose new owner has yet to report whether it decoded the state, and the time at which it arrived.
    unreported: BTreeMap<u32, Duration>,
}

/// A state that waits for the next run of its shard.
#[derive(Debug)]
pub(super) struct Offer {
    pub(super) id: u64,
    state: State,
    /// The epoch of the run that left the state, or 0 without leases.
    run_epoch: u64,
    /// The epoch of the latest run that is known not to have changed the state.
    epoch: u64,
    pub(super) since: Duration,
    /// The planned successor.
    pub(super) to: Option<Arc<str>>,
    /// Whether the run stopped with `Shutdown`, and so knew that no other run might follow.
    is_shut_down: bool,
    /// Whether a peer may have received the state.
    pub(super) was_requested: bool,
    /// Whether several peers may have received it.
    is_contested: bool,
    /// The number of bytes that are known to have arrived.
    delivered: usize,
    /// The latest query that was accepted.
    query: Option<Query>,
    /// The peers that have claimed the shard since, and when the latest of them did.
    claimants: BTreeSet<Arc<str>>,
    claimed_at: Option<Duration>,
    /// The peers that wait for this state before they serve.
    readers: BTreeSet<String>,
}

impl Offer {
    fn size(&self) -> usize {
        self.state.as_ref().map_or(0, Bytes::len)
    }

    /// Returns `true` if the application expects another run to get this state, and none can have received it.
    pub(super) fn needs_run(&self) -> bool {
        self.size() > 0 && !self.is_shut_down && !self.was_requested
    }

    pub(super) fn in_transit(&self) -> usize {
        self.size() - self.delivered
    }

    /// Returns `true` unless another run may have served between this state's run and that of the query.
    fn is_current(&self, own: &str, query: &Query) -> bool {
        let follows = query.previous.as_ref().is_some_and(|id| id == own || self.readers.contains(id));
        // The reader may have missed this node's claim.
        let has_no_rival = self.claimants.iter().all(|id| **id == *query.reader || self.readers.contains(&**id));
        if !query.is_takeover {
            return follows || has_no_rival;
        }

        // A reader that was cut off may take itself for the last owner. The epochs then show which run came before it.
        let is_next_run = self.run_epoch > 0 && query.epoch == self.run_epoch.saturating_add(1);
        (follows && query.epoch <= self.epoch.saturating_add(1)) || (is_next_run && has_no_rival)
    }

    /// Removes the traces of a peer whose run has ended without using this state.
    pub(super) fn forget_reader(&mut self, now: Duration, id: &str) {
        if self.query.take_if(|query| query.reader == id).is_some() {
            self.was_requested = self.is_contested;
        }
        self.readers.remove(id);
        self.claimants.remove(id);
        self.claimed_at = (!self.claimants.is_empty()).then_some(now);
    }

    /// Records that the run of the latest query waits for this state.
    fn add_reader(&mut self) {
        if let Some(query) = &self.query {
            self.readers.insert(query.reader.clone());
            self.epoch = self.epoch.max(query.epoch);
        }
    }
}

impl ShardMachine {
    /// Keeps the state that a shard's run has received, in case its load fails. Call [`ShardMachine::forget_state`]
    /// before the run serves.
    pub fn keep_state(&mut self, now: Duration, shard: u32, state: State) {
        self.add_offer(now, shard, state, None);
    }

    /// Offers the state of a stopping run to the next run. Call it before [`Input::Stopped`](super::Input::Stopped).
    pub fn offer_state(&mut self, now: Duration, shard: u32, state: State, reason: &StopReason) {
        self.pace.record_size(state.as_ref().map_or(0, Bytes::len));
        self.add_offer(now, shard, state, Some(reason));
    }

    fn add_offer(&mut self, now: Duration, shard: u32, state: State, reason: Option<&StopReason>) {
        let Some(run) = self.slots.get(shard as usize).and_then(|slot| slot.run.as_ref()) else { return };
        let to = match reason {
            Some(StopReason::Handoff(peer)) if peer.id != self.config.own.id => Some(peer.id.clone()),
            _ => None,
        };
        self.states.count += 1;
        let offer = Offer {
            id: self.config.incarnation.wrapping_add(self.states.count),
            state,
            run_epoch: run.held.epoch,
            epoch: run.held.epoch,
            since: now,
            to,
            is_shut_down: reason == Some(&StopReason::Shutdown),
            was_requested: false,
            is_contested: false,
            delivered: 0,
            query: None,
            claimants: BTreeSet::new(),
            claimed_at: None,
            readers: BTreeSet::new(),
        };
        self.states.offers.insert(shard, offer);
    }

    /// Returns the state that this node has kept, if it is current for its own run. No peer can then confirm it.
    pub(in crate::sharding) fn kept_state(&mut self, shard: u32, query: &Query) -> Option<State> {
        let offer = self.states.offers.get(&shard).filter(|offer| offer.is_current(&self.config.own.id, query))?;
        if offer.was_requested {
            self.states.awarded.insert(shard, offer.id);
        }
        Some(offer.state.clone())
    }

    /// Frees a state that a run has taken over.
    pub fn forget_state(&mut self, shard: u32) {
        self.states.offers.remove(&shard);
    }

    /// Frees a state that no run will get, and records the loss.
    pub(super) fn discard_state(&mut self, shard: u32, cause: &str) {
        if self.states.offers.remove(&shard).is_some_and(|offer| offer.size() > 0) {
            self.record_loss(shard, cause);
        }
    }

    /// Responds to a peer's request about a state.
    ///
    /// # Errors
    /// Returns the reason if the request is malformed or unknown, or if this node has no current state for it.
    pub fn serve_state(&mut self, now: Duration, verb: Verb, shard: u32, payload: &[u8]) -> Result<Bytes, String> {
        match verb {
            Verb::OPEN_STATE => return self.open_state(now, shard, from_payload(payload)?),
            Verb::READ_STATE => return self.read_state(now, shard, from_payload(payload)?),
            Verb::CONFIRM_STATE => {
                let id = from_payload(payload)?;
                self.confirm_state(now, shard, id)?;
                self.loans.end(id);
            }
            Verb::CONFIRM_LOAN => self.confirm_loan(now, shard, from_payload(payload)?)?,
            Verb::REPORT_STATE => {
                let failure: Option<String> = from_payload(payload)?;
                self.states.unreported.remove(&shard);
                if let Some(cause) = failure.filter(|_| shard < self.config.shards) {
                    self.record_loss(shard, &cause);
                }
            }
            _ => return Err("this kind of request is unknown".to_owned()),
        }
        Ok(Bytes::new())
    }

    fn open_state(&mut self, now: Duration, shard: u32, query: Query) -> Result<Bytes, String> {
        let offer = self.states.offers.get_mut(&shard);
        let offer = offer.filter(|offer| offer.is_current(&self.config.own.id, &query)).ok_or(NO_STATE)?;
        let manifest = Manifest {
            id: offer.id,
            size: offer.size(),
            lost: offer.state.clone().err(),
            wants_report: self.losses.is_departing() && offer.size() > 0,
        };
        offer.is_contested |=
            offer.was_requested && offer.query.as_ref().is_none_or(|last| last.reader != query.reader);
        offer.was_requested = true;
        offer.delivered = 0;
        // Only participants become readers, which bounds their number.
        offer.query = self.participants.members.contains_key(&*query.reader).then_some(query);
        if offer.query.as_ref().is_some_and(|query| query.waits) {
            offer.add_reader();
        }
        manifest.encode(&self.chunk(now, shard, 0, FIRST_CHUNK)?).map(Bytes::from)
    }

    fn read_state(&mut self, now: Duration, shard: u32, position: Position) -> Result<Bytes, String> {
        let offer = self.states.offers.get_mut(&shard).filter(|offer| offer.id == position.id);
        offer.ok_or("the previous owner no longer has the state")?.add_reader();
        self.chunk(now, shard, position.offset, CHUNK)
    }

    /// Returns up to `length` bytes of a state, and records the progress.
    fn chunk(&mut self, now: Duration, shard: u32, offset: usize, length: usize) -> Result<Bytes, String> {
        let offer = self.states.offers.get_mut(&shard).ok_or(NO_STATE)?;
        let rest = offer.size().checked_sub(offset).ok_or("the offset lies beyond the state")?;
        let end = offset + rest.min(length);

        // A request shows that all bytes before the reader's window have arrived.
        let arrived = end.saturating_sub(offer.delivered + WINDOW * CHUNK);
        offer.delivered += arrived;
        self.pace.record_delivery(now, arrived);
        if let Some(query) = &offer.query {
            self.partners.record_read(now, &query.reader);
        }
        Ok(offer.state.clone().unwrap_or_default().slice(offset..end))
    }

    /// Awards a state to the run that has fetched it. Returns the offer, unless the request is a repetition.
    pub(super) fn confirm_state(&mut self, now: Duration, shard: u32, id: u64) -> Result<Option<Offer>, String> {
        if self.states.awarded.get(&shard) == Some(&id) {
            return Err("another run has taken the state".to_owned());
        }
        let Some(offer) = self.states.offers.get(&shard).filter(|offer| offer.id == id) else { return Ok(None) };
        if offer.is_contested {
            self.states.awarded.insert(shard, id);
        }
        if self.losses.is_departing() && offer.size() > 0 {
            self.states.unreported.insert(shard, now);
        }
        Ok(self.states.offers.remove(&shard).inspect(|offer| self.pace.record_delivery(now, offer.in_transit())))
    }

    /// Discards the states that their shards' new owners no longer wait for, and all states once the node has left.
    pub(super) fn expire_states(&mut self, now: Duration) {
        // A stop of all instances ends the table as planned.
        let mut peers = self.participants.members.values().filter(|member| member.peer.id != self.config.own.id);
        if self.stage == Stage::Left && peers.all(|peer| peer.claim.left || peer.claim.notes.leaving) {
            self.states.offers.retain(|_, offer| !offer.is_shut_down);
        }

        let timeout = self.config.handoff_timeout;
        let mut expired = Vec::new();
        for (&shard, offer) in &mut self.states.offers {
            let slot = &self.slots[shard as usize];
            if slot.is_held() || (self.stage != Stage::Left && self.loans.is_borrowed(shard, &self.participants)) {
                continue;
            }
            if now >= offer.since + timeout {
                // A reader may have given up by now, and served without the state.
                offer.readers.clear();
            }

            let holder = slot.holder.as_ref().and_then(|holder| self.participants.members.get(&holder.id));
            if holder.is_some_and(|holder| offer.claimants.insert(holder.peer.id.clone())) {
                offer.claimed_at = Some(now);
            }

            let read_at = offer.query.as_ref().and_then(|query| self.partners.read_at(&query.reader));
            let cause = if self.stage == Stage::Left && self.leave_overdue {
                "the leave reached handoff_timeout before the next owner had the state"
            } else if self.stage == Stage::Left && !offer.claimants.is_empty() {
                "the next owner started without the state"
            } else if self.stage == Stage::Left {
                "no other instance was available to take the state"
            } else if holder.is_some_and(|holder| holder.claim.message_port().is_none()) {
                "the next owner has no message port, so it cannot fetch the state"
            } else if read_at.or(offer.claimed_at).is_some_and(|at| now >= at + timeout) {
                "the next owner did not fetch the state in time"
            } else {
                continue;
            };
            expired.push((shard, cause));
        }

        for (shard, cause) in expired {
            self.discard_state(shard, cause);
        }
    }

    /// Returns `true` if another run is expected to take one of this node's states.
    pub(super) fn has_undelivered_state(&self) -> bool {
        self.states.offers.iter().any(|(shard, offer)| {
            let slot = &self.slots[*shard as usize];
            slot.holder.is_some()
                || slot.target.is_some()
                || self.reclaims.is_due(*shard)
                || (offer.size() > 0 && self.expects_successor())
        })
    }

    /// Returns `true` if a leave should wait to learn whether its states were decoded.
    pub(super) fn awaits_reports(&self, now: Duration) -> bool {
        self.states.unreported.values().any(|at| now < *at + self.config.handoff_timeout / 10)
    }
}
