//! A leave exits with 0 only if the fleet that stays has it.
//!
//! A leave must fail unless, in some second of it, the node reached the central store, or a peer and at least half of
//! the members. These are the running nodes that are not leaving, however old the cut is. A process cannot know of a
//! member that it has never reached, so such a member does not count. Neither does one that its ring has forgotten, as
//! after an even split: nothing distinguishes that member from a dead one.
//!
//! After a clean leave and two heartbeat timeouts of calm, the instance must be gone from every ring, or LEAVING if it
//! does not unregister. With gossip, that needs a peer of that time which still runs.
//!
//! A leave that begins after such a calm, and meets no fault, must be clean. With gossip, that needs half of the other
//! nodes to stay, because a node cannot tell their deaths from a cut.

use std::collections::{BTreeMap, BTreeSet};

use annulus::ring::InstanceState;

use super::Moment;
use crate::ring::Seconds;
use crate::ring::findings::{Findings, Violation};
use crate::ring::plan::Action;
use crate::ring::setup::Store;
use crate::ring::truth::{Change, Truth};

pub(super) const CUT_OFF_FAILS: &str = "a leave that cannot reach the fleet fails";
pub(super) const CLEAN_IS_KNOWN: &str = "the fleet has a clean leave";
pub(super) const CALM_IS_CLEAN: &str = "a leave from a calm fleet is clean";

struct Leave {
    begun: Seconds,
    began_in_calm: bool,
    could_deliver: bool,
}

struct CleanLeave {
    ended: Seconds,
    peers: Vec<usize>,
}

#[derive(Default)]
pub(super) struct Leaves {
    /// The nodes that each node's current process has reached.
    met: BTreeMap<usize, BTreeSet<usize>>,
    in_progress: BTreeMap<usize, Leave>,
    clean: BTreeMap<usize, CleanLeave>,
    /// The length of the calm one second ago.
    calm_before: Seconds,
}

impl Leaves {
    pub(super) fn check(&mut self, moment: &Moment<'_>, findings: &mut Findings) {
        let Moment { setup, truth, .. } = *moment;
        self.follow_actions(moment);
        for node in truth.running() {
            self.met.entry(node).or_default().extend(truth.peers(node));
        }
        for view in moment.views {
            let is_known = |member: &usize| {
                *member >= setup.instances || truth.are_linked(view.number, *member) || view.entry(*member).is_some()
            };
            self.met.entry(view.number).or_default().retain(is_known);
        }
        for (node, leave) in &mut self.in_progress {
            leave.could_deliver |= can_deliver(truth, *node, self.met.entry(*node).or_default());
        }
        for event in moment.new_events {
            if let Change::Left { node, unfinished } = &event.change {
                self.check_result(truth, *node, unfinished, findings);
            }
        }
        self.calm_before = truth.calm_for();
        if self.calm_before >= 2 * setup.timeout {
            self.check_rings(moment, findings);
        }
    }

    fn follow_actions(&mut self, moment: &Moment<'_>) {
        for event in moment.new_events {
            match event.change {
                Change::Applied(Action::Leave(node)) => {
                    let began_in_calm = self.calm_before >= 2 * moment.setup.timeout;
                    self.in_progress.insert(node, Leave { begun: event.at, began_in_calm, could_deliver: false });
                }
                Change::Applied(Action::Start { node, .. }) => {
                    self.met.remove(&node);
                    self.in_progress.remove(&node);
                    self.clean.remove(&node);
                }
                _ => {}
            }
        }
    }

    fn check_result(&mut self, truth: &Truth, node: usize, unfinished: &[String], findings: &mut Findings) {
        let leave = self.in_progress.remove(&node).unwrap();
        let is_clean = unfinished.is_empty();
        let describe = || format!("the leave of node-{node} began at {} s, and reported {unfinished:?}", leave.begun);
        if !leave.could_deliver && node < truth.setup.instances {
            findings.check(CUT_OFF_FAILS, !is_clean, || {
                let mut recent = truth.since(leave.begun - truth.setup.timeout);
                let is_new = recent.any(|event| matches!(event.change, Change::Applied(Action::Cut(_))));
                Violation::new(if is_new { "a recent cut" } else { "an older fault" }, describe())
            });
        } else if is_clean {
            let peers = truth.peers(node).filter(|peer| truth.stays(*peer)).collect();
            self.clean.insert(node, CleanLeave { ended: truth.now, peers });
        }

        let staying = truth.running().filter(|other| truth.stays(*other)).count();
        let has_fleet = !truth.setup.uses(Store::Gossip) || 2 * staying >= truth.setup.nodes - 1;
        if leave.began_in_calm && has_fleet && truth.since(leave.begun).all(|event| event.change.is_leave()) {
            findings.check(CALM_IS_CLEAN, is_clean, || Violation::new("unfinished", describe()));
        }
    }

    fn check_rings(&self, moment: &Moment<'_>, findings: &mut Findings) {
        let Moment { setup, truth, .. } = *moment;
        for (node, leave) in &self.clean {
            let has_witness = leave.peers.iter().any(|peer| truth.has_run_since(*peer, leave.ended));
            if setup.uses(Store::Gossip) && !has_witness {
                continue;
            }
            for view in moment.views {
                let state = view.entry(*node).map(|entry| entry.state);
                let holds = state.is_none_or(|state| !setup.unregisters && state == InstanceState::Leaving);
                findings.check(CLEAN_IS_KNOWN, holds, || {
                    let details =
                        format!("node-{} has node-{node} as {state:?}, left at {} s", view.number, leave.ended);
                    Violation::new("still in the ring", details)
                });
            }
        }
    }
}

fn can_deliver(truth: &Truth, node: usize, met: &BTreeSet<usize>) -> bool {
    if truth.setup.uses(Store::Central) && truth.reaches(node, Store::Central) {
        return true;
    }
    let members = met.iter().filter(|member| truth.stays(**member));
    let (reached, cut_off): (Vec<usize>, Vec<usize>) = members.partition(|member| truth.are_linked(node, **member));
    // The node itself counts as reached.
    let has_half = !reached.is_empty() && reached.len() + 1 >= cut_off.len();
    truth.setup.uses(Store::Gossip) && (cut_off.is_empty() || has_half)
}
