//! Decides whether application values in the secondary may be made equal to the primary's.
//!
//! Until a node flips, every write is in the primary, so the primary is right. After a flip, or a restore of the
//! primary, a difference may be a lost write or a lost removal, and only the operator can know which. The
//! [record](Record) in both stores shows whether either has happened.
//!
//! A *visit* reads and updates the record in both stores. A repair is computed from reads of the key, and is carried
//! out only if a visit that began after those reads permits it. A node records its flip before it writes a value to the
//! new store, so a permitted repair has seen no such write.
//!
//! A repair that removes data also needs a report from every node, and a key that this migration has copied. Any other
//! key may belong to another cluster. The exception is a key without entries, whose removal loses no data.

mod lookout;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::lookout::Lookout;
use crate::clock::Now;
use crate::kv::{Mergeable as _, StoreError};
use crate::migration::model::config::side::Side;
use crate::migration::model::event::MigrationEvent;
use crate::migration::model::message::{Task, TaskResult};
use crate::migration::model::record::{LEFT, MAX_COPIED, Notes, Permit, Record, RecordUpdate, Report, key_id};
use crate::migration::model::record_state::RecordState;
use crate::migration::model::values::Overwrite;
use crate::migration::shared::requests::job::{Job, Requester};
use crate::migration::shared::{Shared, Signal};

/// Minimum interval between ticks. It is also the delay of a visit after a write or a failed visit.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// The minimum interval between routine visits for each node in the fleet, which limits a fleet to 50 a second.
const PAUSE_PER_NODE: Duration = Duration::from_millis(20);

/// For how long a report announces delayed deletes, in seconds. A node renews it after a third of that.
const DELETES_LIFETIME: i64 = 60;

/// Work that waits for the next visit.
#[derive(Debug)]
pub(crate) enum Request {
    /// The backfill wants to copy entries of this key.
    Copy(Arc<str>),
    /// The secondary's value of this key needs more than a copy.
    Overwrite(Arc<str>, Overwrite),
    /// Only the secondary has this key, and its value there has no entries.
    RemoveEmpty(Arc<str>, Overwrite),
    /// The sweep with this number has read all keys.
    SweepEnd(u64),
}

impl Request {
    const fn overwrites(&self) -> bool {
        matches!(self, Self::Overwrite(..) | Self::RemoveEmpty(..))
    }
}

/// See the [module documentation](self).
#[derive(Debug, Default)]
pub(crate) struct Repair {
    visit: Option<Visit>,
    due: Option<Instant>,
    lookout: Option<Lookout>,
    waiting: Vec<Request>,
    notes: Notes,
    /// The result of the last visit.
    permit: Permit,
    /// See [`Report::since`].
    since: i64,
    /// See [`Report::deletes_until`].
    deletes_until: Option<i64>,
    /// See [`Report::mirrors_since`].
    mirrors_since: Option<i64>,
    /// The earliest time of the next tick. `None` unless the last visit read both stores: a tick by a node that does
    /// not know the highest count could hide a restore.
    tick_at: Option<Instant>,
    /// Whether this node has seen an application value. Without any, a restore needs no detection.
    has_values: bool,
    /// The ids of the keys that this migration has copied, including those that do not fit in the record.
    copied: BTreeSet<u64>,
    /// Whether the node has begun its last visit, which records that it has left.
    is_leaving: bool,
}

#[derive(Debug)]
struct Visit {
    requests: Vec<Request>,
    /// The update of each side, and its result.
    sides: [(Arc<RecordUpdate>, Result<Record, Permit>); 2],
    /// Whether this is the second round, which passes each store's record on to the other.
    is_second: bool,
}

impl Repair {
    /// Stops repair on all nodes, and reports the flip of a node that has served.
    pub(crate) fn flipped(&mut self, shared: &mut Shared, now: Now) {
        let mirrors_since = self.mirrors_since.unwrap_or(self.since);
        self.stop(shared, now);
        self.restart(shared, now);
        self.mirrors_since = shared.durable.mirror.then_some(mirrors_since);
    }

    /// Discards all work and starts a new report. Called at startup and when the mirror setting changes.
    pub(crate) fn restart(&mut self, shared: &mut Shared, now: Now) {
        shared.requests.cancel_all(Requester::Record);
        shared.requests.cancel_all(Requester::Repair);
        let reports = shared.config.record_key.is_some() && (shared.durable.mirror || shared.durable.record.must_stop);
        let since = now.unix_millis().max(self.since.saturating_add(1));
        *self = Self {
            due: reports.then_some(now.mono),
            since,
            notes: Notes { change: self.notes.change, ..Notes::default() },
            has_values: self.has_values,
            copied: std::mem::take(&mut self.copied),
            ..Self::default()
        };
        shared.durable.record.refills = false;
        shared.flip_unrecorded &= reports;
    }

    /// Records that the node has stopped mirroring before a flip, which outdates the other nodes' comparisons.
    pub(crate) fn mirror_ended(&mut self, shared: &mut Shared, now: Now) {
        if shared.durable.primary == Side::A && !shared.durable.waiting {
            self.begin_round(shared, Vec::new(), true, now);
        }
    }

    /// Records in both stores that this node has left. It must have delivered its outbox, and write nothing more.
    pub(crate) fn leave(&mut self, shared: &mut Shared, now: Now) {
        if std::mem::replace(&mut self.is_leaving, true) {
            return;
        }

        shared.requests.cancel_all(Requester::Record);
        if shared.durable.mirror && !shared.durable.waiting {
            self.since = LEFT;
            self.mirrors_since = None;
            self.begin_round(shared, Vec::new(), true, now);
            shared.send_requests(now, |requester| requester == Requester::Record);
        }
    }

    pub(crate) const fn is_leaving(&self) -> bool {
        self.is_leaving
    }

    /// Stops repair on all nodes.
    pub(crate) fn stop(&mut self, shared: &mut Shared, now: Now) {
        shared.requests.cancel_all(Requester::Repair);
        shared.durable.record.must_stop = true;
        self.due = Some(now.mono);
    }

    /// Records that the stores were found equal by reads that began after `stops` flips and restores. If all nodes
    /// read the old store, it is right again.
    pub(crate) fn found_equal(&mut self, shared: &mut Shared, stops: u64) {
        shared.durable.record.refills = false;
        shared.durable.record.old_store_fell_behind = false;
        self.notes.resume = (shared.durable.primary == Side::A).then_some(stops);
    }

    /// Makes all nodes compare the stores again.
    pub(crate) fn stores_changed(&mut self, now: Now) {
        self.notes.change = true;
        self.due = Some(now.mono);
    }

    /// Queues work for the next visit.
    pub(crate) fn request(&mut self, request: Request, now: Now) {
        self.notes.change |= request.overwrites();
        self.waiting.push(request);
        self.due = Some(now.mono);
    }

    /// Schedules a tick after a mirrored write, so that a restore to the time before that write is noticed.
    pub(crate) fn value_written(&mut self, shared: &Shared, now: Now) {
        self.has_values = true;
        self.visit_within(shared, TICK_INTERVAL, now);
    }

    /// Schedules a visit, to learn which stores the other nodes read.
    pub(crate) fn visit_soon(&mut self, shared: &Shared, now: Now) {
        self.visit_within(shared, TICK_INTERVAL, now);
    }

    /// Records that the secondary holds nothing under this key that did not come from the primary.
    pub(crate) fn mark_copied(&mut self, key: &str) {
        self.has_values = true;
        self.copied.insert(key_id(key));
    }

    /// Forgets the copied keys that are not among `keys`. The next visit adds those in the record again.
    pub(crate) fn keep_copied<'a>(&mut self, keys: impl Iterator<Item = &'a str>) {
        if self.copied.len() > MAX_COPIED {
            self.copied = keys.map(key_id).filter(|id| self.copied.contains(id)).collect();
        }
    }

    /// Returns whether the last visit permitted copies.
    pub(crate) fn may_copy(&self) -> bool {
        self.permit >= Permit::Copy
    }

    /// Returns whether the last visit permitted removals from this key.
    pub(crate) fn may_overwrite(&self, key: &str) -> bool {
        self.may_remove_empty() && self.copied.contains(&key_id(key))
    }

    /// Returns whether the last visit permitted the removal of keys without entries.
    pub(crate) fn may_remove_empty(&self) -> bool {
        self.permit == Permit::All
    }

    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let look = self.lookout.as_ref().and_then(|lookout| lookout.due);
        self.due.into_iter().chain(look).filter(|due| self.visit.is_none() && *due > now).min()
    }

    /// Returns whether copies are waiting for their permit.
    pub(crate) fn is_asked_for_copies(&self) -> bool {
        let mut requests = self.visit.iter().flat_map(|visit| &visit.requests).chain(&self.waiting);
        requests.any(|request| matches!(request, Request::Copy(_)))
    }

    /// Handles the lookout's read of the record.
    pub(crate) fn on_lookout(&mut self, shared: &mut Shared, result: Result<TaskResult, StoreError>, now: Now) {
        if self.lookout.take_if(|lookout| lookout.on_result(shared, result, now)).is_some() {
            self.due = Some(now.mono);
        }
    }

    fn visit_within(&mut self, shared: &Shared, delay: Duration, now: Now) {
        let nodes = u32::try_from(shared.durable.record.known.nodes.len()).unwrap_or(u32::MAX);
        let at = now.mono + delay.max(PAUSE_PER_NODE * nodes);
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    /// Reports delayed deletes, so that other nodes do not mistake their keys for data that the primary has lost.
    fn announce_deletes(&mut self, shared: &Shared, now: Now) {
        let until = now.unix_secs().saturating_add(DELETES_LIFETIME);
        let is_due = self.deletes_until.is_none_or(|last| until.abs_diff(last) >= DELETES_LIFETIME.unsigned_abs() / 3);
        if is_due && shared.durable.mirror && shared.durable.outbox[shared.other().index()].delays_deletes(now.mono) {
            self.deletes_until = Some(until);
            self.due = Some(now.mono);
        }
    }

    /// Advances the visit, or starts one that is due. `all_report` tells whether every live node has a report.
    pub(crate) fn step(&mut self, shared: &mut Shared, all_report: impl Fn(&Shared) -> bool, now: Now) {
        if self.is_leaving {
            return;
        }
        self.announce_deletes(shared, now);
        if let Some(visit) = self.visit.take_if(|_| shared.requests.is_idle(Requester::Record)) {
            self.end_round(shared, visit, &all_report, now);
        }
        if let Some(lookout) = &mut self.lookout {
            lookout.step(shared, now);
        }
        if self.visit.is_some() || self.due.take_if(|due| *due <= now.mono).is_none() {
            return;
        }
        let requests = std::mem::take(&mut self.waiting);
        let must_stop = shared.durable.record.must_stop;
        self.permit = if shared.durable.waiting {
            // The primary is not known yet.
            self.visit_within(shared, TICK_INTERVAL, now);
            Permit::Unknown
        } else if shared.config.record_key.is_some() && (shared.durable.mirror || must_stop) {
            return self.begin_round(shared, requests, false, now);
        } else if must_stop || shared.config.observer {
            Permit::Nothing
        } else {
            Permit::Copy
        };
        self.release(shared, requests, false);
    }

    fn begin_round(&mut self, shared: &mut Shared, requests: Vec<Request>, is_second: bool, now: Now) {
        let Some(key) = shared.config.record_key.clone() else { return };
        self.lookout = None;
        let notes = if is_second { Notes::default() } else { std::mem::take(&mut self.notes) };
        let ticks = !is_second && self.has_values && self.tick_at.is_some_and(|at| at <= now.mono);
        if ticks {
            self.tick_at = Some(now.mono + TICK_INTERVAL);
        }
        let sides = [Side::A, Side::B].map(|side| {
            let mut known = Record::clone(&shared.durable.record.known);
            if side == shared.durable.primary && self.permit == Permit::All {
                known.copied = self.copied.iter().copied().take(MAX_COPIED).collect();
            }
            let update = Arc::new(RecordUpdate {
                store: shared.config.name(side),
                known,
                node: shared.config.own.clone(),
                report: Report {
                    at: now.unix_secs(),
                    since: self.since,
                    primary: shared.primary_name(),
                    deletes_until: self.deletes_until,
                    mirrors_since: self.mirrors_since,
                    is_unmirrored: !shared.durable.mirror,
                },
                notes: Notes { stop: shared.durable.record.must_stop, ..notes },
                ticks,
                now,
            });
            shared.requests.submit(Job::Record(side), side, Task::Record { key: key.clone(), update: update.clone() });
            (update, Err(Permit::Unknown))
        });
        self.visit = Some(Visit { requests, sides, is_second });
    }

    /// Handles the result of updating the record in one store.
    pub(crate) fn on_record(&mut self, shared: &mut Shared, side: Side, result: Result<TaskResult, StoreError>) {
        let Some((update, outcome)) = self.visit.as_mut().map(|visit| &mut visit.sides[side.index()]) else { return };
        let is_primary = side == shared.durable.primary;
        shared.flip_unrecorded &= !is_primary;
        let stored = match result {
            Ok(TaskResult::Value(stored)) => stored,
            Err(StoreError::Conflict { .. }) => return,
            Err(error) if !error.is_outage() => return *outcome = Err(Permit::Copy),
            _ => return,
        };
        let stored = stored.as_ref().and_then(|value| value.downcast_ref::<Record>()).cloned().unwrap_or_default();
        if update.went_back(&stored) {
            shared.durable.record.refills |= !is_primary && stored.ticks(update.store) == 0;
            shared.durable.record.losses += 1;
            shared.durable.record.old_store_fell_behind |= !is_primary && side == Side::A;
            shared.event(MigrationEvent::StoreWentBack { store: update.store });
        }
        let mut written = update.apply(&stored);
        self.copied.extend(std::mem::take(&mut written.copied).into_iter().filter(|_| is_primary));
        let state = &mut shared.durable.record;
        state.must_stop &= !update.notes.stop;
        Arc::make_mut(&mut state.known).join(&written, update.now);
        *outcome = Ok(written);
    }

    fn end_round(&mut self, shared: &mut Shared, visit: Visit, all_report: &dyn Fn(&Shared) -> bool, now: Now) {
        let RecordState { known, must_stop, refills, .. } = &shared.durable.record;
        let results = || visit.sides.iter().map(|(_, result)| result.as_ref());
        let limit = results().filter_map(Result::err).min().copied();
        let has_report = known.nodes.get(&shared.config.own).is_some_and(|report| report.since == self.since);
        let is_complete = has_report && results().flatten().all(|written| written == &**known);
        if limit.is_none() && !visit.is_second && !is_complete {
            return self.begin_round(shared, visit.requests, true, now);
        }
        let permit = match known.is_stopped() {
            _ if *must_stop || !known.all_read(shared.primary_name()) => Permit::Nothing,
            false => Permit::All,
            true if *refills => Permit::Copy,
            true => Permit::Nothing,
        };
        self.permit = limit.map_or(permit, |limit| limit.min(permit));
        self.tick_at = limit.is_none().then(|| self.tick_at.unwrap_or(now.mono));
        if limit == Some(Permit::Unknown) && *must_stop {
            self.visit_within(shared, TICK_INTERVAL, now);
        } else if self.has_values || *must_stop || limit == Some(Permit::Unknown) {
            if limit.is_none() && !*must_stop && shared.durable.mirror {
                self.lookout = Lookout::start(shared, now);
            }
            if self.lookout.is_none() {
                self.visit_within(shared, shared.config.parity_period, now);
            }
        }
        if permit < Permit::All {
            shared.requests.cancel_all(Requester::Repair);
        }
        let has_overwrites = visit.requests.iter().any(Request::overwrites);
        self.release(shared, visit.requests, has_overwrites && all_report(shared));
    }

    fn release(&self, shared: &mut Shared, requests: Vec<Request>, all_report: bool) {
        for request in requests {
            let is_permitted = match &request {
                Request::Overwrite(key, _) => self.may_overwrite(key),
                _ => self.may_remove_empty(),
            };
            match request {
                Request::Copy(key) => shared.signal(Signal::CopyDecided(key, self.permit)),
                Request::SweepEnd(number) => shared.signal(Signal::SweepEnded(number)),
                Request::Overwrite(key, overwrite) | Request::RemoveEmpty(key, overwrite)
                    if all_report && is_permitted =>
                {
                    shared.requests.submit(
                        Job::Repair(key.clone()),
                        shared.other(),
                        Task::Overwrite { key, overwrite },
                    );
                }
                Request::Overwrite(..) | Request::RemoveEmpty(..) => {}
            }
        }
    }

    /// Handles the result of an overwrite. The next sweep finds the key again if it failed.
    pub(crate) fn on_overwrite(
        &mut self,
        shared: &mut Shared,
        key: &str,
        result: Result<TaskResult, StoreError>,
        now: Now,
    ) {
        match result {
            Ok(_) => shared.event(MigrationEvent::KeyRepaired { store: shared.other_name(), key: key.to_owned() }),
            Err(error) => shared.durable.totals.last_error = Some(error.to_string()),
        }
        // In gossip, an overwrite can displace a concurrent mirrored write, so earlier comparisons no longer count.
        if shared.requests.is_idle(Requester::Repair) {
            self.stores_changed(now);
        }
    }
}
