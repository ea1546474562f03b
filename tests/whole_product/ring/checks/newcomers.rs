//! While its primary is gossip, a node that its peers do not accept yet is not ready, and blames no firewall.
//!
//! This concerns a process at a new address in a connected fleet, while no member has stopped and no link has changed
//! since its start. It is not accepted while most of its peers list its name with an older address, for two seconds in
//! a row. It must be ready after a heartbeat timeout of calm, and `min_ready_duration`.

use std::collections::BTreeSet;

use super::Moment;
use crate::ring::findings::{Findings, Violation};
use crate::ring::plan::Action;
use crate::ring::setup::Store;
use crate::ring::truth::Change;
use crate::ring::view::View;

pub(super) const UNREADY_WHILE_REFUSED: &str = "a node that its peers do not accept is not ready";
pub(super) const NO_BLAME: &str = "a node at a new address blames no firewall";
pub(super) const READY_IN_TIME: &str = "a node at a new address is ready within a heartbeat timeout";

const FIREWALL_PROBLEMS: [&str; 4] =
    ["advertised_address_unreachable", "broadcasts_lost", "direct_path_lost", "udp_blocked"];

#[derive(Default)]
pub(super) struct Newcomers {
    /// The nodes that were not accepted one second ago.
    refused: BTreeSet<usize>,
}

impl Newcomers {
    pub(super) fn check(&mut self, moment: &Moment<'_>, findings: &mut Findings) {
        let Moment { setup, truth, .. } = *moment;
        let refused_before = std::mem::take(&mut self.refused);
        for view in moment.views.iter().filter(|view| is_newcomer(moment, view)) {
            let number = view.number;
            let started = moment.process(view).started;
            let ready = view.ready();
            if is_refused(moment, view) {
                self.refused.insert(number);
                if refused_before.contains(&number) {
                    findings.check(UNREADY_WHILE_REFUSED, ready.is_err(), || {
                        Violation::new("ready", format!("node-{number} started at {started} s"))
                    });
                }
            }

            let blame = view.problems().into_iter().find(|problem| FIREWALL_PROBLEMS.contains(&&*problem.code));
            findings.check(NO_BLAME, blame.is_none(), || {
                Violation::new(blame.unwrap().code, format!("node-{number} started at {started} s"))
            });

            if truth.calm_for() > setup.timeout + setup.min_ready {
                findings.check(READY_IN_TIME, ready.is_ok(), || {
                    Violation::new("unready", format!("node-{number} started at {started} s: {ready:?}"))
                });
            }
        }
    }
}

fn is_newcomer(moment: &Moment<'_>, view: &View<'_>) -> bool {
    let truth = moment.truth;
    let process = moment.process(view);
    let mut changes = truth.since(process.started + 1).filter(|event| event.change.affects_members());
    let is_undisturbed = changes.all(|event| matches!(event.change, Change::Applied(Action::Start { .. })));
    let has_fleet = truth.is_connected() && moment.views.len() > 1;
    process.has_new_address && process.primary == Store::Gossip && has_fleet && is_undisturbed
}

fn is_refused(moment: &Moment<'_>, view: &View<'_>) -> bool {
    let address = moment.process(view).gossip_address;
    let listed = moment.views.iter().filter_map(|peer| peer.member(view.number)?.socket_addr());
    let refusals = listed.filter(|listed| Some(*listed) != address).count();
    2 * refusals > moment.views.len() - 1
}
