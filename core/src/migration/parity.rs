//! Comparing the two stores: all the time against what this node was shown, and thoroughly when somebody asks.
//!
//! The continuous comparison reads only the other store: what the primary holds is known from its watches, and from
//! what was read and written here. Of a key that nobody watches, another node may delete it untold: so what the other
//! store misses is looked for in the primary, and forgotten when that does not have it either. While the other store is
//! gossip, a comparison costs nothing. It also works while the primary is away, and so tells whether the other store
//! has all that this node ever saw.
//!
//! The thorough one lists and reads both stores, the primary twice, because two stores cannot be read at one moment:
//! only what both readings of the primary show is a difference.
//!
//! What only the other store has is found by asking both, now and then, which keys they have: what gossip lost in a
//! crash of all its members, what a server lost that came back empty, or what another cluster brought into it. That
//! this node was shown a key once does not mean that the primary still has it.
//!
//! Rings say themselves what was written a moment ago and may still be on its way. Other values do not: while writes
//! are mirrored, a difference of theirs counts only when it is still there at further looks, for as long as a write may
//! take.
//!
//! What a comparison finds missing from the other store while mirroring is on is copied there (again), key by key, as a
//! backfill does it. The continuous one finds it for the keys that this node knows, the thorough one for all.

mod gate;
mod readings;
mod report;
mod run;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::readings::Difference;
use self::run::{FIRST_LOOK, Run};
use super::comparison::ParityReport;
use super::event::MigrationEvent;
use super::job::{Asker, ParityJob};
use super::message::{Output, TaskResult};
use super::missing::lives;
use super::outbox::is_outage;
use super::shared::{REMOTE_FACTOR, Shared, Signal};
use crate::clock::Now;
use crate::kv::StoreError;
use crate::ring::{Differences, RingParity};

/// Comparisons of one multi store.
#[derive(Debug, Default)]
pub(super) struct Parity {
    run: Option<Run>,
    /// Who waits for a thorough comparison that has not begun.
    asked: Vec<u64>,
    /// When the next continuous one is due.
    due: Option<Instant>,
    /// The last comparison, and when it ended.
    pub(super) last: Option<(Instant, Arc<ParityReport>)>,
    /// Why the last attempt failed, if it did.
    pub(super) error: Option<String>,
    /// Since when instances differ, by the key of their ring.
    dated: BTreeMap<Arc<str>, Differences>,
    /// Since when a flip would move a part of a ring.
    moves: Option<Instant>,
    /// Keys in which something is alive that only the other store has, and since when that is known.
    only_there: BTreeMap<Arc<str>, Instant>,
    /// When both stores are next asked which keys they have.
    survey: Option<Instant>,
}

impl Parity {
    /// Somebody wants a thorough comparison.
    pub(super) fn ask(&mut self, id: u64) {
        self.asked.push(id);
    }

    /// What was being compared is not what it was: the primary is another one.
    pub(super) fn restart(&mut self, shared: &mut Shared) {
        if let Some(Run { thorough: Some(asked), .. }) = self.run.take() {
            self.asked.extend(asked);
        }
        shared.requests.withdraw_all(Asker::Parity);
        // A flip turns everything round: what was dated is another difference now.
        *self = Self { asked: std::mem::take(&mut self.asked), ..Self::default() };
    }

    /// The other store was brought up to date: look at it now.
    pub(super) fn compare_now(&mut self, now: Now) {
        self.due = Some(now.mono);
    }

    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let due = match &self.run {
            Some(run) => run.next_deadline(),
            None => self.due,
        };
        due.filter(|due| *due > now)
    }

    /// Begins a comparison that is due, or ends the one in progress.
    pub(super) fn step(&mut self, shared: &mut Shared, now: Now) {
        if self.run.is_none() {
            self.begin(shared, now);
        }
        let grace = shared.grace();
        if let Some(run) = &mut self.run
            && shared.requests.all_answered(Asker::Parity)
            && !run.look_again(&mut shared.requests, now, grace)
        {
            self.end(shared, now);
        }
    }

    fn begin(&mut self, shared: &mut Shared, now: Now) {
        if !self.asked.is_empty() {
            self.run = Some(Run::thorough(std::mem::take(&mut self.asked), shared));
        } else if !shared.durable.mirror {
            self.due = None;
        } else if *self.due.get_or_insert(now.mono + shared.config.parity_period) <= now.mono {
            let survey = self.survey.is_none_or(|due| due <= now.mono);
            self.run = Some(Run::continuous(survey, shared));
        }
    }

    pub(super) fn answered(
        &mut self,
        shared: &mut Shared,
        now: Now,
        ask: ParityJob,
        result: Result<TaskResult, StoreError>,
    ) {
        let Some(run) = self.run.as_mut() else { return };
        let requests = &mut shared.requests;
        match (ask, result) {
            (ParityJob::List(side, _), Ok(TaskResult::Keys(keys))) => run.listed(requests, side, Some(keys)),
            // The comparison itself needs no answer of the primary, which may be away.
            (ParityJob::List(side, _), _) if run.thorough.is_none() => run.listed(requests, side, None),
            (ParityJob::Read(reading, key), Ok(TaskResult::Value(value))) => run.read(requests, &key, reading, value),
            (ParityJob::Read(_, key), Err(error)) if !is_outage(&error) => run.unreadable(key),
            (_, Err(error)) => self.fail(shared, now, error.to_string()),
            (_, Ok(_)) => self.fail(shared, now, "a store answered another question".to_owned()),
        }
    }

    fn fail(&mut self, shared: &mut Shared, now: Now, error: String) {
        let Some(run) = self.run.take() else { return };
        shared.requests.withdraw_all(Asker::Parity);
        self.error = Some(error.clone());
        self.due = Some(now.mono + shared.parity_period());
        if let Some(ids) = run.thorough {
            shared.effects.push_back(Output::Parity { ids, result: Err(error) });
        }
    }

    fn end(&mut self, shared: &mut Shared, now: Now) {
        let Some(run) = self.run.take() else { return };
        let grace = shared.grace();
        let report = Arc::new(report::report(&shared.config, &run, grace, now, &mut self.dated));
        if report.ownership_delta > 0.0 || report.replica_set_delta > 0.0 {
            self.moves.get_or_insert(now.mono);
        } else {
            self.moves = None;
        }
        self.note_only_there(shared, &run, now);
        let had_all = self.last.as_ref().map(|(_, last)| last.secondary_has_all);
        if had_all != Some(report.secondary_has_all) && shared.durable.mirror {
            let store = report.secondary;
            shared.event(if report.secondary_has_all {
                MigrationEvent::ParityRegained { store }
            } else {
                MigrationEvent::ParityLost { store, ownership_delta: report.ownership_delta }
            });
        }
        copy_what_is_missing(shared, &run, &report);
        self.error = None;
        self.last = Some((now.mono, report.clone()));
        // What may be on its way is looked at again when it would have arrived.
        let open = report.rings.values().any(|ring| ring.in_flight > 0) || self.unsettled(now, grace);
        let pause = if open { shared.parity_period().min(grace) } else { shared.parity_period() };
        self.due = Some(now.mono + pause.max(FIRST_LOOK));
        if let Some(ids) = run.thorough {
            shared.effects.push_back(Output::Parity { ids, result: Ok(report) });
        }
    }

    /// Notes the keys that only the other store has, where the comparison looked for them.
    fn note_only_there(&mut self, shared: &Shared, run: &Run, now: Now) {
        if !run.knows_only_there() {
            return;
        }
        let before = std::mem::take(&mut self.only_there);
        let outbox = &shared.durable.outbox[run.primary.other().index()];
        let only = run
            .keys
            .iter()
            .filter(|(key, readings)| readings.compare(now) == Difference::OnlySecondary && !outbox.deletes(key));
        let dated = |key: &Arc<str>| (key.clone(), before.get(key).copied().unwrap_or(now.mono));
        self.only_there = only.map(|(key, _)| dated(key)).collect();
        // What is there is looked for again soon, to see it go.
        let pause = shared.config.parity_period * REMOTE_FACTOR;
        self.survey = self.only_there.is_empty().then(|| now.mono + pause);
    }

    /// Whether something that may be on its way has not been there for so long.
    fn unsettled(&self, now: Now, grace: Duration) -> bool {
        let young = |since: &Instant| now.mono.saturating_duration_since(*since) < grace;
        self.moves.iter().chain(self.only_there.values()).any(young)
    }

    /// Keys that only the other store has, and not only for a moment.
    pub(super) fn settled_only_there(&self, now: Now, grace: Duration) -> Vec<&str> {
        let old = |since: &Instant| now.mono.saturating_duration_since(*since) >= grace;
        self.only_there.iter().filter(|(_, since)| old(since)).map(|(key, _)| &**key).collect()
    }
}

/// The other store had everything once, or is being brought there. When it misses something all the same, it went back
/// (a snapshot was restored) or somebody else overwrote it: nobody may write those keys again, so they are copied.
fn copy_what_is_missing(shared: &mut Shared, run: &Run, report: &ParityReport) {
    if !shared.durable.mirror || report.secondary_has_all {
        return;
    }
    for (key, readings) in &run.keys {
        let there = lives(readings.first.as_ref()) && lives(readings.last_now.as_ref());
        let absent = there && readings.secondary_now.is_none();
        let ring = report.rings.get(&**key).is_some_and(|ring: &RingParity| !ring.secondary_has_all());
        let value = report.values.get(&**key).is_some_and(|value| value.missing_in_secondary > 0);
        if absent || ring || value {
            shared.signal(Signal::Recheck(key.clone()));
        }
    }
}
