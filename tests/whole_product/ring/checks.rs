//! The guarantees about health. Each module states how it reads its guarantee.
//!
//! *Calm* is the time since the last fault ended: no fault of the network, outage, pause, leave or wrong clock is in
//! progress, although nodes may stay stopped.

mod deaths;
mod false_alarms;
mod forgetting;
mod leaves;
mod living;
mod memory;
mod newcomers;
mod verdicts;

use super::findings::Findings;
use super::setup::Setup;
use super::truth::{Event, Process, Truth};
use super::view::{Verdict, View};

/// The checks that a batch of seeds must apply.
pub(super) const ALL: [&str; 21] = [
    deaths::BY_HEARTBEAT,
    deaths::DESPITE_FAULTS,
    verdicts::BY_SILENCE,
    verdicts::BY_SILENCE_AFTER_LEAVES,
    verdicts::QUICK,
    verdicts::QUICK_AFTER_LEAVES,
    verdicts::STOPPED,
    false_alarms::NOT_EARLY,
    living::NOT_SKIPPED,
    memory::SAME_LOOKUPS,
    memory::READY,
    memory::NO_STALE_PROBLEM,
    memory::DEATH_REPORTED,
    forgetting::MAJORITY_KEPT,
    forgetting::DEAD_FORGOTTEN,
    leaves::CUT_OFF_FAILS,
    leaves::CLEAN_IS_KNOWN,
    leaves::CALM_IS_CLEAN,
    newcomers::UNREADY_WHILE_REFUSED,
    newcomers::NO_BLAME,
    newcomers::READY_IN_TIME,
];

/// The state after one second of the history.
pub(super) struct Moment<'a> {
    pub(super) setup: Setup,
    pub(super) truth: &'a Truth,
    /// The events of that second.
    pub(super) new_events: &'a [Event],
    pub(super) views: &'a [View<'a>],
    /// The deaths that nodes declared in that second.
    pub(super) verdicts: &'a [Verdict],
}

impl Moment<'_> {
    fn process(&self, view: &View<'_>) -> &Process {
        self.truth.process(view.number).unwrap()
    }

    /// Returns the instances in a node's ring that do not run.
    fn dead_entries(&self, view: &View<'_>) -> Vec<usize> {
        let dead = (0..self.setup.instances).filter(|instance| !self.truth.runs(*instance));
        dead.filter(|instance| view.entry(*instance).is_some()).collect()
    }
}

#[derive(Default)]
pub(super) struct Checks {
    deaths: deaths::Deaths,
    false_alarms: false_alarms::FalseAlarms,
    memory: memory::Memory,
    forgetting: forgetting::Forgetting,
    leaves: leaves::Leaves,
    newcomers: newcomers::Newcomers,
}

impl Checks {
    pub(super) fn run(&mut self, moment: &Moment<'_>, findings: &mut Findings) {
        self.deaths.check(moment, findings);
        verdicts::check(moment, findings);
        self.false_alarms.check(moment, findings);
        living::check(moment, findings);
        self.memory.check(moment, findings);
        self.forgetting.check(moment, findings);
        self.leaves.check(moment, findings);
        self.newcomers.check(moment, findings);
    }
}
