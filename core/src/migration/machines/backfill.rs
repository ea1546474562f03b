//! Copies every key from the primary to the secondary once, and verifies the copy.
//!
//! Each key is read from the primary, then from the secondary. Missing data is sent through the outbox, and the
//! secondary is read again. A key is verified when the secondary contains everything in the primary's value that a
//! reader could see (see `missing`).
//!
//! If data is still missing after an acknowledged write, the store did not retain it or another writer removed it. Such
//! keys, and unreadable ones, are retried with backoff. They do not delay other keys, but the run stays unfinished and
//! lists them as blockers.
//!
//! An application value is copied only while `repair` permits it. Otherwise the run leaves it out.
//!
//! Later writes are mirrored separately. The missing data is computed by *merging* into a copy of the secondary's
//! value. A diff of the two values would turn secondary-only entries into tombstones.

mod intake;
mod run;
pub(crate) mod size_check;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::run::{KeyState, Run};
use self::size_check::Sizes;
use super::sweep::findings::Findings;
use crate::clock::Now;
use crate::kv::{StoreError, Value};
use crate::migration::model::config::side::Side;
use crate::migration::model::event::MigrationEvent;
use crate::migration::model::merge::without_expired_tombstones;
use crate::migration::model::message::{TaskId, TaskResult};
use crate::migration::model::missing::Missing;
use crate::migration::model::objection::Objection;
use crate::migration::model::record::Permit;
use crate::migration::model::status::{BackfillStatus, LargeValue, MAX_LISTED_KEYS, format_large_values};
use crate::migration::model::values::{Difference, is_membership, union};
use crate::migration::shared::outbox::Reason;
use crate::migration::shared::requests::Requests;
use crate::migration::shared::requests::backoff::RetryDelays as _;
use crate::migration::shared::requests::job::{BackfillJob, Requester};
use crate::migration::shared::{Shared, Signal};
use crate::plural::count;

/// See the [module documentation](self).
#[derive(Debug, Default)]
pub(crate) struct Backfill {
    run: Option<Run>,
    /// The result of the last full run.
    last: BackfillStatus,
    /// Whether values that the new store lacks were left to the operator.
    left_out: bool,
}

impl Backfill {
    /// Starts a full run. Called when mirroring is turned on, after a flip, when prefixes are added, and when the actor
    /// restarts.
    pub(crate) fn start(&mut self, shared: &mut Shared, now: Now) {
        self.cancel(shared);
        if shared.config.observer {
            return;
        }
        let run = new_run(shared, true, now);
        for prefix in shared.config.prefixes.clone() {
            run.list(&mut shared.requests, prefix);
        }
        self.run = Some(run);
        shared.event(MigrationEvent::BackfillStarted);
    }

    /// Starts a full run that copies back into the previous primary.
    pub(crate) fn start_after_flip(&mut self, shared: &mut Shared, now: Now) {
        shared.durable.settles_until = Some(now.mono + shared.settle_time());
        self.start(shared, now);
    }

    /// Starts a new run if the last one skipped oversized values, which may fit now.
    pub(crate) fn retry_skipped(&mut self, shared: &mut Shared, now: Now) {
        if shared.durable.mirror && self.run.is_none() && self.last.too_large > 0 {
            self.start(shared, now);
        }
    }

    pub(crate) fn cancel(&mut self, shared: &mut Shared) {
        *self = Self::default();
        shared.requests.cancel_all(Requester::Backfill);
    }

    /// Compares and copies one key again. Called after an operation on it had an unknown outcome, or after a comparison
    /// found data missing.
    pub(crate) fn recheck(&mut self, shared: &mut Shared, key: &Arc<str>, now: Now) {
        if shared.durable.mirror && !shared.config.observer {
            self.run.get_or_insert_with(|| new_run(shared, false, now)).read(&mut shared.requests, key);
        }
    }

    /// Handles a queued write that was dropped because neither store has the key. Discards earlier reads and reads the
    /// primary again: the key is copied if it was recreated, and forgotten otherwise.
    pub(crate) fn recheck_gone(&mut self, shared: &mut Shared, key: &Arc<str>, now: Now) {
        match self.run.as_mut() {
            Some(run) if run.key(key).is_some() => run.deleted(&mut shared.requests, key),
            _ if shared.durable.known.contains_key(key) => self.recheck(shared, key, now),
            _ => {}
        }
    }

    /// Records that the key was just seen to exist.
    pub(crate) fn mark_seen(&mut self, shared: &Shared, key: &str) {
        if let Some(run) = &mut self.run {
            run.mark_seen(key, shared.durable.last_task);
        }
    }

    /// Records that the key was deleted.
    pub(crate) fn deleted(&mut self, requests: &mut Requests, key: &Arc<str>) {
        if let Some(run) = &mut self.run {
            run.deleted(requests, key);
        }
    }

    /// Records that the secondary acknowledged the key's queued write.
    pub(crate) fn sent(&mut self, requests: &mut Requests, key: &Arc<str>) {
        if let Some(run) = &mut self.run {
            run.sent(requests, key);
        }
    }

    /// Records that the secondary rejected the key's value as too large.
    pub(crate) fn skip_too_large(&mut self, requests: &mut Requests, key: &Arc<str>, value: LargeValue) {
        if let Some(run) = &mut self.run {
            run.skip_too_large(requests, key, value);
        }
    }

    /// Skips a key that the secondary can never hold. The key is reported through `Shared::unstorable` instead.
    pub(crate) fn skip_key(&mut self, requests: &mut Requests, key: &Arc<str>) {
        if let Some(run) = &mut self.run {
            run.skip_key(requests, key);
        }
    }

    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        self.run.as_ref()?.intake.next_deadline(now)
    }

    /// Returns whether a full run has keys left that it has not tried, and the stores respond.
    pub(crate) fn is_progressing(&self, shared: &Shared) -> bool {
        let has_keys_left = self.run.as_ref().is_some_and(|run| run.full && !run.intake.is_empty());
        has_keys_left && shared.requests.outage(Requester::Backfill).is_none()
    }

    /// Admits further keys, or ends the run if all are done. `awaits_permit` tells whether earlier copies are waiting
    /// for a visit to the record.
    pub(crate) fn admit_keys_or_finish(&mut self, shared: &mut Shared, awaits_permit: bool, now: Now) {
        let Some(run) = &mut self.run else { return };
        if !awaits_permit {
            for key in run.intake.take_copies(shared, now.mono) {
                if let Some(KeyState::Waiting { is_requested, .. }) =
                    run.key_mut(&key).map(|progress| &mut progress.state)
                {
                    *is_requested = true;
                    shared.signal(Signal::CopyWanted(key));
                }
            }
        }
        for key in run.intake.take_reads(shared) {
            run.read(&mut shared.requests, &key);
        }

        let complete = |run: &mut Run| run.is_complete() && shared.requests.is_idle(Requester::Backfill);
        let Some(run) = self.run.take_if(complete) else { return };
        let keys = run.found;
        let done = run.done;
        let joined = run.joined;
        let too_large = run.too_large.len();
        if !run.full {
            return;
        }
        let verified = shared.config.verify_backfill && too_large == 0;
        self.last = BackfillStatus { running: false, keys, done, too_large, verified };
        shared.event(match too_large {
            0 => MigrationEvent::BackfillVerified { keys, joined },
            _ => MigrationEvent::BackfillIncomplete {
                store: shared.other_name(),
                keys,
                done,
                too_large: format_large_values(&run.too_large.into_values().collect::<Vec<_>>()),
            },
        });
        if too_large > 0 {
            shared.signal(Signal::CheckSizesSoon);
        }
        shared.signal(Signal::Backfilled);
    }

    /// Handles the result of one of the run's requests.
    pub(crate) fn on_result(
        &mut self,
        shared: &mut Shared,
        sizes: &mut Sizes,
        now: Now,
        (id, job): (TaskId, BackfillJob),
        result: Result<TaskResult, StoreError>,
    ) {
        let Some(run) = self.run.as_mut() else { return };
        let requests = &mut shared.requests;
        match (job, result) {
            (BackfillJob::Read(key) | BackfillJob::Check(key), Err(error)) if !error.is_outage() => {
                self.on_key_error(shared, now, &key, &error);
            }
            (job, Err(error)) => {
                shared.durable.totals.last_error = Some(error.to_string());
                if let BackfillJob::Read(key) | BackfillJob::Check(key) = &job {
                    run.read_failed(key, &error);
                }
                // Retry a rejected listing, because the permissions may be fixed. `requests` retries outages itself.
                if let (BackfillJob::List(prefix), false) = (job, error.is_outage()) {
                    run.refusals = run.refusals.saturating_add(1);
                    run.refused_listings.insert(prefix.clone(), error.to_string());
                    run.list_at(requests, prefix, now.mono + shared.backoff.delay(run.refusals));
                }
            }
            (BackfillJob::List(prefix), Ok(TaskResult::Keys(keys))) => {
                run.refused_listings.remove(&prefix);
                for key in keys {
                    // Prefixes may overlap.
                    if run.key(&key).is_none() {
                        run.intake.unread.insert(key.into());
                    }
                }
            }
            (BackfillJob::Read(key), Ok(TaskResult::Value(Some(value)))) => run.check(requests, &key, value),
            (BackfillJob::Read(key), Ok(TaskResult::Value(None))) => {
                // The primary lacks the key, so there is nothing to copy. Leave the secondary alone: a key is never
                // removed from one store just because the other lacks it.
                let seen = run.seen_since(&key, id.0);
                run.done(requests, &key);
                // Forget the key's known value, unless it is a ring. Only a ring's watch can tell a deletion from a
                // wiped store.
                if !seen && !shared.config.rings.contains_key(&*key) && shared.forget(&key) {
                    shared.signal(Signal::CompareNow);
                }
            }
            (BackfillJob::Check(key), Ok(TaskResult::Value(found))) => self.compare(shared, sizes, now, &key, found),
            // The result has the wrong type for the request, so retry.
            (BackfillJob::List(prefix), Ok(_)) => run.list(requests, prefix),
            (BackfillJob::Read(key) | BackfillJob::Check(key), Ok(_)) => run.read(requests, &key),
        }
    }

    /// Handles an unreadable key in a reachable store: retries it with backoff while other keys proceed.
    fn on_key_error(&mut self, shared: &mut Shared, now: Now, key: &Arc<str>, error: &StoreError) {
        let reason = error.to_string();
        shared.durable.totals.last_error = Some(reason.clone());
        self.read_later(shared, now, key);
        self.record_key_error(shared, key, reason);
    }

    /// Schedules another read of the key with backoff. Returns its number of failed attempts.
    fn read_later(&mut self, shared: &mut Shared, now: Now, key: &Arc<str>) -> u32 {
        let Some(run) = self.run.as_mut() else { return 0 };
        let Some(progress) = run.key_mut(key) else { return 0 };
        progress.failures = progress.failures.saturating_add(1);
        let failures = progress.failures;
        run.read_at(&mut shared.requests, key, now.mono + shared.backoff.fixed_delay(failures));
        failures
    }

    /// Records why a key cannot be copied. Emits an event the first time only.
    pub(crate) fn record_key_error(&mut self, shared: &mut Shared, key: &Arc<str>, reason: String) {
        let Some(progress) = self.run.as_mut().and_then(|run| run.key_mut(key)) else { return };
        if progress.error.replace(reason.clone()).is_none() {
            shared.event(MigrationEvent::KeyNotCopied { key: key.to_string(), reason });
        }
    }

    /// Compares the secondary's value of a key with the primary's and queues any missing data.
    fn compare(&mut self, shared: &mut Shared, sizes: &mut Sizes, now: Now, key: &Arc<str>, found: Option<Value>) {
        let other = shared.other();
        let unstorable = shared.check_unstorable(other, key);
        let Some(run) = self.run.as_mut() else { return };
        if unstorable {
            run.skip_key(&mut shared.requests, key);
            return;
        }
        let Some(progress) = run.key(key) else { return };
        let KeyState::Checking(wanted) = &progress.state else { return };
        // The primary may have removed an entry since it was read.
        let wanted = shared.durable.corrections.without_hidden(key, wanted).unwrap_or_else(|| wanted.clone());
        let settled = progress.settled;
        let sent = progress.sent;
        let is_ring = is_membership(&wanted);
        let missing = shared.policy.missing(found.as_ref(), &wanted, now);
        let empty_key =
            || (found.is_none() && !is_ring).then(|| Missing { delta: wanted.clone(), seen: BTreeSet::new() });
        let Some(Missing { delta, seen }) = missing.or_else(empty_key) else {
            return run.done(&mut shared.requests, key);
        };
        let is_visible = match is_ring {
            true => !seen.is_empty(),
            false => {
                !Difference::between(union(found.as_ref(), Some(&delta), now).as_ref(), found.as_ref(), now).is_empty()
            }
        };
        if let (None, Some(settle), false) = (&found, run.settle.filter(|_| is_ring), settled) {
            // Wait and read again before creating the key, because a deletion may be in flight.
            run.read_at(&mut shared.requests, key, now.mono + settle);
            if let Some(progress) = run.key_mut(key) {
                progress.settled = true;
            }
            return;
        }
        if sent && is_visible {
            if self.read_later(shared, now, key) > 1 {
                let entries = seen.into_iter().take(MAX_LISTED_KEYS).collect::<Vec<_>>();
                let reason = format!(
                    "{} accepts writes but does not keep {entries:?}: these entries are missing when read back",
                    shared.other_name()
                );
                self.record_key_error(shared, key, reason);
            }
            return;
        }
        let lacks_key = found.is_none();
        let all = found.and_then(|found| crate::ring::merge::future_timestamps::merge(&found, &wanted, now).ok());
        let all = all.map_or_else(|| wanted.clone(), |all| all.value);
        let too_large = sizes.too_large(shared, key, &all);
        // A value's tombstones are sent once. A writer must see them to create their entries again in both stores.
        let unexpired =
            || without_expired_tombstones(&delta, shared.config.tombstone_ttl, now).unwrap_or(delta.clone());
        let is_needless = || !lacks_key && unexpired().content().is_empty();
        if !is_visible && (is_ring || sent || too_large.is_some() || is_needless()) {
            // The secondary lacks only tombstones, for entries that it does not have. Send those of a ring: a store
            // that keeps tombstones uses them to block older writes of those entries.
            if too_large.is_none() && is_ring {
                shared.enqueue(other, key, &delta, Reason::Owed, now);
            }
            run.done(&mut shared.requests, key);
        } else if let Some(size) = too_large {
            sizes.record_too_large(shared, other, key, size, false);
            let value = LargeValue { key: key.to_string(), size: size.size, limit: size.limit };
            run.skip_too_large(&mut shared.requests, key, value);
        } else if is_ring {
            run.sending(key, wanted);
            shared.enqueue(other, key, &delta, Reason::Owed, now);
        } else if let Some(progress) = run.key_mut(key) {
            progress.state = KeyState::Waiting { value: wanted, delta, is_requested: false };
            run.intake.to_copy.insert(key.clone());
        }
    }

    /// Sends or drops the missing part of an application value.
    pub(crate) fn decided(&mut self, shared: &mut Shared, key: &Arc<str>, permit: Permit, now: Now) {
        let Some(run) = self.run.as_mut() else { return };
        let Some(KeyState::Waiting { value, delta, is_requested: true }) = run.key(key).map(|progress| &progress.state)
        else {
            return;
        };
        match permit {
            Permit::Unknown => _ = self.read_later(shared, now, key),
            Permit::Nothing => {
                run.found -= usize::from(run.skip_key(&mut shared.requests, key));
                self.left_out |= shared.durable.primary == Side::A;
            }
            Permit::Copy | Permit::All => {
                shared.enqueue(shared.other(), key, delta, Reason::Copy, now);
                run.sending(key, value.clone());
            }
        }
    }

    /// Counts the values that were left out as copied, once a sweep finds none missing.
    pub(crate) fn swept(&mut self, findings: &Findings) {
        self.left_out &= findings.differing.values().any(|one| !one.is_membership && one.mismatch.has_missing());
    }

    pub(crate) fn status(&self) -> BackfillStatus {
        match &self.run {
            Some(run) if run.full => BackfillStatus {
                running: true,
                keys: run.found + run.intake.unread.len(),
                done: run.done,
                too_large: run.too_large.len(),
                verified: false,
            },
            _ => BackfillStatus { verified: self.last.verified && !self.left_out, ..self.last },
        }
    }

    /// Evaluates the `backfill` gate.
    pub(crate) fn gate(&self, shared: &Shared) -> Result<String, Objection> {
        let status = self.status();
        let store = shared.other_name();
        match (status.verified, status.running) {
            (true, _) => Ok(format!("{} verified in {store}", count(status.keys, "key"), store = shared.other_name())),
            (false, true) => {
                let read_error = || shared.requests.outage(Requester::Backfill).map(|outage| outage.error.to_string());
                let write_error = || shared.durable.outbox[shared.other().index()].error().map(str::to_owned);
                let store_error = || read_error().or_else(write_error).map(|error| format!("an error ({error})"));
                let waits_for = self.run.as_ref().and_then(Run::describe_errors).or_else(store_error);
                Err(Objection::BackfillRuns { store, done: status.done, keys: status.keys, waits_for })
            }
            (false, false) if status.too_large > 0 => Err(Objection::BackfillLeftOut { store, keys: status.too_large }),
            (false, false) => Err(Objection::BackfillNotVerified),
        }
    }
}

/// Creates a run. Shortly after a flip, the run delays copying keys that only the primary has.
fn new_run(shared: &Shared, full: bool, now: Now) -> Run {
    let settling = shared.durable.settles_until.is_some_and(|until| now.mono < until);
    let settle: Option<Duration> = settling.then(|| shared.settle_time());
    Run::new(shared.durable.primary, full, shared.config.verify_backfill, settle)
}
