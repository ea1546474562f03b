//! Compares the two stores, both continuously and on request.
//!
//! The *continuous* comparison reads only the secondary, and compares it with the values known from this node's
//! watches, reads and writes. Another node may have deleted an unwatched key, so a key that the secondary lacks is
//! looked up in the primary and forgotten if it is gone there too. This comparison needs no network requests if the
//! secondary is gossip. It also works while the primary is down, and then shows whether the secondary has everything
//! that this node has seen.
//!
//! The *thorough* comparison lists and reads both stores. They cannot be read atomically, so it reads the primary twice
//! and counts only differences that both reads confirm.
//!
//! Both stores are listed periodically to find secondary-only keys. These appear when all gossip members crashed, when
//! a server came back empty, or when another cluster wrote to the secondary. A key that this node once saw is not
//! necessarily still in the primary.
//!
//! Ring entries have timestamps that identify in-flight writes. Other values do not, so with mirroring on their
//! differences count only if they persist for as long as a write may take.
//!
//! With mirroring on, the backfill recopies each key that a comparison finds incomplete in the secondary. The
//! continuous comparison covers the keys that this node knows, and the thorough one covers all keys.

pub(super) mod comparison;
mod gate;
pub(super) mod missing;
mod readings;
mod report;
mod run;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::comparison::ParityReport;
use self::missing::has_live_entries;
use self::readings::Difference;
use self::run::{FIRST_REREAD_DELAY, Run};
use super::gates::heartbeats::IdsByRing;
use super::message::{Output, TaskResult};
use super::requests::job::{ParityJob, Requester};
use super::shared::{REMOTE_FACTOR, Shared, Signal};
use super::status::event::MigrationEvent;
use super::write_path::outbox::is_outage;
use crate::clock::Now;
use crate::kv::StoreError;
use crate::ring::{Desc, Differences, RingParity};

/// The comparison state of one multi store.
#[derive(Debug, Default)]
pub(super) struct Parity {
    run: Option<Run>,
    /// The IDs of requests for a thorough comparison that has not started.
    requested: Vec<u64>,
    /// When the next continuous (periodic background) comparison is due.
    due: Option<Instant>,
    /// The end time and report of the last comparison.
    pub(super) last: Option<(Instant, Arc<ParityReport>)>,
    /// The error from the last attempt, if it failed.
    pub(super) error: Option<String>,
    /// Since when each instance has differed, by ring key.
    differing_since: BTreeMap<Arc<str>, Differences>,
    /// Since when the stores have disagreed on ownership.
    owners_differ_since: Option<Instant>,
    /// Secondary-only keys with live entries, and when each was first found.
    secondary_only: BTreeMap<Arc<str>, Instant>,
    /// The foreign instances: those that keep writing only to the secondary. They count as a difference even if a
    /// comparison finds them marked LEFT.
    pub(super) foreign: IdsByRing,
    /// When both stores are next listed.
    survey: Option<Instant>,
}

impl Parity {
    /// Queues a request for a thorough comparison.
    pub(super) fn request_thorough(&mut self, id: u64) {
        self.requested.push(id);
    }

    /// Discards all results after a flip. Requests for a thorough comparison stay queued.
    pub(super) fn restart(&mut self, shared: &mut Shared) {
        if let Some(Run { thorough: Some(requested), .. }) = self.run.take() {
            self.requested.extend(requested);
        }
        shared.requests.cancel_all(Requester::Parity);
        // A flip swaps the roles of the stores, so the recorded differences and their start times no longer apply.
        *self = Self { requested: std::mem::take(&mut self.requested), ..Self::default() };
    }

    /// Schedules an immediate comparison, for example after the secondary was updated.
    pub(super) fn compare_now(&mut self, now: Now) {
        self.due = Some(now.mono);
    }

    /// Sets the instances that keep writing only to the secondary, and compares the stores again if that set changed.
    pub(super) fn set_foreign(&mut self, foreign: IdsByRing, now: Now) {
        if self.foreign != foreign {
            self.foreign = foreign;
            self.compare_now(now);
        }
    }

    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let due = match &self.run {
            Some(run) => run.next_deadline(),
            None => self.due,
        };
        due.filter(|due| *due > now)
    }

    /// Starts a comparison that is due, or finishes the current one.
    pub(super) fn step(&mut self, shared: &mut Shared, now: Now) {
        if self.run.is_none() {
            self.begin(shared, now);
        }
        let grace = shared.grace();
        if let Some(run) = &mut self.run
            && shared.requests.is_idle(Requester::Parity)
            && !run.reread(&mut shared.requests, now, grace)
        {
            self.end(shared, now);
        }
    }

    fn begin(&mut self, shared: &mut Shared, now: Now) {
        if !self.requested.is_empty() {
            self.run = Some(Run::thorough(std::mem::take(&mut self.requested), shared));
        } else if !shared.durable.mirror {
            self.due = None;
        } else if *self.due.get_or_insert(now.mono + shared.config.parity_period) <= now.mono {
            let survey = self.survey.is_none_or(|due| due <= now.mono);
            // An observer has no backfill to verify the keys that it does not watch, so it compares all keys each time.
            self.run = Some(match shared.config.observer {
                true => Run::thorough(Vec::new(), shared),
                false => Run::continuous(survey, shared),
            });
        }
    }

    pub(super) fn on_result(
        &mut self,
        shared: &mut Shared,
        now: Now,
        job: ParityJob,
        result: Result<TaskResult, StoreError>,
    ) {
        let Some(run) = self.run.as_mut() else { return };
        let requests = &mut shared.requests;
        match (job, result) {
            (ParityJob::List(side, _), Ok(TaskResult::Keys(keys))) => run.listed(requests, side, Some(keys)),
            // A failed listing does not stop a periodic background comparison, which must work even if the primary is
            // down.
            (ParityJob::List(side, _), _) if run.thorough.is_none() => run.listed(requests, side, None),
            (ParityJob::Read(reading, key), Ok(TaskResult::Value(value))) => run.read(requests, &key, reading, value),
            (ParityJob::Read(_, key), Err(error)) if !is_outage(&error) => run.unreadable(key),
            (_, Err(error)) => self.fail(shared, now, error.to_string()),
            (_, Ok(_)) => self.fail(shared, now, "a store's response did not match the request".to_owned()),
        }
    }

    fn fail(&mut self, shared: &mut Shared, now: Now, error: String) {
        let Some(run) = self.run.take() else { return };
        shared.requests.cancel_all(Requester::Parity);
        self.error = Some(error.clone());
        self.due = Some(now.mono + shared.parity_period());
        if let Some(ids) = run.thorough {
            shared.effects.push_back(Output::Parity { ids, result: Err(error) });
        }
    }

    fn end(&mut self, shared: &mut Shared, now: Now) {
        let Some(mut run) = self.run.take() else { return };
        let grace = shared.grace();
        // Add the entries that a flip would carry over to the secondary's values. Only a thorough comparison needs
        // this, because a continuous one starts from the known values, which already include those entries.
        for (key, readings) in run.keys.iter_mut().filter(|_| run.thorough.is_some()) {
            if let Some(carried) = shared.durable.absences.carried_into(key, readings.secondary.as_ref(), now) {
                readings.secondary = Some(carried);
            }
        }
        let report =
            Arc::new(report::report(&shared.config, &run, grace, now, &mut self.differing_since, &self.foreign));
        if report.ownership_delta > 0.0 || report.replica_set_delta > 0.0 {
            self.owners_differ_since.get_or_insert(now.mono);
        } else {
            self.owners_differ_since = None;
        }
        self.record_secondary_only(shared, &run, now);
        let had_all = self.last.as_ref().map(|(_, last)| last.secondary_has_all);
        if had_all != Some(report.secondary_has_all) && shared.durable.mirror {
            let store = shared.config.names.of(report.secondary);
            shared.event(if report.secondary_has_all {
                MigrationEvent::ParityRegained { store }
            } else {
                MigrationEvent::ParityLost { store, ownership_delta: report.ownership_delta }
            });
        }
        recheck_incomplete_keys(shared, &run, &report);
        self.error = None;
        self.last = Some((now.mono, report.clone()));
        // If some differences may be writes in flight, compare again as soon as those writes should have arrived.
        let open = report.rings.values().any(|ring| ring.in_flight > 0) || self.unsettled(now, grace);
        let pause = if open { shared.parity_period().min(grace) } else { shared.parity_period() };
        self.due = Some(now.mono + pause.max(FIRST_REREAD_DELAY));
        if let Some(ids) = run.thorough {
            shared.effects.push_back(Output::Parity { ids, result: Ok(report) });
        }
    }

    /// Records the secondary-only keys, if the comparison checked for them.
    fn record_secondary_only(&mut self, shared: &Shared, run: &Run, now: Now) {
        if !run.checked_secondary_only() {
            return;
        }
        let before = std::mem::take(&mut self.secondary_only);
        let outbox = &shared.durable.outbox[run.primary.other().index()];
        let only = run
            .keys
            .iter()
            .filter(|(key, readings)| readings.compare(now) == Difference::OnlySecondary && !outbox.deletes(key));
        let differing_since = |key: &Arc<str>| (key.clone(), before.get(key).copied().unwrap_or(now.mono));
        self.secondary_only = only.map(|(key, _)| differing_since(key)).collect();
        // While secondary-only keys exist, list both stores in every comparison, to notice when those keys disappear.
        let pause = shared.config.parity_period * REMOTE_FACTOR;
        self.survey = self.secondary_only.is_empty().then(|| now.mono + pause);
    }

    /// Returns whether any difference is still within its grace period.
    fn unsettled(&self, now: Now, grace: Duration) -> bool {
        let young = |since: &Instant| now.mono.saturating_duration_since(*since) < grace;
        self.owners_differ_since.iter().chain(self.secondary_only.values()).any(young)
    }

    /// Returns the keys that have existed only in the secondary for at least `grace`.
    pub(super) fn settled_secondary_only(&self, now: Now, grace: Duration) -> Vec<&str> {
        let old = |since: &Instant| now.mono.saturating_duration_since(*since) >= grace;
        self.secondary_only.iter().filter(|(_, since)| old(since)).map(|(key, _)| &**key).collect()
    }
}

/// Copies the keys that are incomplete in the secondary again. The secondary may have been restored from a snapshot or
/// overwritten by another writer, and those keys might never be written again.
fn recheck_incomplete_keys(shared: &mut Shared, run: &Run, report: &ParityReport) {
    if !shared.durable.mirror || report.equal {
        return;
    }
    for (key, readings) in &run.keys {
        let there = has_live_entries(readings.first.as_ref()) && has_live_entries(readings.last_now.as_ref());
        let absent = there && readings.secondary_now.is_none();
        let ring = report.rings.get(&**key).is_some_and(|ring: &RingParity| !ring.secondary_has_all());
        let value = report.values.get(&**key).is_some_and(|value| value.missing_in_secondary > 0);
        // Also recheck if the secondary has an instance that the primary removed. A store without tombstones cannot
        // reject a late copy of a removed instance.
        let primary = readings.last_now.as_ref().and_then(|value| value.downcast_ref::<Desc>());
        let mut extra = report.rings.get(&**key).into_iter().flat_map(|ring| &ring.only_secondary.ids);
        let removed = extra.any(|id| primary.is_some_and(|ring| ring.instances.contains_key(id)));
        if absent || ring || value || removed {
            shared.signal(Signal::Recheck(key.clone()));
        }
    }
}
