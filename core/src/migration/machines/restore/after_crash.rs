//! Reports keys that survive only in the secondary after the whole gossip cluster was lost, with mirroring off.
//!
//! With mirroring on, `restore` merges such keys before the first write and `parity` checks for them continuously. With
//! mirroring off the secondary may be stale, so nothing is restored automatically. Instead, a node that starts with an
//! empty gossip primary lists the secondary's keys. Rings are excluded because they are rewritten constantly.
//!
//! If the first check finds keys, checks continue until the keys are resolved. A store that stays unreachable is no
//! longer polled, because it may have been retired.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::clock::Now;
use crate::kv::StoreName;
use crate::kv::{StoreError, StoreKind};
use crate::migration::model::config::side::Side;
use crate::migration::model::message::{Task, TaskResult};
use crate::migration::model::missing::has_live_entries;
use crate::migration::shared::Shared;
use crate::migration::shared::requests::job::{AfterCrashJob, Job, Requester};

/// Number of checks that must find secondary-only keys before they are reported. One is not enough, because the node
/// may join a cluster that has those keys just after the first check.
const REQUIRED_CHECKS: u32 = 2;

/// How long an unreachable store is polled.
const POLL_TIMEOUT: Duration = Duration::from_secs(600);

/// Maximum number of keys read per check.
const MAX_KEYS_PER_CHECK: usize = 64;

/// See the [module documentation](self).
#[derive(Debug, Default)]
pub(crate) struct AfterCrash(Option<Search>);

#[derive(Debug)]
struct Search {
    /// When the next check is due.
    due: Instant,
    /// No check starts after this time.
    until: Instant,
    check: Option<Check>,
    /// The keys found by the last check.
    found: BTreeSet<Arc<str>>,
}

/// One check of both stores.
#[derive(Debug, Default)]
struct Check {
    /// Whether a request failed, which makes the check inconclusive.
    failed: bool,
    /// Whether listing is complete and the secondary-only keys are being read.
    reads: bool,
    primary_keys: BTreeSet<String>,
    secondary_keys: BTreeSet<String>,
    alive: BTreeSet<Arc<str>>,
}

impl AfterCrash {
    /// Starts the search when the node starts or first learns which store is primary. The stores are listed before the
    /// node's first write.
    pub(crate) fn check_at_startup(&mut self, shared: &mut Shared, now: Now) {
        let volatile = |store: StoreName| store == StoreKind::Memberlist;
        if !shared.durable.mirror && volatile(shared.primary_name()) && !volatile(shared.other_name()) {
            shared.durable.after_crash = Some(0);
            self.resume(shared, now);
            self.begin_check(shared, now);
        }
    }

    /// Continues a search after the actor restarted.
    pub(crate) fn resume(&mut self, shared: &Shared, now: Now) {
        let search = Search { due: now.mono, until: now.mono + POLL_TIMEOUT, check: None, found: BTreeSet::new() };
        self.0 = shared.durable.after_crash.map(|_| search);
    }

    /// Stops the search after a flip, when mirroring is turned on, or when there is nothing to report.
    pub(crate) fn cancel(&mut self, shared: &mut Shared) {
        self.0 = None;
        shared.durable.after_crash = None;
        shared.requests.cancel_all(Requester::AfterCrash);
    }

    /// Schedules an immediate check for remaining keys, for example after a restore.
    pub(crate) fn check_now(&mut self, now: Now) {
        if let Some(search) = &mut self.0 {
            search.due = now.mono;
            search.until = now.mono + POLL_TIMEOUT;
        }
    }

    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let search = self.0.as_ref().filter(|search| search.check.is_none())?;
        Some(search.due).filter(|due| *due > now && *due <= search.until)
    }

    /// Starts a check that is due, or advances the current one.
    pub(crate) fn step(&mut self, shared: &mut Shared, now: Now) {
        self.begin_check(shared, now);
        if shared.requests.is_idle(Requester::AfterCrash) {
            self.read_secondary_only(shared);
        }
        if shared.requests.is_idle(Requester::AfterCrash) {
            self.end_check(shared, now);
        }
    }

    fn begin_check(&mut self, shared: &mut Shared, now: Now) {
        let Some(search) = &mut self.0 else { return };
        if search.check.is_some() || search.due > now.mono || search.until < now.mono {
            return;
        }
        search.check = Some(Check::default());
        for prefix in shared.config.prefixes.clone() {
            for side in [Side::A, Side::B] {
                let job = Job::AfterCrash(AfterCrashJob::List(side, prefix.clone()));
                shared.requests.submit(job, side, Task::List { prefix: prefix.clone() });
            }
        }
    }

    pub(crate) fn on_result(&mut self, shared: &Shared, job: AfterCrashJob, result: Result<TaskResult, StoreError>) {
        let Some(check) = self.0.as_mut().and_then(|search| search.check.as_mut()) else { return };
        match (job, result) {
            (AfterCrashJob::List(side, _), Ok(TaskResult::Keys(keys))) => {
                let keys = keys.into_iter().filter(|key| !shared.config.rings.contains_key(key));
                if side == shared.durable.primary {
                    check.primary_keys.extend(keys);
                } else {
                    check.secondary_keys.extend(keys);
                }
            }
            (AfterCrashJob::Read(key), Ok(TaskResult::Value(value))) if has_live_entries(value.as_ref()) => {
                check.alive.insert(key);
            }
            (AfterCrashJob::Read(_), Ok(_)) => {}
            // One unreadable value does not invalidate the check.
            (AfterCrashJob::Read(_), Err(error)) if !error.is_outage() => {}
            _ => check.failed = true,
        }
    }

    /// Once both listings are complete, reads the keys that only the secondary has.
    fn read_secondary_only(&mut self, shared: &mut Shared) {
        let Some(check) = self.0.as_mut().and_then(|search| search.check.as_mut()) else { return };
        if check.failed || std::mem::replace(&mut check.reads, true) {
            return;
        }
        if shared.durable.after_crash == Some(0) && !check.primary_keys.is_empty() {
            // The gossip store is not empty, so the cluster survived and may have deleted the missing keys on purpose.
            return;
        }
        for key in check
            .secondary_keys
            .difference(&check.primary_keys)
            .take(MAX_KEYS_PER_CHECK)
            .map(|key| Arc::<str>::from(key.as_str()))
        {
            let job = Job::AfterCrash(AfterCrashJob::Read(key.clone()));
            shared.requests.submit(job, shared.other(), Task::Get { key });
        }
    }

    fn end_check(&mut self, shared: &mut Shared, now: Now) {
        let Some(search) = &mut self.0 else { return };
        let Some(check) = search.check.take() else { return };
        search.due = now.mono + shared.parity_period();
        if check.failed {
            return;
        }
        if check.alive.is_empty() {
            return self.cancel(shared);
        }
        let times = shared.durable.after_crash.map_or(1, |times| times.saturating_add(1));
        if times < REQUIRED_CHECKS {
            search.due = now.mono + shared.config.in_flight;
        }
        shared.durable.after_crash = Some(times);
        search.found = check.alive;
        search.until = now.mono + POLL_TIMEOUT;
    }

    /// Returns the secondary-only keys, once enough checks have found some.
    pub(crate) fn found(&self, shared: &Shared) -> Vec<&str> {
        let confirmed = shared.durable.after_crash.is_some_and(|times| times >= REQUIRED_CHECKS);
        self.0.iter().filter(|_| confirmed).flat_map(|search| &search.found).map(|key| &**key).collect()
    }
}
