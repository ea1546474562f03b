//! Restores an empty gossip store from the secondary before the first write.
//!
//! Gossip state exists only in its members. If all of them are killed at once, it restarts empty while the mirrored
//! secondary still has everything. Without a restore, the first writer would create an empty ring. Keys that are never
//! rewritten would be lost, instances would generate new tokens, and the backfill would pass vacuously.
//!
//! A node that starts with gossip as primary and mirroring on therefore checks its gossip store for live data. That
//! store responds once the first join attempts are over. If it has none, the record of deletions is lost too, so the
//! secondary is authoritative and each of its keys is merged in. Operations wait for this. Many nodes may restore at
//! once, because merges are idempotent.
//!
//! If gossip has data, the secondary might hold keys and instances that this cluster removed. But the data may also be
//! part of another node's restore, which is still running or was interrupted. The rings distinguish these cases,
//! because a restore writes them last and a running cluster has them:
//!
//! - Gossip has none of this node's rings, and the secondary has an established one: everything is restored.
//! - Gossip lacks some of the rings: those that are in use are restored.
//! - A ring in gossip has no record of this node's instance: only that entry is restored. This is also the normal start
//!   of a new instance, so the node does not wait for an unreachable secondary.
//!
//! If the secondary is unreachable, the wait is bounded. The node then continues with an empty store, reports a
//! problem, and finishes the restore when the secondary returns.
//!
//! Data is never restored automatically *from* gossip. Gossip data may come from another cluster whose member reached
//! one of this cluster's addresses, whereas the secondary is named in the configuration.

pub(super) mod after_crash;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::gates::objection::Objection;
use super::message::{Task, TaskResult};
use super::parity::missing::has_live_entries;
use super::requests::backoff::RetryDelays as _;
use super::requests::job::{Job, Requester, RestoreJob};
use super::shared::durable::RestoreStage;
use super::shared::{Shared, Signal};
use super::status::event::MigrationEvent;
use super::status::{MAX_LISTED_KEYS, RestoreStatus, millis};
use super::write_path::outbox::is_outage;
use crate::clock::Now;
use crate::kv::StoreName;
use crate::kv::{StoreError, StoreKind, Value};
use crate::ring::Desc;
use crate::wording;

/// See the [module documentation](self).
#[derive(Debug, Default)]
pub(super) struct Restore(Option<Run>);

/// A restore in progress.
#[derive(Debug)]
struct Run {
    since: Instant,
    /// Whether an operator requested the restore. If so, it runs regardless of the primary's content and holds no
    /// operations.
    requested: bool,
    stage: Stage,
    /// When to release held operations. Set once the secondary is needed or a listing is rejected.
    until: Option<Instant>,
    /// Rings from the secondary that wait to be written after all other keys.
    rings: BTreeMap<Arc<str>, Value>,
    found: BTreeSet<Arc<str>>,
    joined: usize,
    left_out: BTreeMap<String, String>,
    /// The number of rejected listings.
    refusals: u32,
    last_error: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Checking whether the primary has any live data.
    CheckingKeys,
    /// The primary has data. Checking whether it has this node's rings and instances.
    CheckingRings {
        /// Whether the primary has at least one of the rings.
        found: bool,
    },
    /// Copying from the secondary.
    Copying,
}

impl Run {
    const fn new(since: Instant, requested: bool, stage: Stage) -> Self {
        Self {
            since,
            requested,
            stage,
            until: None,
            rings: BTreeMap::new(),
            found: BTreeSet::new(),
            joined: 0,
            left_out: BTreeMap::new(),
            refusals: 0,
            last_error: None,
        }
    }

    /// Returns the last store error, for messages.
    fn error_text(&self) -> String {
        self.last_error.clone().unwrap_or_else(|| "no response".to_owned())
    }

    /// Returns the deadline for writing the rings, or `None` if no ring is waiting. Rings are normally written after
    /// all other keys, but must be in place before held operations are released. If the restore holds no operations,
    /// the rings are due immediately.
    fn rings_due(&self, shared: &Shared) -> Option<Instant> {
        let early = |until: Instant| until.checked_sub(shared.config.restore_timeout / 2);
        (!self.rings.is_empty()).then(|| self.until.and_then(early).unwrap_or(self.since))
    }

    /// Returns whether every instance in the rings that wait to be written registered at about the time this node
    /// started. If so, the rings were not lost in a crash. Their first writes just have not arrived by gossip yet.
    fn rings_are_new(&self, shared: &Shared, now: Now) -> bool {
        let age = now.mono.saturating_duration_since(self.since) + shared.config.request_timeout();
        let rings = self.rings.values().filter_map(|value| value.downcast_ref::<Desc>());
        rings.flat_map(Desc::live).all(|(_, one)| one.registered_timestamp.abs_diff(now.unix_secs()) <= age.as_secs())
    }

    fn write_rings(&mut self, shared: &mut Shared) {
        for (key, value) in std::mem::take(&mut self.rings) {
            self.found.insert(key.clone());
            write(shared, key, value);
        }
    }

    /// Handles the primary's value of a ring, and reads the secondary if the ring or the local instance is missing.
    fn check_ring(&mut self, shared: &mut Shared, key: Arc<str>, value: Option<&Value>, now: Now) {
        let job = match value {
            None => RestoreJob::Ring(key.clone()),
            Some(value) => {
                self.stage = Stage::CheckingRings { found: true };
                let own = shared.config.own.as_str();
                let lacks = value.downcast_ref::<Desc>().is_some_and(|ring| !ring.instances.contains_key(own));
                if !(lacks && shared.config.joins.contains(&*key)) {
                    return;
                }
                RestoreJob::Instance(key.clone())
            }
        };
        self.until.get_or_insert(now.mono + shared.config.restore_timeout);
        shared.requests.submit(Job::Restore(job), shared.other(), Task::Get { key });
    }
}

/// Returns a ring with only this node's instance, if the node joins the ring and `value` has that instance.
fn own_instance(shared: &Shared, key: &str, value: &Value) -> Option<Value> {
    let ring = value.downcast_ref::<Desc>().filter(|_| shared.config.joins.contains(key))?;
    let (id, instance) = ring.live().find(|(id, _)| ***id == *shared.config.own)?;
    Some(Value::new(Desc { instances: [(id.clone(), instance.clone())].into_iter().collect(), ..Desc::default() }))
}

/// Returns whether a ring that only the secondary has is still in use. That is the case if it contains this node's
/// instance, or a heartbeat newer than `tombstone_ttl`. Had such a recent instance left, gossip would still have its
/// tombstone.
fn in_use(shared: &Shared, key: &str, value: &Value, now: Now) -> bool {
    let ttl = shared.config.tombstone_ttl.as_secs();
    let recent = |timestamp: i64| ttl == 0 || timestamp.abs_diff(now.unix_secs()) < ttl;
    own_instance(shared, key, value).is_some()
        || value.downcast_ref::<Desc>().is_some_and(|ring| ring.live().any(|(_, one)| recent(one.timestamp)))
}

/// Merges a value from the secondary into the primary.
fn write(shared: &mut Shared, key: Arc<str>, value: Value) {
    if !shared.durable.outbox.iter().any(|outbox| outbox.deletes(&key)) {
        let job = Job::Restore(RestoreJob::Write(key.clone()));
        shared.requests.submit(job, shared.durable.primary, Task::Restore { key, value });
    }
}

/// Schedules a listing of the primary (if `own`) or the secondary for the time `at`.
fn list(shared: &mut Shared, own: bool, prefix: String, at: Instant) {
    let (side, job) = if own {
        (shared.durable.primary, RestoreJob::PrimaryKeys(prefix.clone()))
    } else {
        (shared.other(), RestoreJob::Keys(prefix.clone()))
    };
    shared.requests.submit_at(at, Job::Restore(job), side, Task::List { prefix });
}

impl Restore {
    /// Returns whether a restore is running.
    pub(super) const fn is_running(&self) -> bool {
        self.0.is_some()
    }

    /// Checks whether a restore is needed. Called when the node starts or first learns which store is primary.
    pub(super) fn check_at_startup(&mut self, shared: &mut Shared, now: Now) {
        let volatile = |store: StoreName| store == StoreKind::Memberlist;
        if !shared.durable.mirror
            || shared.config.observer
            || !volatile(shared.primary_name())
            || volatile(shared.other_name())
            || self.is_running()
        {
            return;
        }
        shared.durable.restore_stage = RestoreStage::Checking;
        shared.restoring = true;
        self.0 = Some(Run::new(now.mono, false, Stage::CheckingKeys));
        for prefix in shared.config.prefixes.clone() {
            list(shared, true, prefix, now.mono);
        }
    }

    /// Continues a restore after the actor restarted.
    pub(super) fn resume(&mut self, shared: &mut Shared, stage: RestoreStage, now: Now) {
        match stage {
            RestoreStage::None => {}
            RestoreStage::Checking => self.check_at_startup(shared, now),
            RestoreStage::Copying => self.start_in_background(shared, false, now),
        }
    }

    /// Starts a restore at an operator's request.
    pub(super) fn start_on_request(&mut self, shared: &mut Shared, now: Now) {
        if !self.is_running() && !shared.config.observer {
            self.start_in_background(shared, true, now);
            shared.event(MigrationEvent::RestoreStarted { from: shared.other_name() });
        }
    }

    /// Merges the secondary into the primary without holding operations.
    fn start_in_background(&mut self, shared: &mut Shared, requested: bool, now: Now) {
        self.0 = Some(Run::new(now.mono, requested, Stage::Copying));
        start_copying(shared, now);
    }

    /// Stops the restore after a flip, when mirroring is turned off, when nothing is missing, or at shutdown.
    pub(super) fn cancel(&mut self, shared: &mut Shared) {
        self.0 = None;
        shared.requests.cancel_all(Requester::Restore);
        shared.durable.restore_stage = RestoreStage::None;
        release(shared);
    }

    pub(super) fn next_deadline(&self, shared: &Shared, now: Instant) -> Option<Instant> {
        let run = self.0.as_ref()?;
        let release = run.until.filter(|_| shared.restoring);
        [release, run.rings_due(shared)].into_iter().flatten().filter(|at| *at > now).min()
    }

    /// Advances the restore, and releases held operations when it finishes or times out.
    pub(super) fn step(&mut self, shared: &mut Shared, now: Now) {
        let Some(run) = self.0.as_mut() else { return };
        if shared.restoring && run.until.is_some_and(|until| until <= now.mono) {
            shared.event(MigrationEvent::RestoreDelayed { from: shared.other_name(), reason: run.error_text() });
            release(shared);
        }
        if run.stage != Stage::Copying && shared.requests.is_idle(Requester::Restore) {
            let complete = run.found.is_empty() && run.rings.is_empty();
            match std::mem::replace(&mut run.stage, Stage::Copying) {
                Stage::CheckingRings { .. } if complete => return self.cancel(shared),
                // The primary has a ring, and a restore writes rings last, so the other keys are already restored.
                Stage::CheckingRings { found: true } => {}
                Stage::CheckingRings { .. } if run.rings_are_new(shared, now) => {}
                _ => {
                    run.until.get_or_insert(now.mono + shared.config.restore_timeout);
                    run.found.extend(run.rings.keys().cloned());
                    start_copying(shared, now);
                }
            }
            shared.event(MigrationEvent::RestoreStarted { from: shared.other_name() });
        }
        if shared.requests.is_idle(Requester::Restore) || run.rings_due(shared).is_some_and(|due| due <= now.mono) {
            run.write_rings(shared);
        }
        if shared.requests.is_idle(Requester::Restore) {
            self.end(shared);
        }
    }

    pub(super) fn on_result(
        &mut self,
        shared: &mut Shared,
        now: Now,
        job: RestoreJob,
        result: Result<TaskResult, StoreError>,
    ) {
        let Some(run) = self.0.as_mut() else { return };
        match (job, result) {
            (job @ RestoreJob::Instance(_), Err(_)) => shared.requests.cancel(&Job::Restore(job)),
            // Gossip has joined, but its catch-up on values has stalled. Rings must not wait for that without a limit.
            (RestoreJob::PrimaryKeys(_), Err(error @ StoreError::Unavailable { .. })) => {
                run.last_error = Some(error.to_string());
                run.until.get_or_insert(now.mono + shared.config.restore_timeout);
            }
            // `requests` retries this automatically.
            (_, Err(error)) if is_outage(&error) => run.last_error = Some(error.to_string()),
            (RestoreJob::PrimaryKeys(_), Ok(TaskResult::Keys(keys))) => {
                for key in keys {
                    let key: Arc<str> = key.into();
                    let job = Job::Restore(RestoreJob::PrimaryValue(key.clone()));
                    shared.requests.submit(job, shared.durable.primary, Task::Get { key });
                }
            }
            (RestoreJob::PrimaryValue(_), Ok(TaskResult::Value(value))) if has_live_entries(value.as_ref()) => {
                shared.requests.cancel_all(Requester::Restore);
                run.stage = Stage::CheckingRings { found: false };
                for key in shared.config.rings.keys().map(|key| Arc::<str>::from(key.as_str())) {
                    let job = Job::Restore(RestoreJob::PrimaryRing(key.clone()));
                    shared.requests.submit(job, shared.durable.primary, Task::Get { key });
                }
            }
            (RestoreJob::PrimaryRing(key), Ok(TaskResult::Value(value))) => {
                run.check_ring(shared, key, value.as_ref(), now);
            }
            (RestoreJob::Keys(_), Ok(TaskResult::Keys(keys))) => {
                for key in keys {
                    let job = if shared.config.rings.contains_key(&key) { RestoreJob::Ring } else { RestoreJob::Read };
                    let key: Arc<str> = key.into();
                    if run.found.insert(key.clone()) {
                        shared.requests.submit(Job::Restore(job(key.clone())), shared.other(), Task::Get { key });
                    }
                }
            }
            (RestoreJob::Ring(key), Ok(TaskResult::Value(Some(value)))) => {
                if run.stage == Stage::Copying || in_use(shared, &key, &value, now) {
                    run.rings.insert(key, value);
                }
            }
            (RestoreJob::Instance(key), Ok(TaskResult::Value(Some(value)))) => {
                run.rings.extend(own_instance(shared, &key, &value).map(|value| (key, value)));
            }
            (RestoreJob::Read(key), Ok(TaskResult::Value(Some(value)))) => write(shared, key, value),
            (RestoreJob::Write(_), Ok(_)) => run.joined += 1,
            // The key was deleted from either store meanwhile, or has no live entries.
            (RestoreJob::Write(_), Err(StoreError::Absent { .. }))
            | (
                RestoreJob::Read(_)
                | RestoreJob::Ring(_)
                | RestoreJob::Instance(_)
                | RestoreJob::PrimaryValue(_)
                | RestoreJob::PrimaryRing(_),
                Ok(_),
            ) => {}
            (
                RestoreJob::Read(key)
                | RestoreJob::Ring(key)
                | RestoreJob::Write(key)
                | RestoreJob::PrimaryValue(key)
                | RestoreJob::PrimaryRing(key),
                Err(error),
            ) => {
                run.last_error = Some(error.to_string());
                run.left_out.insert(key.to_string(), error.to_string());
            }
            // Retry a rejected listing, because the permissions may be fixed.
            (job @ (RestoreJob::PrimaryKeys(_) | RestoreJob::Keys(_)), result) => {
                run.last_error = result.err().map(|error| error.to_string());
                run.refusals = run.refusals.saturating_add(1);
                run.until.get_or_insert(now.mono + shared.config.restore_timeout);
                let at = now.mono + shared.backoff.delay(run.refusals);
                match job {
                    RestoreJob::PrimaryKeys(prefix) => list(shared, true, prefix, at),
                    RestoreJob::Keys(prefix) => list(shared, false, prefix, at),
                    _ => {}
                }
            }
        }
    }

    fn end(&mut self, shared: &mut Shared) {
        let Some(run) = self.0.take() else { return };
        shared.durable.restore_stage = RestoreStage::None;
        let left_out = wording::list(run.left_out.iter().map(|(key, why)| format!("{key:?} ({why})")), MAX_LISTED_KEYS);
        shared.event(MigrationEvent::Restored { from: shared.other_name(), keys: run.joined, left_out });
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
            left_out: run.left_out.iter().take(MAX_LISTED_KEYS).map(|(k, v)| (k.clone(), v.clone())).collect(),
            last_error: run.last_error.clone(),
        })
    }

    /// Returns the blocker that keeps the `parity` gate closed during a restore.
    pub(super) fn parity_objection(&self, shared: &Shared) -> Option<Objection> {
        let run = self.0.as_ref()?;
        let (store, primary, joined, keys) = (shared.other_kind(), shared.primary_kind(), run.joined, run.found.len());
        Some(Objection::RestoreRuns { store, primary, joined, keys, error: run.last_error.clone() })
    }

    /// If an automatic restore is still running after it released the held operations, returns its duration and last
    /// error.
    pub(super) fn overdue(&self, shared: &Shared, now: Now) -> Option<(Duration, String)> {
        let run = self.0.as_ref().filter(|run| !shared.restoring && !run.requested)?;
        Some((now.mono.saturating_duration_since(run.since), run.error_text()))
    }
}

/// Starts copying by listing the secondary.
fn start_copying(shared: &mut Shared, now: Now) {
    shared.durable.restore_stage = RestoreStage::Copying;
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
