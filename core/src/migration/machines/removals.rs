//! Keeps this node's rings equal to those of a plain reader: a node that reads only the primary and does not merge.
//!
//! A node with a single Consul or etcd store, and every dskit node, removes a ring entry by writing the ring without
//! it. It may also write two states within one second. Merging undoes both: the old entry survives in the known values
//! and in every watch, and a flip would copy it into the new primary.
//!
//! When merging would undo a change that a watch delivered, this state machine reads the primary with the consistency
//! of a write, which rules out a stale answer. If that read confirms the difference, it publishes a correction, which
//! readers, the carry-over, the backfill and the outbox all obey.
//!
//! An absent entry is then followed in the other store (see `absence`). It stays visible while its heartbeats advance
//! there, because a dskit node that has flipped overwrites the old store with rings that can lack a live instance.
//! After a heartbeat timeout without any, the other store gets a tombstone. Until then the parity gate is closed.
//!
//! An absent entry does not count as removed if its write to the primary is still queued, as it is after a flip. Nor
//! does it if other entries reverted to older heartbeats, as they do after a restore or an overwrite. If the store's
//! version decreased, the store's watch already retains the lost entries.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::clock::Now;
use crate::kv::{StoreError, Value};
use crate::migration::model::absence::{Absence, Absences, Cause, Timing};
use crate::migration::model::config::MultiConfig;
use crate::migration::model::config::side::Side;
use crate::migration::model::entries::{Difference, Entry, Id, Ring};
use crate::migration::model::merge::merged;
use crate::migration::model::message::{Output, Task, TaskResult};
use crate::migration::model::objection::Objection;
use crate::migration::model::status::MAX_LISTED_KEYS;
use crate::migration::shared::outbox::Reason;
use crate::migration::shared::requests::job::{Job, RemovalsJob};
use crate::migration::shared::{Shared, Signal};

/// See the [module documentation](self).
#[derive(Debug, Default)]
pub(crate) struct Removals {
    checks: BTreeMap<Arc<str>, Check>,
    /// When the other store is next read for the absent entries.
    follow_at: Option<Instant>,
    /// When the next absent entry that readers can still see must be hidden.
    hide_at: Option<Instant>,
    /// The version of the corrections that was last published.
    published: u64,
}

/// The comparison of one known ring with the primary.
#[derive(Debug, Default)]
struct Check {
    /// The latest ring that a watch delivered, if it has not been examined yet.
    delivered: Option<Ring>,
    /// The read of the primary that is in progress to confirm a difference, if any.
    reading: Option<Reading>,
    /// The earliest time for the next read, after one failed.
    retry_at: Option<Instant>,
    /// Entries for which the primary returned an older version than this node knows. They are not read again while the
    /// known version's heartbeat is recent.
    reverted: BTreeMap<Id, Entry>,
}

/// A snapshot of this node's state from when it requested a read to confirm a difference.
#[derive(Debug)]
struct Reading {
    side: Side,
    delivered: Ring,
    known: Ring,
    /// The writes that were still queued for the primary.
    queued: Option<Ring>,
    /// Whether the previous read failed.
    is_retry: bool,
}

impl Removals {
    /// Notes a value that a watch delivered.
    pub(crate) fn delivered(&mut self, shared: &mut Shared, key: &Arc<str>, side: Side, value: Option<&Value>) {
        if side != shared.durable.primary {
            return;
        }
        match value.map(Ring::of) {
            Some(Some(ring)) if shared.primary_name().is_remote() => {
                self.checks.entry(key.clone()).or_default().delivered = Some(ring);
            }
            Some(_) => {}
            None => self.deleted(shared, key),
        }
    }

    /// Discards everything about a deleted key.
    pub(crate) fn deleted(&mut self, shared: &mut Shared, key: &Arc<str>) {
        if self.checks.remove(key).is_some() {
            shared.requests.cancel(&Job::Removals(RemovalsJob::Confirm(key.clone())));
        }
        for (id, _) in absences_of(shared, key) {
            shared.durable.absences.0.remove(&(key.clone(), id));
        }
        shared.durable.corrections.remove_where(|of, _, _| of == &**key);
    }

    /// Handles a flip by dropping the corrections that described the old primary. Keeps only the corrections that hide
    /// an entry that is still tracked as absent, and the reads in progress.
    pub(crate) fn flipped(&mut self, shared: &mut Shared) {
        self.checks.retain(|_, check| {
            *check = Check { reading: check.reading.take(), ..Check::default() };
            check.reading.is_some()
        });
        if shared.config.observer {
            // An observer writes no tombstone, so it would hide these entries for as long as the fleet sees them.
            shared.durable.absences = Absences::default();
        }
        let absences = &shared.durable.absences.0;
        let followed = |key: &str, id: &Id| absences.contains_key(&(Arc::from(key), id.clone()));
        shared.durable.corrections.remove_where(|key, id, correction| correction.entry.is_some() || !followed(key, id));
        self.publish(shared);
    }

    /// Returns whether a flip's carry-over must wait for a read that may confirm a removal. It does not wait for
    /// retries, because those of several rings can overlap for as long as the primary hangs.
    pub(crate) fn delays_flip(&self) -> bool {
        let mut readings = self.checks.values().filter_map(|check| check.reading.as_ref());
        readings.any(|reading| !reading.is_retry)
    }

    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let retries = self.checks.values().map(|check| check.retry_at);
        retries.chain([self.follow_at, self.hide_at]).flatten().filter(|at| *at > now).min()
    }

    /// Examines newly delivered rings, updates the tracked absent entries and publishes the corrections.
    pub(crate) fn step(&mut self, shared: &mut Shared, now: Now) {
        for (key, check) in &mut self.checks {
            if check.reading.is_none()
                && check.retry_at.is_none_or(|at| at <= now.mono)
                && let Some(delivered) = check.delivered.take()
            {
                check.examine(shared, key, delivered, now);
            }
        }
        self.follow(shared, now);
        self.publish(shared);
    }

    fn publish(&mut self, shared: &mut Shared) {
        let corrections = &shared.durable.corrections;
        if std::mem::replace(&mut self.published, corrections.version()) != corrections.version() {
            shared.effects.push_back(Output::Corrections(corrections.clone()));
        }
    }

    /// Updates the absent entries. Hides those whose `shown_until` has passed, drops those that no longer need
    /// tracking, and looks up the rest in the other store.
    fn follow(&mut self, shared: &mut Shared, now: Now) {
        let due = |at: Option<Instant>| at.is_some_and(|at| at <= now.mono);
        if shared.durable.absences.0.is_empty() {
            self.follow_at = None;
            self.hide_at = None;
            return;
        }
        let reads = self.follow_at.is_none() || due(self.follow_at);
        if !reads && !due(self.hide_at) {
            return;
        }
        for ((key, id), absence) in shared.durable.absences.0.clone().iter() {
            if due(absence.shown_until) {
                let mut hidden = absence.clone();
                hidden.shown_until = None;
                update(shared, key, id, hidden, now);
            } else if absence.is_settled(timing(&shared.config, key), now) {
                shared.durable.absences.0.remove(&(key.clone(), id.clone()));
                if absence.side != shared.durable.primary {
                    remove_correction(shared, key, id);
                }
                continue;
            }
            let side = absence.side.other();
            let job = Job::Removals(RemovalsJob::Follow(side, key.clone()));
            if reads && !shared.requests.is_open(&job) {
                shared.requests.submit(job, side, Task::Get { key: key.clone() });
            }
        }
        if reads {
            let timeout = or_default(shared.config.heartbeat_timeout);
            self.follow_at = Some(now.mono + shared.config.parity_period.min(timeout / 8));
        }
        self.schedule_hiding(shared);
    }

    fn schedule_hiding(&mut self, shared: &Shared) {
        self.hide_at = shared.durable.absences.0.values().filter_map(|absence| absence.shown_until).min();
    }

    pub(crate) fn on_result(
        &mut self,
        shared: &mut Shared,
        now: Now,
        job: RemovalsJob,
        result: Result<TaskResult, StoreError>,
    ) {
        let found = match result {
            Ok(TaskResult::Value(value)) => Some(value.as_ref().and_then(Ring::of)),
            _ => None,
        };
        match (job, found) {
            (RemovalsJob::Confirm(key), found) => {
                let Some(check) = self.checks.get_mut(&key) else { return };
                let Some(reading) = check.reading.take() else { return };
                match found {
                    Some(Some(found)) => {
                        let before = shared.durable.absences.0.len();
                        check.confirm(shared, &key, &reading, &found, now);
                        if shared.durable.absences.0.len() > before {
                            self.follow_at = None;
                        }
                    }
                    // The key was deleted. Leave that to the watch, which reports it.
                    Some(None) => {}
                    None if reading.side == shared.durable.primary => {
                        check.delivered.get_or_insert(reading.delivered);
                        check.retry_at = Some(now.mono + shared.config.request_timeout());
                    }
                    None => {}
                }
            }
            (RemovalsJob::Follow(side, key), Some(found)) => observe(shared, &key, side, found.as_ref(), now),
            (RemovalsJob::Follow(..), None) => {}
        }
        self.schedule_hiding(shared);
    }
}

impl Check {
    /// Compares a ring that a watch delivered with the known ring, which readers see. If they differ, requests a read
    /// of the primary to confirm the difference.
    fn examine(&mut self, shared: &mut Shared, key: &Arc<str>, delivered: Ring, now: Now) {
        let is_retry = self.retry_at.take().is_some();
        let Some(known) = known_ring(shared, key) else { return };
        let side = shared.durable.primary;
        let mut doubtful = false;
        let timing = timing(&shared.config, key);
        for (id, absence) in absences_of(shared, key).into_iter().filter(|(_, absence)| absence.side == side) {
            match delivered.get(&id).filter(Entry::is_live) {
                Some(entry) if entry.timestamp() > absence.last.timestamp() => {
                    shared.durable.absences.0.remove(&(key.clone(), id));
                }
                Some(_) => doubtful = true,
                None => {}
            }
        }
        shared.durable.corrections.remove_where(|of, id, correction| {
            of == &**key && delivered.get(id).is_some_and(|entry| entry.timestamp() > correction.up_to)
        });
        let queued = shared.queued_for_primary(key, side, now).as_ref().and_then(Ring::of);
        for Difference { id, local, remote } in known.differences(&delivered) {
            let waits = remote.is_some()
                && self.reverted.get(&id) == remote.as_ref()
                && local.as_ref().is_some_and(|local| is_recent(local, timing, now));
            if waits || is_explained(shared, key, &id, queued.as_ref()) {
                continue;
            }
            match (local, remote) {
                // This node has a tombstone for the entry, but the store keeps none. Watches therefore learn of the
                // removal only through a correction.
                (Some(tombstone), None) if !tombstone.is_live() => {
                    let hides = shared.durable.corrections.get(key, &id).is_some_and(|correction| {
                        correction.entry.is_none() && correction.up_to >= tombstone.timestamp()
                    });
                    if !hides {
                        correct(shared, key, &id, tombstone.timestamp(), None, now);
                    }
                }
                (Some(local), Some(remote)) => {
                    doubtful |= (local.is_live() || remote.is_live()) && !local.same_content(&remote);
                }
                (local, remote) => doubtful |= local.or(remote).is_some_and(|entry| entry.is_live()),
            }
        }
        if doubtful {
            let job = Job::Removals(RemovalsJob::Confirm(key.clone()));
            shared.requests.submit(job, side, Task::Get { key: key.clone() });
            self.reading = Some(Reading { side, delivered, known, queued, is_retry });
        }
    }

    /// Applies `found`, the result of a confirming read. Everything in `reading.known` was in the primary before the
    /// read began, so where the two differ, `found` is the more recent state.
    ///
    /// A read that ends after a flip confirms only absences, which are then followed in the new primary. Any other
    /// correction would overrule the new primary, including its tombstones, and nothing would withdraw it.
    fn confirm(&mut self, shared: &mut Shared, key: &Arc<str>, reading: &Reading, found: &Ring, now: Now) {
        let Some(known) = known_ring(shared, key) else { return };
        let timing = timing(&shared.config, key);
        let mut differences = reading.known.differences(found);
        differences.retain(|one| !is_explained(shared, key, &one.id, reading.queued.as_ref()));
        let went_back = differences.iter().any(|Difference { local, remote, .. }| {
            let Some((local, remote)) = local.as_ref().zip(remote.as_ref()) else { return false };
            // An older entry in the store shows that the store was just rolled back only if the known heartbeat is
            // recent. After a snapshot restore, a dead instance's entry stays older than the known one forever.
            is_recent(local, timing, now)
                && local.is_live()
                && remote.timestamp() < local.timestamp()
                && !remote.is_restart_of(local)
        });
        if reading.side == shared.durable.primary {
            show_returned(shared, key, found, now);
        } else {
            differences.retain(|one| one.remote.is_none());
        }
        self.reverted.clear();
        // Skip entries that changed during the read. The watch update that changed an entry triggers its own check.
        for Difference { id, local, remote } in differences.into_iter().filter(|one| known.get(&one.id) == one.local) {
            let corrected = shared.durable.corrections.get(key, &id).map(|correction| correction.up_to);
            match (local, remote) {
                // Treat the entry as absent only if the watch's ring lacks it too. After the store's version has
                // decreased, the watch deliberately retains the entries that were lost.
                (Some(local), None) if local.is_live() && reading.delivered.get(&id).is_none() => {
                    let cause = if went_back && !local.is_leaving() { Cause::Lost } else { Cause::Removed };
                    let absence = Absence::new(reading.side, local, cause, shared.durable.mirror, timing, now);
                    update(shared, key, &id, absence, now);
                }
                (Some(local), Some(remote)) if remote.timestamp() <= local.timestamp() => {
                    if local.same_content(&remote) {
                        continue;
                    }
                    // Accept the store's older version if the newer one has not reappeared within a heartbeat timeout.
                    let lasts = !is_recent(&local, timing, now) && reading.delivered.get(&id).as_ref() == Some(&remote);
                    if lasts || remote.timestamp() == local.timestamp() || remote.is_restart_of(&local) {
                        correct(shared, key, &id, local.timestamp(), Some(remote), now);
                    } else {
                        self.reverted.insert(id, remote);
                    }
                }
                (_, Some(remote)) => {
                    if let Some(up_to) = corrected.filter(|up_to| remote.timestamp() <= *up_to) {
                        correct(shared, key, &id, up_to, Some(remote), now);
                    }
                }
                (_, None) => {}
            }
        }
    }
}

/// Shows and stops tracking the absent entries that are back in `found`, the primary's ring.
fn show_returned(shared: &mut Shared, key: &Arc<str>, found: &Ring, now: Now) {
    let primary = shared.durable.primary;
    for (id, absence) in absences_of(shared, key).into_iter().filter(|(_, absence)| absence.side == primary) {
        if let Some(entry) = found.get(&id).filter(Entry::is_live) {
            shared.durable.absences.0.remove(&(key.clone(), id.clone()));
            correct(shared, key, &id, absence.last.timestamp().max(entry.timestamp()), Some(entry), now);
        }
    }
}

/// Updates the tracked entries that the opposite store lacks, from the ring that was read from `side`.
fn observe(shared: &mut Shared, key: &Arc<str>, side: Side, found: Option<&Ring>, now: Now) {
    let timing = timing(&shared.config, key);
    let is_primary = side == shared.durable.primary;
    for (id, mut absence) in absences_of(shared, key).into_iter().filter(|(_, absence)| absence.side != side) {
        let blocked = absence.blocks_flip();
        let advanced = absence.observe(found.and_then(|ring| ring.get(&id)), timing, now);
        if advanced && is_primary {
            shared.durable.absences.0.remove(&(key.clone(), id.clone()));
            remove_correction(shared, key, &id);
            continue;
        }
        if advanced {
            correct(shared, key, &id, absence.last.timestamp(), Some(absence.last.clone()), now);
        }
        if (is_primary || shared.durable.mirror)
            && let Some(tombstone) = absence.take_tombstone(timing, now)
        {
            shared.enqueue(side, key, &Ring::with_only(&id, tombstone).into_value(), Reason::Owed, now);
        }
        if blocked && !absence.blocks_flip() {
            shared.signal(Signal::CompareNow);
        }
        update(shared, key, &id, absence, now);
    }
}

/// Stores the state of an absent entry. If `shown_until` is `None`, also hides the entry from readers.
fn update(shared: &mut Shared, key: &Arc<str>, id: &Id, absence: Absence, now: Now) {
    let up_to = absence.last.timestamp();
    let hidden = shared.durable.corrections.get(key, id).is_some_and(|old| old.entry.is_none() && old.up_to >= up_to);
    if absence.shown_until.is_none() && !hidden {
        correct(shared, key, id, up_to, None, now);
    }
    shared.durable.absences.0.insert((key.clone(), id.clone()), absence);
}

/// Adds a correction, and applies it to the known ring and to the writes queued for the secondary.
fn correct(shared: &mut Shared, key: &Arc<str>, id: &Id, up_to: i64, entry: Option<Entry>, now: Now) {
    let other = shared.other();
    let durable = &mut shared.durable;
    durable.corrections.set(key, id, up_to, entry.clone());
    if let Some(corrected) = durable.known.get(key).and_then(|known| durable.corrections.applied(key, known)) {
        durable.known.insert(key.clone(), corrected);
    }
    durable.outbox[other.index()].edit_delta(key, |delta| durable.corrections.applied(key, delta));
    // If a flip is in progress, send the entry to the new primary. The carry-over skipped it if it was hidden when a
    // watch delivered it.
    if let Some((to, entry)) = shared.carry_over_to.zip(entry) {
        shared.enqueue(to, key, &Ring::with_only(id, entry).into_value(), Reason::CarryOver, now);
    }
}

fn remove_correction(shared: &mut Shared, key: &str, id: &Id) {
    shared.durable.corrections.remove_where(|of, named, _| of == key && named == id);
}

/// Returns whether the primary is expected to differ on this entry, because the entry is already tracked as absent or a
/// write of it is queued.
fn is_explained(shared: &Shared, key: &Arc<str>, id: &Id, queued: Option<&Ring>) -> bool {
    queued.is_some_and(|ring| ring.get(id).is_some())
        || shared.durable.absences.0.contains_key(&(key.clone(), id.clone()))
}

fn is_recent(entry: &Entry, timing: Timing, now: Now) -> bool {
    entry.timestamp().abs_diff(now.unix_secs()) <= timing.heartbeat_timeout.as_secs()
}

fn known_ring(shared: &Shared, key: &str) -> Option<Ring> {
    shared.durable.known.get(key).and_then(Ring::of)
}

fn absences_of(shared: &Shared, key: &str) -> Vec<(Id, Absence)> {
    let all = shared.durable.absences.0.iter();
    all.filter(|((of, _), _)| **of == *key).map(|((_, id), absence)| (id.clone(), absence.clone())).collect()
}

fn timing(config: &MultiConfig, key: &str) -> Timing {
    let timeout = config.rings.get(key).map_or(config.heartbeat_timeout, |ring| ring.heartbeat_timeout);
    Timing {
        heartbeat_timeout: or_default(timeout),
        tombstone_ttl: config.tombstone_ttl,
        request_timeout: config.request_timeout(),
    }
}

/// Replaces a disabled heartbeat timeout by the default.
fn or_default(timeout: Duration) -> Duration {
    if timeout.is_zero() { MultiConfig::default().heartbeat_timeout } else { timeout }
}

impl Absences {
    /// Returns the parity gate's objection if a flip could bring back entries that the primary lacks.
    pub(crate) fn objection(&self, shared: &Shared) -> Option<Objection> {
        let blocking =
            self.0.iter().filter(|(_, absence)| absence.side == shared.durable.primary && absence.blocks_flip());
        let names: BTreeSet<String> = blocking.map(|((_, id), _)| id.to_string()).collect();
        (!names.is_empty()).then(|| Objection::RemovalsPending {
            store: shared.other_name(),
            primary: shared.primary_name(),
            entries: names.len(),
            such_as: names.into_iter().take(MAX_LISTED_KEYS).collect::<Vec<_>>().join(", "),
        })
    }

    /// Returns `found` merged with the entries of `key` that the primary lacks but a flip would still carry over.
    /// Returns `None` if there are no such entries.
    pub(crate) fn carried_into(&self, key: &str, found: Option<&Value>, now: Now) -> Option<Value> {
        let shown = self.0.iter().filter(|((of, _), absence)| **of == *key && absence.shown_until.is_some());
        let entries = shown.map(|((_, id), absence)| Ring::with_only(id, absence.last.clone()).into_value());
        let carried = entries.reduce(|all, entry| merged(&all, &entry, now))?;
        Some(found.map_or_else(|| carried.clone(), |found| merged(found, &carried, now)))
    }
}
