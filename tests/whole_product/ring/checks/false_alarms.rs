//! A running process is declared dead only after a silence as long as a probe and the shortest suspicion.
//!
//! A member is **silent** while it is paused, its host is dead, or any cut is in place. A firewall between two nodes
//! silences them only if the other members cannot reliably probe for them. Packet loss alone, a proxy, a killed actor,
//! another node's pause and a restart without a gap silence no member.
//!
//! A process that has left in order is never declared dead. One that has ended in another way on a live host may be
//! declared dead at once. A verdict can arrive late, even after the member's return, so its cause counts until all
//! nodes have responded for longer than the longest suspicion.

use std::collections::BTreeMap;

use super::Moment;
use crate::ring::Seconds;
use crate::ring::findings::{Findings, Violation};
use crate::ring::plan::Action;
use crate::ring::setup::Store;
use crate::ring::truth::{Change, Truth};

pub(super) const NOT_EARLY: &str = "a running process is not declared dead early";

/// A probe takes one second to fail, and the shortest suspicion four more.
const MIN_SILENCE: Seconds = 5;

/// The longest suspicion takes 24 seconds, and its verdict must then spread.
const MAX_VERDICT_DELAY: Seconds = 30;

/// The time in which a member may be declared dead.
#[derive(Clone, Copy)]
struct Window {
    from: Seconds,
    until: Seconds,
}

#[derive(Default)]
pub(super) struct FalseAlarms {
    windows: BTreeMap<usize, Window>,
}

impl FalseAlarms {
    pub(super) fn check(&mut self, moment: &Moment<'_>, findings: &mut Findings) {
        let Moment { setup, truth, .. } = *moment;
        if !setup.uses(Store::Gossip) {
            return;
        }
        self.update_windows(moment);
        for member in 0..setup.nodes {
            let window = self.windows.get(&member);
            if window.is_some_and(|window| window.from <= truth.now) {
                continue;
            }
            let verdict = moment.verdicts.iter().find(|verdict| verdict.member == member);
            findings.check(NOT_EARLY, verdict.is_none(), || {
                let kind = match window {
                    _ if truth.machines[member].has_left_in_order => "it has left",
                    Some(_) => "its silence was short",
                    None => "it was not silent",
                };
                Violation::new(kind, format!("node-{} declared node-{member} dead", verdict.unwrap().observer))
            });
        }
    }

    fn update_windows(&mut self, moment: &Moment<'_>) {
        let Moment { setup, truth, .. } = *moment;
        let until = truth.now + MAX_VERDICT_DELAY;
        self.windows.retain(|_, window| truth.now <= window.until);
        if !truth.all_respond() {
            self.windows.values_mut().for_each(|window| window.until = until);
        }
        for member in 0..setup.nodes {
            let has_moved = moment.new_events.iter().any(|event| match event.change {
                Change::Applied(Action::Start { node, new_address }) => node == member && new_address,
                _ => false,
            });
            let machine = &truth.machines[member];
            let is_gone = machine.process.is_none() && !machine.has_left_in_order && !machine.is_down;
            let from = if is_gone || has_moved {
                truth.now
            } else if machine.is_down || is_silent(truth, member) {
                // The silence has lasted for the past second.
                truth.now - 1 + MIN_SILENCE
            } else {
                continue;
            };
            let window = self.windows.entry(member).or_insert(Window { from, until });
            *window = Window { from: window.from.min(from), until };
        }
    }
}

fn is_silent(truth: &Truth, member: usize) -> bool {
    let is_rejected = truth.rejected.is_some_and(|pair| pair.contains(&member) && !has_helpers(truth, pair));
    truth.process(member).is_some() && (truth.is_paused(member) || !truth.cuts.is_empty() || is_rejected)
}

/// Returns whether a third member has long been running, and no indirect probe is lost.
fn has_helpers(truth: &Truth, pair: [usize; 2]) -> bool {
    let settled = truth.now - truth.setup.timeout;
    let is_helper = |node| !pair.contains(&node) && truth.stays(node) && truth.has_run_since(node, settled);
    !truth.loses_packets && truth.running().any(is_helper)
}
