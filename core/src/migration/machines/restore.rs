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
//! part of a restore that is still running or was interrupted. Nodes announce that they may lack values until they know
//! better, and if all live members do, everything is restored. dskit's members announce nothing, so otherwise the
//! rings decide. A restore writes them last, and a running cluster has them:
//!
//! - Gossip has none of this node's rings, and the secondary has an established one: everything is restored.
//! - Gossip lacks some of the rings: those that are in use are restored.
//! - A ring in gossip has no record of this node's instance: only that entry is restored. This is also the normal start
//!   of a new instance, so the node does not wait for an unreachable secondary.
//!
//! Operations wait for as long as the restore makes progress. Once it has stalled, it is *overdue*: the node serves its
//! rings, reports a problem, and fails operations on unrestored values (see [`coverage`]) until the restore ends.
//!
//! Data is never restored automatically *from* gossip. Gossip data may come from another cluster whose member reached
//! one of this cluster's addresses, whereas the secondary is named in the configuration.

pub(crate) mod after_crash;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::clock::Now;
use crate::cold::CollectMap as _;
use crate::escape::quoted;
use crate::kv::StoreName;
use crate::kv::{StoreError, StoreKind, Value};
use crate::migration::model::coverage::Coverage;
use crate::migration::model::event::MigrationEvent;
use crate::migration::model::message::{Task, TaskResult};
use crate::migration::model::missing::has_live_entries;
use crate::migration::model::objection::Objection;
use crate::migration::model::status::{MAX_LISTED_KEYS, RestoreStatus, millis};
use crate::migration::shared::durable::RestoreStage;
use crate::migration::shared::requests::backoff::RetryDelays as _;
use crate::migration::shared::requests::job::{Job, Requester, RestoreJob};
use crate::migration::shared::{Shared, Signal};
use crate::ring::Desc;
use crate::wording;

/// See the [module documentation](self).
#[derive(Debug, Default)]
pub(crate) struct Restore {
    run: Option<Run>,
    /// Whether no live member vouches for the data in gossip.
    pub(crate) peers_may_lack_values: bool,
}

/// A restore in progress.
#[derive(Debug)]
struct Run {
    since: Instant,
    /// Whether an operator requested the restore. If so, it runs regardless of the primary's content and holds no
    /// operations.
    requested: bool,
    stage: Stage,
    /// When the restore becomes overdue without further progress. Set once the secondary is needed or a listing is
    /// rejected.
    until: Option<Instant>,
    is_overdue: bool,
    /// Whether a read of this node's instance failed, so that the other rings are not worth the wait.
    skips_instances: bool,
    /// The prefixes that are being copied.
    prefixes: BTreeSet<String>,
    /// Rings from the secondary that wait to be written after all other keys.
    rings: BTreeMap<Arc<str>, Value>,
    found: BTreeSet<Arc<str>>,
    joined: usize,
    left_out: BTreeMap<String, String>,
    /// The number of rejected listings and reads.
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
            is_overdue: false,
            skips_instances: false,
            prefixes: BTreeSet::new(),
            rings: BTreeMap::new(),
            found: BTreeSet::new(),
            joined: 0,
            left_out: BTreeMap::new(),
            refusals: 0,
            last_error: None,
        }
    }

    /// Returns when the restore becomes overdue. A ring's write may be waiting for the backoff after the secondary's
    /// failure, and without the ring this node would generate new tokens.
    fn overdue_at(&self, shared: &Shared) -> Option<Instant> {
        let until = self.until.filter(|_| !self.requested && !self.is_overdue)?;
        let is_queued = |key: &String| shared.requests.is_open(&Job::Restore(RestoreJob::Write(key.as_str().into())));
        Some(if shared.config.rings.keys().any(is_queued) { until + shared.settle_time() } else { until })
    }

    /// Postpones the deadline, unless it has passed or the restore has none.
    fn record_progress(&mut self, shared: &Shared, now: Now) {
        if let Some(until) = self.until.as_mut().filter(|_| !self.is_overdue) {
            *until = now.mono + stall_limit(shared);
        }
    }

    /// Lists the secondary's keys under the prefixes that this restore still lacks.
    fn copy_prefixes(&mut self, shared: &mut Shared, now: Now) {
        let is_wanted =
            |prefix: &&String| self.requested || shared.restoring || !shared.durable.coverage.includes(prefix);
        let new = shared.config.prefixes.iter().filter(|prefix| !self.prefixes.contains(*prefix));
        for prefix in new.filter(is_wanted).cloned().collect::<Vec<_>>() {
            self.prefixes.insert(prefix.clone());
            list(shared, false, prefix, now.mono);
        }
    }

    /// Records a rejected request, and returns when to repeat it. The permissions may be fixed by then.
    fn retry_time(&mut self, shared: &mut Shared, error: Option<&StoreError>, now: Now) -> Instant {
        self.last_error = error.map(ToString::to_string);
        self.refusals = self.refusals.saturating_add(1);
        now.mono + shared.backoff.delay(self.refusals)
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
                shared.durable.coverage = Coverage::All;
                let own = shared.config.own.as_str();
                let lacks = value.downcast_ref::<Desc>().is_some_and(|ring| !ring.instances.contains_key(own));
                if self.skips_instances || !(lacks && shared.config.joins.contains(&*key)) {
                    return;
                }
                RestoreJob::Instance(key.clone())
            }
        };
        self.until.get_or_insert(now.mono + shared.config.restore_timeout);
        shared.requests.submit(Job::Restore(job), shared.other(), Task::Get { key });
    }
}

/// Returns how long a restore that has made progress may go without more. A slow batch is no stall, so there must be
/// time for it to fail, for other requests in flight to end, and for the read of a single key.
fn stall_limit(shared: &Shared) -> Duration {
    let config = &shared.config;
    if config.max_batch[shared.other().index()] == 1 {
        return config.restore_timeout;
    }
    config.restore_timeout.max(config.request_timeout().saturating_mul(3))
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
    pub(crate) const fn is_running(&self) -> bool {
        self.run.is_some()
    }

    /// Checks whether a restore is needed. Called when the node starts or first learns which store is primary.
    pub(crate) fn check_at_startup(&mut self, shared: &mut Shared, now: Now) {
        let volatile = |store: StoreName| store == StoreKind::Memberlist;
        if !shared.durable.mirror
            || shared.config.observer
            || !volatile(shared.primary_name())
            || volatile(shared.other_name())
        {
            shared.durable.coverage = Coverage::All;
            return;
        }
        shared.requests.cancel_all(Requester::Restore);
        shared.durable.coverage = Coverage::Unknown;
        shared.durable.restore_stage = RestoreStage::Checking;
        shared.restoring = true;
        self.run = Some(Run::new(now.mono, false, Stage::CheckingKeys));
        for prefix in shared.config.prefixes.clone() {
            list(shared, true, prefix, now.mono);
        }
    }

    /// Continues a restore after the actor restarted.
    pub(crate) fn resume(&mut self, shared: &mut Shared, stage: RestoreStage, now: Now) {
        match stage {
            RestoreStage::None => {}
            RestoreStage::Checking => self.check_at_startup(shared, now),
            RestoreStage::Holding => {
                shared.restoring = true;
                self.start_copying(shared, stage, now);
            }
            RestoreStage::Copying | RestoreStage::Requested => self.start_copying(shared, stage, now),
        }
    }

    /// Starts a restore at an operator's request.
    pub(crate) fn start_on_request(&mut self, shared: &mut Shared, now: Now) {
        if !self.is_running() && !shared.config.observer {
            self.start_copying(shared, RestoreStage::Requested, now);
            shared.event(MigrationEvent::RestoreStarted { from: shared.other_name() });
        }
    }

    /// Merges the secondary into the primary, without checking the primary first.
    fn start_copying(&mut self, shared: &mut Shared, stage: RestoreStage, now: Now) {
        shared.durable.restore_stage = stage;
        let requested = stage == RestoreStage::Requested;
        let until = (!requested).then(|| now.mono + shared.config.restore_timeout);
        self.run = Some(Run { until, ..Run::new(now.mono, requested, Stage::Copying) });
    }

    /// Accepts the primary as complete: after a flip, when mirroring is turned off, or when nothing is missing.
    pub(crate) fn cancel(&mut self, shared: &mut Shared) {
        shared.durable.coverage = Coverage::All;
        self.stop(shared);
    }

    /// Stops the restore. Unrestored values stay unavailable.
    pub(crate) fn stop(&mut self, shared: &mut Shared) {
        self.run = None;
        shared.requests.cancel_all(Requester::Restore);
        shared.durable.restore_stage = RestoreStage::None;
        release(shared);
    }

    pub(crate) fn next_deadline(&self, shared: &Shared, now: Instant) -> Option<Instant> {
        let run = self.run.as_ref()?;
        let release = run.overdue_at(shared);
        [release, run.rings_due(shared)].into_iter().flatten().filter(|at| *at > now).min()
    }

    /// Advances the restore, and releases held operations when it finishes or times out.
    pub(crate) fn step(&mut self, shared: &mut Shared, now: Now) {
        if !self.is_running() && has_unrestored_prefix(shared) {
            self.start_copying(shared, RestoreStage::Copying, now);
            shared.event(MigrationEvent::RestoreStarted { from: shared.other_name() });
        }

        let Some(run) = self.run.as_mut() else { return };
        if run.overdue_at(shared).is_some_and(|at| at <= now.mono) {
            run.is_overdue = true;
            if shared.durable.restore_stage == RestoreStage::Holding {
                shared.durable.restore_stage = RestoreStage::Copying;
            }
            shared.event(MigrationEvent::RestoreDelayed { from: shared.other_name(), reason: run.error_text() });
            release(shared);
        }
        if run.stage != Stage::Copying && shared.requests.is_idle(Requester::Restore) {
            let complete = run.found.is_empty() && run.rings.is_empty();
            match std::mem::replace(&mut run.stage, Stage::Copying) {
                Stage::CheckingRings { .. } if complete => return self.cancel(shared),
                // The primary has a ring, and a restore writes rings last, so the other keys are already restored.
                Stage::CheckingRings { found: true } => {}
                Stage::CheckingRings { .. } if run.rings_are_new(shared, now) => {
                    shared.durable.coverage = Coverage::All;
                }
                _ => {
                    run.until.get_or_insert(now.mono + shared.config.restore_timeout);
                    run.found.extend(run.rings.keys().cloned());
                    shared.durable.coverage = Coverage::Restored(Arc::default());
                    shared.durable.restore_stage =
                        if shared.restoring { RestoreStage::Holding } else { RestoreStage::Copying };
                }
            }
            shared.event(MigrationEvent::RestoreStarted { from: shared.other_name() });
        }
        if shared.durable.restore_stage != RestoreStage::Checking {
            run.copy_prefixes(shared, now);
        }
        if shared.requests.is_idle(Requester::Restore) || run.rings_due(shared).is_some_and(|due| due <= now.mono) {
            run.write_rings(shared);
        }
        if shared.requests.is_idle(Requester::Restore) {
            self.end(shared);
        }
    }

    pub(crate) fn on_result(
        &mut self,
        shared: &mut Shared,
        now: Now,
        job: RestoreJob,
        result: Result<TaskResult, StoreError>,
    ) {
        let Some(run) = self.run.as_mut() else { return };
        let advances = match &job {
            RestoreJob::Keys(_) | RestoreJob::Read(_) => true,
            // The rings are written early only because there is no progress.
            RestoreJob::Write(key) => !shared.config.rings.contains_key(&**key),
            _ => false,
        };
        if advances && result.is_ok() {
            run.record_progress(shared, now);
        }

        match (job, result) {
            (RestoreJob::Instance(_), Err(error)) if error.is_outage() => {
                run.skips_instances = true;
                for key in &shared.config.joins {
                    shared.requests.cancel(&Job::Restore(RestoreJob::Instance(key.as_str().into())));
                }
            }
            (RestoreJob::Instance(_), Err(_)) => {}
            // Gossip has joined, but its catch-up on values has stalled. Rings must not wait for that without a limit.
            (RestoreJob::PrimaryKeys(_), Err(error @ StoreError::Unavailable { .. })) => {
                run.last_error = Some(error.to_string());
                run.until.get_or_insert(now.mono + shared.config.restore_timeout);
            }
            // `requests` retries this automatically.
            (_, Err(error)) if error.is_outage() => run.last_error = Some(error.to_string()),
            (RestoreJob::PrimaryKeys(_), Ok(TaskResult::Keys(keys))) => {
                for key in keys {
                    let key: Arc<str> = key.into();
                    let job = Job::Restore(RestoreJob::PrimaryValue(key.clone()));
                    shared.requests.submit(job, shared.durable.primary, Task::Get { key });
                }
            }
            (RestoreJob::PrimaryValue(_), Ok(TaskResult::Value(value))) if has_live_entries(value.as_ref()) => {
                shared.requests.cancel_all(Requester::Restore);
                if self.peers_may_lack_values {
                    // The next step proceeds as if the primary were empty.
                    return;
                }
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
            // Skipping the key would make it look absent.
            (RestoreJob::Read(key), Err(error @ StoreError::Refused { .. })) if !run.requested => {
                let at = run.retry_time(shared, Some(&error), now);
                let job = Job::Restore(RestoreJob::Read(key.clone()));
                shared.requests.submit_at(at, job, shared.other(), Task::Get { key });
            }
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
            (job @ (RestoreJob::PrimaryKeys(_) | RestoreJob::Keys(_)), result) => {
                run.until.get_or_insert(now.mono + shared.config.restore_timeout);
                let at = run.retry_time(shared, result.as_ref().err(), now);
                match job {
                    RestoreJob::PrimaryKeys(prefix) => list(shared, true, prefix, at),
                    RestoreJob::Keys(prefix) => list(shared, false, prefix, at),
                    _ => {}
                }
            }
        }
    }

    fn end(&mut self, shared: &mut Shared) {
        let Some(run) = self.run.take() else { return };
        shared.durable.restore_stage = RestoreStage::None;
        if let Coverage::Restored(prefixes) = &mut shared.durable.coverage {
            Arc::make_mut(prefixes).extend(run.prefixes);
        }

        let left_out =
            wording::list(run.left_out.iter().map(|(key, why)| format!("{} ({why})", quoted(key))), MAX_LISTED_KEYS);
        shared.event(MigrationEvent::Restored { from: shared.other_name(), keys: run.joined, left_out });
        release(shared);
        shared.signal(Signal::CompareNow);
    }

    pub(crate) fn status(&self, shared: &Shared, now: Now) -> Option<RestoreStatus> {
        let run = self.run.as_ref()?;
        Some(RestoreStatus {
            holds: shared.restoring,
            since_ms: millis(now.mono.saturating_duration_since(run.since)),
            keys: run.found.len(),
            joined: run.joined,
            left_out: run.left_out.iter().take(MAX_LISTED_KEYS).map(|(k, v)| (k.clone(), v.clone())).collect_map(),
            last_error: run.last_error.clone(),
        })
    }

    /// Returns the blocker that keeps the `parity` gate closed during a restore.
    pub(crate) fn parity_objection(&self, shared: &Shared) -> Option<Objection> {
        let run = self.run.as_ref()?;
        let store = shared.other_name();
        let primary = shared.primary_name();
        let joined = run.joined;
        let keys = run.found.len();
        Some(Objection::RestoreRuns { store, primary, joined, keys, error: run.last_error.clone() })
    }

    /// Returns the error text for operations on unrestored values, if they must not wait.
    pub(crate) fn refusal(&self, shared: &Shared) -> Option<String> {
        let run = self.run.as_ref().filter(|run| run.is_overdue)?;
        Some(format!(
            "the restore from {} is incomplete, so keys may be missing (last error: {}); see `annulus migrate status`",
            shared.other_name(),
            run.error_text()
        ))
    }

    /// Returns the duration and the last error of an overdue restore.
    pub(crate) fn overdue(&self, now: Now) -> Option<(Duration, String)> {
        let run = self.run.as_ref().filter(|run| run.is_overdue)?;
        Some((now.mono.saturating_duration_since(run.since), run.error_text()))
    }
}

/// Returns whether gossip has lost its data, and a prefix was registered too late for the restore.
fn has_unrestored_prefix(shared: &Shared) -> bool {
    let coverage = &shared.durable.coverage;
    matches!(coverage, Coverage::Restored(_)) && !shared.config.prefixes.iter().all(|prefix| coverage.includes(prefix))
}

/// Releases the held operations.
fn release(shared: &mut Shared) {
    if std::mem::take(&mut shared.restoring) {
        shared.publish();
        shared.signal(Signal::Release);
    }
}
