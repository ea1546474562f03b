//! The lifecycle's transitions: choosing the next write and handling its result.

use std::time::{Duration, Instant};

use rand::RngExt;

use super::duplicate_id::DuplicateVerdict;
use super::edit::horizon;
use super::token_conflicts::{Holders, Liveness, Yield};
use super::{Action, Edit, Findings, Foreign, Lifecycle, MAX_JOIN_BEHIND_WAIT, Output, PendingHandOver, Phase};
use crate::clock::Now;
use crate::ring::desc::{Desc, Instance, InstanceState};
use crate::ring::name::{NAME_FEATURE, StoredName};

/// The descriptions of the shutdown writes that can fail.
const LEAVING_UNWRITTEN: &str =
    "the LEAVING state could not be written to the ring, so other nodes may still send requests to this instance";
const REMOVAL_UNWRITTEN: &str = "this instance's entry could not be removed and may stay in the ring";

/// The minimum time limit of a repeated hand-over.
const MIN_REPEATED_HAND_OVER: Duration = Duration::from_secs(1);

impl Lifecycle {
    /// Returns the latest time at which to call [`Lifecycle::handle`] with [`super::Input::Tick`].
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        // Writes wait for the running operation and for any backoff.
        let write = match self.life.phase {
            Phase::Finished => return None,
            Phase::Registering => Some(self.holders_awaited_until(self.last).unwrap_or(self.last)),
            Phase::Leaving { .. } | Phase::Unregistering { .. } => Some(self.last),
            Phase::Displaced { until, .. } => Some(until),
            Phase::Refused { is_withdrawn } => (!is_withdrawn).then_some(self.last),
            _ if self.dirty => Some(self.last),
            Phase::Waiting { until } | Phase::Observing { until } => {
                let until = self.phase_end(until);
                Some(self.heartbeat_at.map_or(until, |at| at.min(until)))
            }
            Phase::Active | Phase::Sleeping { .. } => self.heartbeat_at,
        };
        let write = write.into_iter().chain(self.repairs.due()).chain(self.regenerations.due()).min();
        let write =
            write.filter(|_| self.in_flight.is_none()).map(|at| self.retry_at.map_or(at, |retry| retry.max(at)));
        // These deadlines do not depend on the store.
        let end = match self.life.phase {
            Phase::Leaving { give_up } | Phase::Unregistering { give_up } => Some(give_up),
            Phase::Sleeping { until } => Some(self.phase_end(until)),
            _ => None,
        };
        [write, end, self.ready_deadline()].into_iter().flatten().min()
    }

    /// Returns the end of the wait for the other holders of the saved tokens, while it lasts.
    fn holders_awaited_until(&self, now: Instant) -> Option<Instant> {
        self.life.holders.as_ref().map(|holders| holders.until).filter(|until| now < *until)
    }

    /// Returns when a phase ends: at `until`, or later while waiting for a hand-over or for `join_behind`.
    fn phase_end(&self, until: Instant) -> Instant {
        if let Some(pending) = self.life.hand_over {
            return until.max(pending.until);
        }
        let behind = self.config.join_behind.as_deref().filter(|_| matches!(self.life.phase, Phase::Waiting { .. }));
        let has_joined = |id: &str| {
            let entry = self.life.seen.as_ref().and_then(|desc| desc.instances.get(id));
            entry.is_some_and(|entry| !entry.tokens.is_empty())
        };
        if behind.is_some_and(|id| !has_joined(id)) { until + MAX_JOIN_BEHIND_WAIT } else { until }
    }

    /// Asks the application to warm up or to flush, if hand-over is enabled.
    fn hand_over(&mut self, now: Now, leaving: bool) {
        if let Some(limit) = self.config.hand_over {
            self.request_hand_over(now, limit, leaving);
        }
    }

    fn request_hand_over(&mut self, now: Now, limit: Duration, leaving: bool) {
        let id = self.life.next_id;
        self.life.next_id += 1;
        self.life.hand_over = Some(PendingHandOver { id, limit, until: now.mono + limit });
        self.outputs.push_back(Output::HandOver { id, leaving });
    }

    /// Abandons an unfinished hand-over and reports it as late.
    fn end_hand_over(&mut self) {
        if self.life.hand_over.take().is_some() {
            self.outputs.push_back(Output::HandOverLate { proceeds: true });
        }
    }

    /// Repeats a join's hand-over that has timed out. The limit doubles, because the callback may be slow and not hung.
    fn repeat_late_hand_over(&mut self, now: Now) {
        if let Some(late) = self.life.hand_over.filter(|pending| now.mono >= pending.until) {
            self.outputs.push_back(Output::HandOverLate { proceeds: false });
            self.request_hand_over(now, late.limit.saturating_mul(2).max(MIN_REPEATED_HAND_OVER), false);
        }
    }

    /// Performs all transitions that are due and starts the next write.
    pub(super) fn advance(&mut self, now: Now) {
        match self.life.phase {
            Phase::Leaving { give_up } if now.mono >= give_up => {
                self.life.unwritten = Some(LEAVING_UNWRITTEN);
                self.sleep(now);
            }
            Phase::Unregistering { give_up } if now.mono >= give_up => {
                let removes = self.life.unregisters;
                self.life.unwritten = Some(if removes { REMOVAL_UNWRITTEN } else { LEAVING_UNWRITTEN });
                self.finish();
            }
            Phase::Observing { .. } if !self.config.joins_without_hand_over => self.repeat_late_hand_over(now),
            Phase::Displaced { until, .. } if now.mono >= until => self.life.phase = Phase::Registering,
            _ => {}
        }
        if matches!(self.life.phase, Phase::Sleeping { until } if now.mono >= self.phase_end(until)) {
            self.end_hand_over();
            if self.life.unregisters {
                self.unregister(now);
            } else {
                self.finish();
            }
        }
        if self.in_flight.is_some() || self.retry_at.is_some_and(|at| now.mono < at) {
            return;
        }
        self.dirty |= self.repairs.begin(now.mono);
        self.regenerate |= self.regenerations.begin(now.mono);
        let Some(action) = self.next_action(now) else { return };
        if action == Action::Verify {
            self.end_hand_over();
        }
        self.dirty = false;
        self.regenerate = false;
        self.retry_at = None;
        let edit = Edit {
            id: self.id.clone(),
            key: self.key.clone(),
            name: self.config.name,
            entry: self.life.own.clone(),
            action,
            num_tokens: self.config.num_tokens,
            generator: self.config.generator,
            hands_over: self.config.hand_over.is_some(),
            passed: self.life.clock.unix_secs(),
            heartbeat_timeout: self.config.heartbeat_timeout,
            holders: self.life.holders.as_ref().map(|holders| holders.heartbeats.clone()),
            seed: self.rng.random(),
        };
        let id = self.life.next_id;
        self.life.next_id += 1;
        self.in_flight = Some((id, edit.clone()));
        self.outputs.push_back(Output::Cas { id, edit: Box::new(edit) });
    }

    fn next_action(&self, now: Now) -> Option<Action> {
        let heartbeat = || {
            let due = self.heartbeat_at.is_some_and(|at| now.mono >= at);
            let forget = || self.config.forget_after().map(|after| self.evidence.forget(now.mono, after));
            (due || self.dirty).then(|| Action::Publish { forget: forget() })
        };
        let observes = !self.config.observe_period.is_zero() || self.config.hand_over.is_some();
        match self.life.phase {
            Phase::Registering => self.holders_awaited_until(now.mono).is_none().then_some(Action::Register),
            Phase::Waiting { until } if now.mono >= self.phase_end(until) => {
                let to = if observes { InstanceState::Joining } else { InstanceState::Active };
                Some(Action::Join { to })
            }
            Phase::Observing { until } if now.mono >= self.phase_end(until) => Some(Action::Verify),
            // An ACTIVE instance without tokens holds no data, so it goes through JOINING again to take new tokens.
            Phase::Active if self.regenerate && observes && self.life.own.tokens.is_empty() => {
                Some(Action::Join { to: InstanceState::Joining })
            }
            Phase::Active if self.regenerate => Some(Action::RegenerateTokens),
            Phase::Waiting { .. } | Phase::Observing { .. } | Phase::Active | Phase::Sleeping { .. } => heartbeat(),
            Phase::Leaving { .. } => Some(Action::Publish { forget: None }),
            Phase::Unregistering { .. } if self.life.unregisters => Some(Action::Unregister),
            Phase::Unregistering { .. } => Some(Action::Withdraw),
            Phase::Refused { is_withdrawn: false } => Some(Action::Unregister),
            Phase::Refused { .. } | Phase::Displaced { .. } | Phase::Finished => None,
        }
    }

    pub(super) fn cas_done(&mut self, now: Now, id: u64, result: Result<Option<Instance>, String>, findings: Findings) {
        let Some((_, edit)) = self.in_flight.take_if(|(running, _)| *running == id) else { return };
        // A write that is reported as failed may have replaced the previous run's entry.
        self.life.returned |= findings.returned;
        let Ok(stored) = result else {
            self.regenerate |= matches!(edit.action, Action::RegenerateTokens | Action::Join { .. });
            return self.cas_failed(now);
        };
        if matches!(edit.action, Action::Unregister | Action::Withdraw) {
            if matches!(self.life.phase, Phase::Unregistering { .. }) {
                self.life.unwritten = None;
                self.finish();
            } else if let Phase::Refused { is_withdrawn } = &mut self.life.phase {
                *is_withdrawn = true;
            }
            return;
        }
        if let (Some(name), Some(holder)) = (&mut self.life.name, findings.name_holder) {
            name.record(StoredName::Other(holder));
            let is_refused = name.refusal().is_some();
            self.follow_name();
            if is_refused {
                return;
            }
        }
        if let Some(heartbeats) = findings.holders {
            self.life.holders = Some(Holders { heartbeats, until: now.mono + self.config.rival_silence() });
            return;
        }
        // Every action except removal leaves an entry in the ring. If there is none, it was removed concurrently.
        let Some(stored) = stored.filter(|stored| !stored.state.is_left()) else {
            return self.cas_failed(now);
        };
        match findings.foreign {
            Some(foreign) if edit.action == Action::Register => {
                let age = u64::try_from(now.unix_secs().saturating_sub(foreign.timestamp)).unwrap_or(0);
                if age <= self.config.heartbeat_timeout.as_secs() {
                    self.wait_for_predecessor(now, &foreign);
                }
                self.rivals.found(now.mono, foreign.addr);
            }
            // An entry counts as foreign only after this state machine's first write, because the previous actor may
            // have written other content.
            Some(foreign) if self.wrote => self.foreign(now, &foreign),
            _ => {}
        }
        if let Some(given_up) = findings.given_up {
            self.outputs.push_back(Output::Redrawn(given_up));
        }
        self.failures = 0;
        self.retry_at = None;
        self.wrote = true;
        self.evidence.confirmed(now.mono);
        self.life.confirmed = Some(now.mono);
        self.life.own.timestamp = stored.timestamp;
        self.heartbeat_at = self.next_heartbeat_delay().map(|pause| now.mono + pause);
        self.adopt(&edit, &stored);
        if edit.entry.state == InstanceState::Leaving {
            self.life.unwritten = None;
        }
        match (&edit.action, &self.life.phase) {
            (Action::Register, Phase::Registering)
            | (Action::Join { .. }, Phase::Waiting { .. } | Phase::Active)
            | (Action::Verify, Phase::Observing { .. }) => self.enter(now, stored.state),
            (Action::Publish { .. }, Phase::Leaving { .. }) if edit.entry.state == InstanceState::Leaving => {
                self.sleep(now);
                self.advance(now);
            }
            // A shutdown began during the write, so its result is obsolete.
            _ => {}
        }
        if !matches!(edit.action, Action::Publish { .. }) {
            // The watch may have delivered the new ring before this result.
            self.check_token_conflicts(now);
        }
    }

    fn cas_failed(&mut self, now: Now) {
        self.evidence.failed(now.mono);
        // The failed write may have contained changes other than a heartbeat, so write the entry again.
        self.dirty = self.life.phase != Phase::Registering;
        let pause = self.backoff();
        self.retry_at = Some(now.mono + pause);
    }

    /// Copies the values that `edit` chose inside the compare-and-swap into the local entry: the tokens and, on
    /// registration, the registration time, identity, unknown fields and read-only flag. Does nothing for `Publish`.
    fn adopt(&mut self, edit: &Edit, stored: &Instance) {
        if matches!(edit.action, Action::Publish { .. }) {
            return;
        }
        let own = &mut self.life.own;
        own.tokens = stored.tokens.clone();
        if edit.action == Action::Register {
            own.registered_timestamp = stored.registered_timestamp;
            own.versions.extend(stored.versions.get_key_value(&Instance::IDENTITY_FEATURE));
            own.unknown.clone_from(&stored.unknown);
            // Keep the local read-only flag if it changed during registration.
            if own.read_only_updated_timestamp == edit.entry.read_only_updated_timestamp {
                own.read_only = stored.read_only;
                own.read_only_updated_timestamp = stored.read_only_updated_timestamp;
            }
        }
        if !own.tokens.is_empty() && own.tokens != self.life.saved {
            self.life.saved = own.tokens.clone();
            self.outputs.push_back(Output::SaveTokens(own.tokens.to_vec()));
        }
    }

    /// Enters the phase for the state that was written.
    fn enter(&mut self, now: Now, state: InstanceState) {
        self.life.phase = match state {
            InstanceState::Active => Phase::Active,
            InstanceState::Joining => Phase::Observing { until: now.mono + self.config.observe_period },
            _ => Phase::Waiting { until: now.mono + self.config.join_after },
        };
        self.set_state(state);
        if state == InstanceState::Joining {
            self.hand_over(now, false);
        }
    }

    /// Processes a ring from the watch: updates the evidence, and checks for damage and token conflicts.
    pub(super) fn observed(&mut self, now: Now, desc: Desc) {
        if self.config.forget_after().is_some() {
            self.evidence.observed(now.mono, &desc, &self.id);
        }
        if let Some(name) = &mut self.life.name {
            name.observe(&desc, self.config.heartbeat_timeout, now);
            self.follow_name();
        }
        if let Some(holders) = &mut self.life.holders {
            holders.observed(&desc, now.mono);
        }
        self.watch_rival(now, &desc);
        self.check_own_entry(now, &desc);
        self.life.seen = Some(desc);
        self.check_token_conflicts(now);
    }

    /// Checks this instance's tokens against the last ring seen. Records whether other instances own all of them. While
    /// ACTIVE, schedules a regeneration if a live instance owns one of them, or if a token that this instance lacks has
    /// become free.
    fn check_token_conflicts(&mut self, now: Now) {
        let (own, Some(desc)) = (&self.life.own, &self.life.seen) else { return };
        let holders = self.life.holders.as_ref().map(|holders| &holders.heartbeats);
        let liveness = Liveness { heartbeat_timeout: self.config.heartbeat_timeout, holders, now };
        let claims = self.conflicts.claims(desc, &self.id, own, liveness);
        let robbed = !own.tokens.is_empty() && claims.by_owners.tokens.len() == own.tokens.len();
        let contested = !claims.to_living(Yield::ToOwners).tokens.is_empty();
        let serves = self.life.phase == Phase::Active;
        let (free, holders) =
            if serves { self.awaited.check(desc, own, &self.config, now) } else { (false, Vec::new()) };
        self.life.tokens_lost_to = match (own.tokens.is_empty(), robbed) {
            (true, _) => holders,
            (false, true) => claims.by_owners.by,
            (false, false) => Vec::new(),
        };
        if serves && (contested || free) {
            self.regenerations.damaged(now.mono, self.in_flight.is_some());
        } else {
            self.regenerations.whole();
        }
    }

    /// Handles a write to this instance's entry by another process.
    fn foreign(&mut self, now: Now, foreign: &Foreign) {
        // Ignore the write while registering or shutting down. During a shutdown, it may come from the process that
        // replaces this one. A LEAVING entry comes from the process that this one replaces.
        let serves = matches!(self.life.phase, Phase::Waiting { .. } | Phase::Observing { .. } | Phase::Active);
        if !serves || foreign.state == InstanceState::Leaving {
            return;
        }
        match self.rivals.record_foreign_write(now.mono, foreign, &self.life.own) {
            DuplicateVerdict { confirmed: true, yields: true } => self.displace(now, foreign),
            DuplicateVerdict { confirmed: true, .. } => {
                self.outputs.push_back(Output::Rival { addr: foreign.addr.to_string() });
            }
            DuplicateVerdict { yields: true, .. } => self.wait_for_predecessor(now, foreign),
            DuplicateVerdict { .. } => {}
        }
    }

    /// Schedules a rewrite if the entry was changed or removed, as often as [`RepairSchedule`](super::repair::RepairSchedule) allows.
    fn check_own_entry(&mut self, now: Now, desc: &Desc) {
        let registered = !matches!(
            self.life.phase,
            Phase::Registering
                | Phase::Displaced { .. }
                | Phase::Refused { .. }
                | Phase::Unregistering { .. }
                | Phase::Finished
        );
        if !registered {
            return self.repairs.whole();
        }
        let is_ahead = |seen: &Instance| horizon(Some(desc), now, seen.timestamp).is_ahead(seen.timestamp);
        // An entry with a future timestamp is not from another process. This instance wrote it while its clock was
        // wrong, and a peer kept it.
        let seen = desc.instances.get(&self.id);
        let seen = seen.filter(|seen| !seen.state.is_left() && !is_ahead(seen));
        if let Some(seen) = seen.filter(|_| self.wrote && self.failures == 0) {
            let own = &self.life.own;
            let quiet = self.in_flight.is_none();
            let moved = seen.addr != own.addr && seen.timestamp >= own.timestamp;
            // A heartbeat newer than the last one written here is from another process, even if the address is the
            // same.
            if moved || (quiet && seen.timestamp > own.timestamp) {
                self.foreign(now, &Foreign::of(seen));
                if self.displaced_by().is_some() {
                    return;
                }
            } else if seen.timestamp == own.timestamp && seen.versions.is_empty() {
                // A peer that predates feature versions drops them whenever it writes the ring, so repairs are futile.
                self.life.own.versions.remove(&NAME_FEATURE);
                self.life.own.versions.remove(&Instance::IDENTITY_FEATURE);
            }
        }
        let damaged = match desc.instances.get(&self.id) {
            // An older entry needs no repair, because the watch may lag behind the last write.
            Some(seen) => {
                is_ahead(seen) || (seen.timestamp >= self.life.own.timestamp && !seen.same_content(&self.life.own))
            }
            None => true,
        };
        if damaged {
            self.repairs.damaged(now.mono, self.in_flight.is_some());
        } else {
            self.repairs.whole();
        }
    }

    pub(super) fn shutdown(&mut self, now: Now) {
        match self.life.phase {
            Phase::Leaving { .. } | Phase::Sleeping { .. } | Phase::Unregistering { .. } | Phase::Finished => {}
            // No write has been started, so there is nothing to remove.
            Phase::Registering if self.life.next_id == 1 => self.finish(),
            // The registration may have been applied even if it was reported as failed.
            Phase::Registering | Phase::Refused { is_withdrawn: false } => self.unregister(now),
            // Any entry belongs to another process.
            Phase::Displaced { .. } | Phase::Refused { .. } => self.finish(),
            Phase::Waiting { .. } | Phase::Observing { .. } | Phase::Active => {
                self.set_state(InstanceState::Leaving);
                self.life.phase = Phase::Leaving { give_up: now.mono + self.shutdown_write_timeout() };
                // Reset the backoff, so that shutdown writes immediately.
                self.retry_at = None;
                self.failures = 0;
            }
        }
    }

    fn sleep(&mut self, now: Now) {
        self.life.phase = Phase::Sleeping { until: now.mono + self.config.final_sleep };
        self.hand_over(now, true);
    }

    fn unregister(&mut self, now: Now) {
        self.life.phase = Phase::Unregistering { give_up: now.mono + self.shutdown_write_timeout() };
    }

    fn finish(&mut self) {
        self.life.phase = Phase::Finished;
        self.outputs.push_back(Output::Finished);
    }
}
