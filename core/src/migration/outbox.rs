//! What still has to go to one of the stores: one entry a key.
//!
//! A new δ is joined into the one that waits, so the outbox is bounded by the number of keys and never drops. At most
//! one task is in flight for a key, so a deletion and a δ keep their order. An outage (no answer) holds back the whole
//! outbox, and one entry after the other probes; an error of one key (too large, undecodable) holds back only that key.
//! What is too large is not tried again and again: the value has to become another one first.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::backoff::Delays;
use super::message::{Task, TaskId};
use super::values::joined;
use crate::clock::Now;
use crate::kv::{StoreError, Value};
use crate::shared_map::SharedMap;

/// Tasks in flight at once while the store answers.
const MAX_IN_FLIGHT: usize = 64;

/// How long a value waits that the store has refused for its size.
const TOO_LARGE_RETRY: Duration = Duration::from_secs(300);

/// When something was put in: for the order, and for its age.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stamp {
    /// Position among everything ever put into an outbox of this core.
    pub(super) seq: u64,
    /// When.
    pub(super) at: Instant,
}

/// Why something is put in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    /// A write that a mirror or a new primary must get, whatever happens to a pending flip.
    Owed,
    /// Known values for a pending flip; pointless when the flip is called off.
    CarryOver,
}

/// The part of an entry that is being sent.
#[derive(Clone, Debug)]
struct Flight {
    task: TaskId,
    work: Work,
    oldest: Stamp,
    newest: u64,
}

#[derive(Clone, Debug)]
enum Work {
    Delete,
    Join(Value),
}

#[derive(Clone, Debug, Default)]
struct Entry {
    /// A deletion waits, with its position. It goes before the δ.
    delete: Option<u64>,
    /// A δ waits.
    delta: Option<Value>,
    /// Stamp of the oldest thing that waits.
    waiting: Option<Stamp>,
    /// Position of the newest thing ever put in.
    newest: u64,
    flight: Option<Flight>,
    owed: bool,
    failures: u32,
    retry_at: Option<Instant>,
    /// Attempts in a row that found the store out of reach.
    probes: u32,
    /// What the store answered, if it refused the last attempt.
    refusal: Option<Arc<str>>,
}

impl Entry {
    fn oldest(&self) -> Option<Stamp> {
        self.flight.as_ref().map(|flight| flight.oldest).or(self.waiting)
    }

    /// Where it stands among those that may be sent, unless it is on its way or nothing waits.
    fn turn(&self) -> Option<Turn> {
        let waiting = self.waiting.filter(|_| self.flight.is_none())?;
        Some((self.probes, waiting.seq))
    }
}

/// The order in which entries are sent: those first that were tried in vain less often, then the older.
type Turn = (u32, u64);

/// How a flush ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flushed {
    /// Everything up to this position that concerns the key was part of the attempt, or of an earlier one.
    pub(super) up_to: u64,
    /// When the oldest part was put in.
    pub(super) since: Instant,
    /// The store was out of reach before, and with this nothing waits for it any more.
    pub(super) recovered: bool,
}

/// See the [module documentation](self).
///
/// What is next, what becomes ready when, and what is the oldest is kept up with every change of an entry, so that none
/// of it is searched for among all of them.
#[derive(Clone, Debug, Default)]
pub(super) struct Outbox {
    entries: SharedMap<Arc<str>, Entry>,
    /// Those that may be sent now, in their turns.
    ready: SharedMap<(Turn, Arc<str>), ()>,
    /// Those that wait for a time, by that.
    delayed: SharedMap<(Instant, Arc<str>), ()>,
    /// What was put in and not acknowledged, by position: the oldest of each entry.
    oldest: SharedMap<(u64, Arc<str>), Instant>,
    in_flight: usize,
    failures: u32,
    retry_at: Option<Instant>,
    had_outage: bool,
    /// Why the store is out of reach, until it answers again.
    outage: Option<String>,
}

impl Outbox {
    /// Keys with something that was not acknowledged.
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// When the oldest of all was put in.
    pub(super) fn oldest(&self) -> Option<Instant> {
        self.oldest.first().map(|(_, at)| *at)
    }

    /// Why the oldest of all waits, if an attempt has failed.
    pub(super) fn error(&self) -> Option<&str> {
        let ((_, key), _) = self.oldest.first()?;
        self.outage.as_deref().or_else(|| self.entries.get(key)?.refusal.as_deref())
    }

    /// Whether everything up to this position was acknowledged.
    pub(super) fn sent_up_to(&self, seq: u64) -> bool {
        self.oldest.first().is_none_or(|((oldest, _), _)| *oldest > seq)
    }

    /// What waits or is on its way for a key, joined.
    pub(super) fn pending(&self, key: &str, now: Now) -> Option<Value> {
        let entry = self.entries.get(key)?;
        let flying = entry.flight.as_ref().and_then(|flight| match &flight.work {
            Work::Join(value) => Some(value.clone()),
            Work::Delete => None,
        });
        match (flying, entry.delta.clone()) {
            (Some(a), Some(b)) => Some(joined(&a, &b, now)),
            (a, b) => a.or(b),
        }
    }

    /// Whether a deletion of the key waits.
    pub(super) fn deletes(&self, key: &str) -> bool {
        let flies = |entry: &Entry| matches!(entry.flight, Some(Flight { work: Work::Delete, .. }));
        self.entries.get(key).is_some_and(|entry| entry.delete.is_some() || flies(entry))
    }

    /// Joins δ into what waits for the key.
    pub(super) fn push_delta(&mut self, key: &Arc<str>, delta: &Value, stamp: Stamp, reason: Reason, now: Now) {
        self.change(key, |entry| {
            entry.delta = Some(match entry.delta.take() {
                Some(waiting) => joined(&waiting, delta, now),
                None => delta.clone(),
            });
            entry.put(stamp, reason);
        });
    }

    /// Puts in a deletion, which supersedes what waits for the key.
    pub(super) fn push_delete(&mut self, key: &Arc<str>, stamp: Stamp) {
        self.change(key, |entry| {
            entry.delta = None;
            entry.delete = Some(stamp.seq);
            entry.put(stamp, Reason::Owed);
        });
    }

    /// Changes an entry, which is made if need be, and forgets it when nothing waits or is on its way any more.
    fn change<R>(&mut self, key: &Arc<str>, change: impl FnOnce(&mut Entry) -> R) -> R {
        let mut entry = self.entries.get(key).cloned().unwrap_or_default();
        self.unlist(key, &entry);
        let result = change(&mut entry);
        if entry.waiting.is_some() || entry.flight.is_some() {
            self.list(key, &entry);
            self.entries.insert(key.clone(), entry);
        } else {
            self.entries.remove(key);
        }
        result
    }

    /// Changes all entries.
    fn change_all(&mut self, mut change: impl FnMut(&mut Entry)) {
        for key in self.entries.keys().cloned().collect::<Vec<_>>() {
            self.change(&key, &mut change);
        }
    }

    fn list(&mut self, key: &Arc<str>, entry: &Entry) {
        if let Some(stamp) = entry.oldest() {
            self.oldest.insert((stamp.seq, key.clone()), stamp.at);
        }
        match (entry.turn(), entry.retry_at) {
            (Some(_), Some(at)) => _ = self.delayed.insert((at, key.clone()), ()),
            (Some(turn), None) => _ = self.ready.insert((turn, key.clone()), ()),
            (None, _) => {}
        }
    }

    fn unlist(&mut self, key: &Arc<str>, entry: &Entry) {
        if let Some(stamp) = entry.oldest() {
            self.oldest.remove(&(stamp.seq, key.clone()));
        }
        match (entry.turn(), entry.retry_at) {
            (Some(_), Some(at)) => _ = self.delayed.remove(&(at, key.clone())),
            (Some(turn), None) => _ = self.ready.remove(&(turn, key.clone())),
            (None, _) => {}
        }
    }

    /// Takes the next thing to send, if any may be sent now. `task` becomes its name.
    pub(super) fn start(&mut self, task: TaskId, now: Instant) -> Option<(Arc<str>, Task)> {
        let limit = if self.failures > 0 { 1 } else { MAX_IN_FLIGHT };
        if self.in_flight >= limit || self.retry_at.is_some_and(|at| at > now) {
            return None;
        }
        while let Some(((_, key), ())) = self.delayed.first().filter(|((at, _), ())| *at <= now) {
            let key = key.clone();
            self.change(&key, |entry| entry.retry_at = None);
        }
        // The oldest first, so that one busy key does not keep others waiting; but not the same one again and again
        // when it is perhaps the key that the store does not answer for, such as one that is too much for a slow line.
        let key = self.ready.first().map(|((_, key), ())| key.clone())?;
        let (job, flying) = self.change(&key, |entry| {
            let Some(oldest) = entry.waiting.take() else { return (None, false) };
            let (work, newest) = match (entry.delete.take(), entry.delta.take()) {
                (Some(seq), delta) => {
                    // The δ behind the deletion still waits.
                    entry.waiting = delta.is_some().then_some(oldest);
                    entry.delta = delta;
                    (Work::Delete, seq)
                }
                (None, Some(delta)) => (Work::Join(delta), entry.newest),
                (None, None) => return (None, false),
            };
            let job = match &work {
                Work::Delete => Task::Delete { key: key.clone() },
                Work::Join(delta) => Task::Join { key: key.clone(), delta: delta.clone() },
            };
            entry.flight = Some(Flight { task, work, oldest, newest });
            (Some(job), true)
        });
        self.in_flight += usize::from(flying);
        Some((key, job?))
    }

    /// The task ended. `None` when it is not the one that is in flight for the key.
    pub(super) fn finished(
        &mut self,
        key: &Arc<str>,
        task: TaskId,
        error: Option<&StoreError>,
        now: Now,
        backoff: &mut dyn Delays,
    ) -> Option<Flushed> {
        if self.entries.get(key)?.flight.as_ref()?.task != task {
            return None;
        }
        self.in_flight = self.in_flight.saturating_sub(1);
        let flight = self.change(key, |entry| {
            let flight = entry.flight.take()?;
            entry.refusal = error.filter(|error| !is_outage(error)).map(|error| error.to_string().into());
            match error {
                None => {
                    entry.failures = 0;
                    entry.probes = 0;
                    entry.retry_at = None;
                }
                Some(error) => {
                    entry.put_back(flight.clone(), now);
                    if is_outage(error) {
                        entry.probes = entry.probes.saturating_add(1);
                    } else {
                        entry.failures = entry.failures.saturating_add(1);
                        // What is too large stays so until the value is another one, and that is looked for elsewhere.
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
        self.outage = error.filter(|error| is_outage(error)).map(ToString::to_string);
        let mut done = Flushed { up_to: flight.newest, since: flight.oldest.at, recovered: false };
        match error {
            None => {
                self.failures = 0;
                self.retry_at = None;
                if self.had_outage && self.entries.is_empty() {
                    self.had_outage = false;
                    done.recovered = true;
                }
            }
            Some(error) if is_outage(error) => {
                self.had_outage = true;
                // Several tasks that were in flight when the store went away count as one failure.
                if self.retry_at.is_none_or(|at| at <= now.mono) {
                    self.failures = self.failures.saturating_add(1);
                    self.retry_at = Some(now.mono + backoff.delay(self.failures));
                }
            }
            Some(_) => {}
        }
        Some(done)
    }

    /// Drops what waits for a key: the store can never hold it.
    pub(super) fn discard(&mut self, key: &Arc<str>) {
        if self.entries.contains_key(key) {
            self.change(key, |entry| (entry.delete, entry.delta, entry.waiting) = (None, None, None));
        }
    }

    /// Forgets that tasks are in flight (their actor died): what they carried waits again.
    pub(super) fn restart(&mut self, now: Now) {
        self.in_flight = 0;
        self.change_all(|entry| {
            if let Some(flight) = entry.flight.take() {
                entry.put_back(flight, now);
            }
        });
        self.retry_now();
    }

    /// Ends all waiting for a next attempt.
    pub(super) fn retry_now(&mut self) {
        self.retry_at = None;
        self.change_all(|entry| entry.retry_at = None);
    }

    /// Ends the waiting of one key.
    pub(super) fn retry_key_now(&mut self, key: &Arc<str>) {
        if self.entries.contains_key(key) {
            self.change(key, |entry| entry.retry_at = None);
        }
    }

    /// Drops what waits only for a flip: the flip was called off, or (with a key) the key is gone.
    pub(super) fn drop_carry_over(&mut self, only: Option<&Arc<str>>) {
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

    /// When something becomes ready by time alone.
    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        if self.entries.is_empty() {
            return None;
        }
        match self.retry_at {
            Some(at) if at > now => Some(at),
            // Entries without a time wait for a task to end, not for the clock.
            _ => self.delayed.first().map(|((at, _), ())| *at).filter(|at| *at > now),
        }
    }
}

impl Entry {
    fn put(&mut self, stamp: Stamp, reason: Reason) {
        self.waiting.get_or_insert(stamp);
        self.newest = stamp.seq;
        self.owed |= reason == Reason::Owed;
    }

    /// The attempt failed: what it carried waits again, before what came after it.
    fn put_back(&mut self, flight: Flight, now: Now) {
        match flight.work {
            Work::Delete => self.delete = self.delete.max(Some(flight.newest)),
            // A deletion that came later supersedes the δ.
            Work::Join(_) if self.delete.is_some() => {}
            Work::Join(value) => {
                self.delta = Some(match self.delta.take() {
                    Some(later) => joined(&value, &later, now),
                    None => value,
                });
            }
        }
        self.waiting = Some(flight.oldest);
    }
}

/// Whether the store as a whole does not answer, so that other keys would fail as well.
pub(super) const fn is_outage(error: &StoreError) -> bool {
    matches!(error, StoreError::Unavailable { .. } | StoreError::Timeout { .. } | StoreError::Closed(_))
}
