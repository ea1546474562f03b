//! Compares every key in both stores, except for the instances of rings, and requests repairs.
//!
//! A sweep keeps only the values that differ, and only while it reads them again. A difference counts if it lasts as
//! long as a mirrored write may take.
//!
//! Equal stores stay equal while every node mirrors. A result therefore holds until the *circumstances* change: a node
//! starts, stops or changes its mirror setting, or a store is restored or repaired. The `parity` gate is then unknown
//! until the next sweep ends. Sweeps also repeat, for changes that leave no such sign.
//!
//! A flip is no such change, and neither is an outage of the primary. Otherwise each node's flip would hold up all
//! others, and a fleet could not finish leaving a store that has failed.
//!
//! One restart changes the circumstances several times. A sweep of many keys is therefore postponed until they have
//! settled, unless a caller or a flip waits for it. The gate stays unknown meanwhile.
//!
//! An outage pauses a sweep. Every sweep ends with a visit to the migration record. If the store lost data during the
//! outage, that visit changes the circumstances, so the sweep's result is outdated.

pub(crate) mod findings;
mod run;

use std::time::{Duration, Instant};

use self::findings::{Circumstances, Finding, Findings};
use self::run::Run;
use super::repair::{Repair, Request};
use crate::clock::Now;
use crate::kv::StoreError;
use crate::migration::model::config::side::Side;
use crate::migration::model::message::{Output, TaskResult};
use crate::migration::model::objection::Objection;
use crate::migration::model::progress::Progress;
use crate::migration::model::status::{millis, summarize_names};
use crate::migration::shared::requests::job::{Requester, SweepJob};
use crate::migration::shared::{REMOTE_FACTOR, Shared};

/// The pause between repeated sweeps for each key and node, which limits a fleet to 100 keys a second in each store.
const PAUSE_PER_READ: Duration = Duration::from_millis(10);
/// The fixed cost of a sweep, which lists the keys and reads the migration record. It is expressed as the number of
/// keys that bulk reads would fetch with as many requests.
const OVERHEAD_IN_KEYS: usize = 500;
/// The number of consecutive failed reads that the `parity` gate reports as an outage.
const FAILURES_OF_AN_OUTAGE: u32 = 3;
/// The number of consecutive failures after which a requested comparison returns the error.
const MAX_FAILURES: u32 = 5;
/// The interval at which the circumstances are checked, and the delay of a sweep after they changed. The delay lets
/// gossip deliver the change.
const SETTLE_TIME: Duration = Duration::from_millis(500);
/// The number of keys, summed over all nodes, below which sweeps are too cheap to postpone.
const MIN_POSTPONED_READS: usize = 100;
/// The longest that a sweep is postponed. A canary must show progress within a minute.
const MAX_POSTPONEMENT: Duration = Duration::from_secs(30);

/// See the [module documentation](self).
#[derive(Debug, Default)]
pub(crate) struct Sweep {
    current: Option<Current>,
    last: Option<Last>,
    /// The number of sweeps started.
    started: u64,
    due: Option<Instant>,
    /// The time at which the next sweep was first found due. Its postponement is measured from this time.
    postponed_since: Option<Instant>,
    /// The time at which `begin` last received the fleet's state (`Circumstances`). That state is slow to compute, so
    /// it is polled only once per `SETTLE_TIME` while no sweep is due.
    checked_at: Option<Instant>,
    /// The IDs of pending requests for a thorough comparison. The next sweep provides their result.
    requested: Vec<u64>,
    /// The sequence number of a sweep that must end or fail before the `parity` gate can open.
    awaited: Option<u64>,
    /// The store whose error failed or paused the latest sweep, and the text of that error.
    error: Option<(Side, String)>,
    /// Whether the node flipped with mirroring off, and the old store may hold values that the new one lacks.
    follows_flip: bool,
}

#[derive(Debug)]
struct Current {
    run: Run,
    circumstances: Circumstances,
    /// The Unix second in which the sweep began.
    began_at: i64,
    /// The number of data losses that were recorded when the sweep began. If a store loses data again, the keys read
    /// so far no longer show that the stores are equal.
    losses: u64,
    requested: Vec<u64>,
    /// Whether all keys have been read. The node then reads the migration record, to check whether the circumstances
    /// changed during the sweep.
    is_read: bool,
}

#[derive(Debug)]
struct Last {
    findings: Findings,
    circumstances: Circumstances,
    ended: Instant,
}

impl Sweep {
    /// Discards all results at startup, or after a change of the mirror setting. Requests stay queued.
    pub(crate) fn restart(&mut self, shared: &mut Shared, now: Now) {
        shared.requests.cancel_all(Requester::Sweep);
        let mut requested = std::mem::take(&mut self.requested);
        requested.extend(self.current.take().into_iter().flat_map(|current| current.requested));
        let due = shared.durable.mirror.then(|| now.mono + shared.config.parity_period);
        // A node that starts after the flip needs a sweep to learn whether the old store lacks data.
        let awaited = (shared.durable.primary == Side::B).then_some(self.started + 1);
        *self = Self { started: self.started, requested, due, awaited, ..Self::default() };
    }

    /// Handles this node's flip, which was requested `took` ago. A result without differences stays valid.
    ///
    /// Changes through different primaries can race, so a sweep follows soon. A rollback that has waited for a sweep
    /// leaves that to the routine ones.
    pub(crate) fn flipped(&mut self, shared: &mut Shared, took: Duration, now: Now) {
        let still_holds = shared.durable.mirror && self.has_found_equal();
        let last = self.last.take().filter(|_| still_holds);
        let is_recent = last.as_ref().is_some_and(|last| now.mono <= last.ended + took);
        let routine = self.due.filter(|_| is_recent && shared.durable.primary == Side::A);
        let error = self.error.take().filter(|_| last.is_some());

        self.restart(shared, now);
        self.last = last;
        self.error = error;
        self.awaited = None;
        self.follows_flip = !shared.durable.mirror;
        self.due = routine.or(Some(now.mono + shared.config.parity_period));
    }

    /// Returns whether the last sweep found no difference, and that result is not in doubt.
    pub(crate) fn has_found_equal(&self) -> bool {
        self.findings().is_some_and(Findings::is_equal) && !self.is_in_doubt()
    }

    /// Returns whether the last result must be confirmed, or the running sweep already contradicts it.
    fn is_in_doubt(&self) -> bool {
        self.awaited.is_some() || self.current.as_ref().is_some_and(|current| !current.run.findings.has_equal_values())
    }

    /// Queues a request for a thorough comparison. It replaces a sweep that no request waits for.
    pub(crate) fn request(&mut self, shared: &mut Shared, id: u64) {
        self.requested.push(id);
        if self.current.take_if(|current| current.requested.is_empty()).is_some() {
            shared.requests.cancel_all(Requester::Sweep);
        }
    }

    /// Starts the next sweep as soon as possible.
    pub(crate) fn hurry(&mut self, shared: &Shared, now: Now) {
        self.sweep_by(shared, now.mono);
    }

    /// Like [`Self::hurry`], and keeps the gate unknown until that sweep is over.
    pub(crate) fn confirm(&mut self, shared: &Shared, now: Now) {
        self.awaited = Some(self.started + 1);
        self.hurry(shared, now);
    }

    fn sweep_by(&mut self, shared: &Shared, at: Instant) {
        if shared.durable.mirror || self.follows_flip {
            self.due = Some(self.due.map_or(at, |due| due.min(at)));
        }
    }

    /// Returns the result of the last complete sweep.
    pub(crate) fn findings(&self) -> Option<&Findings> {
        self.last.as_ref().map(|last| &last.findings)
    }

    /// Returns the error of the last sweep, if it failed.
    pub(crate) fn error(&self) -> Option<String> {
        self.error.as_ref().map(|(_, error)| error.clone())
    }

    /// Returns whether an error of the store `side` failed or paused the latest sweep.
    pub(crate) fn cannot_read(&self, side: Side) -> bool {
        self.error.as_ref().is_some_and(|(failed, _)| *failed == side)
    }

    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        self.due.filter(|due| self.current.is_none() && *due > now)
    }

    pub(crate) fn progress(&self, shared: &Shared) -> Option<Progress> {
        self.current.as_ref().map(|current| current.run.progress(shared))
    }

    /// Returns whether a caller waits for the next sweep.
    pub(crate) const fn is_requested(&self) -> bool {
        !self.requested.is_empty()
    }

    fn is_due(&self, now: Now) -> bool {
        self.is_requested() || self.due.is_some_and(|due| due <= now.mono)
    }

    /// Returns whether [`Self::begin`] should be called. Evaluating the circumstances is too slow for every input.
    pub(crate) fn wants_circumstances(&self, shared: &Shared, now: Now) -> bool {
        let has_waited = self.checked_at.is_none_or(|at| at + SETTLE_TIME <= now.mono);
        self.current.is_none() && (self.is_due(now) || (shared.durable.mirror && self.error.is_none() && has_waited))
    }

    /// Starts a sweep that is due, or schedules one if the circumstances have changed. `keys` is the expected number
    /// of keys. `holds_flip` is whether a pending flip waits for no other gate than `parity`.
    pub(crate) fn begin(
        &mut self,
        shared: &mut Shared,
        circumstances: Circumstances,
        heard_since: i64,
        keys: usize,
        holds_flip: bool,
        now: Now,
    ) {
        self.checked_at = Some(now.mono);
        if !self.is_due(now) {
            return self.schedule(shared, &circumstances, now);
        }

        let postponement = if holds_flip { Duration::ZERO } else { self.postponement(shared, &circumstances, keys) };
        let start_at = *self.postponed_since.get_or_insert(now.mono) + postponement;
        if now.mono < start_at {
            self.due = Some(start_at.min(now.mono + SETTLE_TIME));
            return;
        }

        self.started += 1;
        self.due = None;
        self.postponed_since = None;
        self.current = Some(Current {
            run: Run::start(shared, circumstances.all_report, heard_since, self.findings()),
            circumstances,
            began_at: now.unix_secs(),
            losses: shared.durable.record.losses,
            requested: std::mem::take(&mut self.requested),
            is_read: false,
        });
    }

    /// Brings the next sweep forward if the last result is outdated, or if repair waits for a newer one.
    fn schedule(&mut self, shared: &Shared, circumstances: &Circumstances, now: Now) {
        let Some(last) = &self.last else { return };
        if circumstances.have_changed_since(&last.circumstances) {
            self.sweep_by(shared, now.mono + SETTLE_TIME + pause(circumstances.nodes));
        } else if last.findings.is_equal()
            && circumstances.record.awaits_comparison_by(&shared.config.own, shared.config.primary)
        {
            self.sweep_by(shared, last.ended + shared.config.parity_period * REMOTE_FACTOR);
        }
    }

    /// Returns how long a due sweep waits for the circumstances to settle. The fewer reads it costs, the shorter.
    fn postponement(&self, shared: &Shared, circumstances: &Circumstances, keys: usize) -> Duration {
        // After a quick restart, the circumstances look unchanged until the node learns of the new report.
        let is_routine = self.postponed_since.is_none()
            && self.last.as_ref().is_some_and(|last| !circumstances.have_changed_since(&last.circumstances));
        let reads = keys.saturating_mul(circumstances.nodes);
        if reads < MIN_POSTPONED_READS || is_routine || self.is_requested() || self.awaited.is_some() {
            return Duration::ZERO;
        }

        // A node learns of the others' reports within one period, but their heartbeats can take longer.
        let limit = if circumstances.all_mirror { shared.config.parity_period } else { MAX_POSTPONEMENT };
        limit.min(pause(reads))
    }

    /// Requests the final visit once all keys have been read.
    pub(crate) fn step(&mut self, shared: &mut Shared, repair: &mut Repair, now: Now) {
        let Some(current) = self.current.as_mut().filter(|_| shared.requests.is_idle(Requester::Sweep)) else { return };
        if !std::mem::replace(&mut current.is_read, true) {
            if current.losses == shared.durable.record.losses && current.run.findings.has_equal_values() {
                repair.found_equal(shared, current.circumstances.record.stops);
            }
            repair.request(Request::SweepEnd(self.started), now);
        }
    }

    /// Ends the sweep with this number. Returns the requests that it answers.
    pub(crate) fn end(&mut self, shared: &Shared, repair: &Repair, number: u64, now: Now) -> Vec<u64> {
        let Some(current) = self.current.take_if(|_| number == self.started) else { return Vec::new() };
        let mut findings = current.run.findings;
        let circumstances = current.circumstances;
        self.follows_flip &= findings.differing.values().any(is_left_behind);
        let is_equal = findings.is_equal();
        let period = shared.config.parity_period * if is_equal { REMOTE_FACTOR } else { 1 };
        let overhead = if is_equal { OVERHEAD_IN_KEYS } else { 0 };
        let reads = (findings.size() + overhead).saturating_mul(circumstances.nodes);
        let is_repairing = findings.differing.values().any(|finding| finding.is_repaired);
        self.sweep_by(shared, now.mono + if is_repairing { period } else { period.max(pause(reads)) });
        // This follows the scheduling, because earlier sweeps would only compete with the deletes for the store.
        let has_queued_deletes = shared.durable.record.known.has_queued_deletes(&shared.config.own, current.began_at);
        // While mirroring starts, some nodes still delete from the primary alone. Repair follows once they all report.
        let may_all_report = circumstances.all_report
            || !circumstances.all_mirror
            || shared.durable.record.known.has_changed_since(&circumstances.record);
        for (key, finding) in findings.differing.iter_mut().filter(|(_, finding)| finding.is_extra_key()) {
            let awaits_repair = may_all_report && !finding.is_membership && repair.may_overwrite(key);
            finding.is_repaired = shared.durable.mirror && (has_queued_deletes || awaits_repair);
        }
        self.awaited.take_if(|awaited| *awaited <= number);
        // Repair has resumed since, which does not change the circumstances.
        if findings.has_ignored_empty && !shared.durable.record.known.is_stopped() {
            self.confirm(shared, now);
        }
        let has_missed_flip = circumstances.record.stops != shared.durable.record.stops();
        self.last = Some(Last { findings, circumstances, ended: now.mono });
        self.error = None;

        // An abort's comparison is the last one. It resumes repair only if it began after every node's rollback.
        if is_equal && shared.durable.primary == Side::A && has_missed_flip {
            self.requested.extend(current.requested);
            return Vec::new();
        }
        current.requested
    }

    pub(crate) fn on_result(
        &mut self,
        shared: &mut Shared,
        repair: &mut Repair,
        now: Now,
        job: SweepJob,
        result: Result<TaskResult, StoreError>,
    ) {
        let Some(Current { run, .. }) = &mut self.current else { return };
        let side = match job {
            SweepJob::Primary(_) => shared.durable.primary,
            SweepJob::Secondary(_) => shared.other(),
            SweepJob::List(side, _) => side,
        };
        let is_read = result.is_ok() && !matches!(job, SweepJob::List(..));
        let has_recovered = is_read && self.error.take_if(|(failed, _)| *failed == side).is_some();
        // A flip must not wait for an old store that responds only now and then.
        if has_recovered && (side == Side::B || shared.durable.primary == Side::B) {
            self.awaited = self.awaited.max(Some(self.started));
        }
        match (job, result) {
            (job, Err(error)) if error.is_outage() => self.on_outage(shared, &job, side, error.to_string(), now),
            (SweepJob::List(..), Ok(TaskResult::Keys(keys))) => run.listed(shared, repair, side, keys, now),
            (SweepJob::Secondary(key), Ok(TaskResult::Value(value))) => run.read_secondary(shared, key, value, now),
            (SweepJob::Primary(key), Ok(TaskResult::Value(value))) => {
                run.read_primary(shared, repair, key, value.as_ref(), now);
            }
            (SweepJob::Primary(key) | SweepJob::Secondary(key), Err(_)) => {
                run.findings.unreadable.insert(key);
            }
            (_, Err(error)) => self.fail(shared, side, error.to_string(), now),
            (_, Ok(_)) => self.fail(shared, side, "a store's response did not match the request".to_owned(), now),
        }
    }

    /// Handles an error that the request queue retries. A lasting one is reported, while the sweep keeps its place.
    fn on_outage(&mut self, shared: &mut Shared, job: &SweepJob, side: Side, error: String, now: Now) {
        let failures = shared.requests.outage(Requester::Sweep).map_or(0, |outage| outage.failures);
        let is_listing = matches!(job, SweepJob::List(..));
        if failures >= MAX_FAILURES {
            let is_superseded = self.awaited > Some(self.started);
            let is_only_for_callers = !shared.durable.mirror && !self.follows_flip;
            if is_listing || is_superseded || is_only_for_callers {
                return self.fail(shared, side, error, now);
            }
            self.fail_callers(shared, &error);
        }
        if is_listing || failures >= FAILURES_OF_AN_OUTAGE {
            self.record_error(side, error);
        }
    }

    fn fail_callers(&mut self, shared: &mut Shared, error: &str) {
        let mut ids = std::mem::take(&mut self.requested);
        ids.extend(self.current.iter_mut().flat_map(|current| current.requested.drain(..)));
        if !ids.is_empty() {
            shared.effects.push_back(Output::Parity { ids, result: Err(error.to_owned()) });
        }
    }

    /// Records why the stores cannot be compared. The gate then stops waiting for this sweep.
    fn record_error(&mut self, side: Side, error: String) {
        self.awaited.take_if(|awaited| *awaited <= self.started);
        self.error = Some((side, error));
    }

    fn fail(&mut self, shared: &mut Shared, side: Side, error: String, now: Now) {
        shared.requests.cancel_all(Requester::Sweep);
        self.fail_callers(shared, &error);
        self.current = None;
        self.record_error(side, error);
        self.sweep_by(shared, now.mono + shared.config.parity_period);
    }

    /// Returns the `parity` gate's objection if application values differ, or may differ by now.
    ///
    /// An outage of the primary leaves the last result in force, because the flip is its remedy.
    pub(crate) fn objection(
        &self,
        shared: &Shared,
        circumstances: impl FnOnce() -> Circumstances,
        now: Now,
    ) -> Option<Objection> {
        let not_compared = |age_ms| Objection::NotCompared { age_ms, error: self.error() };
        let Some(Last { findings, circumstances: then, ended }) = &self.last else { return Some(not_compared(None)) };
        if let Some(objection) = self.differing(shared, |finding| !finding.is_repaired, false) {
            return Some(objection);
        }
        let is_outdated = match self.error {
            None => circumstances().have_changed_since(then),
            // The rings can be compared without a sweep.
            Some(_) if !findings.has_values => false,
            Some((side, _)) if side != shared.durable.primary => true,
            // A rollback must not wait for the new store.
            Some((Side::B, _)) => false,
            Some((Side::A, _)) => circumstances().have_changed_since(then),
        };
        let age_ms = millis(now.mono.saturating_duration_since(*ended));
        self.differing(shared, |_| true, true)
            .or_else(|| (is_outdated || self.is_in_doubt()).then(|| not_compared(Some(age_ms))))
    }

    /// Returns the difference that waits for the operator, apart from keys that `only_in_other_store` reports.
    pub(crate) fn undecided(&self, shared: &Shared) -> Option<Objection> {
        let needs_operator = |finding: &Finding| match shared.durable.mirror {
            true => !finding.is_repaired && !finding.is_extra_key(),
            false => self.follows_flip && is_left_behind(finding),
        };
        // An observer cannot know whether the fleet is repairing.
        self.differing(shared, needs_operator, false).filter(|_| !shared.config.observer)
    }

    /// Returns the objection about the values of which the secondary lacked some part in the last sweep.
    pub(crate) fn missing_values(&self, shared: &Shared) -> Option<Objection> {
        self.differing(shared, |finding| finding.mismatch.has_missing() && !finding.is_repaired, false)
    }

    fn differing(&self, shared: &Shared, wanted: impl Fn(&Finding) -> bool, repairing: bool) -> Option<Objection> {
        let (keys, such_as) = summarize_names(self.findings()?.select(|one| !one.is_membership && wanted(one)))?;
        Some(Objection::ValuesDiffer {
            store: shared.other_name(),
            primary: shared.primary_name(),
            keys,
            such_as,
            repairing,
        })
    }
}

const fn is_left_behind(finding: &Finding) -> bool {
    !finding.is_membership && finding.mismatch.has_extra()
}

fn pause(reads: usize) -> Duration {
    PAUSE_PER_READ.saturating_mul(u32::try_from(reads).unwrap_or(u32::MAX))
}
