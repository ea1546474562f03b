//! Detects that a stop of all nodes has lost the application's values.
//!
//! A node saves a [`Record`] of the scopes in which it holds keys. Its next process looks in each of them for a key or
//! a delete from before its own start. Later keys prove nothing, because applications write defaults when they start.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::clock::Now;
use crate::cold::CollectMap as _;
use crate::kv::codec::{Codec as _, Scope};
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::gossip::state::{Contents, State};

/// How long keys must be missing to count as lost. A node that has just met a peer may resume catching up.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// How long a node waits for the peers of its previous run. If it has no seeds, they must find it first.
const PEER_WAIT: Duration = Duration::from_secs(60);

/// The age at which the time in an unchanged record is renewed, in milliseconds.
const RENEWAL_MILLIS: i64 = 3_600_000;

/// The state that a node saves for its next process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    had_peers: bool,
    prefixes: BTreeMap<String, Holding>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Holding {
    /// A time at which the scope had keys, or at which a process started without them.
    unix_millis: i64,
    lost: bool,
}

/// See the [module](self).
#[derive(Debug)]
pub struct Inventory {
    record: Record,
    started: Now,
    removal_window: Duration,
    /// The scopes of earlier processes whose keys have not been found, with the time since which they are missing.
    unfound: BTreeMap<String, Option<Instant>>,
}

impl Inventory {
    /// Creates the inventory of a process from the record of the one before.
    #[must_use]
    pub fn new(started: Now, removal_window: Duration, record: Record) -> Self {
        let unfound = record.prefixes.keys().map(|name| (name.clone(), None)).collect_map();
        Self { record, started, removal_window, unfound }
    }

    /// Compares the record with the store, for the scopes that have caught up. Call it about once a second.
    pub fn check(&mut self, now: Now, contents: &Contents, caught_up: &[Scope], has_peers: bool) {
        let awaits_peers = self.record.had_peers && !has_peers && now.mono < self.started.mono + PEER_WAIT;
        for scope in caught_up {
            let state = contents.lock();
            if self.is_accounted_for(now, &state, scope) {
                self.update(now, &state, scope);
            } else if !awaits_peers {
                self.mark_missing(now, scope);
            }
        }
        self.record.had_peers = (has_peers || awaits_peers) && !self.record.prefixes.is_empty();
    }

    /// Returns the record to save.
    #[must_use]
    pub const fn record(&self) -> &Record {
        &self.record
    }

    /// Returns the names of the scopes whose keys were lost.
    pub fn lost(&self) -> impl Iterator<Item = &String> {
        self.record.prefixes.iter().filter(|(_, holding)| holding.lost).map(|(name, _)| name)
    }

    /// Stops looking for the keys of earlier processes.
    pub fn accept_loss(&mut self) {
        let unfound = std::mem::take(&mut self.unfound);
        self.record.prefixes.retain(|name, _| !unfound.contains_key(name));
    }

    /// Forgets all scopes, because another store keeps the values.
    pub fn clear(&mut self) {
        self.record = Record::default();
        self.unfound.clear();
    }

    fn is_accounted_for(&self, now: Now, state: &State, scope: &Scope) -> bool {
        let unfound = self.record.prefixes.get(&scope.name).filter(|_| self.unfound.contains_key(&scope.name));
        let Some(holding) = unfound else { return true };

        // Once deletes may have expired, only a member that has run ever since shows that there was no full stop.
        let absence = now.unix.saturating_sub(Duration::from_millis(holding.unix_millis.unsigned_abs()));
        let keeps_deletes = absence < self.removal_window && state.fleet.allows_window(true);
        if !holding.lost && !keeps_deletes && state.fleet.has_peer_from_before(holding.unix_millis / 1000) {
            return true;
        }

        let is_evidence = |key: Liveness| match holding.lost {
            true => key.millis < holding.unix_millis,
            // A client may have deleted the keys since this process started.
            false => key.millis < self.boundary(*holding) || key.deleted || key.cutoff > 0,
        };
        state.in_scope(scope, "").any(|(_, stored)| is_evidence(stored.liveness))
    }

    /// Returns the time before which a key is from an earlier process, even if the clock has been set back.
    fn boundary(&self, holding: Holding) -> i64 {
        holding.unix_millis.saturating_add(1).max(self.started.unix_millis())
    }

    fn mark_missing(&mut self, now: Now, scope: &Scope) {
        let since = *self.unfound.entry(scope.name.clone()).or_default().get_or_insert(now.mono);
        if let Some(holding) = self.record.prefixes.get(&scope.name).filter(|holding| !holding.lost)
            && now.mono >= since + SETTLE_TIME
        {
            let lost = Holding { unix_millis: self.boundary(*holding), lost: true };
            self.record.prefixes.insert(scope.name.clone(), lost);
        }
    }

    fn update(&mut self, now: Now, state: &State, scope: &Scope) {
        let is_inherited = self.unfound.remove(&scope.name).is_some();
        let earlier = self.record.prefixes.remove(&scope.name).filter(|_| !is_inherited);
        let mut keys = state.entries.live_under(&scope.name);
        let Some((_, first)) = keys.find(|(key, stored)| scope.contains(key, stored.codec.id())) else { return };

        let recent = earlier.filter(|holding| holding.unix_millis > now.unix_millis() - RENEWAL_MILLIS);
        let renewed = Holding { unix_millis: now.unix_millis().max(first.liveness.millis), lost: false };
        self.record.prefixes.insert(scope.name.clone(), recent.unwrap_or(renewed));
    }
}
