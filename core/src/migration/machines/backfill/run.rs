//! One backfill run: its keys and the progress of each.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::intake::Intake;
use crate::escape::quoted;
use crate::kv::Value;
use crate::migration::model::config::side::Side;
use crate::migration::model::message::Task;
use crate::migration::model::status::{LargeValue, MAX_LISTED_KEYS};
use crate::migration::shared::requests::Requests;
use crate::migration::shared::requests::job::{BackfillJob, Job};
use crate::wording::list;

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
    pub(super) intake: Intake,
    /// The admitted keys that are not finished.
    keys: BTreeMap<Arc<str>, KeyProgress>,
    pub(super) found: usize,
    pub(super) done: usize,
    /// The number of keys that had data missing in the secondary.
    pub(super) joined: usize,
    /// Keys that are too large for the secondary.
    pub(super) too_large: BTreeMap<Arc<str>, LargeValue>,
    /// The number of listings that the primary rejected.
    pub(super) refusals: u32,
    /// The error of each prefix whose last listing was rejected.
    pub(super) refused_listings: BTreeMap<String, String>,
}

/// The progress of one key.
#[derive(Debug)]
pub(super) struct KeyProgress {
    pub(super) state: KeyState,
    counted: bool,
    /// Whether the secondary acknowledged the missing data since the primary was last read.
    pub(super) sent: bool,
    /// The number of failed reads and failed verifications.
    pub(super) failures: u32,
    /// The number of reads that failed with an outage error.
    outages: u32,
    /// Why the key cannot be copied.
    pub(super) error: Option<String>,
    /// The ID of the last task issued before the key was last seen to exist. If a task up to this ID finds the key
    /// missing, that result may be stale.
    last_seen_task: u64,
    /// Whether the `settle` delay has been applied to this key.
    pub(super) settled: bool,
}

#[derive(Debug)]
pub(super) enum KeyState {
    /// Reading the primary.
    Reading,
    /// Reading the secondary, to compare it with this value from the primary.
    Checking(Value),
    /// Waiting for permission to send `delta`, the missing part of the primary's application value. Only a
    /// permission that was asked for after this read counts.
    Waiting { value: Value, delta: Value, is_requested: bool },
    /// The missing data is in the outbox.
    Sending(Value),
}

impl KeyProgress {
    const fn new() -> Self {
        Self {
            state: KeyState::Reading,
            counted: false,
            sent: false,
            failures: 0,
            outages: 0,
            error: None,
            last_seen_task: 0,
            settled: false,
        }
    }
}

impl Run {
    pub(super) fn new(primary: Side, full: bool, verify: bool, settle: Option<Duration>) -> Self {
        Self {
            full,
            verify,
            settle,
            primary,
            intake: Intake::default(),
            keys: BTreeMap::new(),
            found: 0,
            done: 0,
            joined: 0,
            too_large: BTreeMap::new(),
            refusals: 0,
            refused_listings: BTreeMap::new(),
        }
    }

    /// Returns whether every key found so far is finished.
    pub(super) fn is_complete(&self) -> bool {
        self.keys.is_empty() && self.intake.unread.is_empty()
    }

    pub(super) fn key(&self, key: &str) -> Option<&KeyProgress> {
        self.keys.get(key)
    }

    pub(super) fn key_mut(&mut self, key: &str) -> Option<&mut KeyProgress> {
        self.keys.get_mut(key)
    }

    /// Lists the primary's keys under `prefix`.
    pub(super) fn list(&self, requests: &mut Requests, prefix: String) {
        requests.submit(Job::Backfill(BackfillJob::List(prefix.clone())), self.primary, Task::List { prefix });
    }

    /// Schedules a listing for the time `at`.
    pub(super) fn list_at(&self, requests: &mut Requests, prefix: String, at: Instant) {
        requests.submit_at(at, Job::Backfill(BackfillJob::List(prefix.clone())), self.primary, Task::List { prefix });
    }

    /// Requests a read of the key from the primary. An already scheduled read keeps its time.
    pub(super) fn read(&mut self, requests: &mut Requests, key: &Arc<str>) {
        match self.keys.get_mut(key) {
            Some(progress) => {
                progress.state = KeyState::Reading;
                progress.sent = false;
                requests.cancel(&Job::Backfill(BackfillJob::Check(key.clone())));
            }
            None => {
                self.keys.insert(key.clone(), KeyProgress::new());
                self.intake.unread.remove(key);
                self.found += 1;
            }
        }
        requests.submit(Job::Backfill(BackfillJob::Read(key.clone())), self.primary, Task::Get { key: key.clone() });
    }

    /// Schedules a new read of the key from the primary for the time `at`.
    pub(super) fn read_at(&mut self, requests: &mut Requests, key: &Arc<str>, at: Instant) {
        if let Some(progress) = self.keys.get_mut(key) {
            progress.state = KeyState::Reading;
            progress.sent = false;
            let job = Job::Backfill(BackfillJob::Read(key.clone()));
            requests.submit_at(at, job, self.primary, Task::Get { key: key.clone() });
        }
    }

    /// Reads the key from the secondary, to compare it with the primary's `value`.
    pub(super) fn check(&mut self, requests: &mut Requests, key: &Arc<str>, value: Value) {
        if let Some(progress) = self.keys.get_mut(key) {
            progress.state = KeyState::Checking(value);
            let job = Job::Backfill(BackfillJob::Check(key.clone()));
            requests.submit(job, self.primary.other(), Task::Get { key: key.clone() });
        }
    }

    /// Records a read that failed with an outage error. The third such failure lists the key as a blocker, because the
    /// store may be failing for this key alone.
    pub(super) fn read_failed(&mut self, key: &str, error: &crate::kv::StoreError) {
        let Some(progress) = self.keys.get_mut(key) else { return };
        progress.outages = progress.outages.saturating_add(1);
        if progress.outages >= 3 {
            progress.error = Some(error.to_string());
        }
    }

    /// Records that the missing data has been queued.
    pub(super) fn sending(&mut self, key: &str, value: Value) {
        if let Some(progress) = self.keys.get_mut(key) {
            progress.state = KeyState::Sending(value);
            self.joined += usize::from(!std::mem::replace(&mut progress.counted, true));
        }
    }

    /// Handles delivery of the key's queued write.
    pub(super) fn sent(&mut self, requests: &mut Requests, key: &Arc<str>) {
        let Some(progress) = self.keys.get_mut(key) else { return };
        let KeyState::Sending(value) = &progress.state else { return };
        if self.verify {
            progress.sent = true;
            let value = value.clone();
            self.check(requests, key, value);
        } else {
            self.done(requests, key);
        }
    }

    /// Resets the key's progress, including its settle delay, after it was deleted in the primary.
    pub(super) fn deleted(&mut self, requests: &mut Requests, key: &Arc<str>) {
        if let Some(progress) = self.keys.get_mut(key) {
            *progress = KeyProgress::new();
            requests.cancel(&Job::Backfill(BackfillJob::Read(key.clone())));
            self.read(requests, key);
        }
    }

    /// Records that the key was seen to exist after task `last` was issued.
    pub(super) fn mark_seen(&mut self, key: &str, last: u64) {
        if let Some(progress) = self.keys.get_mut(key) {
            progress.last_seen_task = last;
        }
    }

    /// Returns whether the key was seen to exist after `task` was issued.
    pub(super) fn seen_since(&self, key: &str, task: u64) -> bool {
        self.keys.get(key).is_some_and(|progress| progress.last_seen_task >= task)
    }

    /// Marks the key as complete in the secondary.
    pub(super) fn done(&mut self, requests: &mut Requests, key: &Arc<str>) {
        self.done += usize::from(self.skip_key(requests, key));
    }

    /// Skips an oversized key. The run continues but does not count as verified.
    pub(super) fn skip_too_large(&mut self, requests: &mut Requests, key: &Arc<str>, value: LargeValue) {
        if self.skip_key(requests, key) {
            self.too_large.insert(key.clone(), value);
        }
    }

    /// Removes the key from the run. Returns whether it was part of the run.
    pub(super) fn skip_key(&mut self, requests: &mut Requests, key: &Arc<str>) -> bool {
        for job in [BackfillJob::Read(key.clone()), BackfillJob::Check(key.clone())] {
            requests.cancel(&Job::Backfill(job));
        }
        self.keys.remove(key).is_some()
    }

    /// Describes the listings and keys that block the run.
    pub(super) fn describe_errors(&self) -> Option<String> {
        let errors = self
            .keys
            .iter()
            .filter_map(|(key, progress)| Some(format!("{} ({})", quoted(key), progress.error.as_ref()?)));
        let listings = self.refused_listings.iter().map(|(prefix, error)| format!("{} ({error})", quoted(prefix)));
        Some(list(listings.chain(errors), MAX_LISTED_KEYS)).filter(|listed| !listed.is_empty())
    }
}
