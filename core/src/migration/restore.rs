//! A fleet whose gossip is gone: what only the other store still has is joined into it before the first write.
//!
//! Gossip lives in its members. When all of them are killed at once and start again, it is empty, and the other store,
//! into which everything was mirrored, has it all. Whoever then wrote first would found an empty ring beside it: keys
//! that nobody writes again would be gone, instances would draw new tokens, and "all keys of the primary are in the
//! other store" would be true of nothing.
//!
//! So a node that starts with gossip as primary and the mirror on first asks its own gossip store (which answers when
//! the first attempts to join are over) whether anything alive is there. If so, it has joined a cluster that has state,
//! and nothing is taken from the other store: that might hold what this cluster has deleted. If not, what the other
//! store has is the truth, as the memory of deletions went with gossip, and all of it is joined in, key by key.
//! Operations wait for that. Many nodes may do it at once: joins are idempotent.
//!
//! The other store may be away at that moment. The wait is bounded; then the node goes on with an empty store, says so,
//! and joins the rest when that store is back. Never is anything taken in the other direction, out of gossip: what
//! gossip brings may be another cluster's, whose member came by an address of ours. The other store is named in the
//! configuration.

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
    /// Somebody asked for it: what the primary has does not matter, and nobody waits.
    asked: bool,
    /// The other store is asked.
    takes: bool,
    /// When operations go on without it; known once the other store is asked.
    until: Option<Instant>,
    found: BTreeSet<Arc<str>>,
    joined: usize,
    left_out: BTreeMap<String, String>,
    /// How often a store refused to say which keys it has.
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

    /// What the store said that did not answer last.
    fn trouble(&self) -> String {
        self.last_error.clone().unwrap_or_else(|| "it does not answer".to_owned())
    }
}

/// Asks a store which keys it has, at that time or now.
fn list(shared: &mut Shared, own: bool, prefix: String, at: Instant) {
    let (side, ask) = if own {
        (shared.durable.primary, RestoreJob::OwnKeys(prefix.clone()))
    } else {
        (shared.other(), RestoreJob::Keys(prefix.clone()))
    };
    shared.requests.ask_at(at, Job::Restore(ask), side, Task::List { prefix });
}

impl Restore {
    /// Whether something is being restored.
    pub(super) const fn runs(&self) -> bool {
        self.0.is_some()
    }

    /// A node starts, or learns for the first time which store is primary: whether something has to be restored first.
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

    /// The actor died over a restore, and its successor goes on with it.
    pub(super) fn resume(&mut self, shared: &mut Shared, stage: RestoreStage, now: Now) {
        match stage {
            RestoreStage::None => {}
            RestoreStage::Looks => self.before_the_first_write(shared, now),
            RestoreStage::Takes => self.take_over(shared, false, now),
        }
    }

    /// Somebody says that what the other store has and the primary has not is ours.
    pub(super) fn ask(&mut self, shared: &mut Shared, now: Now) {
        if !self.runs() {
            self.take_over(shared, true, now);
            shared.event(MigrationEvent::RestoreStarted { from: shared.other_kind() });
        }
    }

    /// Joins what the other store has into the primary, and holds nothing up.
    fn take_over(&mut self, shared: &mut Shared, asked: bool, now: Now) {
        self.0 = Some(Run::new(now.mono, asked, true));
        take(shared, now);
    }

    /// The primary is another one, the mirror is off, there is a cluster that has state, or the node ends.
    pub(super) fn cancel(&mut self, shared: &mut Shared) {
        self.0 = None;
        shared.requests.withdraw_all(Asker::Restore);
        shared.durable.restores = RestoreStage::None;
        release(shared);
    }

    pub(super) fn next_deadline(&self, shared: &Shared, now: Instant) -> Option<Instant> {
        self.0.as_ref()?.until.filter(|until| shared.restoring && *until > now)
    }

    /// Goes on to the other store, ends what is over, and ends the waiting of operations.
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
            // Nothing alive is in the primary.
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
            // It is asked again by itself.
            (_, Err(error)) if is_outage(&error) => run.last_error = Some(error.to_string()),
            (RestoreJob::OwnKeys(_), Ok(TaskResult::Keys(keys))) => {
                for key in keys {
                    let key: Arc<str> = key.into();
                    let job = Job::Restore(RestoreJob::Own(key.clone()));
                    shared.requests.ask(job, shared.durable.primary, Task::Get { key });
                }
            }
            // There is a cluster that has state.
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
            // Deleted meanwhile, there or here; or nothing is alive.
            (RestoreJob::Write(_), Err(StoreError::Absent { .. }))
            | (RestoreJob::Read(_) | RestoreJob::Own(_), Ok(_)) => {}
            (RestoreJob::Read(key) | RestoreJob::Write(key) | RestoreJob::Own(key), Err(error)) => {
                run.last_error = Some(error.to_string());
                run.left_out.insert(key.to_string(), error.to_string());
            }
            // Which keys there are is refused: asked again, as an account may be mended.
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

    /// Why the stores cannot be reported as equal while this goes on.
    pub(super) fn keeps_apart(&self, shared: &Shared) -> Option<Objection> {
        let run = self.0.as_ref()?;
        let (store, primary, joined, keys) = (shared.other_kind(), shared.primary_kind(), run.joined, run.found.len());
        Some(Objection::RestoreRuns { store, primary, joined, keys, error: run.last_error.clone() })
    }

    /// How long a restore has been going on without holding anything up, and what it waits for.
    pub(super) fn waits(&self, shared: &Shared, now: Now) -> Option<(Duration, String)> {
        let run = self.0.as_ref().filter(|run| !shared.restoring && !run.asked)?;
        Some((now.mono.saturating_duration_since(run.since), run.trouble()))
    }
}

/// Asks the other store for all that it has.
fn take(shared: &mut Shared, now: Now) {
    shared.durable.restores = RestoreStage::Takes;
    for prefix in shared.config.prefixes.clone() {
        list(shared, false, prefix, now.mono);
    }
}

/// Operations wait no longer.
fn release(shared: &mut Shared) {
    if std::mem::take(&mut shared.restoring) {
        shared.publish();
        shared.signal(Signal::Release);
    }
}
