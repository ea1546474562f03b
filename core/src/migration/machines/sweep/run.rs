//! One sweep: lists both stores, and reads each key until it is equal or its difference has lasted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::findings::{Finding, Findings, Mismatch};
use crate::claims::Board;
use crate::clock::Now;
use crate::kv::{Value, undecodable};
use crate::migration::machines::repair::{Repair, Request};
use crate::migration::model::comparison::ValueParity;
use crate::migration::model::config::side::Side;
use crate::migration::model::message::Task;
use crate::migration::model::missing::missing;
use crate::migration::model::progress::Progress;
use crate::migration::model::values::{Difference, Overwrite, emptied, is_membership, live, union};
use crate::migration::shared::requests::job::{Job, Requester, SweepJob};
use crate::migration::shared::{Shared, Signal};
use crate::ring::Desc;

/// The delay before a key that differs is read again. It doubles for each further read.
const FIRST_REREAD_DELAY: Duration = Duration::from_millis(250);

/// See the [module documentation](self).
#[derive(Debug, Default)]
pub(super) struct Run {
    pub(super) findings: Findings,
    /// The number of outstanding listings.
    listings: usize,
    /// The listed keys, with the sides that have them.
    listed: BTreeMap<Arc<str>, [bool; 2]>,
    /// The secondary's values of the keys that are being read in the primary.
    copies: BTreeMap<Arc<str>, Value>,
    /// The keys whose difference a write in flight may still explain.
    suspects: BTreeMap<Arc<str>, Suspect>,
    /// Whether every live node had a report in the record when the sweep began.
    all_report: bool,
    /// The Unix second after which every live instance had been heard from when the sweep began.
    heard_since: i64,
    /// The overwrites that the last sweep left waiting. See [`Finding::waits_since`].
    waiting: BTreeMap<Arc<str>, i64>,
    /// The number of keys to compare.
    total: usize,
}

#[derive(Debug)]
struct Suspect {
    difference: Difference,
    since: Instant,
    /// When the secondary was last read. The read of the primary may follow much later.
    copy_read_at: Instant,
    pause: Duration,
}

impl Run {
    pub(super) fn start(shared: &mut Shared, all_report: bool, heard_since: i64, last: Option<&Findings>) -> Self {
        let differing = last.into_iter().flat_map(|last| &last.differing);
        let waiting = differing.filter_map(|(key, finding)| Some((key.clone(), finding.waits_since?))).collect();
        for prefix in &shared.config.prefixes {
            for side in [Side::A, Side::B] {
                let job = Job::Sweep(SweepJob::List(side, prefix.clone()));
                shared.requests.submit(job, side, Task::List { prefix: prefix.clone() });
            }
        }
        Self { listings: 2 * shared.config.prefixes.len(), all_report, heard_since, waiting, ..Self::default() }
    }

    /// Handles a listing. After the last one, reads the keys.
    pub(super) fn listed(&mut self, shared: &mut Shared, repair: &mut Repair, side: Side, keys: Vec<String>, now: Now) {
        for key in keys {
            self.listed.entry(key.into()).or_default()[side.index()] = true;
        }
        self.listings = self.listings.saturating_sub(1);
        if self.listings > 0 {
            return;
        }
        repair.keep_copied(self.listed.keys().map(|key| &**key));
        for (key, sides) in std::mem::take(&mut self.listed) {
            if sides[shared.durable.primary.index()] && shared.durable.known.get(&key).is_some_and(Value::is::<Desc>) {
                self.findings.rings.insert(key);
            } else {
                self.total += 1;
                read_at(shared, key, now.mono);
            }
        }
    }

    /// Returns the progress. Each key that is not finished has exactly one open request.
    pub(super) fn progress(&self, shared: &Shared) -> Progress {
        Progress { done: self.total.saturating_sub(shared.requests.len(Requester::Sweep)), total: self.total }
    }

    /// Handles the secondary's value. The primary is read second, so that it has every write mirrored into that value.
    pub(super) fn read_secondary(&mut self, shared: &mut Shared, key: Arc<str>, value: Option<Value>, now: Now) {
        if let Some(suspect) = self.suspects.get_mut(&key) {
            suspect.copy_read_at = now.mono;
        }
        self.copies.extend(value.map(|value| (key.clone(), value)));
        shared.requests.submit(Job::Sweep(SweepJob::Primary(key.clone())), shared.durable.primary, Task::Get { key });
    }

    /// Handles the primary's value, and compares the two.
    pub(super) fn read_primary(
        &mut self,
        shared: &mut Shared,
        repair: &mut Repair,
        key: Arc<str>,
        original: Option<&Value>,
        now: Now,
    ) {
        let copy = self.copies.remove(&key);
        let suspect = self.suspects.remove(&key);
        let copy = copy.as_ref();
        let Some(sample) = original.or(copy) else { return };
        let is_ring = sample.is::<Desc>();
        let is_membership = is_membership(sample);
        if is_ring && original.is_some() {
            self.findings.rings.insert(key);
            return;
        }
        self.findings.has_values |= !is_membership;
        let is_empty_copy = original.is_none() && !is_membership && is_stale_and_empty(shared, sample, now);
        self.findings.has_ignored_empty |= is_empty_copy && shared.durable.record.known.is_stopped();
        let is_leftover = is_empty_copy && self.all_report && repair.may_remove_empty();
        let Suspect { difference, since, copy_read_at, pause } = match suspect {
            Some(last) => {
                Suspect { difference: last.difference.lasting(original, copy, now), pause: last.pause * 2, ..last }
            }
            None => Suspect {
                difference: first_difference(original, copy, now),
                since: now.mono,
                copy_read_at: now.mono,
                pause: FIRST_REREAD_DELAY,
            },
        };
        if !is_membership && original.is_some() && difference.extra.is_none() && shared.durable.mirror {
            repair.mark_copied(&key);
        }
        let differs = !difference.is_empty() || is_leftover;
        if differs && copy_read_at + pause <= since + shared.grace() {
            self.suspects.insert(key.clone(), Suspect { difference, since, copy_read_at, pause });
            return read_at(shared, key, now.mono + pause);
        }
        if is_ring {
            self.findings.rings.insert(key.clone());
        } else {
            self.findings.keys[0] += usize::from(original.is_some());
            self.findings.keys[1] += usize::from(copy.is_some());
        }
        if is_leftover {
            let overwrite = Overwrite { seen: sample.clone(), with: None };
            let waits_since = self.request_once_heard(repair, &key, Request::RemoveEmpty(key.clone(), overwrite), now);
            let finding =
                Finding { mismatch: Mismatch::EmptyInSecondary, is_membership, is_repaired: true, waits_since };
            self.findings.differing.insert(key, finding);
            return;
        }
        if difference.is_empty() {
            // A key that lost its last entry before its first write was mirrored exists only in the primary.
            if copy.is_none() && shared.durable.mirror && repair.may_copy() && emptied(sample, now).is_some() {
                shared.signal(Signal::Recheck(key));
            }
            return;
        }
        let mismatch = mismatch(&difference, original, copy, now);
        let copy_suffices = difference.lasting(original, union(copy, original, now).as_ref(), now).is_empty();
        let needs_more = !copy_suffices || difference.extra.is_some();
        let mut waits_since = None;
        let is_repaired = match copy {
            _ if !shared.durable.mirror => false,
            _ if shared.durable.outbox[shared.other().index()].deletes(&key) => true,
            Some(seen) if needs_more && !is_membership && self.all_report && repair.may_overwrite(&key) => {
                let overwrite = Overwrite { seen: seen.clone(), with: original.cloned() };
                waits_since = self.request_once_heard(repair, &key, Request::Overwrite(key.clone(), overwrite), now);
                true
            }
            _ if mismatch.has_missing() && (is_membership || repair.may_copy()) => {
                shared.signal(Signal::Recheck(key.clone()));
                copy_suffices
            }
            _ => false,
        };
        self.findings.differing.insert(key, Finding { mismatch, is_membership, is_repaired, waits_since });
    }

    /// Requests a repair of `key` if every live instance was heard from after the difference was first seen. Otherwise
    /// returns that time, for [`Finding::waits_since`].
    fn request_once_heard(&mut self, repair: &mut Repair, key: &str, request: Request, now: Now) -> Option<i64> {
        let seen_at = self.waiting.remove(key).unwrap_or(now.unix_secs());
        if seen_at >= self.heard_since {
            return Some(seen_at);
        }
        repair.request(request, now);
        None
    }
}

/// Returns whether `copy`, of a key that the primary lacks, is an empty value from an earlier use of the new store.
///
/// An empty value that only the old store has is not stale, because it may be waiting for the backfill.
fn is_stale_and_empty(shared: &Shared, copy: &Value, now: Now) -> bool {
    let is_before_flip = shared.durable.mirror && shared.durable.primary == Side::A;
    is_before_flip && live(Some(copy), now).is_none() && undecodable::entries_of(copy).is_none()
}

/// Compares a key's two values.
///
/// The secondary can keep a shard table's claim whose removal it missed. No repair removes that claim, and it means
/// nothing without an instance in the ring, which has its own comparison. It therefore counts as no difference.
fn first_difference(original: Option<&Value>, copy: Option<&Value>, now: Now) -> Difference {
    let difference = Difference::between(original, copy, now);
    if original.is_some_and(Value::is::<Board>) { Difference { extra: None, ..difference } } else { difference }
}

fn read_at(shared: &mut Shared, key: Arc<str>, at: Instant) {
    shared.requests.submit_at(at, Job::Sweep(SweepJob::Secondary(key.clone())), shared.other(), Task::Get { key });
}

/// Counts the entries of a difference by the store that a merge would change.
fn mismatch(difference: &Difference, original: Option<&Value>, copy: Option<&Value>, now: Now) -> Mismatch {
    let (Some(original), Some(copy)) = (original, copy) else {
        return if original.is_some() { Mismatch::OnlyPrimary } else { Mismatch::OnlySecondary };
    };
    let (written, removed) = difference.edits(Some(original), now);
    let lacks = |store: &Value, other: &Value| {
        let changed = missing(Some(store), other, now).map(|missing| missing.seen).unwrap_or_default();
        written.iter().chain(&removed).filter(|name| changed.contains(*name)).count()
    };
    let (missing_in_secondary, missing_in_primary) = match (lacks(copy, original), lacks(original, copy)) {
        // The type does not name its entries.
        (0, 0) => (difference.missing.is_some().into(), difference.extra.is_some().into()),
        counts => counts,
    };
    Mismatch::Entries(ValueParity { missing_in_secondary, missing_in_primary })
}
