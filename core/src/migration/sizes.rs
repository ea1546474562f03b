//! Whether everything that the primary holds fits into the other store, known before the mirror is switched on.
//!
//! Consul and etcd take values up to a limit, gossip practically any. Each key of the primary is read once in a while,
//! and what it would be as bytes in the other store is compared with that store's limit. Where the other store has no
//! limit, nothing is read. A server can be set to a lower limit than usual: what it refuses teaches the real one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::event::MigrationEvent;
use super::job::{Asker, Job, SizesJob};
use super::message::{Task, TaskResult};
use super::objection::Objection;
use super::outbox::is_outage;
use super::shared::{Shared, Signal};
use super::side::Side;
use super::status::{Gate, LargeValue, named};
use crate::clock::Now;
use crate::kv::{StoreError, Value, ValueSize};

/// Time between two looks. A server as primary is asked for every key, so it is asked less often.
const PERIOD: Duration = Duration::from_secs(60);
const PERIOD_OF_SERVERS: Duration = Duration::from_secs(300);

/// How soon after a look that failed the next one comes.
const RETRY: Duration = Duration::from_secs(10);

/// And after one that found something too large: somebody is about to make it smaller, and waits for us to see it.
const WHILE_TOO_LARGE: Duration = Duration::from_secs(30);

/// What is known about sizes in the present direction.
#[derive(Debug, Default)]
pub(super) struct Sizes {
    run: Option<Run>,
    due: Option<Instant>,
    /// Whether a look was finished since the direction changed.
    looked: bool,
    /// Values near or above the limit.
    large: BTreeMap<Arc<str>, ValueSize>,
    /// Why the last look failed.
    error: Option<String>,
    /// A limit that a store has shown by refusing. Holds until it takes more, or the mirror is turned on again.
    learned: [Option<usize>; 2],
}

#[derive(Debug, Default)]
struct Run {
    keys: BTreeSet<Arc<str>>,
    large: BTreeMap<Arc<str>, ValueSize>,
}

impl Sizes {
    /// The size of a value in the store that is not primary, when that is near or above its limit.
    fn large(&self, shared: &Shared, key: &str, value: &Value) -> Option<ValueSize> {
        let (side, sizer) = (shared.other(), &shared.config.sizer);
        if !sizer.limited[side.index()] {
            return None;
        }
        let mut size = (sizer.measure)(side, key, value)?;
        size.limit = self.learned[side.index()].map_or(size.limit, |learned| learned.min(size.limit));
        size.is_near().then_some(size)
    }

    /// The size of a value that the other store would not take.
    pub(super) fn too_large(&self, shared: &Shared, key: &str, value: &Value) -> Option<ValueSize> {
        self.large(shared, key, value).filter(ValueSize::is_over)
    }

    /// The direction changed, or there are other keys to look at.
    pub(super) fn restart(&mut self, shared: &mut Shared) {
        shared.requests.withdraw_all(Asker::Sizes);
        *self = Self { learned: self.learned, ..Self::default() };
    }

    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        self.due.filter(|due| self.run.is_none() && *due > now)
    }

    /// Begins a look that is due, or ends the one in progress.
    pub(super) fn step(&mut self, shared: &mut Shared, now: Now) {
        if !shared.config.sizer.limited[shared.other().index()] || shared.durable.waiting {
            return;
        }
        if self.run.is_some() {
            if shared.requests.all_answered(Asker::Sizes) {
                self.end(shared, now);
            }
        } else if *self.due.get_or_insert(now.mono) <= now.mono {
            self.run = Some(Run::default());
            for prefix in shared.config.prefixes.clone() {
                let job = Job::Sizes(SizesJob::List(prefix.clone()));
                shared.requests.ask(job, shared.durable.primary, Task::List { prefix });
            }
        }
    }

    pub(super) fn answered(
        &mut self,
        shared: &mut Shared,
        now: Now,
        ask: SizesJob,
        result: Result<TaskResult, StoreError>,
    ) {
        let Some(run) = self.run.as_mut() else { return };
        match (ask, result) {
            (SizesJob::List(_), Ok(TaskResult::Keys(keys))) => {
                for key in keys {
                    let key: Arc<str> = key.into();
                    if run.keys.insert(key.clone()) {
                        let job = Job::Sizes(SizesJob::Read(key.clone()));
                        shared.requests.ask(job, shared.durable.primary, Task::Get { key });
                    }
                }
            }
            (SizesJob::Read(key), Ok(TaskResult::Value(Some(value)))) => {
                if let Some(size) = self.large(shared, &key, &value)
                    && let Some(run) = self.run.as_mut()
                {
                    run.large.insert(key, size);
                }
            }
            (SizesJob::Read(_), Ok(TaskResult::Value(None))) => {}
            // Nobody can read this one, so nobody can mirror it: the backfill says so.
            (SizesJob::Read(_), Err(error)) if !is_outage(&error) => {}
            (_, Err(error)) => self.fail(shared, now, error.to_string()),
            (_, Ok(_)) => self.fail(shared, now, "a store answered another question".to_owned()),
        }
    }

    fn fail(&mut self, shared: &mut Shared, now: Now, error: String) {
        shared.requests.withdraw_all(Asker::Sizes);
        self.run = None;
        self.error = Some(error);
        self.due = Some(now.mono + RETRY);
    }

    fn end(&mut self, shared: &mut Shared, now: Now) {
        let Some(run) = self.run.take() else { return };
        self.looked = true;
        shared.look_at_keys(run.keys.iter());
        self.error = None;
        let period = match shared.primary_kind().is_remote() {
            _ if run.large.values().any(ValueSize::is_over) => WHILE_TOO_LARGE,
            // Somebody is about to delete what does not fit, and waits for us to see it.
            _ if !shared.unfit[shared.other().index()].is_empty() => WHILE_TOO_LARGE,
            true => PERIOD_OF_SERVERS,
            false => PERIOD,
        };
        self.due = Some(now.mono + period);
        let before = std::mem::replace(&mut self.large, run.large.clone());
        for (key, size) in run.large {
            report(shared, before.get(&key), &key, size);
        }
        let over = |large: &BTreeMap<Arc<str>, ValueSize>| {
            large.iter().filter(|(_, size)| size.is_over()).map(|(key, _)| key.clone()).collect::<BTreeSet<_>>()
        };
        for key in over(&before).difference(&over(&self.large)) {
            fits_now(shared, key);
        }
        // A run that had given up a value, which became smaller before the run was over, has to be made good as well.
        if over(&self.large).is_empty() {
            shared.signal(Signal::CopyLeftOut);
        }
    }

    /// A run of the backfill went on without some values: look soon whether they are still too large.
    pub(super) fn look_soon(&mut self, now: Now) {
        let soon = now.mono + WHILE_TOO_LARGE;
        self.due = Some(self.due.map_or(soon, |due| due.min(soon)));
    }

    /// The other store refused a value for its size, or would.
    pub(super) fn note_too_large(
        &mut self,
        shared: &mut Shared,
        side: Side,
        key: &Arc<str>,
        size: ValueSize,
        refused: bool,
    ) {
        if refused {
            let learned = &mut self.learned[side.index()];
            *learned = Some(learned.map_or(size.limit, |limit| limit.min(size.limit)));
        }
        if side != shared.durable.primary {
            let before = self.large.insert(key.clone(), size);
            report(shared, before.as_ref(), key, size);
        }
    }

    /// The other store took a value, whatever was thought of its size.
    pub(super) fn note_taken(&mut self, shared: &mut Shared, side: Side, key: &Arc<str>) {
        if side != shared.durable.primary
            && let Some(taken) = self.large.get(key).copied().filter(ValueSize::is_over)
        {
            self.large.remove(key);
            // It takes more than it did when it refused: somebody has set it to another limit.
            self.learned[side.index()].take_if(|learned| *learned < taken.size);
            fits_now(shared, key);
        }
    }

    /// Whoever turns the mirror on may have set a store to another limit before.
    pub(super) fn forget_learned_limits(&mut self) {
        self.learned = [None, None];
    }

    /// Values near or above the limit of the other store, the largest part of their limit first.
    pub(super) fn large_values(&self) -> Vec<LargeValue> {
        let large = self.large.iter();
        let mut large: Vec<_> =
            large.map(|(key, &ValueSize { size, limit })| LargeValue { key: key.to_string(), size, limit }).collect();
        large.sort_by_key(|value| std::cmp::Reverse(value.size.saturating_mul(1000) / value.limit.max(1)));
        large
    }

    /// Those that are too large for the other store.
    pub(super) fn too_large_for(&self, shared: &Shared) -> Option<Objection> {
        let over: Vec<_> = self.large_values().into_iter().filter(|value| value.size > value.limit).collect();
        let (store, values) = (shared.other_kind(), over.len());
        (values > 0).then(|| Objection::TooLarge { store, values, such_as: named(&over) })
    }

    /// The gate `size`, which is there only where there is a limit.
    pub(super) fn gate(&self, shared: &Shared) -> Option<Gate> {
        let other = shared.other();
        let over = self.too_large_for(shared);
        let near: Vec<_> = self.large_values().into_iter().filter(|value| value.size <= value.limit).collect();
        if !shared.config.sizer.limited[other.index()] && over.is_none() {
            return None;
        }
        let store = shared.config.kind(other);
        let warning = (!near.is_empty()).then(|| format!("near the limit of {store}: {}", named(&near)));
        let state = match (over, &self.error, self.looked) {
            (Some(over), ..) => Err(over),
            (None, error, false) => Err(Objection::SizesUnknown { store, error: error.clone() }),
            (None, _, true) => Ok(format!("every value fits {store}")),
        };
        Some(Gate { warning, ..Gate::new("size", state) })
    }
}

/// A value that was too large is smaller now, or gone: what waits for it is sent, and it is copied.
fn fits_now(shared: &mut Shared, key: &Arc<str>) {
    let (other, store) = (shared.other(), shared.other_kind());
    shared.event(MigrationEvent::ValueFits { store, key: key.to_string() });
    shared.durable.outbox[other.index()].retry_key_now(key);
    shared.signal(Signal::CopyLeftOut);
}

/// Reports a value that is near or above the limit, once.
fn report(shared: &mut Shared, before: Option<&ValueSize>, key: &Arc<str>, size: ValueSize) {
    if before.is_some_and(|before| before.is_over() == size.is_over()) {
        return;
    }
    let (store, key) = (shared.other_kind(), key.to_string());
    let ValueSize { size, limit } = size;
    shared.event(if size > limit {
        MigrationEvent::ValueTooLarge { store, key, size, limit }
    } else {
        MigrationEvent::ValueLarge { store, key, size, limit }
    });
}
