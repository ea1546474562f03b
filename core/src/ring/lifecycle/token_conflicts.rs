//! Detects tokens that other instances also claim, because of a copied tokens file or a network partition.
//!
//! Readers assign a contested token to one claimant, so an instance can appear healthy while owning nothing. A joining
//! instance yields to any live one. Between two serving instances, the one that loses the token
//! ([`super::super::tokens`]) generates a replacement, so they cannot both keep regenerating. An instance does not
//! yield to dead ones or to its predecessor at the same address, so that a restart under a new name keeps its tokens.
//!
//! A recent heartbeat may be the last one of a crashed predecessor at another address. Before it gives up saved tokens,
//! an instance therefore waits for their holder's next heartbeat.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::LifecycleConfig;
use crate::clock::Now;
use crate::ring::desc::{Desc, Instance, InstanceState};
use crate::ring::merge::future_timestamps::MAX_CLOCK_SKEW;
use crate::ring::tokens::{TokenGenerator, spread_tokens};
use crate::shared_map::Change;

/// Maximum number of claimant ids recorded.
const MAX_LISTED_IDS: usize = 8;

/// The timestamps of some instances' heartbeats, by id.
pub type Heartbeats = BTreeMap<Arc<str>, i64>;

/// The other instances that held the saved tokens when this one first tried to register.
#[derive(Clone, Debug)]
pub(super) struct Holders {
    /// Their heartbeats at that time. An instance that has written none since counts as dead.
    pub(super) heartbeats: Heartbeats,
    /// The end of the wait for their next ones.
    pub(super) until: Instant,
}

impl Holders {
    /// Ends the wait if all of them have written again.
    pub(super) fn observed(&mut self, desc: &Desc, now: Instant) {
        let has_written =
            |(id, last): (&Arc<str>, &i64)| desc.instances.get(id).is_some_and(|one| one.timestamp > *last);
        if self.heartbeats.iter().all(has_written) {
            self.until = self.until.min(now);
        }
    }
}

/// Decides which other instances are running.
#[derive(Clone, Copy)]
pub(super) struct Liveness<'a> {
    pub(super) heartbeat_timeout: Duration,
    /// See [`Holders::heartbeats`].
    pub(super) holders: Option<&'a Heartbeats>,
    pub(super) now: Now,
}

impl Liveness<'_> {
    fn is_running(self, id: &str, entry: &Instance, own: &Instance) -> bool {
        let is_silent = self.holders.is_some_and(|holders| holders.get(id) == Some(&entry.timestamp));
        Claims::alive(entry, self.heartbeat_timeout, self.now)
            && !is_silent
            && !precedes(entry, own, self.heartbeat_timeout)
    }
}

/// The instances to yield contested tokens to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Yield {
    /// Every live instance that is not LEAVING.
    ToAll,
    /// Only live instances to which readers assign the token.
    ToOwners,
}

/// Local tokens that a group of other instances also claims.
#[derive(Debug, Default)]
pub(super) struct Claim {
    pub(super) tokens: BTreeSet<u32>,
    /// The ids of some of those instances.
    pub(super) by: Vec<Arc<str>>,
}

impl Claim {
    fn add(&mut self, id: &Arc<str>, tokens: &[u32]) {
        self.tokens.extend(tokens);
        if self.by.len() < MAX_LISTED_IDS {
            self.by.push(id.clone());
        }
    }
}

/// Other instances' claims on the local tokens.
#[derive(Debug, Default)]
pub(super) struct Claims {
    all: Claim,
    living: Claim,
    live_owners: Claim,
    /// Tokens that readers assign to other instances, including dead ones.
    pub(super) by_owners: Claim,
}

impl Claims {
    /// Computes the claims of all other instances in the ring. `own` is the local entry.
    pub(super) fn of(desc: &Desc, id: &str, own: &Instance, liveness: Liveness<'_>) -> Self {
        Self::among(desc.live(), id, own, liveness)
    }

    /// Computes the claims of `entries`, which must include every instance that shares a token with `own`.
    fn among<'a>(
        entries: impl Iterator<Item = (&'a Arc<str>, &'a Instance)>,
        id: &str,
        own: &Instance,
        liveness: Liveness<'_>,
    ) -> Self {
        let mut claims = Self::default();
        let leaving = own.state == InstanceState::Leaving;
        for (other, entry) in entries.filter(|(other, _)| ***other != *id) {
            let shared = shared(&own.tokens, &entry.tokens);
            if shared.is_empty() {
                continue;
            }
            let stays = entry.state != InstanceState::Leaving;
            let by_owners = (!stays, &**other) < (leaving, id);
            let living = stays && liveness.is_running(other, entry, own);
            claims.all.add(other, &shared);
            if by_owners {
                claims.by_owners.add(other, &shared);
            }
            if living {
                claims.living.add(other, &shared);
            }
            if living && by_owners {
                claims.live_owners.add(other, &shared);
            }
        }
        claims
    }

    /// Returns the claims of the live instances to yield to.
    pub(super) fn to_living(&self, to: Yield) -> &Claim {
        match to {
            Yield::ToAll => &self.living,
            Yield::ToOwners => &self.live_owners,
        }
    }

    /// Returns `true` if the entry's heartbeat is recent. A timestamp far in the future does not count.
    pub(super) fn alive(entry: &Instance, heartbeat_timeout: Duration, now: Now) -> bool {
        let secs = |duration: Duration| i64::try_from(duration.as_secs()).unwrap_or(i64::MAX);
        let age = now.unix_secs().saturating_sub(entry.timestamp);
        !entry.state.is_left() && (-secs(MAX_CLOCK_SKEW)..=secs(heartbeat_timeout)).contains(&age)
    }
}

/// Tracks which instances share tokens with this one, so that tokens are compared only when they change.
#[derive(Debug, Default)]
pub(super) struct ConflictTracker {
    /// The local tokens and the ring at the last check.
    tokens: Arc<[u32]>,
    seen: Desc,
    ids: BTreeSet<Arc<str>>,
}

impl ConflictTracker {
    /// Returns other instances' claims on the local tokens in this ring.
    pub(super) fn claims(&mut self, desc: &Desc, id: &str, own: &Instance, liveness: Liveness<'_>) -> Claims {
        if *self.tokens != *own.tokens {
            *self = Self { tokens: own.tokens.clone(), ..Self::default() };
        }
        let seen = std::mem::replace(&mut self.seen, desc.clone());
        for Change { key: other, before, after } in desc.changes_since(&seen) {
            let same = before.zip(after).is_some_and(|(before, after)| before.same_tokens(after));
            if !same && after.is_some_and(|entry| !shared(&own.tokens, &entry.tokens).is_empty()) {
                self.ids.insert(other.clone());
            } else if !same {
                self.ids.remove(other);
            }
        }
        let entries = self.ids.iter().filter_map(|other| Some((other, desc.instances.get(&**other)?)));
        Claims::among(entries.filter(|(_, entry)| !entry.state.is_left()), id, own, liveness)
    }
}

/// Tracks the spread-minimizing tokens that this instance lacks. The tokens are determined by the instance's number, so
/// it cannot generate replacements while another instance holds them.
#[derive(Debug, Default)]
pub(super) struct MissingTokens {
    /// An entry with all of the instance's tokens, cached because they are slow to compute.
    complete: Option<Instance>,
    holders: ConflictTracker,
}

impl MissingTokens {
    /// Returns whether any missing token is unclaimed, and the ids of some instances that hold missing tokens.
    pub(super) fn check(
        &mut self,
        desc: &Desc,
        own: &Instance,
        config: &LifecycleConfig,
        now: Now,
    ) -> (bool, Vec<Arc<str>>) {
        let TokenGenerator::Spread { instance, zone } = config.generator else { return (false, Vec::new()) };
        if own.tokens.len() >= config.num_tokens {
            return (false, Vec::new());
        }
        let complete = self
            .complete
            .get_or_insert_with(|| Instance { tokens: spread_tokens(instance, zone).into(), ..Instance::default() });
        let liveness = Liveness { heartbeat_timeout: config.heartbeat_timeout, holders: None, now };
        let held = self.holders.claims(desc, &config.id, complete, liveness).all;
        let is_free = |token: &u32| !held.tokens.contains(token) && own.tokens.binary_search(token).is_err();
        (complete.tokens.iter().any(is_free), held.by)
    }
}

/// Returns `true` if `entry` belongs to the process that had the address of `own` before it.
///
/// Two running instances can advertise one address by mistake, so an entry whose heartbeats continue is no predecessor.
/// The margin covers timestamps that were ahead of the clock.
fn precedes(entry: &Instance, own: &Instance, margin: Duration) -> bool {
    let continued_secs = u64::try_from(entry.timestamp.saturating_sub(own.registered_timestamp)).unwrap_or(0);
    entry.addr == own.addr && continued_secs <= margin.as_secs()
}

/// Returns the intersection of two sorted lists.
fn shared(ours: &[u32], theirs: &[u32]) -> Vec<u32> {
    let mut ours = ours.iter().peekable();
    let mut theirs = theirs.iter().peekable();
    let mut shared = Vec::new();
    while let (Some(a), Some(b)) = (ours.peek(), theirs.peek()) {
        match a.cmp(b) {
            std::cmp::Ordering::Less => drop(ours.next()),
            std::cmp::Ordering::Greater => drop(theirs.next()),
            std::cmp::Ordering::Equal => {
                shared.push(**a);
                ours.next();
                theirs.next();
            }
        }
    }
    shared
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn entry(state: InstanceState, timestamp: i64, tokens: &[u32]) -> Instance {
        Instance { state, timestamp, tokens: tokens.into(), ..Instance::default() }
    }

    #[test]
    fn tokens_yield_only_to_live_non_leaving_instances_and_by_right_to_the_smaller_id() {
        use InstanceState::{Active, Leaving};
        let now = Now { unix: Duration::from_secs(10_000), ..Now::read() };
        let desc = Desc {
            instances: [
                ("a", entry(Active, 9_990, &[1, 10])),
                ("b", entry(Active, 5_000, &[2])),
                ("c", entry(Leaving, 9_990, &[3])),
                ("d", entry(Active, 90_000, &[4])),
                ("z", entry(Active, 10_060, &[5, 6])),
            ]
            .map(|(id, entry)| (id.into(), entry))
            .into(),
            ..Desc::default()
        };
        let own = entry(Active, 10_000, &[1, 2, 3, 4, 5, 7]);
        let liveness = Liveness { heartbeat_timeout: Duration::from_secs(60), holders: None, now };
        let claims = Claims::of(&desc, "me", &own, liveness);
        let all = claims.to_living(Yield::ToAll);
        assert_eq!((all.tokens.iter().copied().collect::<Vec<_>>(), all.by.len()), (vec![1, 5], 2));
        let by_owners = claims.to_living(Yield::ToOwners);
        assert_eq!((by_owners.tokens.iter().copied().collect::<Vec<_>>(), &*by_owners.by[0]), (vec![1], "a"));
        assert_eq!(claims.by_owners.tokens.iter().copied().collect::<Vec<_>>(), [1, 2, 4]);
    }
}
