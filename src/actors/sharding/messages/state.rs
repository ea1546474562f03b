//! Carries a shard's state to its next owner.
//!
//! The old owner keeps the state, and the new owner fetches it before it loads the shard. Sending it to the planned
//! successor would lose it whenever the placement changes during the move.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::sharding::frame::{MAX_STATE, Verb, from_payload, to_payload};
use annulus_core::sharding::{Origin, Peer, StopReason};
use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, timeout};

use super::call::RETRY;
use super::link::Outgoing;
use super::{Exchange, Fault, Kind};
use crate::actors::sharding::run::{Run, Ticket};
use crate::actors::sharding::table::Table;

/// Stands for a state that is known to be lost. It is not valid CBOR. No bytes at all mean that there is no state.
const LOST: &[u8] = &[0xff];

/// The intervals at which unclaimed states are checked, before and after the node has left the table.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
const LEAVING_INTERVAL: Duration = Duration::from_millis(20);

/// The reason why a shard's state was not handed over or did not arrive.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StateError {
    /// No previous owner is known, it handed nothing over, or the state was already taken.
    #[error("no state was handed over")]
    Absent,
    /// The shard may have had state, which did not arrive for this reason.
    #[error("the state did not arrive: {0}")]
    Lost(String),
    /// The encoded state has this many bytes, which is more than 16 MiB.
    #[error("the state has {0} bytes, more than the limit of {MAX_STATE}; use more shards, or save it elsewhere")]
    TooLarge(usize),
    /// The state could not be encoded or decoded.
    #[error("the state cannot be encoded or decoded: {0}")]
    Encoding(String),
    /// The table has no message port on this node.
    #[error("the table has no message port; register a handler, or call ShardingBuilder::listen")]
    NoPort,
}

/// The state that one run has received, and the state that it leaves to the next.
pub(crate) struct RunState {
    received: Result<Bytes, StateError>,
    handed_over: Bytes,
}

impl Run {
    pub(crate) fn take_state<T: DeserializeOwned>(&self) -> Result<T, StateError> {
        let slot = self.state.get().ok_or(StateError::NoPort)?;
        let state = std::mem::replace(&mut slot.lock().received, Err(StateError::Absent))?;
        match &*state {
            [] => Err(StateError::Absent),
            LOST => Err(StateError::Lost("an earlier run could not pass it on".to_owned())),
            state => from_payload(state).map_err(StateError::Encoding),
        }
    }

    pub(crate) fn hand_over(&self, state: &impl Serialize) -> Result<(), StateError> {
        let slot = self.state.get().ok_or(StateError::NoPort)?;
        slot.lock().handed_over = Bytes::from_static(LOST);
        let state = to_payload(state).map_err(StateError::Encoding)?;
        if state.len() > MAX_STATE {
            return Err(StateError::TooLarge(state.len()));
        }
        slot.lock().handed_over = state.into();
        Ok(())
    }
}

impl Ticket {
    /// Fetches the previous run's state, if the table has a message port.
    pub(crate) async fn receive_state(&self) {
        let (table, shard) = (&self.table, self.run.shard);
        let Some(exchange) = table.messages.get().filter(|exchange| !exchange.mailboxes.is_empty()) else { return };
        let fetch = Fetch { table, exchange, shard, deadline: Instant::now() + table.handoff_timeout / 4 };
        let received =
            Box::pin(fetch.run(&self.run.origin)).await.map_err(|fault| StateError::Lost(fault.text.into_owned()));
        // If the load fails, the next run needs the state again.
        exchange.states.put(shard, received.clone().unwrap_or(Bytes::from_static(LOST)));
        let _ = self.run.state.set(Mutex::new(RunState { received, handed_over: Bytes::new() }));
    }

    /// Offers the state of a run that has stopped in order, and frees the run's copies.
    pub(crate) fn release_state(&self, clean: bool) {
        let Some((exchange, slot)) = self.table.messages.get().zip(self.run.state.get()) else { return };
        let state = std::mem::replace(
            &mut *slot.lock(),
            RunState { received: Err(StateError::Absent), handed_over: Bytes::new() },
        );
        if clean && self.run.is_held() && matches!(self.run.reason.get(), Some(StopReason::Handoff(_))) {
            exchange.states.put(self.run.shard, state.handed_over);
        }
    }
}

/// The states that wait for the next run of their shard, each with the time since which a peer owns that shard.
#[derive(Default)]
pub(super) struct States(Mutex<BTreeMap<u32, (Bytes, Option<Instant>)>>);

impl States {
    fn put(&self, shard: u32, state: Bytes) {
        self.0.lock().insert(shard, (state, None));
    }

    pub(super) fn get(&self, shard: u32) -> Result<Bytes, Fault> {
        let state = self.0.lock().get(&shard).map(|(state, _)| state.clone());
        state.ok_or(Fault::fixed(Kind::Unsupported, "the previous run left no state"))
    }

    pub(super) fn discard(&self, shard: u32) {
        self.0.lock().remove(&shard);
    }

    /// Discards outdated states. Returns when the node has left the table and no peer will fetch a state any more.
    pub(super) async fn keep(&self, table: &Table) {
        while timeout(SWEEP_INTERVAL, table.wait(|| table.summary.borrow().left)).await.is_err() {
            self.sweep(table, true);
        }
        while self.sweep(table, false) {
            sleep(LEAVING_INTERVAL).await;
        }
    }

    /// Discards the states that their new owners can no longer fetch. Returns `true` if any state remains.
    fn sweep(&self, table: &Table, keep_unclaimed: bool) -> bool {
        let (mut states, owners, now) = (self.0.lock(), table.owners.load(), Instant::now());
        states.retain(|shard, (_, claimed_at)| {
            if let Some(owner) = owners.owner_of_shard(*shard).filter(|owner| owner.id != table.own_id) {
                claimed_at.get_or_insert(now);
                if table.machine.lock().endpoint(&owner.id).is_none() {
                    return false;
                }
            }
            claimed_at.map_or(keep_unclaimed, |since| now < since + table.handoff_timeout / 4)
        });
        !states.is_empty()
    }
}

/// The search for one shard's state. A node that does not have it responds with [`Kind::Unsupported`].
struct Fetch<'a> {
    table: &'a Arc<Table>,
    exchange: &'a Arc<Exchange>,
    shard: u32,
    deadline: Instant,
}

impl Fetch<'_> {
    async fn run(&self, origin: &Origin) -> Result<Bytes, Fault> {
        match origin {
            Origin::Unknown => Ok(self.search().await?.unwrap_or_default()),
            Origin::Released(peer) => match self.insist(peer).await {
                Err(fault) if fault.kind == Kind::Unsupported => self.search().await?.ok_or(fault),
                result => result,
            },
            // A run that failed to load still has the state that it received.
            Origin::Failed(peer) if self.is_live(peer) => self.take(peer).await,
            _ => Err(Fault::fixed(Kind::Unavailable, "the previous owner did not release the shard")),
        }
    }

    /// Queries all peers, because this node may have missed the claim of the last owner.
    async fn search(&self) -> Result<Option<Bytes>, Fault> {
        let peers = self.table.machine.lock().live_peers();
        let attempts: Vec<_> = peers.iter().map(|peer| self.take(peer)).collect();
        let (mut found, mut failed): (Vec<_>, Vec<_>) = join_all(attempts).await.into_iter().partition(Result::is_ok);
        if found.len() > 1 {
            return Err(Fault::fixed(Kind::Unavailable, "several instances had a state for the shard"));
        }
        failed.retain(|result| result.as_ref().is_err_and(|fault| fault.kind != Kind::Unsupported));
        found.pop().or(failed.pop()).transpose()
    }

    /// Like [`Fetch::take`], but retries after network errors.
    async fn insist(&self, peer: &Peer) -> Result<Bytes, Fault> {
        let mut backoff = RETRY;
        loop {
            let result = self.take(peer).await;
            let is_transient = |fault: &Fault| matches!(fault.kind, Kind::Unavailable | Kind::Interrupted | Kind::Full);
            if !result.as_ref().is_err_and(is_transient) || Instant::now() >= self.deadline {
                return result;
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn take(&self, peer: &Peer) -> Result<Bytes, Fault> {
        let Self { table, exchange, shard, deadline } = *self;
        if peer.id == table.own_id {
            return exchange.states.get(shard);
        }
        let request = |verb| Outgoing { verb, shard, deadline, name: "", payload: Vec::new() };
        let state = exchange.request(table, &peer.id, request(Verb::FETCH_STATE)).await?;
        // If this fails, the peer's copy expires.
        let _ = exchange.request(table, &peer.id, request(Verb::DISCARD_STATE)).await;
        Ok(state.into())
    }

    fn is_live(&self, peer: &Peer) -> bool {
        peer.id == self.table.own_id || self.table.machine.lock().live_peers().contains(peer)
    }
}
