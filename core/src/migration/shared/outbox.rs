//! The queue of pending writes for one store, with one entry per key.
//!
//! A new delta (δ) is merged into the queued one, so the outbox is bounded by the number of keys and never drops
//! writes. At most one task per key is in flight, which keeps deletes and deltas in order.
//!
//! An outage pauses the whole outbox, and entries take turns probing the store. An error for one key (too large,
//! undecodable) delays only that key. Oversized values are retried rarely, because they cannot succeed until they
//! change.
//!
//! A store may also fail for just one key with an error that looks like an outage, such as a timeout or status 500. If
//! that recurs while the store acknowledges other keys, the error is treated as specific to that key.
//!
//! An [overload](StoreError::is_overload) always pauses the whole outbox. A delivery needs several requests in a row,
//! and under a rate limit concurrent ones would each get only their first. The outbox therefore resumes with one
//! delivery at a time, and allows one more after each success.
//!
//! Rings and shard tables are sent before application values, so that a backlog does not delay heartbeats.

pub(crate) mod retractions;

use std::sync::Arc;
use std::time::{Duration, Instant};

use self::retractions::Retractions;
use super::requests::backoff::RetryDelays;
use crate::clock::Now;
use crate::escape::quoted;
use crate::kv::{StoreError, Value};
use crate::migration::model::merge::merged;
use crate::migration::model::message::TaskId;
use crate::migration::model::order::time_of;
use crate::migration::model::queued::{Deletion, Queued, Work};
use crate::migration::model::values::{is_membership, union};
use crate::shared_map::SharedMap;

/// Maximum concurrent tasks while the store is reachable.
const MAX_IN_FLIGHT: usize = 64;

/// The age of the oldest write from which an outbox counts as delayed.
const DELAYED_AFTER: Duration = Duration::from_secs(1);

/// Retry delay for a value that the store rejected as too large.
const TOO_LARGE_RETRY: Duration = Duration::from_secs(300);

/// The number of repeated failures after which a key's errors count as specific to that key and not as an outage. A
/// failure counts only if another key has succeeded since the previous one.
const LONE_FAILURES: u32 = 2;

/// The position and time at which a write was queued.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamp {
    /// The write's sequence number, called its position. All of this core's outboxes share one sequence.
    pub(crate) seq: u64,
    /// When the write was queued.
    pub(crate) at: Instant,
}

/// The reason why a write is queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// The write must be delivered even if a pending flip is cancelled.
    Owed,
    /// The write copies a known value to the new primary for a pending flip. It is dropped if the flip is cancelled.
    CarryOver,
    /// The write copies an application value from an earlier read, so it is checked like a delayed write.
    Copy,
}

/// A delivery that the caller must now send.
pub(crate) struct Started {
    pub(crate) key: Arc<str>,
    pub(crate) work: Work,
    /// For a merge, the wall-clock time at which its first write was queued.
    pub(crate) written_at: Option<i64>,
    /// When it was queued.
    pub(crate) since: Instant,
}

/// The part of an entry that is being sent.
#[derive(Clone, Debug)]
struct InFlight {
    task: TaskId,
    work: Work,
    written_at: Option<i64>,
    oldest: Stamp,
    newest: u64,
}

#[derive(Clone, Debug, Default)]
struct Entry {
    /// A queued delete, which is sent before the delta, and its position.
    delete: Option<(u64, Deletion)>,
    /// The queued δ.
    delta: Option<Value>,
    /// When the first write of `delta` was queued, while that is set.
    written_at: Option<i64>,
    /// The stamp of the oldest queued write.
    waiting: Option<Stamp>,
    /// The position of the newest write ever queued in this entry.
    newest: u64,
    flight: Option<InFlight>,
    owed: bool,
    /// Whether the entry has held a write with [`Reason::Copy`].
    copies: bool,
    failures: u32,
    retry_at: Option<Instant>,
    /// The number of consecutive attempts that found the store unreachable.
    probes: u32,
    /// The store's error, if it rejected the last attempt.
    refusal: Option<Arc<str>>,
    /// Whether the last attempt was given up before it reached the store.
    aborted: bool,
    /// The value of the outbox's `acknowledged` counter when this key last failed with an error that looked like an
    /// outage.
    failed_at: Option<u64>,
    /// The number of this key's outage-like errors for which another key had succeeded since the previous error.
    lone_failures: u32,
}

impl Entry {
    const fn fails_alone(&self) -> bool {
        self.lone_failures >= LONE_FAILURES
    }

    fn is_membership(&self) -> bool {
        self.delta.as_ref().is_some_and(is_membership)
    }

    const fn deletes(&self) -> bool {
        self.delete.is_some() || matches!(self.flight, Some(InFlight { work: Work::Delete(_), .. }))
    }

    fn oldest(&self) -> Option<Stamp> {
        self.flight.as_ref().map(|flight| flight.oldest).or(self.waiting)
    }

    /// Returns the entry's place in the send order, or `None` if it is in flight or has nothing queued.
    fn send_order(&self) -> Option<SendOrder> {
        let waiting = self.waiting.filter(|_| self.flight.is_none())?;
        Some((self.probes, waiting.seq))
    }
}

/// Send order: fewest failed probes first, then oldest first.
type SendOrder = (u32, u64);

/// Entries that can be sent now, in send order.
type Ready = SharedMap<(SendOrder, Arc<str>), ()>;

/// The outcome of one delivery attempt.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flushed {
    /// This attempt or an earlier one included all of the key's writes up to this position.
    pub(crate) up_to: u64,
    /// When the oldest included write was queued.
    pub(crate) since: Instant,
    /// Whether this attempt emptied the outbox after an outage.
    pub(crate) recovered: bool,
}

/// See the [module documentation](self).
///
/// The indexes of the entries are updated with every change, so no query scans all entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outbox {
    pub(crate) retractions: Retractions,
    entries: SharedMap<Arc<str>, Entry>,
    ready_membership: Ready,
    ready_values: Ready,
    /// Entries waiting for a retry, by retry time.
    delayed: SharedMap<(Instant, Arc<str>), ()>,
    /// The oldest unacknowledged write of each entry, by position.
    oldest: SharedMap<(u64, Arc<str>), Instant>,
    /// The number of entries with a queued or in-flight delete.
    deleting: usize,
    in_flight: usize,
    /// The number by which the last overload still lowers [`MAX_IN_FLIGHT`].
    withheld: usize,
    failures: u32,
    retry_at: Option<Instant>,
    had_outage: bool,
    /// The number of successful attempts.
    acknowledged: u64,
    /// The error of the current outage, if any.
    outage: Option<String>,
}

impl Outbox {
    /// Returns the number of keys with unacknowledged writes.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether more writes are waiting than can be sent at once.
    pub(crate) fn has_backlog(&self) -> bool {
        self.ready_membership.len() + self.ready_values.len() >= MAX_IN_FLIGHT
    }

    /// Returns when the oldest unacknowledged write was queued.
    pub(crate) fn oldest(&self) -> Option<Instant> {
        self.oldest.first().map(|(_, at)| *at)
    }

    /// Returns the error that is delaying the oldest write, if an attempt has failed.
    pub(crate) fn error(&self) -> Option<&str> {
        let ((_, key), _) = self.oldest.first()?;
        self.outage.as_deref().or_else(|| self.entries.get(key)?.refusal.as_deref())
    }

    /// Returns whether the store failed to respond to the last attempt.
    pub(crate) const fn has_outage(&self) -> bool {
        self.outage.is_some()
    }

    /// Returns whether the store is reachable, and the oldest write only waits to be confirmed by the other store.
    pub(crate) fn waits_for_source(&self) -> bool {
        let oldest = self.oldest.first().and_then(|((_, key), _)| self.entries.get(key));
        self.outage.is_none() && oldest.is_some_and(|entry| entry.aborted)
    }

    /// Returns the key's error if it keeps failing while the store acknowledges other keys.
    pub(crate) fn lone_failure(&self, key: &str) -> Option<Arc<str>> {
        self.entries.get(key).filter(|entry| entry.fails_alone())?.refusal.clone()
    }

    /// Returns whether all writes up to position `seq` were acknowledged.
    pub(crate) fn sent_up_to(&self, seq: u64) -> bool {
        self.oldest.first().is_none_or(|((oldest, _), _)| *oldest > seq)
    }

    /// Returns the key's queued and in-flight deltas, merged into one.
    pub(crate) fn pending(&self, key: &str, now: Now) -> Option<Value> {
        let entry = self.entries.get(key)?;
        let flying = entry.flight.as_ref().and_then(|flight| match &flight.work {
            Work::Merge(value) => Some(value.clone()),
            Work::Delete(_) => None,
        });
        union(flying.as_ref(), entry.delta.as_ref(), now)
    }

    /// Returns the key's queued and in-flight changes, if it holds an application value.
    pub(crate) fn queued(&self, key: &str) -> Queued {
        let Some(entry) = self.entries.get(key) else { return Queued::default() };
        let all = [
            entry.flight.as_ref().map(|flight| flight.work.clone()),
            entry.delete.clone().map(|(_, deletion)| Work::Delete(deletion)),
            entry.delta.clone().map(Work::Merge),
        ];
        let is_value = |work: &Work| match work {
            Work::Merge(value) => !is_membership(value),
            Work::Delete(Deletion::Entries { .. }) => true,
            Work::Delete(Deletion::Key) => false,
        };
        Queued(all.into_iter().flatten().filter(is_value).collect())
    }

    pub(crate) fn contains(&self, key: &str) -> bool {
        self.entries.contains_key(key)
    }

    /// Returns whether the key's writes may include a copy.
    pub(crate) fn copies(&self, key: &str) -> bool {
        self.entries.get(key).is_some_and(|entry| entry.copies)
    }

    /// Returns whether a delete of the key is queued or in flight.
    pub(crate) fn deletes(&self, key: &str) -> bool {
        self.entries.get(key).is_some_and(Entry::deletes)
    }

    /// Returns whether the outbox is delayed and holds a delete.
    pub(crate) fn delays_deletes(&self, now: Instant) -> bool {
        self.deleting > 0 && self.oldest().is_some_and(|oldest| oldest + DELAYED_AFTER <= now)
    }

    /// Merges `delta` into the key's queued delta.
    pub(crate) fn push_delta(&mut self, key: &Arc<str>, delta: &Value, stamp: Stamp, reason: Reason, now: Now) {
        self.change(key, |entry| {
            entry.add_time(time_of(now));
            entry.delta = Some(match entry.delta.take() {
                Some(waiting) => merged(&waiting, delta, now),
                None => delta.clone(),
            });
            entry.put(stamp, reason);
        });
    }

    /// If the key has a queued delta, replaces it with the result of `edit`.
    pub(crate) fn edit_delta(&mut self, key: &Arc<str>, edit: impl FnOnce(&Value) -> Option<Value>) {
        if let Some(delta) = self.entries.get(key).and_then(|entry| entry.delta.as_ref()).and_then(edit) {
            self.change(key, |entry| entry.delta = Some(delta));
        }
    }

    /// Queues a delete, which supersedes the queued writes that it saw.
    pub(crate) fn push_delete(&mut self, key: &Arc<str>, deletion: Deletion, stamp: Stamp, now: Now) {
        self.change(key, |entry| {
            entry.delta = deletion.spares(entry.delta.as_ref(), now);
            entry.add_delete(stamp.seq, deletion, now);
            entry.put(stamp, Reason::Owed);
        });
    }

    /// Modifies an entry, creating it if necessary, and updates the indexes. Removes the entry if it ends up empty.
    fn change<R>(&mut self, key: &Arc<str>, change: impl FnOnce(&mut Entry) -> R) -> R {
        let mut entry = self.entries.get(key).cloned().unwrap_or_default();
        self.unindex(key, &entry);
        let result = change(&mut entry);
        if entry.waiting.is_some() || entry.flight.is_some() {
            self.index(key, &entry);
            self.entries.insert(key.clone(), entry);
        } else {
            self.entries.remove(key);
        }
        result
    }

    /// Modifies every entry.
    fn change_all(&mut self, mut change: impl FnMut(&mut Entry)) {
        for key in self.entries.keys().cloned().collect::<Vec<_>>() {
            self.change(&key, &mut change);
        }
    }

    fn index(&mut self, key: &Arc<str>, entry: &Entry) {
        self.deleting += usize::from(entry.deletes());
        if let Some(stamp) = entry.oldest() {
            self.oldest.insert((stamp.seq, key.clone()), stamp.at);
        }
        match (entry.send_order(), entry.retry_at) {
            (Some(_), Some(at)) => _ = self.delayed.insert((at, key.clone()), ()),
            (Some(send_order), None) => _ = self.ready_for(entry).insert((send_order, key.clone()), ()),
            (None, _) => {}
        }
    }

    fn unindex(&mut self, key: &Arc<str>, entry: &Entry) {
        self.deleting = self.deleting.saturating_sub(entry.deletes().into());
        if let Some(stamp) = entry.oldest() {
            self.oldest.remove(&(stamp.seq, key.clone()));
        }
        match (entry.send_order(), entry.retry_at) {
            (Some(_), Some(at)) => _ = self.delayed.remove(&(at, key.clone())),
            (Some(send_order), None) => _ = self.ready_for(entry).remove(&(send_order, key.clone())),
            (None, _) => {}
        }
    }

    fn ready_for(&mut self, entry: &Entry) -> &mut Ready {
        if entry.is_membership() { &mut self.ready_membership } else { &mut self.ready_values }
    }

    /// Returns the key to send next.
    ///
    /// The oldest goes first, so that a busy key does not starve others. During an outage, failed probes move even a
    /// ring back, because the key itself may cause the timeouts, for example a large value on a slow link.
    fn next_key(&self) -> Option<Arc<str>> {
        let firsts = [&self.ready_membership, &self.ready_values].into_iter().filter_map(Ready::first);
        let next = firsts.min_by_key(|(((probes, _), _), ())| if self.failures > 0 { *probes } else { 0 });
        next.map(|((_, key), ())| key.clone())
    }

    /// Starts the next delivery under the ID `task`, if one can be sent now.
    pub(crate) fn start(&mut self, task: TaskId, now: Instant) -> Option<Started> {
        let limit = if self.failures > 0 { 1 } else { MAX_IN_FLIGHT - self.withheld };
        if self.in_flight >= limit || self.retry_at.is_some_and(|at| at > now) {
            return None;
        }
        while let Some(((_, key), ())) = self.delayed.first().filter(|((at, _), ())| *at <= now) {
            let key = key.clone();
            self.change(&key, |entry| entry.retry_at = None);
        }
        let key = self.next_key()?;
        let started = self.change(&key, |entry| {
            let oldest = entry.waiting.take()?;
            let (work, newest) = match (entry.delete.take(), entry.delta.take()) {
                (Some((seq, deletion)), delta) => {
                    // A delta that was queued after the delete stays queued.
                    entry.waiting = delta.is_some().then_some(oldest);
                    entry.delta = delta;
                    (Work::Delete(deletion), seq)
                }
                (None, Some(delta)) => (Work::Merge(delta), entry.newest),
                (None, None) => return None,
            };
            let written_at = entry.written_at.filter(|_| matches!(work, Work::Merge(_)));
            entry.flight = Some(InFlight { task, work: work.clone(), written_at, oldest, newest });
            Some(Started { key: key.clone(), work, written_at, since: oldest.at })
        })?;
        self.in_flight += 1;
        Some(started)
    }

    /// Handles the result of a task. Returns `None` if it is not the key's in-flight task.
    pub(crate) fn finished(
        &mut self,
        key: &Arc<str>,
        task: TaskId,
        error: Option<&StoreError>,
        now: Now,
        backoff: &mut dyn RetryDelays,
    ) -> Option<Flushed> {
        if self.entries.get(key)?.flight.as_ref()?.task != task {
            return None;
        }
        self.in_flight = self.in_flight.saturating_sub(1);
        self.acknowledged += u64::from(error.is_none());
        let acknowledged = self.acknowledged;
        let mut outage = error.is_some_and(StoreError::is_outage);
        let is_overload = error.is_some_and(StoreError::is_overload);
        let mut alone = false;
        let flight = self.change(key, |entry| {
            let flight = entry.flight.take()?;
            if outage && !is_overload {
                let others_succeeded = entry.failed_at.replace(acknowledged).is_some_and(|at| at < acknowledged);
                entry.lone_failures = entry.lone_failures.saturating_add(others_succeeded.into());
                alone = entry.fails_alone();
                outage = !alone;
            }
            entry.aborted = matches!(error, Some(StoreError::Aborted(_)));
            entry.refusal = error.filter(|_| !outage).map(|error| match alone {
                true => format!("writes of {} fail while other keys succeed: {error}", quoted(key)).into(),
                false => error.to_string().into(),
            });
            match error {
                None => {
                    entry.failures = 0;
                    entry.probes = 0;
                    entry.failed_at = None;
                    entry.lone_failures = 0;
                    entry.retry_at = None;
                }
                Some(error) => {
                    entry.requeue(flight.clone(), now);
                    if is_overload && entry.is_membership() {
                        entry.probes = 0;
                    } else if outage {
                        entry.probes = entry.probes.saturating_add(1);
                    } else {
                        entry.failures = entry.failures.saturating_add(1);
                        // An oversized value fails until it changes, which `size_check` detects.
                        let delay = match error {
                            StoreError::TooLarge { .. } => TOO_LARGE_RETRY,
                            _ => backoff.delay(entry.failures),
                        };
                        entry.retry_at = Some(now.mono + delay);
                    }
                }
            }
            Some(flight)
        })?;
        let mut done = Flushed { up_to: flight.newest, since: flight.oldest.at, recovered: false };
        if is_overload {
            self.withheld = MAX_IN_FLIGHT - 1;
        }
        // A delivery that began before an overload does not end its pause.
        if !outage && self.withheld == MAX_IN_FLIGHT - 1 && self.retry_at.is_some_and(|at| at > now.mono) {
            return Some(done);
        }
        // A failure that is specific to one key neither shows nor rules out an outage.
        if !alone {
            self.outage = error.filter(|_| outage).map(ToString::to_string);
        }
        match error {
            None => {
                self.withheld = self.withheld.saturating_sub(1);
                self.failures = 0;
                self.retry_at = None;
                if self.had_outage && self.entries.is_empty() {
                    self.had_outage = false;
                    done.recovered = true;
                }
            }
            Some(_) if outage => {
                self.had_outage = true;
                // Tasks that were in flight when the outage began count as one failure.
                if self.retry_at.is_none_or(|at| at <= now.mono) {
                    self.failures = self.failures.saturating_add(1);
                    self.retry_at = Some(now.mono + backoff.delay(self.failures));
                }
            }
            Some(_) => {}
        }
        Some(done)
    }

    /// Drops the queued writes of a key that the store can never hold.
    pub(crate) fn discard(&mut self, key: &Arc<str>) {
        if self.entries.contains_key(key) {
            self.change(key, |entry| {
                entry.delete = None;
                entry.delta = None;
                entry.waiting = None;
            });
        }
    }

    /// Requeues all in-flight writes after an actor restart.
    pub(crate) fn restart(&mut self, now: Now) {
        self.in_flight = 0;
        self.retractions.restart(now.mono);
        self.change_all(|entry| {
            if let Some(flight) = entry.flight.take() {
                entry.requeue(flight, now);
            }
        });
        self.retry_now();
    }

    /// Clears all retry delays.
    pub(crate) fn retry_now(&mut self) {
        self.retry_at = None;
        self.change_all(|entry| entry.retry_at = None);
    }

    /// Clears the retry delays of the application values.
    pub(crate) fn retry_values_now(&mut self) {
        self.change_all(|entry| {
            entry.retry_at.take_if(|_| entry.delta.as_ref().is_some_and(|delta| !is_membership(delta)));
        });
    }

    /// Clears one key's retry delay.
    pub(crate) fn retry_key_now(&mut self, key: &Arc<str>) {
        if self.entries.contains_key(key) {
            self.change(key, |entry| entry.retry_at = None);
        }
    }

    /// Drops writes that were queued only for a flip. Pass `None` to drop all of them when the flip is cancelled, or a
    /// deleted key to drop only that key's.
    pub(crate) fn drop_carry_over(&mut self, only: Option<&Arc<str>>) {
        let drop = |entry: &mut Entry| {
            if !entry.owed {
                entry.delta = None;
                entry.waiting = None;
            }
        };
        match only {
            None => self.change_all(drop),
            Some(key) if self.entries.contains_key(key) => self.change(key, drop),
            Some(_) => {}
        }
    }

    /// Returns when the next retry is due.
    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        if self.entries.is_empty() {
            return None;
        }
        match self.retry_at {
            Some(at) if at > now => Some(at),
            // Entries without a retry time need no deadline, because they are sent when a running task finishes.
            _ => self.delayed.first().map(|((at, _), ())| *at).filter(|at| *at > now),
        }
    }
}

impl Entry {
    fn put(&mut self, stamp: Stamp, reason: Reason) {
        self.waiting.get_or_insert(stamp);
        self.newest = stamp.seq;
        self.owed |= reason != Reason::CarryOver;
        self.copies |= reason == Reason::Copy;
    }

    /// Records the time of writes that are about to be added to `delta`.
    fn add_time(&mut self, at: i64) {
        self.written_at = Some(self.written_at.filter(|_| self.delta.is_some()).map_or(at, |first| first.min(at)));
    }

    fn add_delete(&mut self, seq: u64, deletion: Deletion, now: Now) {
        let (other_seq, other) = self.delete.take().unzip();
        self.delete = Some((seq.max(other_seq.unwrap_or_default()), deletion.and(other, now)));
    }

    /// Requeues the writes of a failed attempt ahead of later ones.
    fn requeue(&mut self, flight: InFlight, now: Now) {
        match flight.work {
            Work::Delete(deletion) => self.add_delete(flight.newest, deletion, now),
            Work::Merge(value) => {
                let left = match &self.delete {
                    Some((_, later)) => later.spares(Some(&value), now),
                    None => Some(value),
                };
                if let Some(written_at) = flight.written_at.filter(|_| left.is_some()) {
                    self.add_time(written_at);
                }
                self.delta = union(left.as_ref(), self.delta.as_ref(), now);
            }
        }
        self.waiting = Some(flight.oldest);
    }
}
