//! Lookups follow gossip's verdict within the documented time.
//!
//! This applies to a ring that is only in gossip, without `lookup_strategy: dskit`.
//!
//! **After a crash**, at most half of the ring may be dead. The manual gives the time for one crash in a connected
//! fleet, so no member or link may have changed since a heartbeat timeout before it. Orderly leaves do not count.
//! Earlier faults, wrong clocks and killed actors are no excuse.
//!
//! **The quick verdict** also needs a host that refuses connections without a proxy, and two members that stay. The
//! peers must have had time to connect: a second after a leave, and a heartbeat timeout after a killed actor.
//!
//! **An instance that has left in order** and kept its entry is skipped by every node that was there, whatever follows.

use annulus::Operation;

use super::Moment;
use crate::ring::Seconds;
use crate::ring::findings::{Findings, Violation};
use crate::ring::plan::Action;
use crate::ring::truth::{Change, Event, Truth};

pub(super) const BY_SILENCE: &str = "a silent instance leaves the lookups by gossip's verdict";
pub(super) const BY_SILENCE_AFTER_LEAVES: &str = "a silent instance leaves the lookups as soon after a scale-down";
pub(super) const QUICK: &str = "a killed process leaves the lookups within a second";
pub(super) const QUICK_AFTER_LEAVES: &str = "a killed process leaves the lookups as soon after a scale-down";
pub(super) const STOPPED: &str = "an instance that has stopped and kept its entry is skipped";

/// The verdict takes about six seconds, and longer if the random order of probes is unlucky. No heartbeat expires
/// within this time.
const SILENCE_TIME: Seconds = 14;
const QUICK_TIME: Seconds = 1;

pub(super) fn check(moment: &Moment<'_>, findings: &mut Findings) {
    if moment.setup.heeds_members() {
        check_crash(moment, findings);
        check_stopped(moment, findings);
    }
}

fn check_crash(moment: &Moment<'_>, findings: &mut Findings) {
    let Moment { setup, truth, .. } = *moment;
    let changes = truth.last_member_changes();
    let Some((crash, leaves)) = changes.split_first() else { return };
    let Change::Applied(Action::Crash { node: dead, host_dies }) = crash.change else { return };
    let is_orderly = |event: &&Event| match event.change {
        Change::Applied(Action::Leave(node)) | Change::Left { node, .. } => truth.machines[node].has_left_in_order,
        _ => false,
    };
    if dead >= setup.instances || !truth.is_connected() || !leaves.iter().all(is_orderly) {
        return;
    }

    let is_refusing = !host_dies && truth.machines[dead].proxy.is_none();
    let is_quick = is_refusing && truth.running().count() >= 2 && were_connected(truth, crash.at, leaves);
    let deadline = if is_quick { QUICK_TIME } else { SILENCE_TIME };
    if !(deadline..=setup.timeout).contains(&(truth.now - crash.at)) {
        return;
    }
    let guarantee = match (is_quick, leaves.is_empty()) {
        (true, true) => QUICK,
        (true, false) => QUICK_AFTER_LEAVES,
        (false, true) => BY_SILENCE,
        (false, false) => BY_SILENCE_AFTER_LEAVES,
    };
    for view in moment.views {
        let failed = moment.dead_entries(view).into_iter().filter(|node| !truth.machines[*node].has_left_in_order);
        if failed.count() > truth.running_instances().count() {
            continue;
        }
        findings.check(guarantee, !view.uses(dead, Operation::Read), || {
            let details = format!("node-{} uses node-{dead}, which crashed at {} s", view.number, crash.at);
            let is_live = view.member(dead).is_some_and(|member| member.is_live());
            Violation::new(if is_live { "the verdict is late" } else { "the verdict is ignored" }, details)
        });
    }
}

/// Returns whether the members had time to connect to each other before a crash.
fn were_connected(truth: &Truth, crashed: Seconds, leaves: &[&Event]) -> bool {
    let mut earlier = truth.since(crashed - truth.setup.timeout).filter(|event| event.at <= crashed);
    let has_killed_actor = earlier.any(|event| matches!(event.change, Change::Applied(Action::KillActor { .. })));
    !has_killed_actor && leaves.iter().all(|event| event.at < crashed)
}

fn check_stopped(moment: &Moment<'_>, findings: &mut Findings) {
    let Moment { setup, truth, .. } = *moment;
    for stopped in (0..setup.instances).filter(|node| truth.machines[*node].has_left_in_order) {
        let left = truth.machines[stopped].last_ran;
        let witnesses = moment.views.iter().filter(|view| moment.process(view).started < left);
        for view in witnesses.filter(|view| !setup.unregisters && view.entry(stopped).is_some()) {
            findings.check(STOPPED, !view.uses(stopped, Operation::Read), || {
                Violation::new("used", format!("node-{} uses node-{stopped}, which left at {left} s", view.number))
            });
        }
    }
}
