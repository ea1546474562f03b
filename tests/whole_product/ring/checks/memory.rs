//! A node has no lasting memory of a fault.
//!
//! After two heartbeat timeouts of calm, each node must show what a node that has just started must show. It is ready,
//! its lookups equal those of all others, and its problems follow from the present alone. Only a problem that reports a
//! past event keeps its documented time. The other checks judge its health, and its detection of the next crash.

use annulus::Problem;

use super::Moment;
use crate::ring::Seconds;
use crate::ring::findings::{Findings, Violation};
use crate::ring::setup::ZONES;
use crate::ring::view::View;

pub(super) const SAME_LOOKUPS: &str = "after the faults, all nodes have the same lookups";
pub(super) const READY: &str = "after the faults, a node is ready";
pub(super) const NO_STALE_PROBLEM: &str = "after the faults, every problem has a present cause";
pub(super) const DEATH_REPORTED: &str = "after the faults, a dead instance in the ring is a problem";

const PANIC_REPORTED_FOR: Seconds = 300;
const REPLICATION_FACTOR: usize = 3;
const RING_PROBLEMS: [&str; 4] = ["ring_degraded", "ring_failing", "too_few_instances", "too_few_zones"];

#[derive(Default)]
pub(super) struct Memory {
    /// The last time at which the nodes agreed, or did not have to.
    agreed: Seconds,
}

impl Memory {
    pub(super) fn check(&mut self, moment: &Moment<'_>, findings: &mut Findings) {
        if moment.truth.calm_for() < 2 * moment.setup.timeout {
            self.agreed = moment.truth.now;
            return;
        }
        self.check_lookups(moment, findings);
        for view in moment.views {
            check_status(moment, view, findings);
        }
    }

    fn check_lookups(&mut self, moment: &Moment<'_>, findings: &mut Findings) {
        let Some((first, others)) = moment.views.split_first() else { return };
        let expected = first.lookups();
        let differing = others.iter().find(|view| view.lookups() != expected);
        if differing.is_none() {
            self.agreed = moment.truth.now;
        }
        let holds = moment.truth.now - self.agreed <= time_to_spread(moment);
        findings.check(SAME_LOOKUPS, holds, || {
            let other = differing.unwrap();
            let describe = |view: &View<'_>| {
                let dead = moment.dead_entries(view);
                format!("node-{} has the dead entries {dead:?} and returns {:?}", view.number, view.lookups())
            };
            let kind = if moment.dead_entries(first) == moment.dead_entries(other) { "owners" } else { "dead entries" };
            Violation::new(kind, format!("{}, but {}", describe(first), describe(other)))
        });
    }
}

/// Auto-forget changes the ring in a calm fleet too. Returns the time in which such a change reaches all nodes.
fn time_to_spread(moment: &Moment<'_>) -> Seconds {
    if moment.setup.auto_forget.is_some() { moment.setup.period } else { 0 }
}

fn check_status(moment: &Moment<'_>, view: &View<'_>, findings: &mut Findings) {
    let number = view.number;
    // A node that starts without any peer first waits for its seeds.
    if moment.views.len() > 1 {
        let ready = view.ready();
        findings.check(READY, ready.is_ok(), || Violation::new("unready", format!("node-{number}: {ready:?}")));
    }

    let problems = view.problems();
    for problem in &problems {
        findings.check(NO_STALE_PROBLEM, has_cause(moment, view, problem), || {
            Violation::new(&*problem.code, format!("node-{number}, about {:?}: {}", problem.subject, problem.text))
        });
    }

    let dead = moment.dead_entries(view);
    if !dead.is_empty() {
        let is_reported = problems.iter().any(|problem| RING_PROBLEMS.contains(&&*problem.code));
        findings.check(DEATH_REPORTED, is_reported, || {
            Violation::new("no problem", format!("node-{number} has the dead entries {dead:?}"))
        });
    }
}

fn has_cause(moment: &Moment<'_>, view: &View<'_>, problem: &Problem) -> bool {
    let Moment { setup, truth, .. } = *moment;
    let has_dead = !moment.dead_entries(view).is_empty();
    // A problem may outlast the removal of its instance until the node's next heartbeat.
    let may_have_forgotten = setup.auto_forget.is_some_and(|periods| {
        let some_are_dead = truth.running_instances().count() < setup.instances;
        some_are_dead && truth.calm_for() <= super::forgetting::deadline(setup, periods)
    });
    let lacks_zone = (0..ZONES).any(|zone| truth.running_instances().all(|node| node % ZONES != zone));
    let is_small = truth.running_instances().count() < REPLICATION_FACTOR || (setup.zone_aware && lacks_zone);
    match &*problem.code {
        code if RING_PROBLEMS.contains(&code) => has_dead || is_small || may_have_forgotten,
        "auto_forget_held_back" => has_dead || may_have_forgotten,
        "alone" => moment.views.len() == 1,
        "seed_unreachable" => {
            let mut addresses = moment.views.iter().filter_map(|other| moment.process(other).gossip_address);
            addresses.all(|address| address.to_string() != problem.subject)
        }
        "flipped_node_missing" => truth.running().count() < setup.nodes,
        "actor_panicked" => moment.process(view).last_panic.is_some_and(|at| truth.now - at <= PANIC_REPORTED_FOR + 1),
        _ => false,
    }
}
