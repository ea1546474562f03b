//! The guided migration panel: each node's stage, and forms for the possible next stages.

use std::collections::{BTreeMap, BTreeSet};

use annulus_core::guide::{Countdown, Epoch, Stage, Step, StepCheck, summarize};
use maud::{Markup, html};

use super::blockers::Blockers;
use crate::config::units::parse_duration;
use crate::http::call::{Call, encode};
use crate::http::error::ApiError;
use crate::http::handlers::migration;
use crate::http::pages::display::{count, date, exact_millis, name, rounded_millis, visible};
use crate::http::pages::layout::{csrf_field, may_change, see_other};
use crate::http::pages::parts::{Tone, badge, form_result, names, snippet, table};
use crate::http::response::Response;
use crate::http::types::{GuideLog, GuideOrder, GuideStatus};
use crate::node::Node;

/// Returns the stage that the migration coordinator decided, and `true`. If no guided migration is in effect, returns
/// this node's own stage, which follows its runtime files, and `false`.
fn current_stage(node: &Node) -> (Stage, bool) {
    match node.guided_move() {
        Some(guided) => (guided.stage, true),
        None => (node.stage().unwrap_or(Stage::Wired), false),
    }
}

/// A stage that the operator can request.
struct Choice {
    goal: Stage,
    /// The text of the form.
    about: &'static str,
    /// The text of the button.
    action: &'static str,
}

/// Returns the stages that can be requested from this one.
const fn available_stages(stage: Stage) -> &'static [Choice] {
    const CANCEL: Choice = Choice { goal: Stage::Wired, about: "Cancel the migration", action: "Abort" };
    match stage {
        Stage::Wired => &[Choice { goal: Stage::Dual, about: "Write to both stores", action: "Mirror" }],
        Stage::Dual => &[
            Choice { goal: Stage::Shadow, about: "Continue until the new store has all data", action: "Backfill" },
            CANCEL,
        ],
        Stage::Shadow => &[Choice { goal: Stage::Flipped, about: "Read the new store", action: "Flip" }, CANCEL],
        Stage::Flipped => &[
            Choice { goal: Stage::Sealed, about: "Stop using the old store (irreversible)", action: "Seal" },
            Choice { goal: Stage::Shadow, about: "Read the old store again", action: "Roll back" },
        ],
        Stage::Sealed => &[Choice { goal: Stage::Clean, about: "Mark the migration as finished", action: "Finish" }],
        Stage::Clean => &[],
    }
}

pub(crate) fn panel(call: &Call, status: &GuideStatus) -> Markup {
    let (stage, is_decided) = current_stage(call.node());
    // Offer cancellation only if a decision is in effect.
    let orders = available_stages(stage).iter().filter(|choice| is_decided || choice.goal != Stage::Wired);
    html! {
        (form_result(call))
        section.card aria-labelledby="guided" {
            h2 id="guided" { "Guided migration" }
            p { (now(status.epoch.as_ref(), stage, is_decided)) }
            @if let Some(left) = status.countdown { (countdown(left)) }
            (nodes(status))
            (blockers(call.node(), status, stage))
            @if let Some(step) = status.next_steps.first() { h3 { "Next step" } (next_step(step)) }
            @if call.node().is_observer() { p { "This node is an observer. To change the stage, use another node." } }
            @else if !may_change(call) {
                p { "To change the stage, " a href={ (call.root()) "login" } { "log in" } "." }
            }
            @else { @for choice in orders { (stage_form(call, choice.goal, choice.about, choice.action)) } }
            @if let Some(log) = call.node().guide_log().filter(|log| !log.epochs.is_empty()) { (audit_log(&log)) }
        }
    }
}

/// Renders a remaining step, which is a command or an instruction.
pub(super) fn next_step(step: &str) -> Markup {
    html! { @if step.starts_with("annulus ") { (snippet(step)) } @else { p { (visible(step)) } } }
}

fn now(epoch: Option<&Epoch>, stage: Stage, is_decided: bool) -> Markup {
    html! {
        @match epoch.filter(|_| is_decided) {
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
                        ". The other nodes follow once the canaries have been healthy for "
                        (exact_millis(epoch.soak_ms)) "."
                    },
                    Step::Return => {
                        "A node did not complete the step, so all nodes are returning to " strong { (epoch.stage) } "."
                    },
                }
                " " (name(&epoch.issuer)) " leads"
                @if !epoch.reason.is_empty() { ": " (visible(&epoch.reason)) }
            }
        }
    }
}

fn countdown(left: Countdown) -> Markup {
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
    let mut stages = BTreeMap::<Option<Stage>, Vec<&String>>::new();
    for (node, ack) in &fleet.nodes {
        stages.entry(ack.as_ref().map(|ack| ack.stage)).or_default().push(node);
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
                        Some(stage) => { (badge(Tone::Neutral, stage.as_str())) },
                        None => { (badge(Tone::Warn, "no status received")) },
                    }
                }
                dd { (count(nodes.len(), "node")) ": " (names(nodes.as_slice(), 0)) }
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
    let stores = node.guided_move().map_or(node.config().kv.multi.names().into(), |guided| (guided.from, guided.to));
    let check = StepCheck { fleet: &status.fleet, stores, overrides: &overrides };
    let verdict = check.preview(status.epoch.as_ref(), &Vec::from_iter([stage].into_iter().chain(stage.toward(goal))));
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
    html! { @if !blockers.is_empty() { h3 { "Blockers of the next stage" } (blockers.list()) } }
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

fn stage_form(call: &Call, goal: Stage, about: &str, action: &str) -> Markup {
    html! {
        form.order method="post" action="?" {
            (csrf_field(call))
            input type="hidden" name="goal" value=(goal);
            label { (about) ": type " strong { (goal) } " "
                input name="typed" required pattern=(goal) autocomplete="off" size="8";
            } " "
            label { "reason " input name="reason" autocomplete="off" maxlength="200"; } " "
            @if goal == Stage::Flipped {
                label { "canaries " input name="canary" autocomplete="off" placeholder="node IDs (optional)"; } " "
                label { "soak time " input name="soak" autocomplete="off" size="5" placeholder="30s"; } " "
            }
            button { (action) }
        }
    }
}

/// Handles the form that moves the fleet to another stage.
pub(in crate::http) async fn submit(call: Call) -> Result<Response, ApiError> {
    let form = call.form()?;
    let goal = form.field("goal").unwrap_or_default();
    if form.field("typed").map(str::trim) != Some(goal) {
        return Err(ApiError::bad_request(format!("nothing was changed: type {goal} to confirm")));
    }
    let goal: Stage = goal.parse().map_err(|error| ApiError::bad_request(format!("{error}")))?;
    let reason = form.field("reason").unwrap_or_default().to_owned();
    let (stage, _) = current_stage(call.node());
    let canary = form.field("canary").unwrap_or_default().split([',', ' ']).filter(|id| !id.is_empty());
    let canary: BTreeSet<String> = canary.map(str::to_owned).collect();
    let soak = form.field("soak").map(str::trim).filter(|soak| !soak.is_empty()).map(parse_duration).transpose();
    let soak =
        soak.map_err(|error| ApiError::bad_request(format!("nothing was changed: invalid soak time: {error}")))?;
    if soak.is_some() && canary.is_empty() {
        return Err(ApiError::bad_request("nothing was changed: a soak time needs at least one canary node"));
    }
    let soak_ms = soak.map(|soak| soak.as_millis() as u64);
    let order = GuideOrder { back: goal < stage, reason, canary, soak_ms, ..GuideOrder::to(goal) };
    migration::guided(call.node(), order).await?;
    see_other(&format!("?done={}", encode(&format!("The fleet is moving to {goal}."))))
}
