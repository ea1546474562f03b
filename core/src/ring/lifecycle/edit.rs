//! An instance's changes to the ring, as plain data that is applied inside a compare-and-swap.
//!
//! A compare-and-swap may run its callback several times and on another task. An [`Edit`] therefore carries all its
//! inputs, including the random seed, and is deterministic. It changes only the instance's own entry, except when it
//! removes dead instances.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;

use super::auto_forget::{DeferredRemovals, Forget};
use super::token_conflicts::{Claims, Heartbeats, Liveness, Yield};
use crate::clock::Now;
use crate::ring::desc::{Desc, Instance, InstanceState};
use crate::ring::merge::future_timestamps::{Horizon, MAX_CLOCK_SKEW};
use crate::ring::name::{NAME_FEATURE, RingName, StoredName};
use crate::ring::tokens::{TokenGenerator, derived_tokens, taken_tokens};

/// A change of one instance's entry.
#[derive(Clone, Debug, PartialEq)]
pub struct Edit {
    /// The instance's id.
    pub id: Arc<str>,
    /// The ring's key in the store.
    pub key: Arc<str>,
    /// The ring's name, if other rings may have its key by accident.
    pub name: Option<RingName>,
    /// The instance's local copy of its entry. The timestamp is the last one written.
    pub entry: Instance,
    /// The operation to perform.
    pub action: Action,
    /// The configured number of tokens.
    pub num_tokens: usize,
    /// How tokens are generated.
    pub generator: TokenGenerator,
    /// Whether the instance must complete a hand-over before serving.
    pub hands_over: bool,
    /// Unix time in seconds that never goes back: the latest wall-clock reading plus the time elapsed since.
    pub passed: i64,
    /// Instances with a heartbeat younger than this are alive.
    pub heartbeat_timeout: Duration,
    /// The heartbeats that an earlier registration has reported in [`Findings::holders`].
    pub holders: Option<Heartbeats>,
    /// The seed for generating tokens.
    pub seed: u64,
}

/// The result of applying an [`Edit`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Outcome {
    /// The ring to write, or `None` when there is nothing to write.
    pub desc: Option<Desc>,
    /// Observations made while applying the edit.
    pub findings: Findings,
}

/// Observations that an [`Edit`] made about the ring.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// An entry with this instance's id and a different address, which the edit overwrites.
    pub foreign: Option<Foreign>,
    /// Tokens that were given up because other instances claim them.
    pub given_up: Option<SurrenderedTokens>,
    /// The heartbeats of the instances that hold the saved tokens, if a registration must wait for their next ones.
    pub holders: Option<Heartbeats>,
    /// Dead instances that were removed.
    pub forgotten: Vec<Arc<str>>,
    /// Dead instances that were not removed, and the reason.
    pub held_back: Option<DeferredRemovals>,
    /// Whether a registration found the ACTIVE or LEAVING entry of a previous run.
    pub returned: bool,
    /// If a registration found that the ring has another name, the instance that gave it that name.
    pub name_holder: Option<Arc<str>>,
}

/// An entry with this instance's id that another process wrote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Foreign {
    /// The entry's address.
    pub addr: Arc<str>,
    /// The entry's heartbeat.
    pub timestamp: i64,
    /// The entry's registration time.
    pub registered_timestamp: i64,
    /// The entry's state.
    pub state: InstanceState,
}

impl Foreign {
    pub(super) fn of(seen: &Instance) -> Self {
        Self {
            addr: seen.addr.clone(),
            timestamp: seen.timestamp,
            registered_timestamp: seen.registered_timestamp,
            state: seen.state,
        }
    }
}

/// Tokens that an instance gave up because of a conflict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SurrenderedTokens {
    /// The number of tokens.
    pub tokens: usize,
    /// Some of the live instances that claim them.
    pub to: Vec<Arc<str>>,
}

/// The operation that an [`Edit`] performs.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Enter the ring, or reuse the entry left by a previous run.
    Register,
    /// Generate any missing tokens and move to the given state.
    Join {
        /// JOINING or ACTIVE.
        to: InstanceState,
    },
    /// Become ACTIVE unless live instances own its tokens. Otherwise replace the lost ones and stay JOINING.
    Verify,
    /// Keep the state, replace the tokens that readers assign to other live instances, and add any missing ones.
    RegenerateTokens,
    /// Write the local copy of the entry: as a heartbeat, a state change or a repair.
    Publish {
        /// If set, also remove long-dead instances.
        forget: Option<Forget>,
    },
    /// Leave the ring.
    Unregister,
    /// Mark the stored entry as LEAVING if it has this instance's address. This ends an interrupted registration, after
    /// which the local copy may lack the stored tokens.
    Withdraw,
}

impl Edit {
    /// Returns the edited ring, or `None` if there is nothing to write. Tombstones in `current` are kept. Entries
    /// missing from the result are to be removed.
    #[must_use]
    pub fn apply(&self, current: Option<&Desc>, now: Now) -> Option<Desc> {
        self.run(current, now).desc
    }

    /// Like [`Edit::apply`], but also returns the findings.
    #[must_use]
    pub fn run(&self, current: Option<&Desc>, now: Now) -> Outcome {
        let stored = current.and_then(|desc| desc.instances.get(&self.id));
        // A tombstone does not count as an entry, but the new entry must be newer than it.
        let live = stored.filter(|entry| !entry.state.is_left());
        let mut findings = Findings { foreign: self.foreign(current, live, now), ..Findings::default() };
        if self.is_replaced(live, findings.foreign.as_ref()) {
            return Outcome { desc: None, findings };
        }
        let wanted = match &self.action {
            Action::Unregister => {
                let removed = live.and(current).map(|current| {
                    let mut desc = current.clone();
                    desc.instances.remove(&self.id);
                    desc
                });
                return Outcome { desc: removed, findings };
            }
            Action::Withdraw => match live.filter(|entry| entry.addr == self.entry.addr) {
                Some(entry) if entry.state != InstanceState::Leaving => {
                    Instance { state: InstanceState::Leaving, ..entry.clone() }
                }
                _ => return Outcome { desc: None, findings },
            },
            Action::Register => {
                findings.name_holder = self.name_holder(current, now);
                let has_other_name = findings.name_holder.is_some();
                if has_other_name && self.name.is_some_and(|name| !name.is_shared) {
                    return Outcome { desc: None, findings };
                }
                findings.holders =
                    current.filter(|_| live.is_none()).and_then(|desc| self.unchecked_holders(desc, now));
                if findings.holders.is_some() {
                    return Outcome { desc: None, findings };
                }
                let mut entry = self.registered(current, live, now, &mut findings);
                if has_other_name {
                    entry.versions.remove(&NAME_FEATURE);
                }
                entry
            }
            Action::Join { to } => {
                let mut entry = self.entry.clone();
                self.give_up(&mut entry, current, now, Yield::ToAll, &mut findings);
                self.top_up(&mut entry, current);
                entry.state = *to;
                entry
            }
            Action::Verify => self.verified(current, live, now),
            Action::RegenerateTokens => {
                let mut entry = self.entry.clone();
                self.give_up(&mut entry, current, now, Yield::ToOwners, &mut findings);
                self.top_up(&mut entry, current);
                entry
            }
            Action::Publish { .. } => self.entry.clone(),
        };

        let mut desc = current.cloned().unwrap_or_default();
        if let Action::Publish { forget: Some(forget) } = &self.action {
            // Use the time at which the edit was created. If the process has been suspended since, its view of the
            // other heartbeats is out of date too, and the current time would make those instances look dead.
            let clock = now.unix_secs().min(self.passed);
            (findings.forgotten, findings.held_back) = forget.apply(&mut desc, &self.id, clock);
        }
        let entry = self.stamped(wanted, stored, current, now);
        if findings.forgotten.is_empty() && stored == Some(&entry) {
            return Outcome { desc: None, findings };
        }
        desc.instances.insert(self.id.clone(), entry);
        Outcome { desc: Some(desc), findings }
    }

    /// Returns the stored entry if another process wrote it. Finding the previous run's address after a restart is
    /// normal; that process is known to be alive only if it writes again.
    fn foreign(&self, current: Option<&Desc>, live: Option<&Instance>, now: Now) -> Option<Foreign> {
        let seen = live.filter(|seen| seen.addr != self.entry.addr && seen.timestamp >= self.entry.timestamp)?;
        if horizon(current, now, seen.timestamp).is_ahead(seen.timestamp) {
            // This instance wrote the entry itself, in an earlier run in which its clock was wrong.
            return None;
        }
        // A LEAVING entry belongs to a process that is shutting down.
        let gone = self.action == Action::Register && seen.state == InstanceState::Leaving;
        (!gone).then(|| Foreign::of(seen))
    }

    /// Returns `true` if this edit is part of a leave, and the stored entry belongs to a process that stays.
    fn is_replaced(&self, live: Option<&Instance>, foreign: Option<&Foreign>) -> bool {
        let leaves = self.entry.state == InstanceState::Leaving;
        if !leaves && !matches!(self.action, Action::Unregister | Action::Withdraw) {
            return false;
        }
        let has_other_name = self.name.zip(live).is_some_and(|(name, entry)| name.differs_from(entry));
        // Before the first write, an entry with another address is usually that of the previous run.
        let has_written = self.entry.timestamp != 0;
        has_other_name || (has_written && foreign.is_some_and(|foreign| foreign.state != InstanceState::Leaving))
    }

    /// If the ring has another name, returns the instance that gave it that name.
    fn name_holder(&self, current: Option<&Desc>, now: Now) -> Option<Arc<str>> {
        match self.name?.compare_with_ring(current?, self.heartbeat_timeout, now) {
            StoredName::Other(id) => Some(id),
            StoredName::Same | StoredName::Unknown => None,
        }
    }

    /// Returns the heartbeats of the seemingly live instances that hold the saved tokens, unless they were awaited.
    fn unchecked_holders(&self, current: &Desc, now: Now) -> Option<Heartbeats> {
        if self.holders.is_some() {
            return None;
        }
        let entry = Instance { registered_timestamp: now.unix_secs(), ..self.entry.clone() };
        let claims = self.claims(current, &entry, now);
        let heartbeat = |id: &Arc<str>| Some((id.clone(), current.instances.get(id)?.timestamp));
        let holders: Heartbeats = claims.to_living(Yield::ToAll).by.iter().filter_map(heartbeat).collect();
        (!holders.is_empty()).then_some(holders)
    }

    fn claims(&self, current: &Desc, entry: &Instance, now: Now) -> Claims {
        let liveness = Liveness { heartbeat_timeout: self.heartbeat_timeout, holders: self.holders.as_ref(), now };
        Claims::of(current, &self.id, entry, liveness)
    }

    /// Gives up the tokens that other live instances claim.
    fn give_up(&self, entry: &mut Instance, current: Option<&Desc>, now: Now, to: Yield, findings: &mut Findings) {
        let Some(current) = current else { return };
        let claims = self.claims(current, entry, now);
        let lost = claims.to_living(to);
        if lost.tokens.is_empty() {
            return;
        }
        entry.tokens = entry.tokens.iter().copied().filter(|token| !lost.tokens.contains(token)).collect();
        findings.given_up = Some(SurrenderedTokens { tokens: lost.tokens.len(), to: lost.by.clone() });
    }

    /// Returns the entry to register, based on any entry left by the previous run.
    fn registered(
        &self,
        current: Option<&Desc>,
        live: Option<&Instance>,
        now: Now,
        findings: &mut Findings,
    ) -> Instance {
        let mut entry = self.entry.clone();
        let Some(old) = live else {
            entry.registered_timestamp = now.unix_secs();
            // Give up tokens that live instances claim, because the tokens file may be a copy of another instance's.
            self.give_up(&mut entry, current, now, Yield::ToAll, findings);
            self.drop_surplus(&mut entry);
            let complete = self.num_tokens > 0 && entry.tokens.len() >= self.num_tokens;
            entry.state = if complete { self.serving() } else { InstanceState::Pending };
            return entry;
        };
        // Keep the time even if it is 0 (unknown). Changing it to now would move tenants between shards.
        entry.registered_timestamp = old.registered_timestamp;
        // Use the ring's read-only flag unless the saved one is newer, which happens if its last change never reached
        // the store.
        if old.read_only_updated_timestamp >= entry.read_only_updated_timestamp {
            entry.read_only = old.read_only;
            entry.read_only_updated_timestamp = old.read_only_updated_timestamp;
        }
        entry.unknown.clone_from(&old.unknown);
        // Keep the identity, so that peers reach the actors before they have seen this write.
        if let Some(&identity) = old.versions.get(&Instance::IDENTITY_FEATURE) {
            entry.versions.entry(Instance::IDENTITY_FEATURE).and_modify(|own| *own = identity);
        }
        entry.tokens = old.tokens.clone();
        entry.state = match old.state {
            // The previous run stopped while joining. Start over with the same tokens.
            InstanceState::Joining | InstanceState::Unknown(_) => InstanceState::Pending,
            // The previous run shut down or crashed. Without a hand-over, no later step changes the tokens, so apply a
            // new token count here.
            InstanceState::Leaving | InstanceState::Active => {
                findings.returned = !old.tokens.is_empty();
                self.adjust(&mut entry, current);
                self.serving()
            }
            state => state,
        };
        entry
    }

    /// Replaces the tokens that this instance has lost, or makes it ACTIVE.
    fn verified(&self, current: Option<&Desc>, live: Option<&Instance>, now: Now) -> Instance {
        let mut entry = self.entry.clone();
        let claims = current.map(|desc| self.claims(desc, &entry, now));
        let claims = claims.unwrap_or_default();
        // If the ring does not have these tokens yet, stay JOINING so that conflicts have time to appear.
        let others_saw = live.is_some_and(|stored| stored.tokens == entry.tokens);
        // dskit's merge removes a contested token from the loser's entry, even if the owner is dead.
        let lost = if others_saw { claims.to_living(Yield::ToOwners) } else { &claims.by_owners };
        if lost.tokens.is_empty() && others_saw {
            entry.state = InstanceState::Active;
        } else {
            entry.tokens = entry.tokens.iter().copied().filter(|token| !lost.tokens.contains(token)).collect();
            self.top_up(&mut entry, current);
        }
        entry
    }

    /// Generates any missing tokens.
    fn top_up(&self, entry: &mut Instance, current: Option<&Desc>) {
        let missing = self.num_tokens.saturating_sub(entry.tokens.len());
        if missing == 0 {
            return;
        }
        let mut taken = current.map(|desc| taken_tokens(desc, &self.id)).unwrap_or_default();
        taken.extend(entry.tokens.iter().copied());
        let mut tokens = entry.tokens.to_vec();
        let rng = &mut SmallRng::seed_from_u64(self.seed);
        tokens.extend(self.generator.generate(missing, &self.key, (&self.id, entry), current, &taken, rng));
        tokens.sort_unstable();
        entry.tokens = tokens.into();
    }

    /// Adds or drops tokens to match the configured count.
    fn adjust(&self, entry: &mut Instance, current: Option<&Desc>) {
        self.drop_surplus(entry);
        self.top_up(entry, current);
    }

    /// Drops surplus tokens at random, because dropping only the largest would unbalance the ring. Keeps those that the
    /// next start would derive.
    fn drop_surplus(&self, entry: &mut Instance) {
        if entry.tokens.len() > self.num_tokens {
            let mut tokens = entry.tokens.to_vec();
            tokens.shuffle(&mut SmallRng::seed_from_u64(self.seed));
            let derived: BTreeSet<u32> = derived_tokens(&self.key, &self.id).take(self.num_tokens).collect();
            let (mut tokens, others): (Vec<u32>, Vec<u32>) = tokens.iter().partition(|token| derived.contains(*token));
            tokens.extend(others);
            tokens.truncate(self.num_tokens);
            tokens.sort_unstable();
            entry.tokens = tokens.into();
        }
    }

    /// Returns the state in which to register an instance that already has tokens. This is ACTIVE, unless hand-over is
    /// enabled: the instance then starts as PENDING and goes through the full join.
    const fn serving(&self) -> InstanceState {
        if self.hands_over { InstanceState::Pending } else { InstanceState::Active }
    }

    /// Timestamps the entry: no earlier than now, and later than the stored entry if the content differs. Otherwise a
    /// second write within one second, or a write after the clock went back, would lose the merge.
    ///
    /// A stored timestamp from when the clock was ahead is ignored. The new entry gets the correct time and replaces
    /// the stored one ([`crate::ring::merge::future_timestamps`]).
    fn stamped(&self, mut entry: Instance, stored: Option<&Instance>, current: Option<&Desc>, now: Now) -> Instance {
        entry.normalize();
        let is_ahead = |stored: &Instance| horizon(current, now, stored.timestamp).is_ahead(stored.timestamp);
        let stored = stored.filter(|stored| !is_ahead(stored));
        let clock = now.unix_secs();
        let now = clock.max(self.min_timestamp(current, now));
        entry.timestamp = match stored {
            None => now,
            // Keep the stored timestamp only if it is not in the future. A future timestamp must keep changing to show
            // that the instance is alive (`ring/health/sightings/ages.rs`).
            Some(stored) if stored.same_content(&entry) && stored.timestamp <= clock => now.max(stored.timestamp),
            Some(stored) => now.max(stored.timestamp.saturating_add(1)),
        };
        entry
    }

    /// Returns a lower bound for the next timestamp, normally the last one written.
    ///
    /// If the clock has gone back, it was either wrong before or is wrong now. Other instances' heartbeats decide
    /// which. The local heartbeat advances with real elapsed time, up to the newest of those heartbeats, because peers
    /// would otherwise consider this instance dead. If the local heartbeat is ahead of all others, it stays unchanged
    /// until the clock catches up.
    fn min_timestamp(&self, current: Option<&Desc>, now: Now) -> i64 {
        let written = self.entry.timestamp;
        if now.unix_secs() >= written {
            return written;
        }
        let horizon = horizon(current, now, i64::MAX);
        if horizon.is_ahead(written) {
            return now.unix_secs();
        }
        let passed = self.passed.max(written);
        let others = current.into_iter().flat_map(Desc::live);
        let others = others.filter(|(id, other)| **id != self.id && !horizon.is_ahead(other.timestamp));
        others.map(|(_, other)| other.timestamp).max().map_or(passed, |newest| newest.clamp(written, passed))
    }
}

/// Returns the `Horizon` that decides whether timestamps up to `latest` count as in the future. Scans the ring only if
/// `latest` is ahead of the local clock by more than the allowed skew.
pub(super) fn horizon(desc: Option<&Desc>, now: Now, latest: i64) -> Horizon {
    let plain = Horizon::from_timestamps(std::iter::empty(), now.unix_secs(), MAX_CLOCK_SKEW);
    match desc.filter(|_| plain.is_ahead(latest)) {
        Some(desc) => Horizon::of(desc.live().map(|(_, entry)| entry), now.unix_secs(), MAX_CLOCK_SKEW),
        None => plain,
    }
}
