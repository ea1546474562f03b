//! Compares the rings in the two stores, and combines the result with the last sweep of all other keys.
//!
//! The *continuous* comparison reads only the secondary, and compares it with the rings known from this node's watches,
//! reads and writes. It needs no network requests if the secondary is gossip, and also works while the primary is down.
//!
//! The *thorough* comparison follows a sweep of its own, and reads every ring in both stores. They cannot be read
//! atomically, so it reads the primary twice and counts only differences that both reads confirm.
//!
//! With mirroring on, the backfill recopies each ring that a comparison finds incomplete in the secondary.

mod report;
mod run;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::run::Run;
use super::heartbeats::IdsByRing;
use super::sweep::findings::Findings;
use crate::clock::Now;
use crate::kv::StoreError;
use crate::migration::model::comparison::ParityReport;
use crate::migration::model::event::MigrationEvent;
use crate::migration::model::message::{Output, TaskResult};
use crate::migration::shared::requests::job::{Reading, Requester};
use crate::migration::shared::{Shared, Signal};
use crate::ring::{Desc, Differences, RingParity};

/// Minimum interval between continuous comparisons.
const MIN_PAUSE: Duration = Duration::from_millis(250);

/// The comparison state of one multi store.
#[derive(Debug, Default)]
pub(crate) struct Parity {
    run: Option<Run>,
    /// The IDs of requests for a thorough comparison that has not started.
    requested: Vec<u64>,
    /// When the next continuous (periodic background) comparison is due.
    due: Option<Instant>,
    /// The end time and report of the last comparison.
    pub(crate) last: Option<(Instant, Arc<ParityReport>)>,
    /// The error from the last attempt, if it failed.
    pub(crate) error: Option<String>,
    /// Since when each instance has differed, by ring key.
    differing_since: BTreeMap<Arc<str>, Differences>,
    /// Since when the stores have disagreed on ownership.
    pub(crate) owners_differ_since: Option<Instant>,
    /// The foreign instances: those that keep writing only to the secondary. They count as a difference even if a
    /// comparison finds them marked LEFT.
    pub(crate) foreign: IdsByRing,
}

impl Parity {
    /// Compares the rings after a sweep has ended, thoroughly if that sweep answered requests.
    pub(crate) fn swept(&mut self, requested: Vec<u64>, now: Now) {
        self.requested.extend(requested);
        self.compare_now(now);
    }

    /// Discards all results. Returns the unanswered requests for a thorough comparison.
    pub(crate) fn restart(&mut self, shared: &mut Shared) -> Vec<u64> {
        shared.requests.cancel_all(Requester::Parity);
        let Self { run, mut requested, .. } = std::mem::take(self);
        requested.extend(run.and_then(|run| run.thorough).unwrap_or_default());
        requested
    }

    /// Schedules an immediate comparison, for example after the secondary was updated.
    pub(crate) fn compare_now(&mut self, now: Now) {
        self.due = Some(now.mono);
    }

    /// Sets the instances that keep writing only to the secondary, and compares the stores again if that set changed.
    pub(crate) fn set_foreign(&mut self, foreign: IdsByRing, now: Now) {
        if self.foreign != foreign {
            self.foreign = foreign;
            self.compare_now(now);
        }
    }

    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        self.due.filter(|due| self.run.is_none() && *due > now)
    }

    /// Starts a comparison that is due, or finishes the current one.
    pub(crate) fn step(&mut self, shared: &mut Shared, findings: &Findings, now: Now) {
        loop {
            if self.run.is_none() {
                self.begin(shared, findings, now);
            }
            let Some(run) = self.run.take_if(|_| shared.requests.is_idle(Requester::Parity)) else { return };
            self.end(shared, run, findings, now);
        }
    }

    fn begin(&mut self, shared: &mut Shared, findings: &Findings, now: Now) {
        if !self.requested.is_empty() {
            self.run = Some(Run::thorough(std::mem::take(&mut self.requested), findings, shared));
        } else if !shared.durable.mirror {
            self.due = None;
        } else if self.due.is_none_or(|due| due <= now.mono) {
            // An observer has no backfill to verify the rings that it does not watch, so it compares all each time.
            self.run = Some(match shared.config.observer {
                true => Run::thorough(Vec::new(), findings, shared),
                false => Run::continuous(findings, shared),
            });
        }
    }

    pub(crate) fn on_result(
        &mut self,
        shared: &mut Shared,
        now: Now,
        (reading, key): (Reading, Arc<str>),
        result: Result<TaskResult, StoreError>,
    ) {
        let Some(run) = self.run.as_mut() else { return };
        match result {
            Ok(TaskResult::Value(value)) => run.read(&mut shared.requests, &key, reading, value),
            Err(error) if !error.is_outage() => run.unreadable(key),
            Err(error) => self.fail(shared, now, error.to_string()),
            Ok(_) => self.fail(shared, now, "a store's response did not match the request".to_owned()),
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

    fn end(&mut self, shared: &mut Shared, mut run: Run, findings: &Findings, now: Now) {
        let grace = shared.grace();
        // Add the entries that a flip would carry over to the secondary's values. Only a thorough comparison needs
        // this, because a continuous one starts from the known values, which already include those entries.
        for (key, readings) in run.keys.iter_mut().filter(|_| run.thorough.is_some()) {
            if let Some(carried) = shared.durable.absences.carried_into(key, readings.secondary.as_ref(), now) {
                readings.secondary = Some(carried);
            }
        }
        let report = Arc::new(report::report(
            &shared.config,
            &run,
            findings,
            grace,
            now,
            &mut self.differing_since,
            &self.foreign,
        ));
        if report.ownership_delta > 0.0 || report.replica_set_delta > 0.0 {
            self.owners_differ_since.get_or_insert(now.mono);
        } else {
            self.owners_differ_since = None;
        }

        let had_all = self.last.as_ref().map(|(_, last)| last.secondary_has_all);
        if had_all != Some(report.secondary_has_all) && shared.durable.mirror {
            let store = shared.config.name(run.primary.other());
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
        let is_young = self.owners_differ_since.is_some_and(|since| now.mono < since + grace);
        let open = is_young || report.rings.values().any(|ring| ring.in_flight > 0);
        let pause = if open { shared.parity_period().min(grace) } else { shared.parity_period() };
        self.due = Some(now.mono + pause.max(MIN_PAUSE));
        if let Some(ids) = run.thorough {
            shared.effects.push_back(Output::Parity { ids, result: Ok(report) });
        }
    }
}

/// Copies the rings that are incomplete in the secondary again. The secondary may have been restored from a snapshot or
/// overwritten by another writer, and those rings might never be written again.
fn recheck_incomplete_keys(shared: &mut Shared, run: &Run, report: &ParityReport) {
    if !shared.durable.mirror || report.equal {
        return;
    }
    for (key, readings) in &run.keys {
        let ring = report.rings.get(&**key).is_some_and(|ring: &RingParity| !ring.secondary_has_all());
        // Also recheck if the secondary has an instance that the primary removed. A store without tombstones cannot
        // reject a late copy of a removed instance.
        let primary = readings.last.as_ref().and_then(|value| value.downcast_ref::<Desc>());
        let mut extra = report.rings.get(&**key).into_iter().flat_map(|ring| &ring.only_secondary.ids);
        let removed = extra.any(|id| primary.is_some_and(|ring| ring.instances.contains_key(id)));
        if readings.is_only_in_primary() || ring || removed {
            shared.signal(Signal::Recheck(key.clone()));
        }
    }
}
