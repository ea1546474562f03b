//! The guided migration on its page: where every node is, and what makes sense next, with a word to be typed.

use std::collections::BTreeSet;

use annulus_core::guide::{Epoch, Stage, Step, few};
use maud::{Markup, html};

use super::history::date;
use super::layout::{mark, may_change, see};
use super::words::{name, span, visible};
use crate::config::parse_duration;
use crate::http::call::{Call, encode};
use crate::http::error::ApiError;
use crate::http::migration;
use crate::http::response::Response;
use crate::http::types::{GuideLog, GuideOrder, GuideStatus};
use crate::node::Node;

/// Where the fleet is, and whether that was decided. Where nothing counts that was, every node goes by its runtime
/// file, and this one says where that has led it.
fn stands(node: &Node) -> (Stage, bool) {
    match node.guided_move() {
        Some(guided) => (guided.stage, true),
        None => (node.stage().unwrap_or(Stage::Wired), false),
    }
}

/// What can be wanted where a fleet rests: the stage, and what that means.
const fn orders(stage: Stage) -> &'static [(Stage, &'static str)] {
    const OFF: (Stage, &str) = (Stage::Wired, "Call the move off");
    match stage {
        Stage::Wired => &[(Stage::Dual, "Write to both stores")],
        Stage::Dual => &[(Stage::Shadow, "Go on until the new store has everything"), OFF],
        Stage::Shadow => &[(Stage::Flipped, "Read the new store"), OFF],
        Stage::Flipped => {
            &[(Stage::Sealed, "Give the old store up, without a way back"), (Stage::Shadow, "Read the old store again")]
        }
        Stage::Sealed => &[(Stage::Clean, "Say that the move is over")],
        Stage::Clean => &[],
    }
}

pub(super) fn panel(call: &Call, status: &GuideStatus) -> Markup {
    let (stage, is_decided) = stands(call.node());
    // There is nothing to call off that was not decided.
    let orders = orders(stage).iter().filter(|(goal, _)| is_decided || *goal != Stage::Wired);
    html! {
        section aria-labelledby="guided" {
            h2 id="guided" { "All nodes together" }
            @if let Some(done) = call.parameter("done") { p.done role="status" { (visible(done)) } }
            p { (now(status.epoch.as_ref(), stage, is_decided)) }
            @if !status.waits.is_empty() { ul { @for one in status.waits.iter().take(20) { li { (visible(one)) } } } }
            (nodes(status))
            @if !may_change(call) { p { "To lead the fleet on, " a href="login" { "log in" } "." } }
            @else { @for (goal, about) in orders { (order(call, *goal, about)) } }
            @if let Some(log) = call.node().guide_log().filter(|log| !log.epochs.is_empty()) { (audit_log(&log)) }
        }
    }
}

fn now(epoch: Option<&Epoch>, stage: Stage, is_decided: bool) -> Markup {
    html! {
        @match epoch.filter(|_| is_decided) {
            None => {
                @if epoch.is_none() { "Nothing was decided yet" } @else { "What was decided last does not count any more" }
                ": every node goes by its runtime file. This one is at " strong { (stage) } ": " (stage.about()) "."
            },
            Some(epoch) => {
                @match &epoch.step {
                    Step::Rest => {
                        "The fleet is at " strong { (epoch.stage) } ". That is: " (epoch.stage.about()) "."
                    },
                    Step::Prepare { next } => { "Every node is asked whether it could go to " strong { (next) } "." },
                    Step::Commit { next, only: None } => { "Every node goes to " strong { (next) } "." },
                    Step::Commit { next, only: Some(only) } => {
                        "First at " strong { (next) } ": " (canaries(only)) ", since " (decided(epoch))
                        ". The others follow when those have been well for " (span(epoch.soak_ms)) "."
                    },
                    Step::Return => { "Somebody did not come, so all go back to " strong { (epoch.stage) } "." },
                }
                " " (name(&epoch.issuer)) " leads" @if !epoch.reason.is_empty() { ": " (visible(&epoch.reason)) }
            }
        }
    }
}

fn nodes(status: &GuideStatus) -> Markup {
    html! {
        div.wide {
            table {
                thead { tr { th scope="col" { "Node" } th scope="col" { "At" } th scope="col" { "Keeps it from going on" } } }
                tbody {
                    @for (node, ack) in &status.fleet.nodes {
                        tr {
                            th scope="row" { (name(node)) }
                            @match ack {
                                None => td colspan="2" { "not heard of" },
                                Some(ack) => {
                                    td { (ack.stage) }
                                    td {
                                        @if ack.closed.is_empty() { span.fine { "✓ nothing" } }
                                        @for (gate, reason) in &ack.closed {
                                            strong.bad { "▲ " (visible(gate)) } ": " (visible(&reason.to_string())) " "
                                        }
                                        @if ack.no_way_back { " " strong.bad { "▲ would object to going back" } }
                                    }
                                }
                            }
                        }
                    }
                    @for node in &status.fleet.gone {
                        tr {
                            th scope="row" { (name(node)) }
                            td colspan="2" { strong.bad { "▲ not seen" } ": dead, or cut off from this node" }
                        }
                    }
                }
            }
        }
        @for other in &status.fleet.others {
            p { strong.bad { "▲ " (name(other)) } " follows no decisions: change its runtime file by hand." }
        }
    }
}

fn canaries(nodes: &BTreeSet<String>) -> String {
    visible(&few(&nodes.iter().cloned().collect::<Vec<_>>()))
}

fn decided(epoch: &Epoch) -> Markup {
    date(u64::try_from(epoch.unix_ms).unwrap_or_default())
}

/// The decisions that are kept, the latest first.
fn audit_log(log: &GuideLog) -> Markup {
    let what = |epoch: &Epoch| match &epoch.step {
        Step::Rest if epoch.stage == epoch.goal => format!("at {}", epoch.stage),
        Step::Rest => format!("at {}, on the way to {}", epoch.stage, epoch.goal),
        Step::Prepare { next } => format!("all are asked about {next}"),
        Step::Commit { next, only: Some(only) } => format!("first to {next}: {}", canaries(only)),
        Step::Commit { next, only: None } => format!("all go to {next}"),
        Step::Return => format!("all go back to {}", epoch.stage),
    };
    html! {
        @for one in &log.breaks {
            p { strong.bad { "▲ The log breaks at decision " (one.at.number) } ": " (visible(&one.reason)) }
        }
        details id="audit-log" {
            summary { "Audit log" }
            div.wide {
                table {
                    thead { tr { @for head in ["No.", "When", "Who", "What", "Why"] { th scope="col" { (head) } } } }
                    tbody {
                        @for epoch in log.epochs.iter().rev() {
                            tr {
                                th scope="row" { (epoch.number) }
                                td { (decided(epoch)) }
                                td { (name(&epoch.issuer)) }
                                td { (what(epoch)) }
                                td {
                                    (visible(&epoch.reason))
                                    @for (gate, why) in &epoch.overrides {
                                        " " strong { "without " (visible(gate)) } ": " (visible(why))
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn order(call: &Call, goal: Stage, about: &str) -> Markup {
    html! {
        form method="post" action="?" {
            (mark(call))
            input type="hidden" name="goal" value=(goal);
            label { (about) ": type " strong { (goal) } " "
                input name="typed" required pattern=(goal) autocomplete="off" size="8";
            } " "
            label { "why " input name="reason" autocomplete="off" maxlength="200"; } " "
            @if goal == Stage::Flipped {
                label { "first " input name="canary" autocomplete="off" placeholder="ids of nodes, or none"; } " "
                label { "watched for " input name="soak" autocomplete="off" size="5" placeholder="30s"; } " "
            }
            button { "Begin" }
        }
    }
}

/// Leads the fleet to where the form says.
pub(in crate::http) async fn submit(call: Call) -> Result<Response, ApiError> {
    let form = call.form()?;
    let goal = form.field("goal").unwrap_or_default();
    if form.field("typed").map(str::trim) != Some(goal) {
        return Err(ApiError::bad_request(format!("nothing was decided: {goal} was to be typed")));
    }
    let goal: Stage = goal.parse().map_err(|error| ApiError::bad_request(format!("{error}")))?;
    let reason = form.field("reason").unwrap_or_default().to_owned();
    let (stage, _) = stands(call.node());
    let canary = form.field("canary").unwrap_or_default().split([',', ' ']).filter(|id| !id.is_empty());
    let canary: BTreeSet<String> = canary.map(str::to_owned).collect();
    let soak = form.field("soak").map(str::trim).filter(|soak| !soak.is_empty()).map(parse_duration).transpose();
    let soak = soak.map_err(|error| ApiError::bad_request(format!("nothing was decided: {error}")))?;
    if soak.is_some() && canary.is_empty() {
        return Err(ApiError::bad_request("nothing was decided: say who goes first, and is watched for that time"));
    }
    let soak_ms = soak.map(|soak| soak.as_millis() as u64);
    let order = GuideOrder { back: goal < stage, reason, canary, soak_ms, ..GuideOrder::to(goal) };
    migration::guided(call.node(), order).await?;
    see(&format!("?done={}", encode(&format!("The fleet is led to {goal}."))))
}
