//! Restores an empty gossip store from the secondary before the first write.
//!
//! Gossip state exists only in its members. If all of them are killed at once, it restarts empty while the mirrored
//! secondary still has everything. Without a restore, the first writer would create an empty ring. Keys that are never
//! rewritten would be lost, instances would generate new tokens, and the backfill would pass vacuously.
//!
//! A node that starts with gossip as primary and mirroring on therefore checks its gossip store for live data. That
//! store responds once the first join attempts are over. If it has data, the node joined a cluster with state and
//! restores nothing, because the secondary might hold keys that this cluster deleted. Otherwise the record of deletions
//! is lost too, so the secondary is authoritative and each of its keys is merged in. Operations wait for this. Many
//! nodes may restore at once, because merges are idempotent.
//!
//! If the secondary is unreachable, the wait is bounded. The node then continues with an empty store, reports a
//! problem, and finishes the restore when the secondary returns.
//!
//! Data is never restored automatically *from* gossip. Gossip data may come from another cluster whose member reached
//! one of this cluster's addresses, whereas the secondary is named in the configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::backoff::Delays as _;
use super::durable::RestoreStage;
use super::event::MigrationEvent;
use super::job::{Asker, Job, RestoreJob};
use super::message::{Task, TaskResult};
use super::missing::lives;
use super::objection::Objection;
use super::outbox::is_outage;
use super::shared::{Shared, Signal};
use super::status::{NAMED, RestoreStatus, millis};
use crate::clock::Now;
use crate::kv::{StoreError, StoreKind};

/// See the [module documentation](self).
#[derive(Debug, Default)]
pub(super) struct Restore(Option<Run>);

/// A restore in progress.
#[derive(Debug)]
struct Run {
    since: Instant,
    /// Whether an operator requested the restore. If so, it runs regardless of the primary's content and holds no
    /// operations.
    asked: bool,
    /// Whether copying from the secondary has started.
    takes: bool,
    /// When to release held operations. Set once copying starts or a listing is rejected.
    until: Option<Instant>,
    found: BTreeSet<Arc<str>>,
    joined: usize,
    left_out: BTreeMap<String, String>,
    /// The number of rejected listings.
    refusals: u32,
    last_error: Option<String>,
}

impl Run {
    const fn new(since: Instant, asked: bool, takes: bool) -> Self {
        Self {
            since,
            asked,
            takes,
            until: None,
            found: BTreeSet::new(),
            joined: 0,
            left_out: BTreeMap::new(),
            refusals: 0,
            last_error: None,
        }
    }

    /// Returns the last store error, for messages.
    fn trouble(&self) -> String {
        self.last_error.clone().unwrap_or_else(|| "no response".to_owned())
    }
}

/// Schedules a listing of the primary (if `own`) or the secondary for the time `at`.
fn list(shared: &mut Shared, own: bool, prefix: String, at: Instant) {
    let (side, ask) = if own {
        (shared.durable.primary, RestoreJob::OwnKeys(prefix.clone()))
    } else {
        (shared.other(), RestoreJob::Keys(prefix.clone()))
    };
    shared.requests.ask_at(at, Job::Restore(ask), side, Task::List { prefix });
}

impl Restore {
    /// Returns whether a restore is running.
    pub(super) const fn runs(&self) -> bool {
        self.0.is_some()
    }

    /// Checks whether a restore is needed. Called when the node starts or first learns which store is primary.
    pub(super) fn before_the_first_write(&mut self, shared: &mut Shared, now: Now) {
        let volatile = |kind| kind == StoreKind::Memberlist;
        if !shared.durable.mirror || !volatile(shared.primary_kind()) || volatile(shared.other_kind()) || self.runs() {
            return;
        }
        shared.durable.restores = RestoreStage::Looks;
        shared.restoring = true;
        self.0 = Some(Run::new(now.mono, false, false));
        for prefix in shared.config.prefixes.clone() {
            list(shared, true, prefix, now.mono);
        }
    }

    /// Continues a restore after the actor restarted.
    pub(super) fn resume(&mut self, shared: &mut Shared, stage: RestoreStage, now: Now) {
        match stage {
            RestoreStage::None => {}
            RestoreStage::Looks => self.before_the_first_write(shared, now),
            RestoreStage::Takes => self.take_over(shared, false, now),
        }
    }

    /// Starts a restore at an operator's request.
    pub(super) fn ask(&mut self, shared: &mut Shared, now: Now) {
        if !self.runs() {
            self.take_over(shared, true, now);
            shared.event(MigrationEvent::RestoreStarted { from: shared.other_kind() });
        }
    }

    /// Merges the secondary into the primary without holding operations.
    fn take_over(&mut self, shared: &mut Shared, asked: bool, now: Now) {
        self.0 = Some(Run::new(now.mono, asked, true));
        take(shared, now);
    }

    /// Stops the restore after a flip, when mirroring is turned off, when the primary has data, or at shutdown.
    pub(super) fn cancel(&mut self, shared: &mut Shared) {
        self.0 = None;
        shared.requests.withdraw_all(Asker::Restore);
        shared.durable.restores = RestoreStage::None;
        release(shared);
    }

    pub(super) fn next_deadline(&self, shared: &Shared, now: Instant) -> Option<Instant> {
        self.0.as_ref()?.until.filter(|until| shared.restoring && *until > now)
    }

    /// Advances the restore, and releases held operations when it finishes or times out.
    pub(super) fn step(&mut self, shared: &mut Shared, now: Now) {
        let Some(run) = self.0.as_mut() else { return };
        if shared.restoring && run.until.is_some_and(|until| until <= now.mono) {
            shared.event(MigrationEvent::RestoreDelayed { from: shared.other_kind(), reason: run.trouble() });
            release(shared);
        }
        if !shared.requests.all_answered(Asker::Restore) {
            return;
        }
        if !run.takes {
            // The primary has no live data.
            run.takes = true;
            run.until.get_or_insert(now.mono + shared.config.restore_patience);
            take(shared, now);
            shared.event(MigrationEvent::RestoreStarted { from: shared.other_kind() });
        }
        if shared.requests.all_answered(Asker::Restore) {
            self.end(shared);
        }
    }

    pub(super) fn answered(
        &mut self,
        shared: &mut Shared,
        now: Now,
        ask: RestoreJob,
        result: Result<TaskResult, StoreError>,
    ) {
        let deleted_here = |key: &str| shared.durable.outbox.iter().any(|outbox| outbox.deletes(key));
        let Some(run) = self.0.as_mut() else { return };
        match (ask, result) {
            // `requests` retries this automatically.
            (_, Err(error)) if is_outage(&error) => run.last_error = Some(error.to_string()),
            (RestoreJob::OwnKeys(_), Ok(TaskResult::Keys(keys))) => {
                for key in keys {
                    let key: Arc<str> = key.into();
                    let job = Job::Restore(RestoreJob::Own(key.clone()));
                    shared.requests.ask(job, shared.durable.primary, Task::Get { key });
                }
            }
            // The gossip cluster has state, so nothing is restored.
            (RestoreJob::Own(_), Ok(TaskResult::Value(value))) if lives(value.as_ref()) => self.cancel(shared),
            (RestoreJob::Keys(_), Ok(TaskResult::Keys(keys))) => {
                for key in keys {
                    let key: Arc<str> = key.into();
                    if run.found.insert(key.clone()) {
                        let job = Job::Restore(RestoreJob::Read(key.clone()));
                        shared.requests.ask(job, shared.other(), Task::Get { key });
                    }
                }
            }
            (RestoreJob::Read(key), Ok(TaskResult::Value(Some(value)))) if !deleted_here(&key) => {
                let job = Job::Restore(RestoreJob::Write(key.clone()));
                shared.requests.ask(job, shared.durable.primary, Task::Restore { key, value });
            }
            (RestoreJob::Write(_), Ok(_)) => run.joined += 1,
            // The key was deleted from either store meanwhile, or has no live entries.
            (RestoreJob::Write(_), Err(StoreError::Absent { .. }))
            | (RestoreJob::Read(_) | RestoreJob::Own(_), Ok(_)) => {}
            (RestoreJob::Read(key) | RestoreJob::Write(key) | RestoreJob::Own(key), Err(error)) => {
                run.last_error = Some(error.to_string());
                run.left_out.insert(key.to_string(), error.to_string());
            }
            // Retry a rejected listing, because the permissions may be fixed.
            (ask @ (RestoreJob::OwnKeys(_) | RestoreJob::Keys(_)), result) => {
                run.last_error = result.err().map(|error| error.to_string());
                run.refusals = run.refusals.saturating_add(1);
                run.until.get_or_insert(now.mono + shared.config.restore_patience);
                let at = now.mono + shared.backoff.delay(run.refusals);
                match ask {
                    RestoreJob::OwnKeys(prefix) => list(shared, true, prefix, at),
                    RestoreJob::Keys(prefix) => list(shared, false, prefix, at),
                    _ => {}
                }
            }
        }
    }

    fn end(&mut self, shared: &mut Shared) {
        let Some(run) = self.0.take() else { return };
        shared.durable.restores = RestoreStage::None;
        let left_out = run.left_out.iter().take(NAMED).map(|(key, why)| format!("{key:?} ({why})"));
        let left_out = left_out.collect::<Vec<_>>().join(", ");
        shared.event(MigrationEvent::Restored { from: shared.other_kind(), keys: run.joined, left_out });
        release(shared);
        shared.signal(Signal::CompareNow);
    }

    pub(super) fn status(&self, shared: &Shared, now: Now) -> Option<RestoreStatus> {
        let run = self.0.as_ref()?;
        Some(RestoreStatus {
            holds: shared.restoring,
            since_ms: millis(now.mono.saturating_duration_since(run.since)),
            keys: run.found.len(),
            joined: run.joined,
            left_out: run.left_out.iter().take(NAMED).map(|(k, v)| (k.clone(), v.clone())).collect(),
            last_error: run.last_error.clone(),
        })
    }

    /// Returns the blocker that keeps the `parity` gate closed during a restore.
    pub(super) fn keeps_apart(&self, shared: &Shared) -> Option<Objection> {
        let run = self.0.as_ref()?;
        let (store, primary, joined, keys) = (shared.other_kind(), shared.primary_kind(), run.joined, run.found.len());
        Some(Objection::RestoreRuns { store, primary, joined, keys, error: run.last_error.clone() })
    }

    /// Returns the duration and last error of an automatic restore that no longer holds operations.
    pub(super) fn waits(&self, shared: &Shared, now: Now) -> Option<(Duration, String)> {
        let run = self.0.as_ref().filter(|run| !shared.restoring && !run.asked)?;
        Some((now.mono.saturating_duration_since(run.since), run.trouble()))
    }
}

/// Starts copying by listing the secondary.
fn take(shared: &mut Shared, now: Now) {
    shared.durable.restores = RestoreStage::Takes;
    for prefix in shared.config.prefixes.clone() {
        list(shared, false, prefix, now.mono);
    }
}

/// Releases the held operations.
fn release(shared: &mut Shared) {
    if std::mem::take(&mut shared.restoring) {
        shared.publish();
        shared.signal(Signal::Release);
    }
}
