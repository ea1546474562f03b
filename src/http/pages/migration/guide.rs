//! The guided migration panel: the fleet's step, each node's stage, and the blockers.

use std::collections::{BTreeMap, BTreeSet};

use annulus_core::guide::{Epoch, Stage, Step, StepCheck, summarize};
use annulus_core::kv::StoreName;
use maud::{Markup, html};

use super::blockers::Blockers;
use super::direction;
use super::order::{self, Position};
use crate::http::call::Call;
use crate::http::pages::display::{count, date, exact_millis, name, rounded_millis, visible};
use crate::http::pages::forms::refusal;
use crate::http::pages::layout::{login_link, may_change};
use crate::http::pages::parts::{Tone, badge, message, names, snippet, table};
use crate::http::types::{GuideLog, GuideStatus};
use crate::node::Node;

/// Renders the result of the visitor's order, and alerts for a step that has failed or has lost its leader.
pub(super) fn alerts(call: &Call, status: &GuideStatus) -> Markup {
    let position = Position::of(call.node(), status);
    html! {
        (order::result(call, position))
        @if let Some(epoch) = position.decision {
            @if position.has_lost_leader { (lost_leader(call.node(), status, epoch)) }
            @if let Some(log) = call.node().guide_log() { (setback(&log.epochs)) }
        }
    }
}

fn lost_leader(node: &Node, status: &GuideStatus, epoch: &Epoch) -> Markup {
    let is_running = status.fleet.nodes.contains_key(&epoch.issuer) || epoch.issuer == node.gossip_name();
    // The instance of a dead leader closes the gate `members` until its heartbeat has timed out.
    let canaries = epoch.canary.iter().flatten().filter_map(|id| status.fleet.nodes.get(id)?.as_ref());
    let has_blocker = canaries.flat_map(|ack| ack.closed.keys()).any(|gate| !epoch.overrides.contains_key(gate));
    html! {
        p.alert id="lost-leader" {
            strong {
                "▲ The leader " (if is_running { "has restarted" } else { "is dead" }) "; repeat the step "
                (if node.is_observer() { "on another node." } else { "here." })
            }
            " " (name(&epoch.issuer)) " led the fleet to " (epoch.goal) ", and "
            (if is_running { "no longer leads." } else { "has stopped or is cut off from this node." })
            " No node takes over by itself"
            @if matches!(epoch.step, Step::Commit { only: Some(_), .. }) {
                ", so the canaries keep reading " (epoch.to) ", and the other nodes " (epoch.from)
                @if has_blocker {
                    ". A canary has a blocker, so repeating the step now may return the fleet to " (epoch.stage)
                }
            }
            "."
        }
    }
}

/// Renders an alert if the last order was given up before its goal, or if it undid the flip.
fn setback(epochs: &[Epoch]) -> Markup {
    let Some(latest) = epochs.last() else { return html! {} };
    let Some(before) = epochs.iter().rfind(|epoch| epoch.goal != latest.goal) else { return html! {} };
    let is_undone = before.stage == Stage::Flipped && latest.goal < Stage::Flipped;
    // A leader that gives up makes the current stage the goal.
    let is_given_up = !before.is_at_goal() && latest.goal == before.stage;
    html! {
        @if is_undone || is_given_up {
            p.alert id="setback" {
                strong {
                    @if is_undone { "▲ The flip was reversed." }
                    @else if before.goal == Stage::Flipped { "▲ The flip did not complete." }
                    @else { "▲ The step to " (before.goal) " did not complete." }
                }
                " The fleet " (if latest.is_at_goal() { "is at " } else { "is returning to " }) (latest.goal) "."
                @if !latest.reason.is_empty() { " Reason: " (message(&latest.reason)) }
            }
        }
    }
}

pub(super) fn panel(call: &Call, status: &GuideStatus) -> Markup {
    let position = Position::of(call.node(), status);
    // The command for the next stage would replace an order that another node gave.
    let next = status.next_steps.first().filter(|_| status.leads || position.unfinished().is_none());
    html! {
        section.card aria-labelledby="guided" {
            h2 id="guided" { "Guided migration" }
            p { (now(status.epoch.as_ref(), position)) }
            (countdown(call.node(), status, position))
            (nodes(status))
            (blockers(call.node(), status, position.stage))
            @if let Some(step) = next { h3 { "Next step" } (next_step(step)) }
            (refusal(call))
            @if call.node().is_observer() { p { "This node is an observer. To change the stage, use another node." } }
            @else if !may_change(call) {
                p { "To change the stage, " a href=(login_link(call)) { "log in" } "." }
            }
            @else { (order::forms(call, status, position)) }
            @if let Some(log) = call.node().guide_log().filter(|log| !log.epochs.is_empty()) { (audit_log(&log)) }
        }
    }
}

/// Renders a remaining step, which is a command or an instruction.
pub(super) fn next_step(step: &str) -> Markup {
    html! { @if step.starts_with("annulus ") { (snippet(step)) } @else { p { (visible(step)) } } }
}

fn now(epoch: Option<&Epoch>, position: Position<'_>) -> Markup {
    let stage = position.stage;
    html! {
        @match position.decision {
            None => {
                @if epoch.is_none() { "No decision has been made yet" } @else { "The last decision no longer applies" }
                ", so every node follows its runtime file. This node is at " strong { (stage) } ": " (stage.about()) "."
            },
            Some(epoch) => {
                @match &epoch.step {
                    Step::Rest if epoch.stage != epoch.goal => {
                        "The fleet is on its way to " strong { (epoch.goal) } "."
                    },
                    Step::Rest => {
                        "The fleet is at " strong { (epoch.stage) } ": " (epoch.stage.about()) "."
                    },
                    Step::Prepare { next } => { "Checking that every node can move to " strong { (next) } "." },
                    Step::Commit { next, only: None } => { "All nodes are moving to " strong { (next) } "." },
                    Step::Commit { next, only: Some(only) } => {
                        "Canaries at " strong { (next) } ": " (canaries(only)) ", since " (decided(epoch))
                        "."
                        @if !position.has_lost_leader {
                            " The other nodes follow once the canaries have been healthy for "
                            (exact_millis(epoch.soak_ms)) "."
                        }
                    },
                    Step::Return => {
                        "The step did not complete, so all nodes are returning to " strong { (epoch.stage) } "."
                    },
                }
                " " (name(&epoch.issuer))
                @if epoch.is_at_goal() || position.has_lost_leader { " led" } @else { " leads" }
                @if !epoch.reason.is_empty() { ": " (visible(&epoch.reason)) } @else { "." }
            }
        }
    }
}

/// Renders the leader's timers. Other nodes estimate the soak from the canaries' acknowledgements.
fn countdown(node: &Node, status: &GuideStatus, position: Position<'_>) -> Markup {
    let Some(left) = status.countdown else {
        let soak = position.decision.and_then(|epoch| status.fleet.soak_left(epoch, node.env().now().unix_millis()));
        return html! {
            @match soak.filter(|_| !position.has_lost_leader) {
                None => {},
                Some(0) => { p role="timer" { "The soak time has ended. The leader is checking the other nodes." } },
                Some(ms) => { p role="timer" { "The soak time ends in about " (rounded_millis(ms)) "." } },
            }
        };
    };
    html! {
        p role="timer" {
            @if let Some(ms) = left.steady_ms {
                "If the ring does not change, it is steady in " (rounded_millis(ms)) ". "
            }
            @match left.soak_ms {
                Some(ms) => { "The soak time ends in " (rounded_millis(ms)) "." },
                None => { "The step times out in " (rounded_millis(left.timeout_ms)) " without progress." },
            }
        }
    }
}

/// Renders the nodes, grouped by stage.
fn nodes(status: &GuideStatus) -> Markup {
    let fleet = &status.fleet;
    let mut stages = BTreeMap::<Option<(Stage, StoreName)>, Vec<&String>>::new();
    for (node, ack) in &fleet.nodes {
        stages.entry(ack.as_ref().map(|ack| (ack.stage, ack.primary))).or_default().push(node);
    }
    let no_rollback = fleet.nodes.iter().filter(|(_, ack)| ack.as_ref().is_some_and(|ack| ack.no_way_back));
    let faults = [
        ("would block a rollback", no_rollback.map(|(node, _)| node).collect::<Vec<_>>(), ""),
        ("not seen", fleet.gone.iter().collect(), "Dead, or cut off from this node."),
        ("not guided", fleet.others.iter().collect(), "Change the runtime file of these members by hand."),
    ];
    html! {
        dl {
            @for (stage, nodes) in &stages {
                dt {
                    @match stage {
                        Some((stage, _)) => { (badge(Tone::Neutral, stage.as_str())) },
                        None => { (badge(Tone::Warn, "no status received")) },
                    }
                }
                dd {
                    (count(nodes.len(), "node")) ": " (names(nodes.as_slice(), 0))
                    @if let Some((_, primary)) = stage { small { "Primary: " (primary) } }
                }
            }
            @for (fault, nodes, advice) in faults.iter().filter(|(_, nodes, _)| !nodes.is_empty()) {
                dt { (badge(Tone::Bad, *fault)) }
                dd { (names(nodes.as_slice(), 0)) small { (advice) } }
            }
        }
    }
}

/// Renders the verdict on the next step, or else anything that the leader waits for.
fn blockers(node: &Node, status: &GuideStatus, stage: Stage) -> Markup {
    // An order's overrides end with it.
    let order = status.epoch.as_ref().filter(|epoch| epoch.stage != epoch.goal);
    let (goal, overrides) =
        order.map_or((Stage::Clean, BTreeMap::new()), |epoch| (epoch.goal, epoch.overrides.clone()));
    let check = StepCheck { fleet: &status.fleet, stores: direction(node), overrides: &overrides };
    let next = stage.toward(goal);
    let verdict = check.preview(status.epoch.as_ref(), &Vec::from_iter([stage].into_iter().chain(next)));
    let mut blockers = Blockers::default();
    for one in &verdict.blockers {
        blockers.add(&one.gate, &one.state.to_string(), &one.reason, one.node.as_deref());
    }
    for one in &verdict.overridden {
        blockers.add(&one.gate, "overridden", &one.reason, one.node.as_deref());
    }
    for wait in status.waits.iter().filter(|_| verdict.is_safe()) {
        blockers.add("", "waiting", wait, None);
    }
    html! {
        @if !blockers.is_empty() {
            h3 { "Blockers" @if let Some(next) = next { " of the step from " (stage) " to " (next) } }
            (blockers.list())
        }
    }
}

fn canaries(nodes: &BTreeSet<String>) -> String {
    visible(&summarize(&nodes.iter().cloned().collect::<Vec<_>>()))
}

fn decided(epoch: &Epoch) -> Markup {
    date(u64::try_from(epoch.unix_ms).unwrap_or_default())
}

/// Renders the retained decisions, newest first.
fn audit_log(log: &GuideLog) -> Markup {
    let what = |epoch: &Epoch| match &epoch.step {
        Step::Rest if epoch.stage == epoch.goal => format!("at {}", epoch.stage),
        Step::Rest => format!("at {}, on the way to {}", epoch.stage, epoch.goal),
        Step::Prepare { next } => format!("checking all nodes for {next}"),
        Step::Commit { next, only: Some(only) } => format!("canaries move to {next}: {}", canaries(only)),
        Step::Commit { next, only: None } => format!("all nodes move to {next}"),
        Step::Return => format!("all nodes return to {}", epoch.stage),
    };
    let rows = html! {
        @for epoch in log.epochs.iter().rev() {
            tr {
                th scope="row" { (epoch.number) }
                td { (decided(epoch)) }
                td { (name(&epoch.issuer)) }
                td.text { (what(epoch)) }
                td.text {
                    (visible(&epoch.reason))
                    @for (gate, why) in &epoch.overrides {
                        " " strong { "overrides " (visible(gate)) } ": " (visible(why))
                    }
                }
            }
        }
    };
    html! {
        @for one in &log.breaks {
            p.alert { strong { "▲ The log breaks at decision " (one.at.number) } ": " (visible(&one.reason)) }
        }
        details id="audit-log" {
            summary { "Audit log" }
            (table("Audit log", &["No.", "Time", "Issuer", "Decision", "Reason"], &rows))
        }
    }
}
