//! Checks that every value in the primary fits the secondary, even before mirroring is turned on.
//!
//! Consul and etcd limit the size of values, while gossip has practically no limit. Each key of the primary is read
//! periodically, and its encoded size is compared with the secondary's limit. Nothing is read if the secondary has no
//! limit. If a server is configured with a lower limit than usual, that limit is learned from its rejections.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::clock::Now;
use crate::cold::ColdSort as _;
use crate::kv::{StoreError, Value, ValueSize};
use crate::migration::model::config::side::Side;
use crate::migration::model::event::MigrationEvent;
use crate::migration::model::message::{Task, TaskResult};
use crate::migration::model::objection::Objection;
use crate::migration::model::progress::Progress;
use crate::migration::model::status::{Gate, LargeValue, format_large_values};
use crate::migration::shared::requests::job::{Job, Requester, SizesJob};
use crate::migration::shared::{Shared, Signal};

/// Interval between checks. A check reads every key, so a remote primary is checked less often.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const REMOTE_CHECK_INTERVAL: Duration = Duration::from_secs(300);

/// Delay after a failed check.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Interval while a value is too large, so that an operator's fix is noticed soon.
const TOO_LARGE_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The size check's state for the current primary and secondary.
#[derive(Debug, Default)]
pub(crate) struct Sizes {
    run: Option<Run>,
    due: Option<Instant>,
    /// Whether a check has finished since the last restart.
    checked: bool,
    /// Values near or above the limit.
    large: BTreeMap<Arc<str>, ValueSize>,
    /// The error from the last check, if it failed.
    error: Option<String>,
    /// Each store's size limit, as learned from a rejected write. Cleared when the store accepts a larger value or
    /// mirroring is turned on again.
    learned: [Option<usize>; 2],
}

#[derive(Debug, Default)]
struct Run {
    keys: BTreeSet<Arc<str>>,
    large: BTreeMap<Arc<str>, ValueSize>,
}

impl Sizes {
    /// Returns the value's size in the secondary, if it is near or above the limit.
    fn large(&self, shared: &Shared, key: &str, value: &Value) -> Option<ValueSize> {
        let side = shared.other();
        let sizer = &shared.config.sizer;
        if !sizer.limited[side.index()] {
            return None;
        }
        let mut size = (sizer.measure)(side, key, value)?;
        size.limit = self.learned[side.index()].map_or(size.limit, |learned| learned.min(size.limit));
        size.is_near().then_some(size)
    }

    /// Returns the value's size in the secondary, if it is above the limit.
    pub(crate) fn too_large(&self, shared: &Shared, key: &str, value: &Value) -> Option<ValueSize> {
        self.large(shared, key, value).filter(ValueSize::is_over)
    }

    /// Discards the results after a flip or when prefixes are added.
    pub(crate) fn restart(&mut self, shared: &mut Shared) {
        shared.requests.cancel_all(Requester::Sizes);
        *self = Self { learned: self.learned, ..Self::default() };
    }

    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        self.due.filter(|due| self.run.is_none() && *due > now)
    }

    /// Starts a check that is due, or finishes the current one.
    pub(crate) fn step(&mut self, shared: &mut Shared, now: Now) {
        if !shared.config.sizer.limited[shared.other().index()] || shared.durable.waiting {
            return;
        }
        if self.run.is_some() {
            if shared.requests.is_idle(Requester::Sizes) {
                self.end(shared, now);
            }
        } else if *self.due.get_or_insert(now.mono) <= now.mono {
            self.run = Some(Run::default());
            for prefix in shared.config.prefixes.clone() {
                let job = Job::Sizes(SizesJob::List(prefix.clone()));
                shared.requests.submit(job, shared.durable.primary, Task::List { prefix });
            }
        }
    }

    pub(crate) fn on_result(
        &mut self,
        shared: &mut Shared,
        now: Now,
        job: SizesJob,
        result: Result<TaskResult, StoreError>,
    ) {
        let Some(run) = self.run.as_mut() else { return };
        self.error = None;
        match (job, result) {
            (SizesJob::List(_), Ok(TaskResult::Keys(keys))) => {
                for key in keys {
                    let key: Arc<str> = key.into();
                    if run.keys.insert(key.clone()) {
                        let job = Job::Sizes(SizesJob::Read(key.clone()));
                        shared.requests.submit(job, shared.durable.primary, Task::Get { key });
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
            // The request queue retries it.
            (_, Err(error)) if error.is_outage() => self.error = Some(error.to_string()),
            // An unreadable value cannot be mirrored at all. The backfill reports it.
            (SizesJob::Read(_), Err(_)) => {}
            (_, Err(error)) => self.fail(shared, now, error.to_string()),
            (_, Ok(_)) => self.fail(shared, now, "a store's response did not match the request".to_owned()),
        }
    }

    fn fail(&mut self, shared: &mut Shared, now: Now, error: String) {
        shared.requests.cancel_all(Requester::Sizes);
        self.run = None;
        self.error = Some(error);
        self.due = Some(now.mono + RETRY_DELAY);
    }

    fn end(&mut self, shared: &mut Shared, now: Now) {
        let Some(run) = self.run.take() else { return };
        self.checked = true;
        shared.rebuild_unstorable(run.keys.iter());
        let period = match shared.primary_name().is_remote() {
            _ if run.large.values().any(ValueSize::is_over) => TOO_LARGE_CHECK_INTERVAL,
            // Check often, so that the deletion of an unstorable key is noticed soon.
            _ if !shared.unstorable[shared.other().index()].is_empty() => TOO_LARGE_CHECK_INTERVAL,
            true => REMOTE_CHECK_INTERVAL,
            false => CHECK_INTERVAL,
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
            on_value_fits(shared, key);
        }
        // If no value is too large, have the backfill retry the values that it skipped. Do so after every such check,
        // because a skipped value may have shrunk before the backfill ended.
        if over(&self.large).is_empty() {
            shared.signal(Signal::RetrySkipped);
        }
    }

    /// Schedules an early check after a backfill skipped oversized values.
    pub(crate) fn check_soon(&mut self, now: Now) {
        let soon = now.mono + TOO_LARGE_CHECK_INTERVAL;
        self.due = Some(self.due.map_or(soon, |due| due.min(soon)));
    }

    /// Records an oversized value. `refused` means that the store actually rejected it.
    pub(crate) fn record_too_large(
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

    /// Records that the secondary accepted a value, which clears any "too large" state for it.
    pub(crate) fn record_accepted(&mut self, shared: &mut Shared, side: Side, key: &Arc<str>) {
        if side != shared.durable.primary
            && let Some(taken) = self.large.get(key).copied().filter(ValueSize::is_over)
        {
            self.large.remove(key);
            // The store accepted more than the learned limit, so its limit was raised.
            self.learned[side.index()].take_if(|learned| *learned < taken.size);
            on_value_fits(shared, key);
        }
    }

    /// Clears the learned limits. The operator may have raised them before turning mirroring on.
    pub(crate) fn forget_learned_limits(&mut self) {
        self.learned = [None, None];
    }

    /// Returns the values near or above the secondary's limit, highest ratio of size to limit first.
    pub(crate) fn large_values(&self) -> Vec<LargeValue> {
        let large = self.large.iter();
        let mut large: Vec<_> =
            large.map(|(key, &ValueSize { size, limit })| LargeValue { key: key.to_string(), size, limit }).collect();
        large.cold_sort_by_key(|value| std::cmp::Reverse(value.size.saturating_mul(1000) / value.limit.max(1)));
        large
    }

    /// Returns the blocker for values that are too large for the secondary, if any.
    pub(crate) fn too_large_for(&self, shared: &Shared) -> Option<Objection> {
        let over: Vec<_> = self.large_values().into_iter().filter(|value| value.size > value.limit).collect();
        let store = shared.other_name();
        let values = over.len();
        (values > 0).then(|| Objection::TooLarge { store, values, such_as: format_large_values(&over) })
    }

    /// Describes how far the running check has come, once it has read a key.
    fn progress(&self, shared: &Shared) -> Option<String> {
        let total = self.run.as_ref()?.keys.len();
        let done = total.saturating_sub(shared.requests.len(Requester::Sizes));
        (done > 0).then(|| Progress::new(done, total).describe())
    }

    /// Evaluates the `size` gate, which exists only if the secondary has a limit.
    pub(crate) fn gate(&self, gate: &'static str, shared: &Shared) -> Option<Gate> {
        let other = shared.other();
        let over = self.too_large_for(shared);
        let near: Vec<_> = self.large_values().into_iter().filter(|value| value.size <= value.limit).collect();
        if !shared.config.sizer.limited[other.index()] && over.is_none() {
            return None;
        }
        let store = shared.other_name();
        let name = shared.other_name();
        let warning = (!near.is_empty()).then(|| format!("near the limit of {name}: {}", format_large_values(&near)));
        let state = match (over, &self.error, self.checked) {
            (Some(over), ..) => Err(over),
            (None, error, false) => {
                Err(Objection::SizesUnknown { store, error: error.clone().or_else(|| self.progress(shared)) })
            }
            (None, _, true) => Ok(format!("every value fits {name}")),
        };
        Some(Gate { warning, ..Gate::new(gate, state) })
    }
}

/// Retries the queued writes and the backfill of a formerly oversized value that has shrunk or been deleted.
fn on_value_fits(shared: &mut Shared, key: &Arc<str>) {
    let other = shared.other();
    let store = shared.other_name();
    shared.event(MigrationEvent::ValueFits { store, key: key.to_string() });
    shared.durable.outbox[other.index()].retry_key_now(key);
    shared.signal(Signal::RetrySkipped);
}

/// Emits an event when a value first nears the limit, or crosses it.
fn report(shared: &mut Shared, before: Option<&ValueSize>, key: &Arc<str>, size: ValueSize) {
    if before.is_some_and(|before| before.is_over() == size.is_over()) {
        return;
    }
    let store = shared.other_name();
    let key = key.to_string();
    let ValueSize { size, limit } = size;
    shared.event(if size > limit {
        MigrationEvent::ValueTooLarge { store, key, size, limit }
    } else {
        MigrationEvent::ValueLarge { store, key, size, limit }
    });
}
