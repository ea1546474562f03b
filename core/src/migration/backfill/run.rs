//! One backfill run: its keys and the progress of each.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::super::job::{BackfillJob, Job};
use super::super::message::Task;
use super::super::requests::Requests;
use super::super::side::Side;
use super::super::status::{LargeValue, NAMED};
use crate::kv::Value;

/// See the [module documentation](self).
#[derive(Debug)]
pub(super) struct Run {
    /// Whether the run covers all prefixes, rather than only keys that need a recheck.
    pub(super) full: bool,
    /// Whether a key is read back after it was sent.
    verify: bool,
    /// For a run shortly after a flip: how long a key must exist only in the new primary before it is created in the
    /// old one.
    ///
    /// The old store was written first until the flip. A key that it lacks was therefore deleted there, or is still
    /// being mirrored by its writer. The deletion may not have reached the new primary yet.
    pub(super) settle: Option<Duration>,
    primary: Side,
    keys: BTreeMap<Arc<str>, Step>,
    pub(super) found: usize,
    pub(super) done: usize,
    /// The number of keys that had data missing in the secondary.
    pub(super) joined: usize,
    /// Keys that are too large for the secondary.
    pub(super) too_large: BTreeMap<Arc<str>, LargeValue>,
    /// The number of listings that the primary rejected.
    pub(super) refusals: u32,
}

/// The progress of one key.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) at: At,
    counted: bool,
    /// Whether the secondary acknowledged the missing data since the primary was last read.
    pub(super) sent: bool,
    /// The number of failed reads and failed verifications.
    pub(super) failures: u32,
    /// The number of reads that failed with an outage error.
    outages: u32,
    /// Why the key cannot be copied.
    pub(super) trouble: Option<String>,
    /// The ID of the last task issued before the key was last seen to exist. Results of tasks up to this ID may be
    /// stale.
    heard: u64,
    /// Whether the `settle` delay has been applied to this key.
    pub(super) settled: bool,
}

#[derive(Debug)]
pub(super) enum At {
    /// Reading the primary.
    Reading,
    /// Reading the secondary, to compare it with this value from the primary.
    Checking(Value),
    /// The missing data is in the outbox.
    Sending(Value),
}

impl Step {
    const fn new() -> Self {
        let (counted, sent, settled) = (false, false, false);
        Self { at: At::Reading, counted, sent, failures: 0, outages: 0, trouble: None, heard: 0, settled }
    }
}

impl Run {
    pub(super) const fn new(primary: Side, full: bool, verify: bool, settle: Option<Duration>) -> Self {
        Self {
            full,
            verify,
            settle,
            primary,
            keys: BTreeMap::new(),
            found: 0,
            done: 0,
            joined: 0,
            too_large: BTreeMap::new(),
            refusals: 0,
        }
    }

    /// Returns whether every key found so far is finished.
    pub(super) fn is_through(&self) -> bool {
        self.keys.is_empty()
    }

    pub(super) fn key(&self, key: &str) -> Option<&Step> {
        self.keys.get(key)
    }

    pub(super) fn key_mut(&mut self, key: &str) -> Option<&mut Step> {
        self.keys.get_mut(key)
    }

    /// Lists the primary's keys under `prefix`.
    pub(super) fn list(&self, requests: &mut Requests, prefix: String) {
        requests.ask(Job::Backfill(BackfillJob::List(prefix.clone())), self.primary, Task::List { prefix });
    }

    /// Schedules a listing for the time `at`.
    pub(super) fn list_at(&self, requests: &mut Requests, prefix: String, at: Instant) {
        requests.ask_at(at, Job::Backfill(BackfillJob::List(prefix.clone())), self.primary, Task::List { prefix });
    }

    /// Requests a read of the key from the primary. An already scheduled read keeps its time.
    pub(super) fn read(&mut self, requests: &mut Requests, key: &Arc<str>) {
        match self.keys.get_mut(key) {
            Some(step) => {
                (step.at, step.sent) = (At::Reading, false);
                requests.withdraw(&Job::Backfill(BackfillJob::Check(key.clone())));
            }
            None => {
                self.keys.insert(key.clone(), Step::new());
                self.found += 1;
            }
        }
        requests.ask(Job::Backfill(BackfillJob::Read(key.clone())), self.primary, Task::Get { key: key.clone() });
    }

    /// Schedules a new read of the key from the primary for the time `at`.
    pub(super) fn read_at(&mut self, requests: &mut Requests, key: &Arc<str>, at: Instant) {
        if let Some(step) = self.keys.get_mut(key) {
            (step.at, step.sent) = (At::Reading, false);
            let job = Job::Backfill(BackfillJob::Read(key.clone()));
            requests.ask_at(at, job, self.primary, Task::Get { key: key.clone() });
        }
    }

    /// Reads the key from the secondary, to compare it with the primary's `value`.
    pub(super) fn check(&mut self, requests: &mut Requests, key: &Arc<str>, value: Value) {
        if let Some(step) = self.keys.get_mut(key) {
            step.at = At::Checking(value);
            let job = Job::Backfill(BackfillJob::Check(key.clone()));
            requests.ask(job, self.primary.other(), Task::Get { key: key.clone() });
        }
    }

    /// Records a read that failed with an outage error. The third such failure lists the key as a blocker, because the
    /// store may be failing for this key alone.
    pub(super) fn read_failed(&mut self, key: &str, error: &crate::kv::StoreError) {
        let Some(step) = self.keys.get_mut(key) else { return };
        step.outages = step.outages.saturating_add(1);
        if step.outages >= 3 {
            step.trouble = Some(error.to_string());
        }
    }

    /// Records that the missing data has been queued.
    pub(super) fn sending(&mut self, key: &str, value: Value) {
        if let Some(step) = self.keys.get_mut(key) {
            step.at = At::Sending(value);
            self.joined += usize::from(!std::mem::replace(&mut step.counted, true));
        }
    }

    /// Handles delivery of the key's queued write.
    pub(super) fn sent(&mut self, requests: &mut Requests, key: &Arc<str>) {
        let Some(step) = self.keys.get_mut(key) else { return };
        let At::Sending(value) = &step.at else { return };
        if self.verify {
            step.sent = true;
            let value = value.clone();
            self.check(requests, key, value);
        } else {
            self.done(requests, key);
        }
    }

    /// Resets the key's progress, including its settle delay, after it was deleted in the primary.
    pub(super) fn deleted(&mut self, requests: &mut Requests, key: &Arc<str>) {
        if let Some(step) = self.keys.get_mut(key) {
            *step = Step::new();
            requests.withdraw(&Job::Backfill(BackfillJob::Read(key.clone())));
            self.read(requests, key);
        }
    }

    /// Records that the key was seen to exist after task `last` was issued.
    pub(super) fn heard(&mut self, key: &str, last: u64) {
        if let Some(step) = self.keys.get_mut(key) {
            step.heard = last;
        }
    }

    /// Returns whether the key was seen to exist after task `question` was issued.
    pub(super) fn heard_since(&self, key: &str, question: u64) -> bool {
        self.keys.get(key).is_some_and(|step| step.heard >= question)
    }

    /// Marks the key as complete in the secondary.
    pub(super) fn done(&mut self, requests: &mut Requests, key: &Arc<str>) {
        self.done += usize::from(self.leave_out(requests, key));
    }

    /// Skips an oversized key. The run continues but does not count as verified.
    pub(super) fn give_up(&mut self, requests: &mut Requests, key: &Arc<str>, value: LargeValue) {
        if self.leave_out(requests, key) {
            self.too_large.insert(key.clone(), value);
        }
    }

    /// Removes the key from the run. Returns whether it was part of the run.
    pub(super) fn leave_out(&mut self, requests: &mut Requests, key: &Arc<str>) -> bool {
        for ask in [BackfillJob::Read(key.clone()), BackfillJob::Check(key.clone())] {
            requests.withdraw(&Job::Backfill(ask));
        }
        self.keys.remove(key).is_some()
    }

    /// Describes the keys that block the run.
    pub(super) fn troubles(&self) -> Option<String> {
        let mut troubles =
            self.keys.iter().filter_map(|(key, step)| Some(format!("{key:?} ({})", step.trouble.as_ref()?)));
        let first: Vec<_> = troubles.by_ref().take(NAMED).collect();
        let more = match troubles.count() {
            0 => String::new(),
            more => format!(", and {more} more"),
        };
        (!first.is_empty()).then(|| format!("{}{more}", first.join(", ")))
    }
}
