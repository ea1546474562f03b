//! A dead instance leaves the lookups within the documented time, whatever happened before.
//!
//! By heartbeat, that time is a timeout and a period in which the observer ran and could read its store. A paused
//! instance counts as dead. A failed request costs the observer a second, and an outage lasts until a request that
//! began in it has timed out.
//!
//! A wrong clock does not move this deadline, because an observer can age a heartbeat from when it first saw it. In
//! gossip, a heartbeat that is dated after the death can first arrive when a link or a peer returns. The time then
//! starts again, with half a timeout for the delivery, but ends when the heartbeat has expired by its date.

use std::collections::BTreeMap;

use annulus::Operation;

use super::Moment;
use crate::ring::Seconds;
use crate::ring::findings::{Findings, Violation};
use crate::ring::plan::Action;
use crate::ring::setup::Store;
use crate::ring::truth::{Change, Truth};

pub(super) const BY_HEARTBEAT: &str = "a dead instance leaves the lookups";
pub(super) const DESPITE_FAULTS: &str = "a dead instance leaves the lookups despite later faults";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Pair {
    observer: usize,
    dead: usize,
}

#[derive(Default)]
pub(super) struct Deaths {
    /// How much longer each observer may use each dead instance.
    time_left: BTreeMap<Pair, Seconds>,
}

impl Deaths {
    pub(super) fn check(&mut self, moment: &Moment<'_>, findings: &mut Findings) {
        self.follow_events(moment);
        self.check_heartbeats(moment, findings);
    }

    fn follow_events(&mut self, moment: &Moment<'_>) {
        for event in moment.new_events {
            match event.change {
                Change::Applied(Action::Start { node, .. }) => {
                    self.time_left.retain(|pair, _| pair.dead != node && pair.observer != node);
                }
                Change::Applied(Action::Resume(node)) => self.time_left.retain(|pair, _| pair.dead != node),
                Change::Applied(Action::Heal(_) | Action::Accept(_)) | Change::Flipped(_) => {}
                _ => continue,
            }
            if moment.setup.uses(Store::Gossip) {
                self.allow_for_late_heartbeats(moment);
            }
        }
    }

    fn allow_for_late_heartbeats(&mut self, moment: &Moment<'_>) {
        let Moment { setup, truth, .. } = *moment;
        for (pair, time_left) in &mut self.time_left {
            let dead = &truth.machines[pair.dead];
            let date = dead.latest_clock - truth.machines[pair.observer].clock_ahead;
            if date > dead.last_ran {
                let delay = (date - truth.now).min(setup.timeout / 2);
                *time_left = (delay + setup.timeout + setup.period).max(*time_left);
            }
        }
    }

    fn check_heartbeats(&mut self, moment: &Moment<'_>, findings: &mut Findings) {
        let Moment { setup, truth, .. } = *moment;
        for view in moment.views {
            let observer = view.number;
            let primary = moment.process(view).primary;
            let requests_work = primary == Store::Gossip || truth.now > truth.machines[observer].requests_fail_until;
            let can_read = requests_work && truth.reaches(observer, primary);
            for dead in (0..setup.instances).filter(|instance| !truth.runs(*instance)) {
                let time_left = self.time_left.entry(Pair { observer, dead }).or_insert(setup.timeout + setup.period);
                *time_left -= Seconds::from(can_read);
                if *time_left >= 0 {
                    continue;
                }
                let died = truth.machines[dead].last_ran;
                let guarantee = if truth.since(died + 1).next().is_some() { DESPITE_FAULTS } else { BY_HEARTBEAT };
                findings.check(guarantee, !view.uses(dead, Operation::Read), || {
                    let details = format!("node-{observer} uses node-{dead}, which last ran at {died} s");
                    Violation::new(circumstances(truth, Pair { observer, dead }), details)
                });
            }
        }
    }
}

/// Names the fault that most probably misled the observer.
fn circumstances(truth: &Truth, Pair { observer, dead }: Pair) -> &'static str {
    let machine = &truth.machines[dead];
    let recent = machine.last_ran - truth.setup.timeout;
    let happened = |is_it: &dyn Fn(&Action) -> bool| {
        truth.since(recent).any(|event| matches!(&event.change, Change::Applied(action) if is_it(action)))
    };
    if machine.latest_clock > machine.last_ran {
        "its clock was ahead"
    } else if happened(&|action| matches!(action, Action::SetClock { node, .. } if *node == observer)) {
        "the observer's clock changed"
    } else if happened(&|action| *action == Action::Resume(observer)) {
        "the observer was paused"
    } else if happened(&|action| matches!(action, Action::EndOutage(_) | Action::FailRequest(_))) {
        "the store failed"
    } else {
        "the observer had no recent fault"
    }
}
