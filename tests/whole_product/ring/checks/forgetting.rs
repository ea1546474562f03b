//! When a connected fleet splits once, the smaller side forgets nobody on the larger side. Instances whose deaths are
//! two heartbeat timeouts apart are always forgotten.
//!
//! **A split** is one cut in a fleet whose members and links have not changed for a heartbeat timeout. It lasts until
//! the links change again, or a node on the smaller side flips or starts, and so reads another ring.
//!
//! **A death** is apart from others if no member or link changed within two timeouts before it, none was lost within
//! two timeouts after it, and an instance that saw it still runs. Orderly leaves do not count. Any death must be
//! forgotten while most of the ring runs. The deadline is the configured time in calm, plus the timeout and period that
//! a node waits after a fault.

use super::Moment;
use crate::ring::Seconds;
use crate::ring::findings::{Findings, Violation};
use crate::ring::plan::Action;
use crate::ring::setup::{Setup, Store};
use crate::ring::truth::{Change, Truth};

pub(super) const MAJORITY_KEPT: &str = "the smaller side forgets nobody on the larger side";
pub(super) const DEAD_FORGOTTEN: &str = "a dead instance is forgotten";

struct Split {
    at: Seconds,
    /// A node on the smaller side.
    smaller: usize,
}

#[derive(Default)]
pub(super) struct Forgetting {
    split: Option<Split>,
}

impl Forgetting {
    pub(super) fn check(&mut self, moment: &Moment<'_>, findings: &mut Findings) {
        let Some(periods) = moment.setup.auto_forget else { return };
        self.follow_events(moment);
        if let Some(split) = &self.split {
            check_split(moment, split, findings);
        }
        if moment.truth.calm_for() >= deadline(moment.setup, periods) {
            check_dead(moment, findings);
        }
    }

    fn follow_events(&mut self, moment: &Moment<'_>) {
        let truth = moment.truth;
        for event in moment.new_events {
            match &event.change {
                Change::Applied(Action::Cut(side)) => self.split = split_of(truth, side, event.at),
                Change::Applied(Action::Heal(_) | Action::Reject(_)) => self.split = None,
                Change::Applied(Action::Start { node, .. }) | Change::Flipped(node) => {
                    self.split.take_if(|split| truth.are_linked(*node, split.smaller));
                }
                _ => {}
            }
        }
    }
}

/// Returns the length of the calm after which the dead must be forgotten.
pub(super) fn deadline(setup: Setup, periods: Seconds) -> Seconds {
    (periods + 1) * setup.timeout + setup.period
}

fn split_of(truth: &Truth, side: &[usize], at: Seconds) -> Option<Split> {
    if truth.cuts.len() > 1 || truth.rejected.is_some() || truth.member_changes_since(at - truth.setup.timeout) > 1 {
        return None;
    }
    let (inside, outside): (Vec<_>, Vec<_>) = truth.running_instances().partition(|node| side.contains(node));
    let smaller = if inside.len() < outside.len() { &inside } else { &outside };
    let smaller = *smaller.first()?;
    (inside.len() != outside.len()).then_some(Split { at, smaller })
}

fn check_split(moment: &Moment<'_>, split: &Split, findings: &mut Findings) {
    let truth = moment.truth;
    let is_smaller = |node| truth.are_linked(node, split.smaller);
    let views = moment.views.iter().filter(|view| is_smaller(view.number));
    for view in views.filter(|view| moment.process(view).primary == Store::Gossip) {
        let larger = truth.running_instances().filter(|node| !is_smaller(*node));
        for instance in larger.filter(|node| truth.stays(*node) && truth.has_run_since(*node, split.at)) {
            findings.check(MAJORITY_KEPT, view.entry(instance).is_some(), || {
                let details = format!("node-{} lacks node-{instance} after the cut at {} s", view.number, split.at);
                Violation::new("forgotten", details)
            });
        }
    }
}

fn check_dead(moment: &Moment<'_>, findings: &mut Findings) {
    let Moment { setup, truth, .. } = *moment;
    let living = truth.running_instances().count();
    for dead in (0..setup.instances).filter(|instance| !truth.runs(*instance)) {
        let is_apart = is_apart(truth, dead);
        for view in moment.views.iter().filter(|view| is_apart || moment.dead_entries(view).len() < living) {
            findings.check(DEAD_FORGOTTEN, view.entry(dead).is_none(), || {
                let kind = if is_apart { "it died alone" } else { "most of the ring runs" };
                Violation::new(kind, format!("node-{} still has node-{dead}", view.number))
            });
        }
    }
}

fn is_apart(truth: &Truth, dead: usize) -> bool {
    let timeout = truth.setup.timeout;
    let died = truth.machines[dead].last_ran;
    let near = truth.since(died - 2 * timeout).filter(|event| event.at < died + 2 * timeout);
    let mut changes = near.filter(|event| event.change.affects_members());
    let is_alone = changes.all(|event| match event.change {
        Change::Applied(Action::Crash { node, .. }) => node == dead,
        Change::Applied(Action::Leave(node)) | Change::Left { node, .. } => {
            let machine = &truth.machines[node];
            node == dead || (machine.has_left_in_order && machine.last_ran < died)
        }
        Change::Applied(Action::Start { .. }) => event.at > died,
        _ => false,
    });
    // The fleet is connected now, so it was then if every later heal ended a later cut.
    let cuts = truth.since(died).filter(|event| matches!(event.change, Change::Applied(Action::Cut(_))));
    let heals = truth.since(died).filter(|event| matches!(event.change, Change::Applied(Action::Heal(_))));
    let was_connected = cuts.count() == heals.count();
    is_alone && was_connected && truth.running_instances().any(|node| truth.has_run_since(node, died - timeout))
}
