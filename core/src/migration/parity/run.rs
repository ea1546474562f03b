//! One comparison, from its first request to its last response.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::super::message::Task;
use super::super::requests::Requests;
use super::super::shared::Shared;
use super::readings::{Difference, Readings};
use crate::clock::Now;
use crate::kv::Value;
use crate::migration::config::side::Side;
use crate::migration::requests::job::{Job, ParityJob, Reading};

/// The delay before differing values are read again. It doubles for each further read.
pub(super) const FIRST_REREAD_DELAY: Duration = Duration::from_millis(250);

/// Maximum number of previously unseen secondary-only keys read per continuous comparison.
const MAX_SECONDARY_ONLY_READS: usize = 64;

/// See the [module documentation](self).
#[derive(Debug)]
pub(super) struct Run {
    /// The request IDs, if this is a thorough comparison.
    pub(super) thorough: Option<Vec<u64>>,
    pub(super) primary: Side,
    pub(super) keys: BTreeMap<Arc<str>, Readings>,
    pub(super) unreadable: BTreeSet<Arc<str>>,
    rereads: Rereads,
    /// The listings of both stores, if this continuous comparison includes them.
    survey: Option<Survey>,
}

/// The key listings of both stores.
#[derive(Debug, Default)]
struct Survey {
    /// The number of outstanding listings.
    open: usize,
    /// Whether a listing failed, in which case the comparison cannot identify secondary-only keys.
    failed: bool,
    primary: BTreeSet<String>,
    secondary: BTreeSet<String>,
}

/// The schedule for rereading values that differ.
#[derive(Debug, Default)]
struct Rereads {
    /// When the first round of reads finished.
    since: Option<Instant>,
    /// When the next reread is due.
    due: Option<Instant>,
    /// The delay before that reread.
    pause: Duration,
}

impl Run {
    fn new(primary: Side, thorough: Option<Vec<u64>>) -> Self {
        Self {
            thorough,
            primary,
            keys: BTreeMap::new(),
            unreadable: BTreeSet::new(),
            rereads: Rereads::default(),
            survey: None,
        }
    }

    /// Starts a thorough comparison, which lists and reads both stores.
    pub(super) fn thorough(requested: Vec<u64>, shared: &mut Shared) -> Self {
        let run = Self::new(shared.durable.primary, Some(requested));
        run.list(shared);
        run
    }

    /// Starts comparing the secondary with the known values. With `survey`, also lists both stores.
    pub(super) fn continuous(survey: bool, shared: &mut Shared) -> Self {
        let mut run = Self::new(shared.durable.primary, None);
        for (key, value) in shared.durable.known.clone().iter() {
            if shared.config.prefixes.iter().any(|prefix| key.starts_with(prefix.as_str())) {
                let [first, last, last_now] = [(); 3].map(|()| Some(value.clone()));
                run.keys.insert(key.clone(), Readings { first, last, last_now, ..Readings::default() });
                run.request_read(&mut shared.requests, key, Reading::Secondary);
            }
        }
        if survey {
            run.survey = Some(Survey { open: 2 * shared.config.prefixes.len(), ..Survey::default() });
            run.list(shared);
        }
        run
    }

    fn list(&self, shared: &mut Shared) {
        for prefix in &shared.config.prefixes {
            for side in [self.primary, self.primary.other()] {
                let job = Job::Parity(ParityJob::List(side, prefix.clone()));
                shared.requests.submit(job, side, Task::List { prefix: prefix.clone() });
            }
        }
    }

    fn request_read(&self, requests: &mut Requests, key: &Arc<str>, reading: Reading) {
        let there = matches!(reading, Reading::Secondary | Reading::SecondaryAgain);
        let side = if there { self.primary.other() } else { self.primary };
        requests.submit(Job::Parity(ParityJob::Read(reading, key.clone())), side, Task::Get { key: key.clone() });
    }

    /// Handles a store's listing. `keys` is `None` if the listing failed.
    pub(super) fn listed(&mut self, requests: &mut Requests, side: Side, keys: Option<Vec<String>>) {
        let Some(survey) = self.survey.as_mut() else { return self.found(requests, keys.unwrap_or_default()) };
        survey.open = survey.open.saturating_sub(1);
        survey.failed |= keys.is_none();
        let of_side = if side == self.primary { &mut survey.primary } else { &mut survey.secondary };
        of_side.extend(keys.into_iter().flatten());
        if survey.open > 0 || survey.failed {
            return;
        }
        let only: Vec<Arc<str>> =
            survey.secondary.difference(&survey.primary).map(|key| Arc::from(key.as_str())).collect();
        let mut never_shown = 0;
        for key in only {
            if let Some(readings) = self.keys.get_mut(&key) {
                // The primary has lost this key since this node saw it.
                (readings.first, readings.last, readings.last_now) = (None, None, None);
            } else if never_shown < MAX_SECONDARY_ONLY_READS {
                never_shown += 1;
                self.request_read(requests, &key, Reading::Secondary);
                self.keys.insert(key, Readings::default());
            }
        }
    }

    /// Returns whether the run checked for secondary-only keys.
    pub(super) fn checked_secondary_only(&self) -> bool {
        self.thorough.is_some() || self.survey.as_ref().is_some_and(|survey| survey.open == 0 && !survey.failed)
    }

    fn found(&mut self, requests: &mut Requests, keys: Vec<String>) {
        for key in keys {
            let key: Arc<str> = key.into();
            if !self.keys.contains_key(&key) {
                self.request_read(requests, &key, Reading::First);
                self.keys.insert(key, Readings::default());
            }
        }
    }

    /// Excludes an unreadable key, so that the others can still be compared.
    pub(super) fn unreadable(&mut self, key: Arc<str>) {
        self.keys.remove(&key);
        self.unreadable.insert(key);
    }

    pub(super) fn read(&mut self, requests: &mut Requests, key: &Arc<str>, reading: Reading, value: Option<Value>) {
        let Some(readings) = self.keys.get_mut(key) else { return };
        let next = match reading {
            Reading::First => {
                readings.first = value;
                Reading::Secondary
            }
            Reading::Secondary => {
                readings.secondary = value.clone();
                readings.secondary_now = value;
                Reading::Last
            }
            Reading::Last => {
                readings.last = value.clone();
                return readings.last_now = value;
            }
            Reading::SecondaryAgain => {
                readings.secondary_now = value;
                Reading::LastAgain
            }
            Reading::LastAgain => return readings.last_now = value,
        };
        // A continuous comparison uses the known value instead of reading the primary.
        if self.thorough.is_some() {
            self.request_read(requests, key, next);
        }
    }

    /// Called when all reads are complete. Rereads differences that an in-flight write may explain, and returns whether
    /// the run continues.
    pub(super) fn reread(&mut self, requests: &mut Requests, now: Now, grace: Duration) -> bool {
        if self.rereads.due.is_none() {
            let since = *self.rereads.since.get_or_insert(now.mono);
            self.rereads.pause = (self.rereads.pause * 2).max(FIRST_REREAD_DELAY);
            if now.mono + self.rereads.pause > since + grace || self.unsettled(now).next().is_none() {
                return false;
            }
            self.rereads.due = Some(now.mono + self.rereads.pause);
        }
        if self.rereads.due.is_some_and(|due| due <= now.mono) {
            self.rereads.due = None;
            let again: Vec<_> = self.unsettled(now).cloned().collect();
            for key in &again {
                self.request_read(requests, key, Reading::SecondaryAgain);
            }
            return !again.is_empty();
        }
        true
    }

    /// Returns when the next reread is due.
    pub(super) const fn next_deadline(&self) -> Option<Instant> {
        self.rereads.due
    }

    /// Returns the keys whose difference may be due to an in-flight write, and which should be read again. A continuous
    /// comparison skips data that exists only in the secondary.
    fn unsettled(&self, now: Now) -> impl Iterator<Item = &Arc<str>> {
        let thorough = self.thorough.is_some();
        let unsettled = move |readings: &Readings| match readings.compare(now) {
            Difference::None => false,
            Difference::Entries(entries) if !thorough => entries.missing_in_secondary > 0,
            // Do not reread these keys. `Parity` tracks them from one continuous comparison to the next.
            Difference::OnlySecondary if !thorough => false,
            _ => !readings.ring(),
        };
        self.keys.iter().filter(move |(_, readings)| unsettled(readings)).map(|(key, _)| key)
    }
}
