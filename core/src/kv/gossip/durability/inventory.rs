//! Detects that a stop of all nodes has lost the application's values.
//!
//! A node saves a [`Record`] of the scopes in which it holds keys. Its next process looks in each of them for a key or
//! a delete from before its own start. Later keys prove nothing, because applications write defaults when they start.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::clock::Now;
use crate::cold::CollectMap as _;
use crate::kv::codec::Scope;
use crate::kv::gossip::state::doubts::{Cause, Copies, Doubt};
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::gossip::state::{Contents, State};

/// How long keys must be missing to count as lost. A node that has just met a peer may resume catching up.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// How long a node waits for the peers of its previous run. If it has no seeds, they must find it first.
const PEER_WAIT: Duration = Duration::from_secs(60);

/// The age at which the time in an unchanged record is renewed, in milliseconds.
const RENEWAL_MILLIS: i64 = 3_600_000;

/// The age that the record on a working disk can reach, in seconds.
const RECORD_AGE_SECS: i64 = 15;

/// Maximum number of disks that a holding names.
const MAX_DISKS: usize = 16;

/// The state that a node saves for its next process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    had_peers: bool,
    prefixes: BTreeMap<String, Holding>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Holding {
    /// A time at which the scope had keys, or at which a process started without them.
    unix_millis: i64,
    /// Stored data of format 5 records a loss here.
    lost: bool,
    copies: Option<Copies>,
}

/// See the [module](self).
#[derive(Debug)]
pub struct Inventory {
    contents: Contents,
    node: String,
    record: Record,
    started: Now,
    removal_window: Duration,
    /// The scopes of earlier processes whose keys have not been found, with the time since which they are missing.
    unfound: BTreeMap<String, Option<Instant>>,
}

impl Inventory {
    /// Creates the inventory of a process of `node` from the record of the one before.
    #[must_use]
    pub fn new(contents: Contents, node: String, started: Now, removal_window: Duration, record: Record) -> Self {
        let held = record.prefixes.iter().map(|(name, holding)| (name.clone(), holding.copies.clone()));
        contents.lock().doubts.held_before = held.collect_map();
        let unfound = record.prefixes.keys().map(|name| (name.clone(), None)).collect_map();
        Self { contents, node, record, started, removal_window, unfound }
    }

    /// Compares the record with the store, for the scopes that have caught up. Call it about once a second.
    pub fn check(&mut self, now: Now, caught_up: &[Scope], has_peers: bool) {
        let awaits_peers = self.record.had_peers && !has_peers && now.mono < self.started.mono + PEER_WAIT;
        let contents = self.contents.clone();
        for scope in caught_up {
            let mut state = contents.lock();
            if self.is_accounted_for(now, &state, scope) {
                self.update(now, &state, scope);
            } else if !awaits_peers {
                self.mark_missing(now, &mut state, scope);
            }
        }
        self.record.had_peers = (has_peers || awaits_peers) && !self.record.prefixes.is_empty();
    }

    /// Returns the record to save. Save the doubts first, because it no longer lists the scopes that were lost.
    #[must_use]
    pub const fn record(&self) -> &Record {
        &self.record
    }

    /// Returns `true` if the earlier keys of the scope are neither found nor reported as lost yet.
    #[must_use]
    pub fn is_looking_for(&self, scope: &Scope) -> bool {
        self.unfound.contains_key(&scope.name)
    }

    /// Forgets all scopes, because another store keeps the values.
    pub fn clear(&mut self) {
        self.record = Record::default();
        self.unfound.clear();
    }

    fn is_accounted_for(&self, now: Now, state: &State, scope: &Scope) -> bool {
        let unfound = self.record.prefixes.get(&scope.name).filter(|_| self.is_looking_for(scope));
        let Some(holding) = unfound else { return true };
        if holding.lost {
            return false;
        }

        // Once deletes may have expired, only a member that has run ever since shows that there was no full stop.
        let absence = now.unix.saturating_sub(Duration::from_millis(holding.unix_millis.unsigned_abs()));
        let keeps_deletes = absence < self.removal_window && state.fleet.allows_window(true);
        if !keeps_deletes && state.fleet.has_peer_from_before(holding.unix_millis / 1000) {
            return true;
        }

        // If no member was durable, the keys on a disk are from an earlier time.
        let run = state.doubts.runs.get(&scope.name).filter(|run| run.has_loaded);
        if holding.copies.as_ref().zip(run).is_some_and(|(copies, run)| copies.disks.is_empty() && copies.run != run.id)
        {
            return false;
        }

        // A client may have deleted the keys since this process started.
        let is_evidence = |key: Liveness| key.millis < self.boundary(holding) || key.deleted || key.cutoff > 0;
        state.entries.in_scope(scope, "").any(|(_, slot)| is_evidence(slot.liveness()))
    }

    /// Returns the time before which a key is from an earlier process, even if the clock has been set back.
    fn boundary(&self, holding: &Holding) -> i64 {
        holding.unix_millis.saturating_add(1).max(self.started.unix_millis())
    }

    fn mark_missing(&mut self, now: Now, state: &mut State, scope: &Scope) {
        let since = *self.unfound.entry(scope.name.clone()).or_default().get_or_insert(now.mono);
        if now.mono >= since + SETTLE_TIME
            && let Some(holding) = self.record.prefixes.remove(&scope.name)
        {
            self.unfound.remove(&scope.name);
            let doubt = Doubt::new(Cause::Lost, self.boundary(&holding), &self.node);
            state.doubts.raise(Doubt { prefix: Some(scope.name.clone()), copies: holding.copies, ..doubt });
        }
    }

    fn update(&mut self, now: Now, state: &State, scope: &Scope) {
        let is_inherited = self.unfound.remove(&scope.name).is_some();
        let earlier = self.record.prefixes.remove(&scope.name).filter(|_| !is_inherited);
        let mut keys = state.entries.live_under(&scope.name);
        let Some((_, first)) = keys.find(|(key, slot)| scope.contains(key, &slot.route().id)) else { return };

        let holding = |unix_millis| Holding { unix_millis, lost: false, copies: copies(state, scope, unix_millis) };
        let recent = earlier.filter(|earlier| earlier.unix_millis > now.unix_millis() - RENEWAL_MILLIS);
        let unchanged = recent.filter(|earlier| *earlier == holding(earlier.unix_millis));
        let current = unchanged.unwrap_or_else(|| holding(now.unix_millis().max(first.liveness().millis)));
        self.record.prefixes.insert(scope.name.clone(), current);
    }
}

/// Describes the current copies of a scope, for a holding with this time.
fn copies(state: &State, scope: &Scope, unix_millis: i64) -> Option<Copies> {
    let run = state.doubts.runs.get(&scope.name)?;
    Some(Copies {
        run: run.id,
        disks: state.fleet.current.durable_holders.iter().copied().take(MAX_DISKS).collect(),
        since: unix_millis / 1000 - RECORD_AGE_SECS,
        was_connected: run.has_peers && !run.lacks_members,
    })
}
